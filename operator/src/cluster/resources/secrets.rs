//! The Secrets that brokers mount, and the checks of their content. Errors are found before any broker is changed.
//! Error messages never contain a value from a Secret.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use rustls::{crypto::ring, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use super::{FieldError, Plan};
use crate::names;

/// The type of a Secret with credentials, and its keys.
pub const BASIC_AUTH: &str = "kubernetes.io/basic-auth";
pub const USERNAME: &str = "username";
pub const PASSWORD: &str = "password";
/// Keys of a Secret of type kubernetes.io/tls.
pub const CERTIFICATE: &str = "tls.crt";
pub const KEY: &str = "tls.key";
/// User name in a Secret that the operator generates.
pub const GENERATED_USERNAME: &str = "admin";

const MAX_NAME_LENGTH: usize = 64;
const SECRET_LENGTH: std::ops::RangeInclusive<usize> = 8..=256;

/// The data of a Secret.
pub type Data = BTreeMap<String, ByteString>;

/// The Secret with the administrator's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdministratorSecret {
    /// The spec names it. It must exist.
    FromSpec(String),
    /// The operator creates it if it does not exist.
    Generated(String),
}

impl AdministratorSecret {
    pub fn name(&self) -> &str {
        match self {
            Self::FromSpec(name) | Self::Generated(name) => name,
        }
    }

    /// The field of the spec that determines it.
    pub fn field(&self) -> &'static str {
        match self {
            Self::FromSpec(_) => "spec.auth.administrator.secretName",
            Self::Generated(_) => "spec.auth.administrator",
        }
    }
}

/// The purpose of a Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretPurpose {
    Administrator,
    Certificate,
}

impl Plan {
    /// `None` while clients need no credentials.
    pub fn administrator_secret(&self) -> Option<AdministratorSecret> {
        let auth = &self.spec.auth;
        auth.enabled.then(|| match &auth.administrator.secret_name {
            Some(name) => AdministratorSecret::FromSpec(name.clone()),
            None => AdministratorSecret::Generated(names::administrator(&self.identity.name)),
        })
    }
}

/// Checks the data of the Secret `name`. Errors name `field` of the spec.
///
/// # Errors
/// When brokers could not use it.
pub fn check(purpose: SecretPurpose, field: &str, name: &str, data: &Data) -> Result<(), FieldError> {
    let outcome = match purpose {
        SecretPurpose::Administrator => administrator(data),
        SecretPurpose::Certificate => certificate(data),
    };
    outcome.map_err(|problem| FieldError::new(field, format!("Secret {name}: {problem}")))
}

/// The error for a Secret that does not exist.
pub fn missing(field: &str, name: &str) -> FieldError {
    FieldError::new(field, format!("Secret {name} does not exist in this namespace"))
}

fn entry<'a>(data: &'a Data, key: &str) -> Result<&'a [u8], String> {
    let value = data.get(key).map(|value| value.0.as_slice()).filter(|value| !value.is_empty());
    value.ok_or_else(|| format!("has no key {key}"))
}

fn line<'a>(data: &'a Data, key: &str) -> Result<&'a str, String> {
    let text = std::str::from_utf8(entry(data, key)?).map_err(|_| format!("{key} is no text"))?;
    Ok(text.trim())
}

/// The same rules as in the broker, so that accepted credentials never keep a broker from starting.
fn administrator(data: &Data) -> Result<(), String> {
    let name = line(data, USERNAME)?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'@' | b'-');
    if name.is_empty() || name.len() > MAX_NAME_LENGTH || !name.bytes().all(allowed) {
        return Err(format!("{USERNAME} must be 1 to {MAX_NAME_LENGTH} letters, digits or any of . _ @ -"));
    }
    password(data).map(drop)
}

