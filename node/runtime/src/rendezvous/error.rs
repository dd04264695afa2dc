//! [`ClaimError`], the error type of claims.

use super::{CLAIM_TIME_MAX, CLAIM_TIME_MIN, Placement};
use crate::cluster::error::Error;
use holm_state::error::ErrorMessage;
use std::time::Duration;

/// The error from claiming a key or from using a claim.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[error("{}", self.message())]
pub enum ClaimError {
    /// The key is already claimed.
    Taken {
        /// The id of the member that holds the key.
        member: u64,
        /// The fencing token of the existing claim.
        token: u64,
        /// The remaining duration of the existing claim without a renewal, in log time.
        left: Duration,
    },
    /// The claim has expired or was released. Nothing was changed.
    Lost,
    /// The cluster or this member has reached its maximum number of claims.
    Full {
        /// The maximum number of claims.
        limit: usize,
    },
    /// The key is empty or too long.
    Key {
        /// The key's length, in bytes.
        bytes: usize,
    },
    /// The duration is too short or too long.
    Time {
        /// The requested duration.
        time: Duration,
    },
    /// The proposal failed.
    #[error(transparent)]
    Node(#[from] Error),
}

holm_state::detail_and_hint!(ClaimError);

impl ClaimError {
    /// Returns the description of the error and its suggested fix, as separate texts.
    fn message(&self) -> ErrorMessage {
        match self {
            Self::Taken { member, token, left } => ErrorMessage::new(
                format!(
                    "member {member} holds the key (token {token}) for another {left:?} \
                     unless it renews its claim"
                ),
                "contact that member, or retry after the claim expires",
            ),
            Self::Lost => ErrorMessage::new(
                "the claim has ended",
                "discard the state that it protected, then claim the key again",
            ),
            Self::Full { limit } => ErrorMessage::new(
                format!("the limit of {limit} claims is reached"),
                "release some, or wait until some expire",
            ),
            Self::Key { bytes } => ErrorMessage::new(
                format!("the key has {bytes} bytes"),
                format!("use a key of 1 to {} bytes", Placement::KEY_BYTES_MAX),
            ),
            Self::Time { time } => ErrorMessage::new(
                format!("invalid claim duration {time:?}"),
                format!("choose {CLAIM_TIME_MIN:?} to {CLAIM_TIME_MAX:?}"),
            ),
            Self::Node(error) => error.message(),
        }
    }
}
