//! The tokens of the internal port that this broker knows. The one in `internal.secret_file` may be replaced while the
//! broker runs.
//!
//! Kubernetes updates the files of the brokers at different times. Any two brokers must always know a common token,
//! even if one of them has restarted with a new file. So besides the token in its file, a broker accepts for
//! [`OVERLAP`]
//! - the one that was in the file before;
//! - the current token of a caller that also knows the one in the file.
//!
//! Only a caller that knows the token in the file can introduce another one. So an old token is worthless soon after
//! the last broker has the new one.

use std::fmt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use mainstay_proto::token::MAX_TOKEN_BYTES;
use mainstay_proto::token::MAX_TOKENS;
use mainstay_proto::token::Token;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio_util::sync::CancellationToken;
use tracing::error;
use tracing::info;

use super::check::ConfigError;
use crate::watched_files::watch_files;

/// How long a token is accepted that is not in the file. Kubernetes takes up to two minutes to update all files.
const OVERLAP: Duration = Duration::from_secs(5 * 60);

/// The tokens that this broker knows. Clones share them.
#[derive(Clone)]
pub struct Tokens {
    known: Arc<Mutex<KnownTokens>>,
    file: PathBuf,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").field("file", &self.file).finish_non_exhaustive()
    }
}

struct KnownTokens {
    /// The token in the file.
    current: Token,
    /// Other tokens, and until when they are accepted. The latest is the last.
    others: Vec<(Token, Instant)>,
}

impl Tokens {
    /// # Errors
    /// When the file contains no valid token. The error does not quote it.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let known = KnownTokens { current: read(file)?, others: Vec::new() };
        Ok(Self { known: Arc::new(Mutex::new(known)), file: file.to_owned() })
    }

    /// All tokens, the current one first.
    pub fn all(&self) -> Vec<Token> {
        self.known.lock().all(Instant::now())
    }

    /// Whether a caller with these tokens may use the internal port. Its current token comes first.
    pub fn accept(&self, caller: &[Token]) -> bool {
        self.known.lock().accept(caller, Instant::now())
    }

    /// Reloads the file whenever it changes, until `stop`.
    pub async fn reload_on_change(self, stop: CancellationToken) {
        watch_files("internal port", None, move |reported| self.check_file(reported), stop).await;
    }

    /// Takes a new token from the file. Returns the problem if there is one, so that it is reported only once.
    fn check_file(&self, reported: Option<String>) -> Option<String> {
        match read(&self.file) {
            Ok(token) => {
                if self.known.lock().replace(token, Instant::now()) {
                    info!("loaded a new token for the internal port");
                }
                None
            }
            Err(error) => {
                let problem = error.to_string();
                if reported.as_ref() != Some(&problem) {
                    error!(problem, "the new token for the internal port is invalid; keeping the old one");
                }
                Some(problem)
            }
        }
    }
}

impl KnownTokens {
    fn all(&self, now: Instant) -> Vec<Token> {
        let others = self.others.iter().filter(|(_, until)| now < *until).map(|(token, _)| token);
        std::iter::once(&self.current).chain(others).cloned().collect()
    }

    fn accept(&mut self, caller: &[Token], now: Instant) -> bool {
        if !knows(caller, &self.current) {
            return self.others.iter().any(|(token, until)| now < *until && knows(caller, token));
        }
        if let Some(theirs) = caller.first()
            && *theirs != self.current
        {
            self.add(theirs.clone(), now);
        }
        true
    }

    /// Takes the token that is in the file now. Returns whether it is another one.
    fn replace(&mut self, token: Token, now: Instant) -> bool {
        if token == self.current {
            return false;
        }
        self.others.retain(|(other, _)| *other != token);
        let previous = std::mem::replace(&mut self.current, token);
        self.add(previous, now);
        true
    }

    /// Accepts a token that is not in the file for [`OVERLAP`] from now on.
    fn add(&mut self, token: Token, now: Instant) {
        self.others.retain(|(other, until)| *other != token && now < *until);
        if self.others.len() + 1 == MAX_TOKENS {
            self.others.remove(0);
        }
        self.others.push((token, now + OVERLAP));
    }
}

fn knows(caller: &[Token], token: &Token) -> bool {
    caller.iter().any(|given| bool::from(given.expose().as_bytes().ct_eq(token.expose().as_bytes())))
}

fn read(file: &Path) -> Result<Token, ConfigError> {
    let invalid = |problem: String| ConfigError::invalid("internal.secret_file", problem);
    let text = std::fs::read_to_string(file)
        .map_err(|error| invalid(format!("cannot read {}: {error}", file.display())))?;
    Token::new(text.trim()).ok_or_else(|| {
        invalid(format!(
            "{} must hold one line of 1 to {MAX_TOKEN_BYTES} printable characters without spaces",
            file.display()
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(text: &str) -> Token {
        Token::new(text).unwrap()
    }

    fn started_with(text: &str) -> KnownTokens {
        KnownTokens { current: token(text), others: Vec::new() }
    }

    /// Every broker calls every other one.
    fn call_each_other(brokers: &mut [KnownTokens], now: Instant) {
        for caller in 0..brokers.len() {
            let tokens = brokers[caller].all(now);
            for (callee, broker) in brokers.iter_mut().enumerate() {
                assert!(broker.accept(&tokens, now), "{callee} refuses {caller}");
            }
        }
    }

    #[test]
    fn brokers_accept_each_other_while_their_files_change_one_after_the_other() {
        for restart in [false, true] {
            let mut brokers = ["old"; 3].map(started_with);
            // It has read the new token, and calls all brokers all the time.
            let operator = ["new", "old"].map(token);
            let mut now = Instant::now();
            let mut pass = |brokers: &mut [KnownTokens], minutes: u64| {
                for _ in 0..minutes {
                    assert!(brokers.iter_mut().all(|broker| broker.accept(&operator, now)));
                    call_each_other(brokers, now);
                    now += Duration::from_secs(60);
                }
                now
            };
            for changed in 0..3 {
                let now = pass(&mut brokers, 2);
                if restart {
                    brokers[changed] = started_with("new");
                } else {
                    assert!(brokers[changed].replace(token("new"), now));
                }
            }
            let now = pass(&mut brokers, 6);
            for broker in &mut brokers {
                assert!(!broker.accept(&[token("old")], now), "no broker has had it for 6 minutes");
            }
        }
    }

    #[test]
    fn only_callers_that_know_the_token_in_the_file_introduce_others() {
        let (mut broker, now) = (started_with("old"), Instant::now());
        assert!(broker.replace(token("new"), now));
        assert!(broker.accept(&["forged", "old"].map(token), now));
        assert!(!broker.accept(&[token("forged")], now));
        for number in 0..10 {
            assert!(broker.accept(&[token(&number.to_string()), token("new")], now));
            assert!(broker.accept(&[token(&number.to_string())], now));
        }
        assert_eq!(broker.all(now).len(), MAX_TOKENS);
    }

    #[test]
    fn an_invalid_file_changes_nothing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "old\n").unwrap();
        let tokens = Tokens::load(file.path()).unwrap();
        std::fs::write(file.path(), "two words").unwrap();
        let problem = tokens.check_file(None);
        assert!(problem.as_ref().is_some_and(|problem| !problem.contains("words")), "{problem:?}");
        assert_eq!(tokens.all(), [token("old")]);
        std::fs::write(file.path(), "new").unwrap();
        assert_eq!(tokens.check_file(problem), None);
        assert_eq!(tokens.all(), ["new", "old"].map(token));
    }
}
