//! Checks the end-to-end encrypted sessions of relayed frames. No
//! frame may be accepted twice in a session. Once a member knows that a peer has restarted, the
//! member must not accept a frame from, or encrypt a frame for, the peer's earlier process (an
//! earlier *boot*).

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{count_event, report, report_violation};
use std::collections::{BTreeMap, BTreeSet};

const NO_REPLAY: &str = "frames are accepted once";
const CURRENT_BOOT: &str = "frames belong to the current boot";

#[derive(Default)]
struct SessionLog {
    /// The boot ids of all members, in the order of their starts.
    boots: Vec<u64>,
    /// The accepted frames, each as receiver, source, key exchange and frame number.
    accepted: BTreeSet<(u64, u64, u64, u64)>,
    /// For each member and peer, the peer's boot id that the member last reached.
    current_boots: BTreeMap<(u64, u64), u64>,
    /// For each member and peer, the peer's boot ids that have been superseded.
    superseded: BTreeSet<(u64, u64, u64)>,
}

impl RunState for SessionLog {}

/// Checks that a relayed frame that `member` decrypted is not a duplicate, and does not come from a
/// superseded boot of its source.
pub(crate) fn check_accepted(member: u64, source: u64, boot_id: u64, exchange: u64, number: u64) {
    let (is_duplicate, superseded) = SessionLog::with(|sessions| {
        let is_duplicate = !sessions.accepted.insert((member, source, exchange, number));
        (is_duplicate, sessions.superseded.contains(&(member, source, boot_id)))
    });
    count_event("relayed frames taken");

    if is_duplicate {
        report!(NO_REPLAY, "member {member} accepts frame {number} of member {source} again");
    }
    if superseded {
        let message =
            format!("member {member} accepts a frame of an earlier boot of member {source}");
        report_violation(CURRENT_BOOT, message);
    }
}

/// Checks that a member encrypts no payload for a superseded boot of its peer.
pub(crate) fn check_encrypted(member: u64, peer: u64, boot_id: u64) {
    if SessionLog::with(|sessions| sessions.superseded.contains(&(member, peer, boot_id))) {
        let message =
            format!("member {member} encrypts a frame for an earlier boot of member {peer}");
        report_violation(CURRENT_BOOT, message);
    }
}

pub(crate) fn record_start(boot_id: u64) {
    SessionLog::with(|sessions| sessions.boots.push(boot_id));
}

/// Records the boot id under which a member now reaches a peer. It supersedes the previous one if
/// it started later. The member can't tell a late connection of an earlier boot from a restart.
pub(crate) fn record_reachable(member: u64, peer: u64, boot_id: u64) {
    SessionLog::with(|sessions| {
        let previous = sessions.current_boots.insert((member, peer), boot_id);

        let position = |id| sessions.boots.iter().position(|boot| *boot == id);
        if let Some(previous) = previous
            && position(previous) < position(boot_id)
        {
            sessions.superseded.insert((member, peer, previous));
        }
        sessions.superseded.remove(&(member, peer, boot_id));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_sim::checkers::failed_checker;

    const MEMBER: u64 = 1;
    const PEER: u64 = 2;
    const EARLIER_BOOT: u64 = 20;
    const LATER_BOOT: u64 = 10;

    fn accept_after_restart(boot_id: u64) -> Option<&'static str> {
        failed_checker(move || {
            for started in [EARLIER_BOOT, LATER_BOOT] {
                record_start(started);
                record_reachable(MEMBER, PEER, started);
            }
            check_accepted(MEMBER, PEER, boot_id, 0, 0);
        })
    }

    #[test]
    fn frame_of_superseded_boot_fails() {
        assert_eq!(accept_after_restart(LATER_BOOT), None);
        assert_eq!(accept_after_restart(EARLIER_BOOT), Some(CURRENT_BOOT));
    }
}
