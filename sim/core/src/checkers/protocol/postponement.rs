//! The two bounded reasons for which a healthy voter without a leader may postpone its campaign:
//! the votes of its term may still wait for slow disks, or it has just handed over the leadership.

use holm_raft_core::probe::View;
use holm_raft_core::{Raft, Term};

/// The syncs for which a voter may wait, and the longest time that they may take.
const SYNCS_MAX: u64 = 4;
const SYNCS_MILLIS_MAX: u64 = 10_000;
/// The election timeouts of its peers for which a former leader may pause.
const PAUSE_TIMEOUTS_MAX: u64 = 3;
/// The factor by which handovers may extend that pause, and the time up to which they may.
const PAUSE_FACTOR_MAX: u64 = 8;
const EXTENDED_PAUSE_MILLIS_MAX: u64 = 5_000;

/// What has been observed of a member since its start. Times are in its own ticks.
#[derive(Clone, Default)]
pub(super) struct Postponement {
    term: Term,
    term_began_at: u64,
    /// The end of the pause that follows a handover.
    paused_until: u64,
}

impl Postponement {
    /// Records the member's state at the tick `now`, and returns whether it may postpone its
    /// campaign.
    pub(super) fn tick(&mut self, raft: &Raft, now: u64) -> bool {
        let term = raft.status_summary().term;
        if term != self.term {
            self.term = term;
            self.term_began_at = now;
        }

        if View(raft).handover().is_some() {
            let config = View(raft).config();
            let stall_ticks = u64::from(config.stalled_write_ticks)
                * u64::from(raft.effective_election_ticks())
                / u64::from(config.election_ticks);
            let base_ticks = stall_ticks.max(ticks_for_syncs(raft)).max(ticks_for_peers(raft));
            let extended_ticks = (PAUSE_FACTOR_MAX * base_ticks)
                .min(EXTENDED_PAUSE_MILLIS_MAX.div_ceil(config.tick_millis));
            self.paused_until = now + base_ticks.max(extended_ticks);
        }

        raft.leader().is_none()
            && now < self.paused_until.max(self.term_began_at + ticks_for_syncs(raft))
    }
}

/// Returns the time that the member may leave to the voter with the longest election timeout.
fn ticks_for_peers(raft: &Raft) -> u64 {
    let peers =
        raft.configuration().voters().filter_map(|voter| raft.announcement_of(voter.id.node));
    let longest = peers.map(|announced| announced.effective_timeout_millis).max().unwrap_or(0);
    longest.saturating_mul(PAUSE_TIMEOUTS_MAX).div_ceil(View(raft).config().tick_millis)
}

/// Returns the time that the member may allow for the slowest voter whose disk is not full.
fn ticks_for_syncs(raft: &Raft) -> u64 {
    let peers =
        raft.configuration().voters().filter_map(|voter| raft.announcement_of(voter.id.node));
    let times = peers.chain([raft.announcement()]).filter_map(|announced| announced.sync_millis);
    let slowest = times.filter(|millis| *millis != u64::MAX).fold(raft.sync_millis(), u64::max);

    let millis = slowest.saturating_mul(SYNCS_MAX).min(SYNCS_MILLIS_MAX);
    millis.div_ceil(View(raft).config().tick_millis)
}
