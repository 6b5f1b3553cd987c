//! Which port a command uses, and the error for a wrong one.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};

use crate::server::{Server, mainstay};

/// Runs a command that must fail, and returns its error message.
fn refused(flag: &str, address: SocketAddr, command: &[&str]) -> String {
    let output = mainstay(&[&[flag, &address.to_string()], command].concat()).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_port_is_explained() {
    let server = Server::start().await;
    let (client, http) = (server.addresses.client, server.addresses.http);
    for message in [
        refused("--admin-endpoint", client, &["topic", "list"]),
        refused("--admin-endpoint", http, &["topic", "list"]),
        refused("--endpoint", http, &["message", "send", "orders", "body"]),
    ] {
        assert!(message.contains("--endpoint takes the client port (8081)"), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_internal_port_is_by_default_the_one_after_the_client_port() {
    let server = Server::start().await;
    let mut before = server.addresses.internal;
    before.set_port(before.port() - 1);
    let listed = mainstay(&["--endpoint", &before.to_string(), "topic", "list"]).output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
    let message = refused("--endpoint", "127.0.0.1:1".parse().unwrap(), &["topic", "list"]);
    assert!(message.contains("the port after that of --endpoint, 127.0.0.1:2: "), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_internal_port_of_a_dev_broker_is_found() {
    let server = Server::start().await;
    let internal = server.addresses.internal;
    // The ports are fixed, so the test makes a loopback address of its own from a port that it holds.
    let [high, low] = internal.port().to_be_bytes();
    let host = Ipv4Addr::new(127, 2, high, low);
    let dev_port = TcpListener::bind((host, 18082)).await.unwrap();
    tokio::spawn(async move {
        let (mut cli, _) = dev_port.accept().await?;
        tokio::io::copy_bidirectional(&mut cli, &mut TcpStream::connect(internal).await?).await
    });
    let listed = mainstay(&["--endpoint", &format!("{host}:8081"), "topic", "list"]).output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
}
