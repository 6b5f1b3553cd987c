//! Connects to a broker: addresses, the certificate or token of the internal port, a user's credentials, and gRPC
//! errors as text.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use mainstay_client::{Client, Credentials};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::dialer::{DEFAULT_CLIENT_PORT, DEV_INTERNAL_PORT, Dialer, Fallback};
use mainstay_proto::tls::{CertificateFiles, CurrentCertificate, PeerCertificate};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// How long a broker may take to accept a connection, or to answer a call about messages.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Explains why settings that were read back differ from those of a request that has succeeded.
pub(crate) const IGNORED: &str = "a broker of an older version has ignored the request's new fields; set them once all brokers are upgraded";

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Target {
    /// Client address of a broker.
    #[arg(long, global = true, env = "MAINSTAY_ENDPOINT", default_value = "127.0.0.1:8081")]
    endpoint: String,
    /// Internal address of a broker, for everything but messages. By default, that of `mainstay-broker dev`
    /// (18082), or else the port after that of --endpoint.
    #[arg(long, global = true, env = "MAINSTAY_ADMIN_ENDPOINT")]
    admin_endpoint: Option<String>,
    /// Folder with tls.crt, tls.key and ca.crt for the internal port. `mainstay-broker dev` needs none.
    #[arg(long, global = true, env = "MAINSTAY_TLS_DIR")]
    tls_dir: Option<PathBuf>,
    /// File with the token of the internal port, for clusters without mutual TLS.
    #[arg(long, global = true, env = "MAINSTAY_SECRET_FILE")]
    secret_file: Option<PathBuf>,
    /// Access key of the user who sends and receives messages, if access control is on.
    #[arg(long, global = true, env = "MAINSTAY_ACCESS_KEY")]
    access_key: Option<String>,
    /// File with the secret key of this user.
    #[arg(long, global = true, env = "MAINSTAY_SECRET_KEY_FILE")]
    secret_key_file: Option<PathBuf>,
    #[arg(skip)]
    discovered: Discovered,
}

/// Credentials from the Secrets of a cluster. Those in the options come first.
#[derive(Clone, Default)]
pub(crate) struct Discovered {
    pub(crate) certificate: Option<CertificateFiles>,
    pub(crate) token: Option<String>,
    pub(crate) user: Option<Credentials>,
}

impl fmt::Debug for Discovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Discovered").finish_non_exhaustive()
    }
}

/// Adds the token of the internal port to every call, if there is a token.
#[derive(Clone)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}

pub(crate) type Admin = AdminClient<InterceptedService<Channel, Bearer>>;

impl Target {
    /// Uses these addresses of the client port and of the internal port from now on.
    pub(crate) fn redirect(&mut self, [client, internal]: [String; 2], discovered: Discovered) {
        (self.endpoint, self.admin_endpoint, self.discovered) = (client, Some(internal), discovered);
    }

    pub(crate) async fn admin(&self) -> anyhow::Result<Admin> {
        let read = |path: &PathBuf| {
            std::fs::read_to_string(path)
                .with_context(|| format!("cannot read --secret-file {}", path.display()))
        };
        let token =
            self.secret_file.as_ref().map(read).transpose()?.or_else(|| self.discovered.token.clone());
        let header = token.map(|token| format!("Bearer {}", token.trim()).parse()).transpose();
        let bearer = Bearer(header.context("--secret-file is not printable text")?);
        if let Some(address) = self.dev_address()
            && let Ok(channel) = connect("", &address, CurrentCertificate::default()).await
        {
            return Ok(AdminClient::with_interceptor(channel, bearer));
        }
        let (name, address) = self.admin_address()?;
        let channel = connect(name, &address, self.certificate()?).await?;
        Ok(AdminClient::with_interceptor(channel, bearer))
    }

