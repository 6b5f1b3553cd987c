//! The administrator that the configuration defines. Its name and secret are read from files, which may be replaced
//! while the broker runs.
//!
//! Invalid files are reported, and the previous administrator stays, so that a half-written file changes nothing. If
//! the name comes from a file, too, a broker even starts with invalid files, but without an administrator: a mistake in
//! a Secret must not keep a restarting broker from serving. The secret is never printed.
//!
//! When both files are replaced atomically, as Kubernetes does by switching a symbolic link, a name is never combined
//! with the secret of another version. This cannot be ensured for files that are written one after the other.

use std::fmt;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use mainstay_messaging::UserName;
use mainstay_messaging::UserSecret;
use tokio_util::sync::CancellationToken;
use tracing::error;
use tracing::info;

use super::check::ConfigError;
use crate::watched_files::watch_files;

/// A user with all rights that is not stored in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Administrator {
    pub name: UserName,
    pub secret: UserSecret,
}

/// The files that define an administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub(super) name: NameSource,
    pub(super) secret: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NameSource {
    Config(UserName),
    File(PathBuf),
}

/// The current administrator, or none until the files are valid. Clones share it.
#[derive(Clone)]
pub struct CurrentAdministrator {
    now: Arc<ArcSwapOption<Administrator>>,
    files: Option<Files>,
}

impl fmt::Debug for CurrentAdministrator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CurrentAdministrator").field("now", &self.now()).field("files", &self.files).finish()
    }
}

/// An administrator that never changes.
impl From<Administrator> for CurrentAdministrator {
    fn from(administrator: Administrator) -> Self {
        Self { now: Arc::new(ArcSwapOption::from_pointee(administrator)), files: None }
    }
}

/// The result of the last check of the files.
#[derive(Debug, Default, PartialEq, Eq)]
enum FileState {
    #[default]
    Valid,
    /// A problem that was found once and is not reported yet: perhaps only one file has been replaced so far.
    Invalid(String),
    /// A problem that was found again, and reported.
    Reported(String),
}

impl CurrentAdministrator {
    pub(super) fn load(files: Files) -> Result<Self, ConfigError> {
        let first = match (files.read(), &files.name) {
            (Ok(first), _) => Some(first),
            (Err(_), NameSource::File(_)) => None,
            (Err(error), NameSource::Config(_)) => return Err(error),
        };
        Ok(Self { now: Arc::new(ArcSwapOption::from_pointee(first)), files: Some(files) })
    }

    pub fn now(&self) -> Option<Arc<Administrator>> {
        self.now.load_full()
    }

    /// Reloads the files whenever they change, until `stop`.
    pub async fn reload_on_change(self, stop: CancellationToken) {
        if self.files.is_none() {
            return;
        }
        watch_files("administrator", FileState::Valid, move |state| self.check_files(state), stop).await;
    }

    fn check_files(&self, state: FileState) -> FileState {
        let Some(files) = &self.files else { return state };
        let problem = match files.read() {
            Ok(administrator) => {
                if self.now().as_deref() != Some(&administrator) {
                    info!(user = administrator.name.as_str(), "loaded new credentials of the administrator");
                    self.now.store(Some(Arc::new(administrator)));
                }
                return FileState::Valid;
            }
            Err(error) => error.to_string(),
        };
        match state {
            FileState::Reported(same) if same == problem => FileState::Reported(same),
            FileState::Invalid(same) if same == problem => {
                match self.now() {
                    Some(_) => error!(
                        problem,
                        "the administrator's new credentials are invalid; keeping the old ones"
                    ),
                    None => error!(
                        problem,
                        "the administrator's credentials are invalid; there is no administrator"
                    ),
                }
                FileState::Reported(same)
            }
            _ => FileState::Invalid(problem),
        }
    }
}

/// How often reading is retried when files are replaced meanwhile.
const ATTEMPTS: usize = 5;

impl Files {
    fn read(&self) -> Result<Administrator, ConfigError> {
        self.read_with(|path| std::fs::read_to_string(path))
    }

