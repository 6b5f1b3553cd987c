//! Copies the credentials of a deployment from its Secrets to files, for test clients and the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::{Deployment, text};

/// Credentials for the client port.
#[derive(Debug, Clone)]
pub struct Credentials {
    access_key: String,
    /// The file with the secret key.
    secret_key: PathBuf,
}

impl Credentials {
    /// Options for a test client.
    pub(crate) fn options(&self) -> Result<[String; 2]> {
        let secret_key = fs::read_to_string(&self.secret_key)?;
        Ok([format!("--access-key={}", self.access_key), format!("--secret-key={secret_key}")])
    }

    /// Environment variables for the program `mainstay`.
    pub(super) fn add_to(&self, command: &mut Command) {
        command
            .env("MAINSTAY_ACCESS_KEY", &self.access_key)
            .env("MAINSTAY_SECRET_KEY_FILE", &self.secret_key);
    }
}

impl Deployment<'_> {
    /// The administrator's credentials, from the Secret that the status names.
    pub(crate) fn administrator(&self) -> Result<Credentials> {
        let object = self.get(&format!("brokercluster/{}", self.name))?;
        let secret = text(&object["status"]["administratorSecret"]);
        ensure!(!secret.is_empty(), "the status names no Secret: {}", object["status"]);
        self.credentials_in(&secret)
    }

    pub(crate) fn credentials_in(&self, secret: &str) -> Result<Credentials> {
        let access_key = self.secret_entry(secret, "username")?;
        let file = self.world.results().join(format!("{}.{secret}", self.namespace));
        save(&file, &self.secret_entry(secret, "password")?)?;
        Ok(Credentials { access_key, secret_key: file })
    }

    /// Gives the command line the current certificate of the internal port, or else its token.
    pub(crate) fn fetch_credentials(&mut self) -> Result<()> {
        let folder = self.world.results().join(format!("{}.internal", self.namespace));
        fs::create_dir_all(&folder)?;
        let pod = self.get(&format!("pod/{}-0-0", self.name))?;
        if pod["metadata"]["labels"]["mainstay.dev/credentials"].is_null() {
            save(&folder.join("token"), &self.secret_entry(&format!("{}-internal", self.name), "token")?)?;
            self.internal_access = Some(("MAINSTAY_SECRET_FILE", folder.join("token")));
            return Ok(());
        }
        for file in ["tls.crt", "tls.key", "ca.crt"] {
            save(&folder.join(file), &self.secret_entry(&format!("{}-internal-tls", self.name), file)?)?;
        }
        self.internal_access = Some(("MAINSTAY_TLS_DIR", folder));
        Ok(())
    }

    pub(crate) fn secret_entry(&self, secret: &str, key: &str) -> Result<String> {
        let encoded = text(&self.get(&format!("secret/{secret}"))?["data"][key]);
        ensure!(!encoded.is_empty(), "the secret {secret} has no {key}");
        Ok(String::from_utf8(BASE64_STANDARD.decode(encoded)?)?)
    }
}

/// Writes a secret to a file that test clients can read. They run as another user.
fn save(file: &Path, secret: &str) -> Result<()> {
    fs::write(file, secret)?;
    fs::set_permissions(file, fs::Permissions::from_mode(0o644))?;
    Ok(())
}
