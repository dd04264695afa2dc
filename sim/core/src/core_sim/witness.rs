//! The invariants of a run with a witness:
//!
//! - The witness receives no command and no snapshot data, and sends only responses.
//! - While the leader reports redundancy, a leader is elected after the loss of any island.
//! - Once the faults have ended, a quorum of data voters makes the cluster redundant again.

use super::{Simulation, pacing};
use crate::checkers::durable::Crash;
use crate::checkers::log_model::LogModel;
use crate::checkers::membership::is_response;
use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, ensure};
use holm_raft_core::{Body, EntryKind, MemberId, Message, Raft};

const NO_DATA: &str = "witness receives no data";
const RESPONDS: &str = "witness only responds";

/// The history that the invariants of the witness are checked against.
#[derive(Default)]
pub(super) struct WitnessHistory {
    /// The index of the member that is the witness.
    member_idx: usize,
    /// Whether the witness was active at the last check of the latest leader.
    was_active: bool,
    /// Whether an island was shut down permanently while the leader reported redundancy.
    has_lost_site: bool,
}

impl WitnessHistory {
    pub(super) fn new(member_idx: usize) -> Self {
        Self { member_idx, ..Self::default() }
    }
}

impl Simulation {
    /// Ends some runs with a witness with a scenario of [`pacing`].
    pub(super) fn check_pacing(&mut self) {
        if self.witness.is_some()
            && self.violation.is_none()
            && let Err(violation) = pacing::check(self.plan.settings.seed)
        {
            self.record_violation(violation);
        }
    }

    /// Checks that the witness sends only responses, and receives no command or snapshot data.
    /// `from` and `to` are the indexes of the message's sender and receiver.
    pub(super) fn check_witness_traffic(&self, from: usize, to: usize, message: &Message) -> Check {
        let Some(history) = &self.witness else { return Ok(()) };
        let sender = message.from.node;
        let body = &message.body;

        if from == history.member_idx {
            return ensure(is_response(body).into(), RESPONDS, || {
                format!("member {sender} sends the request `{}`", body.name())
            });
        }
        if to != history.member_idx {
            return Ok(());
        }

        let has_data = match body {
            Body::Append { entries, .. } => {
                entries.iter().any(|entry| entry.kind == EntryKind::Command)
            }
            Body::Snapshot(chunk) => chunk.length > 0,
            _ => matches!(body, Body::Propose { .. }),
        };
        ensure((!has_data).into(), NO_DATA, || {
            format!("member {sender} sends the witness data in `{} {body}`", body.name())
        })
    }

    /// Returns the member's core, unless the member is down or another member has led a later term.
    fn latest_leader(&self, member_idx: usize) -> Option<&Raft> {
        let raft: &Raft = &self.members[member_idx].running.as_ref()?.raft;
        (raft.status_summary().term >= self.checkers.election.latest_term()).then_some(raft)
    }

    /// Counts and traces a change of the witness's mode, if the member is the latest leader.
    pub(super) fn trace_witness_mode(&mut self, member_idx: usize) {
        let leader = self.witness.as_ref().and_then(|_| self.latest_leader(member_idx));
        let Some(status) = leader.and_then(Raft::witness_status) else { return };

        if let Some(history) = &mut self.witness
            && std::mem::replace(&mut history.was_active, status.is_active) != status.is_active
        {
            let name = if status.is_active { "witness activated" } else { "witness on standby" };
            self.coverage.count_event(name);
            let says = format!("{}: {name}", member_idx + 1);
            self.trace.record(self.now, || crate::trace::TraceEvent::Note { says });
        }
    }

    /// Tests the leader's report of redundancy, by which any quorum can elect a leader: shuts down
    /// the members of a random network (island) permanently, if a connected quorum remains. Returns
    /// whether an island was shut down.
    pub(super) fn lose_site_if_redundant(&mut self) -> bool {
        let leader = self.leader().and_then(|leader| self.latest_leader(leader));
        if !leader.and_then(Raft::witness_status).is_some_and(|status| status.is_redundant) {
            return false;
        }

        let island = self.streams.stream(0, self.now).pick(&self.plan.islands);
        let site: Vec<usize> =
            (0..self.members.len()).filter(|idx| self.plan.islands[*idx] == island).collect();
        if !self.can_stay_down(&site) {
            return false;
        }

        for member_idx in &site {
            if self.members[*member_idx].running.is_some() {
                self.crash_member(*member_idx, Crash::Kill);
            }
        }

        self.kept_down = site;
        self.coverage.count_event("site lost while redundant");
        if let Some(history) = &mut self.witness {
            history.has_lost_site = true;
        }
        true
    }

    /// Returns whether the leader `raft` still reports a dependence on the witness, although the
    /// available data voters form a quorum.
    pub(super) fn lacks_redundancy(&self, raft: &Raft) -> bool {
        raft.witness_status().is_some_and(|status| {
            let has_data = |id: MemberId| id != status.member && self.is_available(id);
            !status.is_redundant && is_quorum(raft.configuration(), has_data)
        })
    }

    /// Returns whether the documented limit explains the lack of a leader: the witness's log is
    /// ahead of all remaining data voters, because the data members with those entries are gone.
    /// Those members and the witness must be a quorum, so that the entries may be committed.
    pub(super) fn is_beyond_witness_limit(&self) -> bool {
        let Some(history) = &self.witness else { return false };
        let witness = &self.members[history.member_idx];
        let is_up_to_date = |id: MemberId, log: &LogModel| {
            id.node != witness.me.node && log.last() >= witness.log_model.last_acknowledged()
        };

        let has_candidate = self.members.iter().any(|member| {
            let running = member.running.as_ref();
            running.is_some_and(|running| running.raft.configuration().is_voter(member.me))
                && self.is_available(member.me)
                && is_up_to_date(member.me, &member.log_model)
        });

        // A site that was lost while the leader reported redundancy is no explanation.
        let kept_down = self.kept_down.iter().filter(|_| !history.has_lost_site);
        let kept_down = kept_down.map(|idx| (self.members[*idx].me, &self.members[*idx].log_model));
        let gone = kept_down.chain(self.lost_disks.iter().map(|(id, log)| (*id, log)));
        let holders: Vec<_> = gone.filter(|(id, log)| is_up_to_date(*id, log)).collect();
        let holds = |id| id == witness.me || holders.iter().any(|(holder, _)| *holder == id);

        let mut running = self.members.iter().filter_map(|member| member.running.as_ref());
        self.leader().is_none()
            && !has_candidate
            && running.any(|running| is_quorum(running.raft.configuration(), holds))
    }
}