    /// Reads both files in the same version, provided that they are replaced atomically.
    fn read_with(
        &self,
        mut read: impl FnMut(&Path) -> io::Result<String>,
    ) -> Result<Administrator, ConfigError> {
        let mut files = self.resolve();
        for _ in 0..ATTEMPTS {
            let outcome = files.content(&mut read);
            let now = self.resolve();
            if now == files {
                return outcome;
            }
            files = now;
        }
        let problem = format!("{} is replaced faster than it can be read", self.secret.display());
        Err(ConfigError::invalid("auth.admin_secret_file", problem))
    }

    /// Resolves symbolic links. The result changes when the files are replaced atomically.
    fn resolve(&self) -> Self {
        // A broken link keeps its path, so that reading it reports the problem.
        let real = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
        let name = match &self.name {
            NameSource::Config(name) => NameSource::Config(name.clone()),
            NameSource::File(path) => NameSource::File(real(path)),
        };
        Self { name, secret: real(&self.secret) }
    }

    fn content(
        &self,
        read: &mut impl FnMut(&Path) -> io::Result<String>,
    ) -> Result<Administrator, ConfigError> {
        let secret = line("admin_secret_file", &self.secret, read, UserSecret::new)?;
        let name = match &self.name {
            NameSource::Config(name) => name.clone(),
            NameSource::File(path) => line("admin_file", path, read, UserName::new)?,
        };
        Ok(Administrator { name, secret })
    }
}

