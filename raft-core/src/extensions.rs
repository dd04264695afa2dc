//! Holm's additions to Raft. Each extension keeps its state in private fields, so the protocol and
//! the other extensions can only call it. These are the calls that affect the protocol's decisions;
//! the others only inform an extension of an event.
//!
//! | extension | calls | in plain Raft |
//! |---|---|---|
//! | [`exchange`]: reverted disks | `screen_message`, `accept_leader` | every message counts |
//! | | `awaits_new_peer`, `is_withdrawn`, `contradicts`, `contradicts_commit` | false |
//! | | `checked_read_index` | the leader's read index |
//! | [`repair`]: lost entries | `last_required` | the last entry of the log |
//! | | `is_repairing`, `verified_index`, `on_withdrawal` | nothing is ever lost |
//! | [`promise`]: leases with mixed settings | `quorum_has_promised` | true |
//! | | `keeps_earlier_promise`, `is_unsolicited` | false |
//! | [`witness`]: a voter without data | `witness_limit` | no limit |
//! | | `is_witness`, `has_witness_caught_up`, `catches_up_from_log` | false |
//! | [`priority`]: the preferred leader | `best_successor` | the voter with the longest log |
//! | [`timeouts`]: slow links | `effective_ticks`, `timeout_with` | the election timeout |
//! | | `draw_election_timeout` | one to two election timeouts |
//! | | `expects_leader`, `is_transmitting_with`, `yield_to_rival` | no effect |
//! | [`quiet`]: idle clusters | `is_quiet_follower`, `is_quiet_voter`, `is_idle` | false |
//! | | `mark_heartbeat`, `quiet_interval` | the usual heartbeats |
//! | [`disks`]: slow disks | `awaits_votes_on_disks`, `disk_allowance_ticks` | no wait |
//! | | `has_disk_failed`, `is_disk_stalled`, `is_vote_overdue` | false |
//! | [`handover`]: a leader without progress | `tick_handover`, `is_pausing` | the leader stays |
//! | [`flow_control`] | `round_interval`, `inflight_limits`, `chunk_limits` | as configured |
//! | | `is_heartbeat_due`, `voters_for_reads` | each round goes to all followers |
//! | | `keeps_up`, `overtaking_rounds`, `snapshot_buffer_bytes` | no effect |
//!
//! [`peers`] holds the measurements and announcements that several extensions read.

mod disks;
mod exchange;
mod flow_control;
mod handover;
mod peers;
mod priority;
mod promise;
mod quiet;
mod repair;
mod timeouts;
mod witness;

pub use exchange::{Report, Rollback};
pub use peers::{Announcement, PeerLink};
pub use witness::WitnessStatus;

pub(crate) use disks::Disk;
pub(crate) use exchange::{Exchange, History, report};
pub(crate) use flow_control::FlowControl;
pub(crate) use handover::{Backoff, Watchdog};
pub(crate) use peers::Peers;
pub(crate) use priority::{Eligibility, Preference};
pub(crate) use promise::{Promise, Promises};
pub(crate) use quiet::{Agreement, Idleness, Quiet};
pub(crate) use repair::Repair;
pub(crate) use timeouts::Timeouts;
pub(crate) use witness::{Witness, WritePacing};

use crate::probe::Probe;
use crate::protocol::raft::{Raft, Role};

impl Raft {
    /// Advances the extensions by one tick, before the protocol acts on its own timers.
    pub(crate) fn tick_extensions(&mut self, observe: &mut impl FnMut(Probe<'_>)) {
        self.core.tick_promise();

        // The effective timeout comes first, because the others measure time by it.
        self.tick_timeouts();
        self.tick_quiet();
        self.tick_disk();
        self.tick_backoff();
        self.tick_priority();
        self.tick_exchange();
        self.advance_exchange(observe);
    }

    /// Returns the earliest [deadline](crate::protocol::deadline) of the extensions.
    pub(crate) fn extensions_deadline(&self) -> u32 {
        let core = &self.core;
        let own = core.promise_deadline().min(self.timeouts_deadline());
        let own = own.min(core.stall_deadline()).min(core.exchange.deadline());

        let Role::Leader(leader) = &self.role else { return own.min(self.quiet_deadline()) };
        own.min(core.handover_deadline(leader))
            .min(core.agreements_deadline(leader))
            .min(core.priority_deadline(leader))
            .min(core.witness_deadline(leader))
    }
}
