//! The certificate of the internal port, from the files in `internal.tls_dir`. They may be replaced while the broker
//! runs.
//!
//! Invalid files are reported, and the previous certificate stays. Open connections are not affected.

use std::path::Path;
use std::path::PathBuf;
use std::time::SystemTime;

use mainstay_proto::tls::CertificateError;
use mainstay_proto::tls::CertificateFiles;
use mainstay_proto::tls::CurrentCertificate;
use mainstay_proto::tls::PeerCertificate;
use tokio_util::sync::CancellationToken;
use tracing::info;
use tracing::warn;

use super::check::ConfigError;
use crate::watched_files::watch_files;

/// The certificate of the internal port. Clones share it.
#[derive(Debug, Clone)]
pub struct InternalCertificate {
    pub(crate) current: CurrentCertificate,
    folder: PathBuf,
}

impl InternalCertificate {
    pub(super) fn load(folder: &Path) -> Result<Self, ConfigError> {
        let certificate = Self { current: CurrentCertificate::default(), folder: folder.to_owned() };
        certificate.reload().map_err(|error| ConfigError::invalid("internal.tls_dir", error.to_string()))?;
        Ok(certificate)
    }

    /// Reloads the files whenever they change, until `stop`. Each problem is reported once.
    pub async fn reload_on_change(self, stop: CancellationToken) {
        let check = move |reported: Option<String>| {
            let problem = self.reload().err()?.to_string();
            if reported.as_ref() != Some(&problem) {
                warn!(problem, "the new certificate for the internal port is invalid; keeping the old one");
            }
            Some(problem)
        };
        watch_files("internal certificate", None, check, stop).await;
    }

    fn reload(&self) -> Result<(), CertificateError> {
        let files = CertificateFiles::read(&self.folder)?;
        if self.current.get().is_none_or(|current| *current.files() != files) {
            let revision = files.revision();
            self.current.set(Some(PeerCertificate::new(files, SystemTime::now())?));
            info!(revision, "loaded the certificate for the internal port");
        }
        Ok(())
    }
}
