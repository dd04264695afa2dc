//! [`SessionOptions`]: the cookie name, purpose and lifetimes of user sessions.

use super::error::SessionError;
use crate::state::system::keys::RotationPolicy;
use std::time::Duration;

/// Options for [`Node::sessions`](crate::Node::sessions). Use the same options on all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionOptions {
    /// The cookie's name without its prefix: 1 to 64 letters, digits, hyphens and underscores. A
    /// token is valid only under the name that it was sealed for.
    pub name: String,
    /// A label for the use of these sessions. A token is valid only for the purpose that it was
    /// sealed for. Default: `session`.
    pub purpose: String,
    /// The lifetime of a token, from 1 s to [`grace`](Self::grace). It includes outages of the
    /// cluster, which each member measures with its own clocks. Default: 12 hours.
    pub life: Duration,
    /// How long a member without contact to a quorum still opens all tokens, from 2 minutes to 400
    /// days. It bounds the time for which such a member accepts a revoked token. Afterwards the
    /// member is *cut off*: until it has contact again, it opens only the tokens that it has issued
    /// since. With [`Duration::MAX`], no member is ever cut off. Default: 5 minutes.
    pub isolation_limit: Duration,
    /// The interval at which the active key is replaced, from 1 s to 400 days. The cluster uses the
    /// value from the latest call of [`Node::sessions`](crate::Node::sessions). Default: 1 day.
    ///
    /// The cluster stores at most 32 keys, and then refuses a rotation until a key has expired.
    pub rotation: Duration,
    /// How long a replaced key still opens tokens, from 1 s to 400 days. Default: 7 days.
    pub grace: Duration,
    /// The cookie's `Domain` attribute, for members with different host names in that domain. The
    /// cookie's name then starts with `__Secure-`. With `None`, browsers send the cookie only to
    /// the host that set it, and the name starts with `__Host-`.
    pub domain: Option<String>,
}

const DAY: Duration = Duration::from_secs(24 * 3600);
const DURATION_MIN: Duration = Duration::from_secs(1);
const DURATION_MAX: Duration = Duration::from_secs(400 * 24 * 3600);
/// A healthy member confirms its contact only once a minute.
const ISOLATION_LIMIT_MIN: Duration = Duration::from_mins(2);
const NAME_BYTES_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 253;

impl SessionOptions {
    /// Returns the default options with the given cookie name.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            purpose: "session".into(),
            life: Duration::from_hours(12),
            isolation_limit: Duration::from_mins(5),
            rotation: DAY,
            grace: DAY * 7,
            domain: None,
        }
    }

    /// Sets [`purpose`](Self::purpose).
    #[must_use]
    pub fn with_purpose(self, purpose: impl Into<String>) -> Self {
        Self { purpose: purpose.into(), ..self }
    }

    /// Sets [`life`](Self::life).
    #[must_use]
    pub fn with_life(self, life: Duration) -> Self {
        Self { life, ..self }
    }

    /// Sets [`isolation_limit`](Self::isolation_limit).
    #[must_use]
    pub fn with_isolation_limit(self, isolation_limit: Duration) -> Self {
        Self { isolation_limit, ..self }
    }

    /// Sets [`rotation`](Self::rotation).
    #[must_use]
    pub fn with_rotation(self, rotation: Duration) -> Self {
        Self { rotation, ..self }
    }

    /// Sets [`grace`](Self::grace).
    #[must_use]
    pub fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets [`domain`](Self::domain).
    #[must_use]
    pub fn with_domain(self, domain: impl Into<String>) -> Self {
        Self { domain: Some(domain.into()), ..self }
    }

    /// Validates the cookie name, the domain and the durations.
    pub(super) fn check(&self) -> Result<(), SessionError> {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_name_byte)
        {
            return Err(SessionError::Name { name: self.name.clone() });
        }

        if let Some(domain) = &self.domain {
            let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
            if !(1..=DOMAIN_BYTES_MAX).contains(&domain.len()) || !domain.bytes().all(is_host_byte)
            {
                return Err(SessionError::Domain { domain: domain.clone() });
            }
        }

        let is_unlimited = self.isolation_limit == Duration::MAX;
        let isolation_max = if is_unlimited { Duration::MAX } else { DURATION_MAX };
        for (what, is, least, most) in [
            ("the key rotation interval", self.rotation, DURATION_MIN, DURATION_MAX),
            ("the key grace period", self.grace, DURATION_MIN, DURATION_MAX),
            ("the session lifetime", self.life, DURATION_MIN, self.grace),
            ("the isolation limit", self.isolation_limit, ISOLATION_LIMIT_MIN, isolation_max),
        ] {
            if is < least || is > most {
                return Err(SessionError::Time { what, is, least, most });
            }
        }
        Ok(())
    }

    pub(crate) fn policy(&self) -> RotationPolicy {
        let millis = crate::config::time::millis;
        RotationPolicy { rotation: millis(self.rotation), grace: millis(self.grace) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Invalidate = fn(&mut SessionOptions);

    #[test]
    fn invalid_option_is_reported_with_hint() {
        let cases: [(Invalidate, &str); 6] = [
            (
                |options| options.name = "a b".into(),
                "\"a b\" is not a valid cookie name; use 1 to 64 letters, digits, hyphens or \
                 underscores",
            ),
            (
                |options| options.domain = Some("a;b".into()),
                "\"a;b\" is not a valid domain; use 1 to 253 letters, digits, hyphens and dots",
            ),
            (
                |options| options.life = DAY * 8,
                "the session lifetime is 691200s; choose 1s to 604800s",
            ),
            (
                |options| options.isolation_limit = Duration::from_secs(119),
                "the isolation limit is 119s; choose 120s to 34560000s",
            ),
            (
                |options| options.rotation = Duration::ZERO,
                "the key rotation interval is 0ns; choose 1s to 34560000s",
            ),
            (
                |options| options.grace = DAY * 401,
                "the key grace period is 34646400s; choose 1s to 34560000s",
            ),
        ];
        for (invalidate, message) in cases {
            let mut options = SessionOptions::new("session");
            assert_eq!(options.check(), Ok(()));
            invalidate(&mut options);
            assert_eq!(options.check().unwrap_err().to_string(), message);
        }
    }
}
