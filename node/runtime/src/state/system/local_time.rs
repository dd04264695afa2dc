//! [`LocalTime`]: what a member measures with its own clocks in order to judge sessions and
//! tickets. None of it is replicated, and none of it affects log time.
//!
//! *Local time* counts the milliseconds for which a member has existed, whether it ran or not. An
//! *origin* is the local time at which log time would have been 0. It stays the same while the
//! cluster has a leader, so a healthy member has nothing to save. An outage raises it.
//!
//! Two rules use local time:
//!
//! - A member is cut off once its latest [`contact`] is older than the isolation limit.
//! - A credential expires by the local time minus the origin at its issue. The member keeps the
//!   earlier origins as [`outages`], and a token's [`provenance`] selects or carries its origin.

mod clock;
mod contact;
mod outages;
mod provenance;

pub(super) use clock::LocalClock;
pub(super) use provenance::MemberTags;
pub(crate) use provenance::Provenance;

use clock::Reading;
use contact::Contact;
use outages::Outages;
use serde::{Deserialize, Serialize};

/// A local time in milliseconds. The type is wide enough for its difference from any log time.
pub(crate) type LocalMs = i128;

/// Two origins that differ by at most this count as equal. It covers the delay of an entry.
const TOLERANCE_MS: LocalMs = 30_000;

/// The measurements that outlast a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalTime {
    /// The clocks at the latest save.
    pub(super) saved_at: Reading,
    pub(super) contact: Contact,
    pub(super) outages: Outages,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::system::LogPosition;
    use crate::state::system::tickets::TicketHash;
    use holm_raft_core::{Index, LogTime};

    #[test]
    fn local_time_matches_golden_bytes() {
        let position = LogPosition { index: Index(3), time: LogTime(4) };
        let saved_at = Reading { local_ms: 1, wall_ms: Some(2) };
        let mut time = LocalTime { saved_at, ..LocalTime::default() };
        time.contact.confirm(9, 9, position.time);
        time.outages.record(position, 6, [TicketHash([1; 32])].into_iter());

        let clocks = [2, 1, 4];
        let contact = [1, 10, 1, 18, 1];
        let outages = [&[1, 3, 4, 12, 1][..], &[1; 8], &[12, 1]].concat();
        let golden = [&clocks[..], &contact, &outages].concat();
        assert_eq!(postcard::to_stdvec(&time).unwrap(), golden);

        let decoded: LocalTime = postcard::from_bytes(&golden).unwrap();
        assert_eq!(postcard::to_stdvec(&decoded).unwrap(), golden);
        assert!(!decoded.contact.is_confirmed(), "a new process has had no contact");
    }
}
