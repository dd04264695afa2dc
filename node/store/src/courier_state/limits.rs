//! The limits of couriers. All members must enforce the same limits, so the limits are not
//! configurable.

use super::error::CourierError;
use serde::{Deserialize, Serialize};

pub(super) const MEBIBYTE: u64 = 1 << 20;

/// The default size of a bundle chunk, in bytes. Each chunk becomes one log entry.
pub const CHUNK_BYTES: usize = 512 << 10;
/// The maximum size of an encoded chunk or delivery, in bytes: one item of maximum size plus
/// framing.
pub const CHUNK_BYTES_MAX: usize = ITEM_BYTES_MAX + 1024;
const ITEM_BYTES_MAX: usize = 2 << 20;
/// The number of replies to its own requests that a cluster keeps per courier.
pub(super) const REPLIES_KEPT: u64 = 100_000;
/// The total size of the answered requests, without their values, that a courier keeps.
pub(super) const OUTLINE_BYTES_KEPT: u64 = 16 << 20;
/// The number of the remote cluster's former public keys that a courier keeps.
pub(super) const REPLACED_KEYS_KEPT: usize = 64;
/// The time by which a bundle's export time may lie in the future before the sender's clock counts
/// as wrong, in milliseconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 300_000;
/// The number of ids of served requests that a cluster keeps.
pub(super) const REQUEST_IDS_KEPT: u64 = 100_000;
/// The number of checkpoints that a courier keeps for each of the two clusters.
pub(super) const CHECKPOINTS_KEPT: u64 = 32_768;
/// The number of recent checkpoints that a bundle includes, unless more are unconfirmed.
pub(crate) const CHECKPOINTS_SENT_MIN: u64 = 1_024;

/// A fixed limit on the size of courier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Limit {
    /// 1,000 couriers.
    Couriers,
    /// 256 MiB of exported keys and values per courier, counted in whole MiB.
    GivenMebibytes,
    /// 10,000 open requests per courier.
    Requests,
    /// 64 MiB of open requests per courier.
    RequestBytes,
    /// 64 MiB of unconfirmed replies per courier.
    AnswerBytes,
    /// 2 MiB for one key with its value, one request or one reply.
    ItemBytes,
    /// 1,000,000 origins of served requests per sender key.
    Origins,
}

struct Definition {
    name: &'static str,
    max: u64,
    hint: &'static str,
}

impl Limit {
    /// Returns the limit's name, as used in error messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns the maximum allowed value.
    #[must_use]
    pub const fn max(self) -> u64 {
        self.definition().max
    }

    /// Returns advice for an operator who has reached the limit.
    pub(super) const fn hint(self) -> &'static str {
        self.definition().hint
    }

    /// Returns the limit's name, maximum and hint.
    const fn definition(self) -> Definition {
        const EXCHANGE: &str = "export a bundle to the remote cluster, and import one from there";

        let (name, max, hint) = match self {
            Self::Couriers => ("couriers_max", 1_000, "remove a courier"),
            Self::GivenMebibytes => ("courier_given_mib_max", 256, "export fewer keys"),
            Self::Requests => ("courier_requests_max", 10_000, EXCHANGE),
            Self::RequestBytes => ("courier_request_bytes_max", 64 * MEBIBYTE, EXCHANGE),
            Self::AnswerBytes => ("courier_answer_bytes_max", 64 * MEBIBYTE, EXCHANGE),
            Self::ItemBytes => ("courier_item_bytes_max", ITEM_BYTES_MAX as u64, "split the value"),
            Self::Origins => ("courier_origins_max", 1_000_000, "check the sender of this bundle"),
        };
        Definition { name, max, hint }
    }

    pub(super) const fn check(self, needed: u64) -> Result<(), CourierError> {
        if needed > self.max() { Err(CourierError::Limit { limit: self, needed }) } else { Ok(()) }
    }
}
