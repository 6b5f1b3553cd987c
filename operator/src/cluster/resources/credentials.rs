//! Which credentials brokers get for the internal port, and the steps from one certificate to the next. Pure.
//!
//! Invariant: brokers that are one step apart accept each other. The next step is taken when all have taken the last.

use std::collections::BTreeMap;

use mainstay_crds::cluster::{Authentication, Internal};
use mainstay_proto::tls::CertificateFiles;

use crate::names;

/// The credentials that a pod mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountedCredentials {
    Token,
    /// The step between the two others.
    Both,
    Certificate,
}

impl MountedCredentials {
    /// Those of a pod, or a pod template, with these labels.
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        let label = labels.get(names::CREDENTIALS_LABEL).map(String::as_str);
        [Self::Both, Self::Certificate]
            .into_iter()
            .find(|known| known.label() == label)
            .unwrap_or(Self::Token)
    }

    /// Pods with a token have no label, because adding it would restart those of older operators.
    pub fn label(self) -> Option<&'static str> {
        match self {
            Self::Token => None,
            Self::Both => Some("both"),
            Self::Certificate => Some("certificate"),
        }
    }

    /// The credentials for new pods, beside pods that have those `in_use`.
    pub fn next(spec: &Internal, in_use: &[Self]) -> Self {
        let wants_token = match spec.authentication {
            Some(wanted) => wanted == Authentication::Token,
            None => spec.secret_name.is_none() && in_use.contains(&Self::Token),
        };
        let (wanted, opposite) =
            if wants_token { (Self::Token, Self::Certificate) } else { (Self::Certificate, Self::Token) };
        if in_use.contains(&opposite) { Self::Both } else { wanted }
    }

    pub fn has_token(self) -> bool {
        self != Self::Certificate
    }

    pub fn has_certificate(self) -> bool {
        self != Self::Token
    }
}

/// The files that follow the `mounted` ones on the way to the `wanted` ones: brokers trust the new authority, then show
/// the new certificate, and then stop trusting the old authority.
pub fn rotation_step(mounted: &CertificateFiles, wanted: &CertificateFiles) -> CertificateFiles {
    if !mounted.authorities.contains(&wanted.authorities) {
        let authorities = format!("{}\n{}", mounted.authorities, wanted.authorities);
        CertificateFiles { authorities, ..mounted.clone() }
    } else if mounted.chain != wanted.chain {
        CertificateFiles { authorities: mounted.authorities.clone(), ..wanted.clone() }
    } else {
        wanted.clone()
    }
}

/// Whether brokers that do not answer hold up a rotation. They get the newest files when their pod starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SilentBrokers {
    Awaited,
    Ignored,
}

/// The first broker that holds up the step after the `mounted` files. `loaded` has each broker with the revision that
/// it reports, if it answers.
pub fn lagging_broker<'a>(
    mounted: &CertificateFiles,
    loaded: &'a [(String, Option<String>)],
    silent: SilentBrokers,
) -> Option<&'a str> {
    let revision = mounted.revision();
    let lags = |loaded: &Option<String>| match loaded {
        // A broker with a token alone reports none.
        Some(loaded) => !loaded.is_empty() && *loaded != revision,
        None => silent == SilentBrokers::Awaited,
    };
    loaded.iter().find(|(_, loaded)| lags(loaded)).map(|(broker, _)| broker.as_str())
}
