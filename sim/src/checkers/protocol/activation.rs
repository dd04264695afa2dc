//! A leader activates the witness after two election timeouts without a quorum of data voters.

use crate::checkers::{Check, ensure};
use crate::common::excuse::Excuse;
use holm_raft_core::probe::View;
use holm_raft_core::{Index, Raft, Term};

const NAME: &str = "witness becomes active on time";
/// The ticks by which this checker may lag behind the core.
const TOLERANCE_TICKS: u64 = 3;
/// The longest time for which entries in transit may postpone the activation.
const TRANSIT_MILLIS_MAX: u64 = 10_000;

/// A leader's state at its previous tick.
#[derive(Default)]
pub(super) struct Activation {
    term: Term,
    term_ticks: u64,
    /// The index of the configuration and the commit index, if the witness was on standby.
    standby: Option<(Index, Index)>,
    /// The ticks for which entries have waited without a commit.
    stalled_ticks: u64,
    transit_millis: u64,
}

impl Activation {
    pub(super) fn check_tick(&mut self, raft: &Raft, longest_timeout: u64) -> Check {
        let Some(witness) = raft.witness_status() else { return Ok(()) };
        let (status, me) = (raft.status_summary(), View(raft).config().me.node);
        if self.term != status.term {
            *self = Self { term: status.term, ..Self::default() };
        }
        self.term_ticks += 1;
        let (index, configuration) = raft.configuration_at(status.last.index);
        let standby = (!witness.is_active).then_some((index, status.committed));
        let previous = std::mem::replace(&mut self.standby, standby);
        if witness.is_active {
            let (ticks, limit) = (self.term_ticks, 2 * u64::from(raft.effective_election_ticks()));
            // A new leader or a new configuration may need the witness at once.
            let is_due =
                previous.is_none_or(|it| it.0 != index) || ticks + TOLERANCE_TICKS >= limit;
            return ensure(is_due.into(), NAME, || {
                format!("member {me} activates the witness after only {ticks} of {limit} ticks")
            });
        }
        let is_waiting =
            status.committed < status.last.index && configuration.is_voter(witness.member);
        let is_in_transit = View(raft).links().values().any(|it| it.is_sending || it.is_receiving);
        self.transit_millis += u64::from(is_in_transit) * View(raft).config().tick_millis;
        let is_postponed = is_in_transit && self.transit_millis <= TRANSIT_MILLIS_MAX;
        if !is_waiting || previous != standby {
            (self.stalled_ticks, self.transit_millis) = (0, 0);
        } else if !Excuse::EntriesInTransit.applies_if(is_postponed) {
            self.stalled_ticks += 1;
        }
        let ticks = self.stalled_ticks;
        ensure((ticks <= 2 * longest_timeout + TOLERANCE_TICKS).into(), NAME, || {
            format!("member {me} keeps the witness on standby after {ticks} ticks without a commit")
        })
    }
}
