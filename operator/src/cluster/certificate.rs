//! Brings the certificate of the internal port to the brokers. The wanted one is in a Secret that the spec names, or
//! that the operator issues. Brokers mount a copy, which follows it step by step.
//!
//! Invariant: a change of either Secret never reaches the brokers in one step, unless no valid copy is known any more.

use std::time::{Duration, SystemTime};

use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{Api, Client, ResourceExt, api::PostParams};
use mainstay_proto::tls::{
    AUTHORITIES_FILE, CHAIN_FILE, CertificateError, CertificateFiles, CurrentCertificate, KEY_FILE,
    PeerCertificate,
};
use tokio::time::Instant;
use tracing::info;

use super::{
    apply::ApplyError,
    resources::{
        FieldError, Identity,
        credentials::{SilentBrokers, lagging_broker, rotation_step},
        secrets::missing,
    },
    secrets::{adopt, failed, owned},
};
use crate::names;

const DAY: u64 = 24 * 3600;
/// How long an issued certificate is valid.
const LIFETIME: Duration = Duration::from_secs(365 * DAY);
/// It is replaced this long before its end, so brokers can do without an operator for as long.
const RENEW_BEFORE: Duration = Duration::from_secs(275 * DAY);
/// How long a step waits for brokers that do not answer. Kubernetes takes up to two minutes to update their files.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const FIELD: &str = "spec.internal.secretName";

/// The two Secrets of one cluster.
pub(super) struct CertificateSecrets<'a> {
    client: &'a Client,
    api: Api<Secret>,
    identity: &'a Identity,
    /// The operator uses the same files as the brokers.
    own: &'a CurrentCertificate,
}

/// The files that brokers mount, and the resource version of their Secret.
pub(super) struct Mounted {
    files: CertificateFiles,
    version: Option<String>,
}

impl<'a> CertificateSecrets<'a> {
    pub(super) fn new(client: &'a Client, identity: &'a Identity, own: &'a CurrentCertificate) -> Self {
        Self { client, api: Api::namespaced(client.clone(), &identity.namespace), identity, own }
    }

    /// The files in the Secret that the spec names. Without a name, those that the operator has issued.
    pub(super) async fn wanted(&self, named: Option<&str>) -> Result<CertificateFiles, ApplyError> {
        let Some(name) = named else { return self.issued().await };
        let found = self.api.get_opt(name).await.map_err(|error| failed(name, error))?;
        let files = files(&found.ok_or_else(|| missing(FIELD, name))?);
        self.check(&files, SystemTime::now()).map_err(|error| unusable(name, &error))?;
        Ok(files)
    }

    /// Issues a certificate, unless the last one is still good.
    async fn issued(&self) -> Result<CertificateFiles, ApplyError> {
        let (name, now) = (names::issued_certificate(&self.identity.name), SystemTime::now());
        let found = self.read_own(&name).await?;
        if let Some(files) =
            found.as_ref().map(files).filter(|files| self.check(files, now + RENEW_BEFORE).is_ok())
        {
            return Ok(files);
        }
        let files = CertificateFiles::issue(&self.dns_name(), now, LIFETIME)
            .map_err(|error| unusable(&name, &error))?;
        self.write(&name, &files, found.and_then(|found| found.resource_version())).await?;
        Ok(files)
    }

    /// Reads the files that brokers mount. If they are missing, expired or changed by hand, the last ones return, or
    /// else the `wanted` ones take their place. `None` if there are none of these.
    pub(super) async fn mounted(
        &self,
        wanted: Option<&CertificateFiles>,
    ) -> Result<Option<Mounted>, ApplyError> {
        let found = self.read_own(&names::mounted_certificate(&self.identity.name)).await?;
        let version = found.as_ref().and_then(ResourceExt::resource_version);
        let is_untouched = |secret: &Secret| {
            secret.annotations().get(names::CERTIFICATE_ANNOTATION) == Some(&files(secret).revision())
        };
        let usable = |files: &CertificateFiles| self.check(files, SystemTime::now()).ok();
        if let Some(certificate) = found.filter(is_untouched).and_then(|secret| usable(&files(&secret))) {
            return Ok(Some(self.take(certificate, version)));
        }
        match self.own.get().and_then(|last| usable(last.files())).or_else(|| wanted.and_then(usable)) {
            Some(certificate) => self.mount(certificate.files(), version).await.map(Some),
            None => Ok(None),
        }
    }