    fn certificate(&self) -> anyhow::Result<CurrentCertificate> {
        let (files, source) = match (&self.tls_dir, &self.discovered.certificate) {
            (Some(folder), _) => (CertificateFiles::read(folder), "--tls-dir"),
            (None, Some(files)) => (Ok(files.clone()), "the cluster's certificate"),
            (None, None) => return Ok(CurrentCertificate::default()),
        };
        let certificate = files.and_then(|files| PeerCertificate::new(files, SystemTime::now()));
        Ok(CurrentCertificate::new(certificate.context(source)?))
    }

    /// The internal address of a `dev` broker with default ports, unless the options show that another broker is meant.
    fn dev_address(&self) -> Option<String> {
        let (host, port) = self.endpoint.rsplit_once(':')?;
        let is_other = self.admin_endpoint.is_some() || self.tls_dir.is_some() || self.secret_file.is_some();
        (!is_other && port.parse() == Ok(DEFAULT_CLIENT_PORT)).then(|| format!("{host}:{DEV_INTERNAL_PORT}"))
    }

    /// The address, and how error messages call it.
    fn admin_address(&self) -> anyhow::Result<(&'static str, String)> {
        if let Some(address) = &self.admin_endpoint {
            return Ok(("--admin-endpoint", address.clone()));
        }
        let (host, port) = self.endpoint.rsplit_once(':').unwrap_or((&self.endpoint, ""));
        let next = port.parse::<u16>().ok().and_then(|port| port.checked_add(1));
        let next = next.with_context(|| format!("--endpoint '{}' is not host:port", self.endpoint))?;
        Ok(("the port after that of --endpoint,", format!("{host}:{next}")))
    }

    fn credentials(&self) -> anyhow::Result<Option<Credentials>> {
        let (access_key, path) = match (&self.access_key, &self.secret_key_file) {
            (Some(access_key), Some(path)) => (access_key, path),
            (None, None) => return Ok(self.discovered.user.clone()),
            _ => bail!("--access-key and --secret-key-file must be given together"),
        };
        let secret = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read --secret-key-file {}", path.display()))?;
        Ok(Some(Credentials::new(access_key.trim(), secret.trim())))
    }

    pub(crate) async fn messaging(&self) -> anyhow::Result<Client> {
        let client_id = format!("mainstay-cli@{}@{:08x}", std::process::id(), rand::random::<u32>());
        let channel = connect("--endpoint", &self.endpoint, CurrentCertificate::default()).await?;
        let client = Client::new(channel).with_id(client_id.parse()?).with_timeout(TIMEOUT);
        Ok(client.with_credentials(self.credentials()?))
    }
}

async fn connect(name: &str, address: &str, certificate: CurrentCertificate) -> anyhow::Result<Channel> {
    Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| anyhow!("{name} '{address}' is not host:port: {error}"))?
        .connect_with_connector(Dialer { certificate, fallback: Fallback::None, timeout: TIMEOUT })
        .await
        .with_context(|| {
            format!("no broker answers (on Kubernetes, use `kubectl mainstay`): cannot connect to {name} {address}")
        })
}

/// As [`rpc_error`], for a call that changes something. The text says if the outcome is unknown.
pub(crate) fn change_error(status: Status) -> anyhow::Error {
    let is_broken = status.source().is_some();
    describe(&mainstay_proto::outcome::of_change(status), is_broken)
}

/// A gRPC error as one line of text.
pub(crate) fn rpc_error(status: &Status) -> anyhow::Error {
    describe(status, status.source().is_some())
}

/// `is_broken`: the error is from the connection, and not from a broker.
fn describe(status: &Status, is_broken: bool) -> anyhow::Error {
    const PORTS: &str =
        "--endpoint takes the client port (8081), --admin-endpoint the internal port (8082; 18082 for `dev`)";
    let (text, code) = (status.message(), status.code());
    if code == tonic::Code::Unimplemented {
        anyhow!("this port does not know the call: {PORTS}. Or the broker is older than this program")
    } else if is_broken {
        // The HTTP port closes a gRPC connection without a response.
        anyhow!("{text} ({code}). If this happens every time, check the port: {PORTS}")
    } else {
        anyhow!("{text} ({code})")
    }
}
