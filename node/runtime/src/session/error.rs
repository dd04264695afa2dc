//! What can go wrong with sessions: `SessionError` when they are set up, `SealError` when one is
//! sealed, `Refused` when one is presented.

use crate::cluster::error::Error;
use std::time::Duration;

/// The token is not valid: invented, altered, sealed for another purpose, expired or revoked. It
/// does not say which, so that an attacker learns nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session is not valid; begin a new one")]
pub struct Refused;

/// Why a session was not sealed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// It is too large for a cookie.
    #[error(
        "the sealed session has {bytes} bytes with the cookie's attributes, over the limit of \
         {limit}; keep less in it, and the rest in the replicated state"
    )]
    TooLarge {
        /// Its size, with its name and attributes.
        bytes: usize,
        /// The limit (`TOKEN_BYTES_MAX`).
        limit: usize,
    },
    /// This member has no key to seal with: the active one was just revoked, or this member lacks
    /// its secret.
    #[error("no session key can be used here now; try again, or give this member all secrets")]
    NoKey,
    /// The session was revoked after it was opened.
    #[error("the session was revoked; begin a new one")]
    Revoked,
    /// The state could not be encoded.
    #[error("the session's state can't be encoded: {0}")]
    Encode(String),
}

/// Why sessions or their keys could not be set up or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// There is no secret to wrap keys under.
    #[error(
        "there is no secret to keep session keys under: links are insecure; set session_secrets, \
         the same on all members"
    )]
    NoSecret,
    /// The cookie's name is not valid.
    #[error(
        "{name:?} is not a valid cookie name; use 1 to 64 letters, digits, hyphens or underscores"
    )]
    Name {
        /// The given name.
        name: String,
    },
    /// The cookie's domain is not valid.
    #[error("{domain:?} is not a valid domain; use 1 to 253 letters, digits, hyphens and dots")]
    Domain {
        /// The given domain.
        domain: String,
    },
    /// A time is out of bounds.
    #[error("{what} is {is:?}; give it {least:?} to {most:?}")]
    Time {
        /// Which.
        what: &'static str,
        /// The given value.
        is: Duration,
        /// The minimum.
        least: Duration,
        /// The maximum.
        most: Duration,
    },
    /// Too many subjects are remembered as revoked. Nothing was changed.
    #[error("{limit} subjects are remembered as revoked; rotate and revoke the keys instead")]
    SubjectsFull {
        /// The bound (`revoked_subjects_max`).
        limit: usize,
    },
    /// There is no such key.
    #[error("there is no key {key}; list the keys to see which there are")]
    UnknownKey {
        /// The key's number.
        key: u32,
    },
    /// The cluster did not answer.
    #[error(transparent)]
    Node(#[from] Error),
}