/// Reads and parses a file with one line.
fn line<T, E: fmt::Display>(
    key: &str,
    path: &Path,
    read: &mut impl FnMut(&Path) -> io::Result<String>,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, ConfigError> {
    let invalid = |problem: String| ConfigError::invalid(format!("auth.{key}"), problem);
    let text = read(path).map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))?;
    parse(text.trim()).map_err(|error| invalid(format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &Path, name: &str, secret: &str) {
        std::fs::write(folder.join("username"), name).unwrap();
        std::fs::write(folder.join("password"), secret).unwrap();
    }

    fn load(folder: &Path) -> CurrentAdministrator {
        let name = NameSource::File(folder.join("username"));
        CurrentAdministrator::load(Files { name, secret: folder.join("password") }).unwrap()
    }

    fn is(administrator: &CurrentAdministrator, name: &str, secret: &str) -> bool {
        let Some(now) = administrator.now() else { return false };
        now.name.as_str() == name && now.secret.expose() == secret
    }

    #[test]
    fn new_credentials_are_loaded_and_invalid_ones_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "root\n", "first-secret\n");
        let administrator = load(folder.path());
        let clone = administrator.clone();
        assert!(is(&administrator, "root", "first-secret"));
        assert_eq!(administrator.check_files(FileState::Valid), FileState::Valid);

        write(folder.path(), "root", "short");
        let invalid = administrator.check_files(FileState::Valid);
        assert!(
            matches!(&invalid, FileState::Invalid(problem) if problem.contains("auth.admin_secret_file")),
            "{invalid:?}"
        );
        let reported = administrator.check_files(invalid);
        assert!(
            matches!(&reported, FileState::Reported(problem) if !problem.contains("short")),
            "{reported:?}"
        );
        assert!(matches!(administrator.check_files(reported), FileState::Reported(_)));
        std::fs::remove_file(folder.path().join("username")).unwrap();
        assert!(matches!(administrator.check_files(FileState::Valid), FileState::Invalid(_)));
        assert!(is(&clone, "root", "first-secret"), "the old one stays");

        write(folder.path(), "other", "second-secret");
        assert_eq!(administrator.check_files(FileState::Valid), FileState::Valid);
        assert!(is(&clone, "other", "second-secret"));
        assert!(!format!("{administrator:?}").contains("second-secret"));
    }

    #[test]
    fn there_is_no_administrator_until_the_files_are_valid() {
        let folder = tempfile::tempdir().unwrap();
        let administrator = load(folder.path());
        assert_eq!(administrator.now(), None);
        let invalid = administrator.check_files(FileState::Valid);
        assert!(matches!(administrator.check_files(invalid), FileState::Reported(_)));
        write(folder.path(), "root", "first-secret");
        assert_eq!(administrator.check_files(FileState::Valid), FileState::Valid);
        assert!(is(&administrator, "root", "first-secret"));
        let named = NameSource::Config(UserName::new("root").unwrap());
        let missing = Files { name: named, secret: folder.path().join("none") };
        assert!(CurrentAdministrator::load(missing).is_err(), "an invalid configuration is refused");
    }

    /// A directory like a mounted Secret in Kubernetes: links to `..data`, which is itself a link to the current
    /// version.
    struct Mount {
        folder: tempfile::TempDir,
        version: usize,
    }

    impl Mount {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            for name in ["username", "password"] {
                std::os::unix::fs::symlink(Path::new("..data").join(name), folder.path().join(name)).unwrap();
            }
            let mut mount = Self { folder, version: 0 };
            mount.replace();
            mount
        }

        /// Replaces the files as Kubernetes does: by renaming the link. The previous version is deleted afterwards.
        fn replace(&mut self) {
            let place = |name: &str| self.folder.path().join(name);
            let old = format!("..{}", self.version);
            self.version += 1;
            let new = format!("..{}", self.version);
            std::fs::create_dir(place(&new)).unwrap();
            write(&place(&new), &format!("root-{}", self.version), &format!("secret-{}", self.version));
            std::os::unix::fs::symlink(&new, place("..data_tmp")).unwrap();
            std::fs::rename(place("..data_tmp"), place("..data")).unwrap();
            if place(&old).exists() {
                std::fs::remove_dir_all(place(&old)).unwrap();
            }
        }

        fn files(&self) -> Files {
            let place = |name: &str| self.folder.path().join(name);
            Files { name: NameSource::File(place("username")), secret: place("password") }
        }
    }

    #[test]
    fn a_switched_symbolic_link_is_noticed() {
        let mut mount = Mount::new();
        let administrator = CurrentAdministrator::load(mount.files()).unwrap();
        assert!(is(&administrator, "root-1", "secret-1"));
        mount.replace();
        administrator.check_files(FileState::Valid);
        assert!(is(&administrator, "root-2", "secret-2"));
    }

    #[test]
    fn a_name_is_never_combined_with_the_secret_of_another_version() {
        // The files are replaced before the first read, between the two reads, and at each of the first three reads.
        for (replaced, newest) in [(&[0][..], 2), (&[1], 2), (&[0, 1, 2], 4)] {
            let mut mount = Mount::new();
            let files = mount.files();
            let mut reads = 0;
            let outcome = files.read_with(|path| {
                if replaced.contains(&reads) {
                    mount.replace();
                }
                reads += 1;
                std::fs::read_to_string(path)
            });
            let taken = outcome.unwrap();
            let names = (taken.name.as_str().to_owned(), taken.secret.expose().to_owned());
            assert_eq!(names, (format!("root-{newest}"), format!("secret-{newest}")), "{replaced:?}");
        }
        // Reading ends even if the files are replaced every time.
        let mut mount = Mount::new();
        let files = mount.files();
        let outcome = files.read_with(|path| {
            let text = std::fs::read_to_string(path);
            mount.replace();
            text
        });
        let problem = outcome.unwrap_err().to_string();
        assert!(problem.contains("replaced faster"), "{problem}");
    }

    /// The directory itself is a link, and the files are in different directories.
    #[test]
    fn files_may_be_anywhere() {
        let folder = tempfile::tempdir().unwrap();
        let place = |name: &str| folder.path().join(name);
        for (name, secret) in [("one", "first-secret"), ("two", "second-secret")] {
            std::fs::create_dir(place(name)).unwrap();
            write(&place(name), name, secret);
        }
        std::os::unix::fs::symlink(place("one"), place("data")).unwrap();
        let administrator = load(&place("data"));
        std::os::unix::fs::symlink(place("two"), place("next")).unwrap();
        std::fs::rename(place("next"), place("data")).unwrap();
        administrator.check_files(FileState::Valid);
        assert!(is(&administrator, "two", "second-secret"));
        let name = NameSource::File(place("one").join("username"));
        let apart = CurrentAdministrator::load(Files { name, secret: place("two").join("password") });
        assert!(is(&apart.unwrap(), "one", "second-secret"));
    }
}
