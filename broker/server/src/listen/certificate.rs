//! The certificate for new connections. It is reloaded when its files are replaced.
//!
//! An invalid certificate or key is reported, and the previous certificate stays. Open connections are not affected.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mainstay_node::watched_files::watch_files;
use rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::tls::{Pem, TlsError, TlsSource};

pub(super) struct Certificate {
    source: TlsSource,
    config: ArcSwap<ServerConfig>,
    /// The files' content that the first `config` was made from.
    first: Option<Pem>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("source", &self.source).finish_non_exhaustive()
    }
}

/// The result of the last check of the files.
enum PemState {
    /// The content in use.
    InUse(Option<Pem>),
    /// Invalid content that was found once and is not reported yet: perhaps only one file has been replaced so far.
    Invalid(Result<Option<Pem>, ()>),
    /// Invalid content that was found again, and reported.
    Reported(Result<Option<Pem>, ()>),
}

impl Certificate {
    pub(super) fn load(source: &TlsSource) -> Result<Self, TlsError> {
        let first = source.read()?;
        let config = ArcSwap::from(source.server_config(first.as_ref())?);
        Ok(Self { source: source.clone(), config, first })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.config.load_full())
    }

    /// Reloads the files whenever they change, until `stop`.
    pub(super) async fn reload_on_change(self: Arc<Self>, stop: CancellationToken) {
        if self.first.is_none() {
            return;
        }
        let state = PemState::InUse(self.first.clone());
        watch_files("certificate", state, move |state| self.check_files(state), stop).await;
    }

    fn check_files(&self, state: PemState) -> PemState {
        let read = self.source.read();
        let content = read.as_ref().map(Clone::clone).map_err(|_| ());
        match &state {
            PemState::InUse(pem) if content.as_ref() == Ok(pem) => return state,
            PemState::Reported(same) if *same == content => return state,
            _ => {}
        }
        match read.and_then(|pem| self.source.server_config(pem.as_ref()).map(|config| (pem, config))) {
            Ok((pem, config)) => {
                self.config.store(config);
                info!("loaded a new certificate for new connections of clients");
                PemState::InUse(pem)
            }
            Err(error) => match state {
                PemState::Invalid(same) if same == content => {
                    error!(%error, "the new certificate is invalid; keeping the old one");
                    PemState::Reported(content)
                }
                _ => PemState::Invalid(content),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn pair(folder: &Path) -> TlsSource {
        TlsSource::Files { certificate: folder.join("tls.crt"), key: folder.join("tls.key") }
    }

    fn write(folder: &Path) {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        std::fs::write(folder.join("tls.crt"), made.cert.pem()).unwrap();
        std::fs::write(folder.join("tls.key"), made.signing_key.serialize_pem()).unwrap();
    }

    #[test]
    fn a_half_written_pair_changes_nothing_and_an_invalid_one_is_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path());
        let certificate = Certificate::load(&pair(folder.path())).unwrap();
        let (first, start) = (certificate.config.load_full(), PemState::InUse(certificate.first.clone()));
        let same = certificate.check_files(start);
        assert!(matches!(same, PemState::InUse(_)) && Arc::ptr_eq(&first, &certificate.config.load()));

        std::fs::write(folder.path().join("tls.key"), "half").unwrap();
        let invalid = certificate.check_files(same);
        assert!(matches!(invalid, PemState::Invalid(Ok(_))));
        let reported = certificate.check_files(invalid);
        assert!(matches!(reported, PemState::Reported(Ok(_))));
        std::fs::remove_file(folder.path().join("tls.key")).unwrap();
        let invalid = certificate.check_files(certificate.check_files(reported));
        assert!(matches!(invalid, PemState::Reported(Err(()))));
        assert!(Arc::ptr_eq(&first, &certificate.config.load()), "the old one stays");

        write(folder.path());
        let new = certificate.check_files(invalid);
        assert!(matches!(new, PemState::InUse(_)) && !Arc::ptr_eq(&first, &certificate.config.load()));
    }

    /// Kubernetes replaces the files of a Secret by renaming a symbolic link.
    #[test]
    fn a_switched_symbolic_link_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let (one, two, link) =
            (folder.path().join("one"), folder.path().join("two"), folder.path().join("data"));
        for place in [&one, &two] {
            std::fs::create_dir(place).unwrap();
            write(place);
        }
        std::os::unix::fs::symlink(&one, &link).unwrap();
        let certificate = Certificate::load(&pair(&link)).unwrap();
        let first = certificate.config.load_full();
        std::os::unix::fs::symlink(&two, folder.path().join("next")).unwrap();
        std::fs::rename(folder.path().join("next"), &link).unwrap();
        certificate.check_files(PemState::InUse(certificate.first.clone()));
        assert!(!Arc::ptr_eq(&first, &certificate.config.load()));
    }
}