    async fn mount(&self, files: &CertificateFiles, replaced: Option<String>) -> Result<Mounted, ApplyError> {
        let name = names::mounted_certificate(&self.identity.name);
        let certificate = self.check(files, SystemTime::now()).map_err(|error| unusable(&name, &error))?;
        let version = self.write(&name, files, replaced).await?;
        Ok(self.take(certificate, version))
    }

    fn take(&self, certificate: PeerCertificate, version: Option<String>) -> Mounted {
        let files = certificate.files().clone();
        self.own.set(Some(certificate));
        Mounted { files, version }
    }

    async fn read_own(&self, name: &str) -> Result<Option<Secret>, ApplyError> {
        match self.api.get_opt(name).await.map_err(|error| failed(name, error))? {
            Some(found) => adopt(self.client, self.identity, found).await.map(Some),
            None => Ok(None),
        }
    }

    /// Creates the Secret, or replaces this resource version of it. Returns the new one.
    async fn write(
        &self,
        name: &str,
        files: &CertificateFiles,
        replaced: Option<String>,
    ) -> Result<Option<String>, ApplyError> {
        let data = files.entries().map(|(key, pem)| (key.to_owned(), ByteString(pem.into())));
        let mut secret = owned(self.identity, name, "kubernetes.io/tls", data.into());
        secret.annotations_mut().insert(names::CERTIFICATE_ANNOTATION.to_owned(), files.revision());
        secret.metadata.resource_version = replaced;
        let written = match secret.metadata.resource_version {
            Some(_) => self.api.replace(name, &PostParams::default(), &secret).await,
            None => self.api.create(&PostParams::default(), &secret).await,
        };
        let written = written.map_err(|error| failed(name, error))?;
        info!(
            namespace = self.identity.namespace,
            name,
            revision = files.revision(),
            "wrote the certificate"
        );
        Ok(written.resource_version())
    }

    fn check(&self, files: &CertificateFiles, at: SystemTime) -> Result<PeerCertificate, CertificateError> {
        let certificate = PeerCertificate::new(files.clone(), at)?;
        if certificate.name() != self.dns_name() {
            let problem =
                format!("its first DNS name must be {}, not {}", self.dns_name(), certificate.name());
            return Err(CertificateError::Invalid { file: CHAIN_FILE, problem });
        }
        Ok(certificate)
    }

    fn dns_name(&self) -> String {
        names::certificate_name(&self.identity.name, &self.identity.namespace)
    }
}

/// A development in a rotation that is reported as an event.
pub(super) enum RotationEvent {
    Complete,
    DelayedBy(String),
}

/// Takes the steps of a rotation.
#[derive(Default)]
pub(super) struct Rotation {
    /// The revision that some broker has not loaded, and since when that holds up the next step.
    waiting: Option<(String, Instant)>,
}

impl Rotation {
    /// Takes the next step if the brokers are ready for it. `loaded` is as in [`lagging_broker`].
    pub(super) async fn advance(
        &mut self,
        secrets: &CertificateSecrets<'_>,
        mounted: Mounted,
        wanted: &CertificateFiles,
        loaded: &[(String, Option<String>)],
    ) -> Result<Option<RotationEvent>, ApplyError> {
        let revision = mounted.files.revision();
        let waiting = self.waiting.take().filter(|(awaited, _)| *awaited == revision);
        if mounted.files == *wanted {
            return Ok(None);
        }
        let since = waiting.map_or_else(Instant::now, |(_, since)| since);
        let is_late = since.elapsed() >= SILENCE_TIMEOUT;
        let silent = if is_late { SilentBrokers::Ignored } else { SilentBrokers::Awaited };
        if let Some(broker) = lagging_broker(&mounted.files, loaded, silent) {
            self.waiting = (!is_late).then_some((revision, since));
            return Ok(is_late.then(|| RotationEvent::DelayedBy(broker.to_owned())));
        }
        let next = secrets.mount(&rotation_step(&mounted.files, wanted), mounted.version).await?;
        Ok((next.files == *wanted).then_some(RotationEvent::Complete))
    }
}

/// A missing key counts as an empty file.
fn files(secret: &Secret) -> CertificateFiles {
    let text = |key: &str| {
        let value = secret.data.as_ref().and_then(|data| data.get(key));
        value.map(|value| String::from_utf8_lossy(&value.0).into_owned()).unwrap_or_default()
    };
    CertificateFiles { chain: text(CHAIN_FILE), key: text(KEY_FILE), authorities: text(AUTHORITIES_FILE) }
}

fn unusable(secret: &str, error: &CertificateError) -> FieldError {
    FieldError::new(FIELD, format!("Secret {secret}: {error}"))
}
