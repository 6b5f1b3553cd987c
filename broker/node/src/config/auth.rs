//! `[auth]`: whether clients need credentials, and which signed dates are accepted.

use std::time::Duration;

use mainstay_messaging::UserName;

use super::administrator::CurrentAdministrator;
use super::administrator::Files;
use super::administrator::NameSource;
use super::check::ConfigError;
use super::file;

/// Time zones are a quarter of an hour apart. With a larger clock skew, neighbouring zones could not be distinguished.
const MAX_SKEW_ANY_ZONE: Duration = Duration::from_secs(7 * 60);
const MAX_SKEW_UTC: Duration = Duration::from_secs(3600);

/// Settings for clients' credentials.
#[derive(Debug, Clone)]
pub struct AuthConfig {
    /// Has all rights. Other users are stored in the log.
    pub admin: Option<CurrentAdministrator>,
    /// Maximum difference between a client's clock and the broker's.
    pub clock_skew: Duration,
    pub dates: ClientDates,
}

/// Which time zones are accepted in the dates that clients sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientDates {
    /// Local time of any time zone, written as if it were UTC. The Java, Go and Python clients do this.
    AnyZone,
    Utc,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self { admin: None, clock_skew: Duration::from_secs(5 * 60), dates: ClientDates::AnyZone }
    }
}

/// Checks the section. `None` when clients need no credentials.
pub(super) fn check(file: &file::AuthSection) -> Result<Option<AuthConfig>, ConfigError> {
    let invalid = |key: &str, problem: String| ConfigError::invalid(format!("auth.{key}"), problem);
    if !file.enabled {
        return Ok(None);
    }
    let (dates, most) = match file.local_time {
        true => (ClientDates::AnyZone, MAX_SKEW_ANY_ZONE),
        false => (ClientDates::Utc, MAX_SKEW_UTC),
    };
    let clock_skew = file.clock_skew.0;
    if clock_skew < Duration::from_secs(1) || clock_skew > most {
        let minutes = most.as_secs() / 60;
        let problem = format!("must be between 1s and {minutes}m with local_time = {}", file.local_time);
        return Err(invalid("clock_skew", problem));
    }
    let name = match &file.admin_file {
        Some(path) => NameSource::File(path.clone()),
        None => {
            let name = UserName::new(&file.admin);
            NameSource::Config(name.map_err(|error| invalid("admin", error.to_string()))?)
        }
    };
    let admin = match &file.admin_secret_file {
        Some(secret) => Some(CurrentAdministrator::load(Files { name, secret: secret.clone() })?),
        None => None,
    };
    Ok(Some(AuthConfig { admin, clock_skew, dates }))
}
