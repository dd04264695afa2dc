//! A leader activates the witness after two election timeouts without a quorum of data voters, and
//! keeps it active until they respond again.

use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, ensure};
use crate::common::excuse::Excuse;
use crate::common::units::MILLIS_PER_SECOND;
use holm_raft_core::probe::View;
use holm_raft_core::{Index, MemberId, Raft, Term};

const NAME: &str = "witness becomes active on time";
/// The election timeouts without a quorum of data voters after which the witness is activated.
const ACTIVATION_TIMEOUTS: u64 = 2;
/// The ticks by which this checker may lag behind the core.
const TOLERANCE_TICKS: u64 = 3;
/// Entries in transit may postpone the activation by this time, plus twice their transmission time.
const TRANSIT_MARGIN_MILLIS: u64 = 10_000;
/// The lowest rate of a link for which that holds.
const BYTES_PER_SECOND_MIN: u64 = 8_000;

/// A leader's state at its previous tick.
#[derive(Clone, Copy, Default)]
pub(super) struct Activation {
    term: Term,
    configuration_index: Index,
    is_active: bool,
    committed: Index,
    timeout: u64,
    /// The latest round that a quorum of data voters has acknowledged, and the ticks since then.
    data_round: u64,
    silent_ticks: u64,
    /// Whether the voters have changed during that silence, so that it may have begun earlier.
    has_new_voters: bool,
    /// The ticks for which entries have waited without a commit.
    waiting_ticks: u64,
    /// The parts of that wait on standby, without and with entries in transit.
    stalled_ticks: u64,
    transit_millis: u64,
}

impl Activation {
    /// Checks that a leader switches the witness's mode neither too early nor too late.
    /// `longest_timeout` is the longest recent election timeout, in ticks.
    pub(super) fn check_tick(&mut self, raft: &Raft, longest_timeout: u64) -> Check {
        let Some(witness) = raft.witness_status() else { return Ok(()) };
        let status = raft.status_summary();
        let (index, configuration) = raft.configuration_at(status.last.index);

        let before = *self;
        self.term = status.term;
        self.configuration_index = index;
        self.is_active = witness.is_active;
        self.committed = status.committed;
        self.timeout = raft.effective_election_ticks().into();
        self.data_round = data_round(View(raft));

        // One reason for an activation: no quorum of data voters acknowledges a new heartbeat.
        let is_quiet = |id: MemberId| id != witness.member && View(raft).is_quiet_voter(id.node);
        let is_silent = self.data_round <= before.data_round
            && status.term == before.term
            && !is_quorum(configuration, is_quiet);
        self.silent_ticks = if is_silent { before.silent_ticks + 1 } else { 0 };
        self.has_new_voters =
            is_silent && (before.has_new_voters || index != before.configuration_index);

        // The other reason: entries wait, but the commit index does not advance.
        let is_waiting =
            before.committed == status.committed && status.committed < status.last.index;
        self.waiting_ticks = if is_waiting { before.waiting_ticks + 1 } else { 0 };

        // A new leader or a new configuration may switch the mode at once.
        let is_settled = status.term == before.term
            && index == before.configuration_index
            && configuration.is_voter(witness.member);

        // Entries in transit on a slow link postpone the activation, for a limited time.
        let is_in_transit =
            View(raft).links().values().any(|link| link.is_sending || link.is_receiving);
        self.transit_millis += u64::from(is_in_transit) * View(raft).config().tick_millis;
        let is_postponed = is_in_transit
            && self.transit_millis <= TRANSIT_MARGIN_MILLIS + 2 * transmission_millis(View(raft));
        if !is_waiting || !is_settled || self.is_active {
            self.stalled_ticks = 0;
            self.transit_millis = 0;
        } else if !Excuse::EntriesInTransit.applies_if(is_postponed) {
            self.stalled_ticks += 1;
        }

        if is_settled {
            self.check_timing(&before, View(raft), longest_timeout)?;
        }
        Ok(())
    }

    /// Checks that the timers justify the change of mode since the previous tick, or its absence.
    fn check_timing(&self, before: &Self, view: View<'_>, longest_timeout: u64) -> Check {
        let (action, ticks, allowed) = match (before.is_active, self.is_active) {
            (false, true) if !before.has_new_voters => {
                let shortest_timeout = self.timeout.min(before.timeout);
                let earliest =
                    (ACTIVATION_TIMEOUTS * shortest_timeout).saturating_sub(TOLERANCE_TICKS);
                ("activates", before.waiting_ticks.max(before.silent_ticks), earliest..=u64::MAX)
            }
            (true, false) => {
                ("deactivates", before.silent_ticks, 0..=longest_timeout + TOLERANCE_TICKS)
            }
            _ => {
                let latest = ACTIVATION_TIMEOUTS * longest_timeout + TOLERANCE_TICKS;
                ("does not activate", self.stalled_ticks, 0..=latest)
            }
        };

        ensure(allowed.contains(&ticks).into(), NAME, || {
            let me = view.config().me.node;
            format!("member {me} {action} the witness after {ticks} ticks without the data voters")
        })
    }
}

/// Returns the longest time that a connected follower's link needs for its missing entries.
fn transmission_millis(view: View<'_>) -> u64 {
    let times = view.followers().filter_map(|follower| {
        let rate = view.links().get(&follower.member.node)?.bytes_per_second.unwrap_or(0);
        let missing_bytes = view.bytes_after(follower.matched);
        Some(missing_bytes * MILLIS_PER_SECOND / rate.max(BYTES_PER_SECOND_MIN))
    });
    times.max().unwrap_or(0)
}

/// Returns the latest heartbeat round that a quorum has acknowledged without the witness.
fn data_round(view: View<'_>) -> u64 {
    let configuration = view.0.configuration();
    let is_acknowledged = |round: &u64| {
        is_quorum(configuration, |id| {
            // The leader is not among the followers, and counts for every round.
            let follower = view.followers().find(|follower| follower.member == id);
            !configuration.is_witness(id)
                && follower.is_none_or(|follower| follower.round >= *round)
        })
    };

    view.followers()
        .map(|follower| follower.round)
        .chain(view.round())
        .filter(is_acknowledged)
        .max()
        .unwrap_or(0)
}
