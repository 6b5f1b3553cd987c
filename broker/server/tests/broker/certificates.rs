//! The certificate of the client port can be replaced while the broker runs. Open connections are not affected.

use std::path::Path;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use mainstay_node::config::TlsFiles;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Endpoint;
use tower::service_fn;

use crate::client::{Client, message};
use crate::server;
use crate::support::until;

/// Writes a new certificate and key, and returns the certificate.
fn replace(folder: &Path) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    std::fs::write(folder.join("tls.crt"), made.cert.pem()).unwrap();
    std::fs::write(folder.join("tls.key"), made.signing_key.serialize_pem()).unwrap();
    made.cert.der().clone()
}

/// Opens a connection that trusts only this certificate.
async fn connect(port: u16, trusted: &CertificateDer<'static>) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("localhost").unwrap(), stream).await
}

/// A client that uses this connection and never reconnects.
async fn client_on(stream: TlsStream<TcpStream>) -> Client {
    let stream = Arc::new(std::sync::Mutex::new(Some(TokioIo::new(stream))));
    let endpoint = Endpoint::from_static("http://localhost");
    let channel = endpoint.connect_with_connector(service_fn(move |_| {
        let taken = stream.lock().unwrap().take();
        async move { taken.ok_or_else(|| std::io::Error::other("the connection was lost")) }
    }));
    Client::over(channel.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_certificate_is_served_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let first = replace(folder.path());
    let files =
        TlsFiles { cert_file: folder.path().join("tls.crt"), key_file: folder.path().join("tls.key") };
    let server = server::start_with(|config| config.tls = Some(files)).await;
    let port = server.client_port();
    let client = client_on(connect(port, &first).await.unwrap()).await;
    client.send_ok(vec![message("t", "with the first", "x")]).await;

    let second = replace(folder.path());
    until("the second certificate is served", async || connect(port, &second).await.ok()).await;
    assert!(connect(port, &first).await.is_err(), "the first certificate is no longer used");
    client.send_ok(vec![message("t", "on the old connection", "x")]).await;
    server.stop().await;
}