/// The secret key in a Secret.
///
/// # Errors
/// When brokers would refuse it.
pub fn password(data: &Data) -> Result<&str, String> {
    let secret = line(data, PASSWORD)?;
    if !SECRET_LENGTH.contains(&secret.len()) || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        let (least, most) = (SECRET_LENGTH.start(), SECRET_LENGTH.end());
        return Err(format!(
            "{PASSWORD} must be {least} to {most} printable ASCII characters without spaces"
        ));
    }
    Ok(secret)
}

fn certificate(data: &Data) -> Result<(), String> {
    let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(entry(data, CERTIFICATE)?)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("{CERTIFICATE} is not PEM: {error}"))?;
    if chain.is_empty() {
        return Err(format!("{CERTIFICATE} holds no certificate"));
    }
    let key: PrivateKeyDer<'static> = PrivateKeyDer::from_pem_slice(entry(data, KEY)?)
        .map_err(|_| format!("{KEY} holds no private key in PEM"))?;
    CertifiedKey::from_der(chain, key, &ring::default_provider())
        .map(drop)
        .map_err(|error| format!("{CERTIFICATE} and {KEY} cannot be used together: {error}"))
}

#[cfg(test)]
mod tests {
    use mainstay_messaging::{UserName, UserSecret};
    use proptest::prelude::*;

    use super::*;

    fn data(entries: &[(&str, &str)]) -> Data {
        entries.iter().map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec()))).collect()
    }

    fn problem(purpose: SecretPurpose, entries: &[(&str, &str)]) -> String {
        let outcome = check(purpose, "spec.x", "s", &data(entries));
        outcome.err().map(|error| error.to_string()).unwrap_or_default()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

        /// The operator accepts exactly the credentials that brokers accept.
        #[test]
        fn credentials_are_accepted_if_brokers_accept_them(
            name in "[a-zA-Z0-9._@ é-]{0,3}|[a-z]{63,66}", secret in "[ -~é]{6,10}|[!-~]{255,258}"
        ) {
            let entries = [(USERNAME, name.as_str()), (PASSWORD, secret.as_str())];
            let taken = problem(SecretPurpose::Administrator, &entries).is_empty();
            let fine = UserName::new(name.trim()).is_ok() && UserSecret::new(secret.trim()).is_ok();
            prop_assert_eq!(taken, fine);
        }
    }

    #[test]
    fn errors_name_the_key_and_never_quote_the_value() {
        let administrator = |entries: &[(&str, &str)]| problem(SecretPurpose::Administrator, entries);
        assert_eq!(administrator(&[(PASSWORD, "long-enough")]), "spec.x: Secret s: has no key username");
        assert_eq!(
            administrator(&[(USERNAME, "root"), (PASSWORD, "")]),
            "spec.x: Secret s: has no key password"
        );
        for entries in [[(USERNAME, "root"), (PASSWORD, "hushed")], [(USERNAME, "hushed!"), (PASSWORD, "x")]]
        {
            let problem = administrator(&entries);
            assert!(problem.contains("must be") && !problem.contains("hushed"), "{problem}");
        }
        assert_eq!(administrator(&[(USERNAME, "root\n"), (PASSWORD, "long-enough\n")]), "");
    }

    #[test]
    fn the_key_must_belong_to_the_certificate() {
        let make = || rcgen::generate_simple_self_signed(vec!["orders".to_owned()]).expect("can be made");
        let (one, two) = (make(), make());
        let (chain, key) = (one.cert.pem(), one.signing_key.serialize_pem());
        let other = two.signing_key.serialize_pem();
        let certificate = |entries: &[(&str, &str)]| problem(SecretPurpose::Certificate, entries);
        assert_eq!(certificate(&[(CERTIFICATE, &chain), (KEY, &key)]), "");
        assert!(certificate(&[(CERTIFICATE, &chain)]).contains("has no key tls.key"));
        assert!(certificate(&[(CERTIFICATE, &chain), (KEY, &other)]).contains("cannot be used together"));
        assert!(certificate(&[(CERTIFICATE, "text"), (KEY, &key)]).contains("holds no certificate"));
        assert!(certificate(&[(CERTIFICATE, &chain), (KEY, "text")]).contains("holds no private key"));
    }
}
