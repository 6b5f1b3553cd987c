//! The operator's credentials for the internal port of a cluster. It sends all tokens that it knows, because the
//! brokers get a new one at different times.

use mainstay_proto::{
    tls::CurrentCertificate,
    token::{self, MAX_TOKENS, Token},
};
use tokio::sync::watch;
use tonic::metadata::MetadataMap;

/// The certificate, the tokens, or both while the cluster changes from one to the other. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ControlCredentials {
    pub certificate: CurrentCertificate,
    pub tokens: ControlTokens,
}

impl ControlCredentials {
    /// Waits until there is a certificate or a token.
    pub(super) async fn ready(&self) {
        let mut tokens = self.tokens.0.subscribe();
        tokio::select! {
            () = self.certificate.ready() => {}
            _ = tokens.wait_for(|known| !known.is_empty()) => {}
        }
    }
}

/// The tokens, the current one first. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ControlTokens(watch::Sender<Vec<Token>>);

impl ControlTokens {
    /// Sets the current token, and keeps the previous ones.
    pub fn set_current(&self, token: Token) {
        self.0.send_modify(|known| {
            known.retain(|other| *other != token);
            known.insert(0, token);
            known.truncate(MAX_TOKENS);
        });
    }

    /// The current token, once there is one.
    pub fn current(&self) -> Option<Token> {
        self.0.borrow().first().cloned()
    }

    pub(crate) fn clear(&self) {
        self.0.send_modify(Vec::clear);
    }

    /// Adds the tokens to a call.
    pub(super) fn attach(&self, metadata: &mut MetadataMap) {
        token::attach(self.0.borrow().iter(), metadata);
    }
}
