//! The limits of couriers. They are part of the replicated behaviour, so they are not settings.

use super::refusal::Refusal;
use serde::{Deserialize, Serialize};

/// The usual size of a piece of a bundle, in bytes. Each piece becomes an entry of the log.
pub const PIECE_BYTES: usize = 512 << 10;
/// The most bytes of an encoded piece or delivery: one item of the largest size, and its frame.
pub const PIECE_BYTES_MAX: usize = ITEM_BYTES_MAX + 1024;
const ITEM_BYTES_MAX: usize = 2 << 20;
/// How many answers to its own requests a side remembers for each courier.
pub(super) const ANSWERS_KEPT: u64 = 100_000;
/// How many ids of served requests a cluster remembers.
pub(super) const REQUEST_IDS_KEPT: u64 = 100_000;
/// How many checkpoints of each side a courier remembers.
pub(super) const CHECKPOINTS_KEPT: u64 = 32_768;
/// How many of them a bundle carries, unless more are unconfirmed.
pub(crate) const CHECKPOINTS_SENT_MIN: u64 = 1_024;

/// A limit of couriers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Limit {
    /// 1,000 couriers.
    Couriers,
    /// 256 MiB of given keys and values for each, counted in whole MiB.
    GivenMebibytes,
    /// 10,000 open requests for each.
    Requests,
    /// 64 MiB of them.
    RequestBytes,
    /// 64 MiB of unconfirmed answers for each.
    AnswerBytes,
    /// 2 MiB for one key with its value, one request or one answer.
    ItemBytes,
    /// 1,000,000 origins of served requests for each sender's key.
    Origins,
}

impl Limit {
    /// Its name in errors.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().0
    }

    /// The most that is allowed.
    #[must_use]
    pub const fn max(self) -> u64 {
        self.row().1
    }

    /// What to do beyond it.
    pub(super) const fn mend(self) -> &'static str {
        self.row().2
    }

    const fn row(self) -> (&'static str, u64, &'static str) {
        const EXCHANGE: &str = "carry a bundle to the other side, and take one from there";
        match self {
            Self::Couriers => ("couriers_max", 1_000, "remove a courier"),
            Self::GivenMebibytes => ("courier_given_mib_max", 256, "give fewer keys"),
            Self::Requests => ("courier_requests_max", 10_000, EXCHANGE),
            Self::RequestBytes => ("courier_request_bytes_max", 64 << 20, EXCHANGE),
            Self::AnswerBytes => ("courier_answer_bytes_max", 64 << 20, EXCHANGE),
            Self::ItemBytes => ("courier_item_bytes_max", ITEM_BYTES_MAX as u64, "split it"),
            Self::Origins => ("courier_origins_max", 1_000_000, "check the sender of this bundle"),
        }
    }

    pub(super) const fn check(self, needed: u64) -> Result<(), Refusal> {
        if needed > self.max() { Err(Refusal::Limit { limit: self, needed }) } else { Ok(()) }
    }
}
