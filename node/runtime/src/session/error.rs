//! The errors of user sessions: [`SessionError`] for setup and key management, [`SealError`] for
//! creating a token, and [`Refused`] for an invalid token.

use crate::cluster::error::{Error, Outcome};
use holm_state::error::ErrorMessage;
use std::time::Duration;

/// The session token is forged, altered, meant for another purpose, expired or revoked, or the
/// member is cut off. The error does not reveal which, so that an attacker learns nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session is not valid; start a new session")]
pub struct Refused;

/// The error from sealing a session into a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The token is too large for a cookie.
    #[error(
        "the session cookie has {bytes} bytes including its attributes, over the limit of \
         {limit}; store less data in the session, and the rest in the replicated state"
    )]
    TooLarge {
        /// The size of the cookie, including its name and attributes.
        bytes: usize,
        /// The maximum size (`TOKEN_BYTES_MAX`).
        limit: usize,
    },
    /// This member has no usable session key: the active key was just revoked, or this member lacks
    /// the secret that the key is encrypted with.
    #[error(
        "no session key is available on this member; retry, or configure all of the cluster's \
     secrets on this member"
    )]
    NoKey,
    /// The session was revoked after it was opened, or the member is now cut off and can't tell.
    #[error("the session was revoked; start a new session")]
    Revoked,
    /// The session's state could not be encoded.
    #[error("the session's state can't be encoded: {0}")]
    Encode(String),
}

/// The error from setting up sessions or managing their keys.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[error("{}", self.message())]
pub enum SessionError {
    /// No secret is configured to encrypt the session keys with.
    NoSecret,
    /// The cookie's name is not valid.
    Name {
        /// The invalid name.
        name: String,
    },
    /// The cookie's domain is not valid.
    Domain {
        /// The invalid domain.
        domain: String,
    },
    /// A duration in the options is out of range.
    Time {
        /// The name of the option.
        what: &'static str,
        /// The invalid value.
        is: Duration,
        /// The minimum.
        least: Duration,
        /// The maximum.
        most: Duration,
    },
    /// The cluster stores revocations for too many subjects (users). Nothing was changed.
    SubjectsFull {
        /// The maximum number of revoked subjects (`revoked_subjects_max`).
        limit: usize,
    },
    /// The session key does not exist.
    UnknownKey {
        /// The key's number.
        key: u32,
    },
    /// A proposal or read failed.
    #[error(transparent)]
    Node(#[from] Error),
}

holm_state::debug_with_message!(
    SessionError: NoSecret, Name, Domain, Time, SubjectsFull, UnknownKey; wrappers: Node
);

holm_state::detail_and_hint!(SessionError);

impl SessionError {
    /// Returns whether the request may have taken effect, as [`Error::outcome`] does.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Node(error) => error.outcome(),
            _ => Outcome::NoEffect,
        }
    }

    /// Returns the description of the error and its suggested fix, as separate texts.
    fn message(&self) -> ErrorMessage {
        match self {
            Self::NoSecret => ErrorMessage::new(
                "no secret is available to encrypt session keys, because links are \
                     insecure",
                "set session_secrets to the same value on all members",
            ),
            Self::Name { name } => ErrorMessage::new(
                format!("{name:?} is not a valid cookie name"),
                "use 1 to 64 letters, digits, hyphens or underscores",
            ),
            Self::Domain { domain } => ErrorMessage::new(
                format!("{domain:?} is not a valid domain"),
                "use 1 to 253 letters, digits, hyphens and dots",
            ),
            Self::Time { what, is, least, most } => ErrorMessage::new(
                format!("{what} is {is:?}"),
                format!("choose {least:?} to {most:?}"),
            ),
            Self::SubjectsFull { limit } => ErrorMessage::new(
                format!("the limit of {limit} revoked subjects is reached"),
                "rotate and revoke the keys instead",
            ),
            Self::UnknownKey { key } => ErrorMessage::new(
                format!("session key {key} does not exist"),
                "list the keys to see their numbers",
            ),
            Self::Node(error) => error.message(),
        }
    }
}
