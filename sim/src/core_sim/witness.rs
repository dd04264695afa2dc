//! The invariants of a run with a witness:
//!
//! - The witness receives no command and no snapshot data, and sends only responses.
//! - The witness receives uncommitted entries only while it is active, and only once its
//!   acknowledgement would complete a quorum.
//! - A leader activates the witness after two election timeouts without a quorum of data voters.
//! - While the leader reports redundancy, a quorum of data voters holds every entry that is
//!   committed or was sent to the witness. A leader is then elected after the loss of any island.
//! - Once the faults have ended, a quorum of data voters makes the cluster redundant again.

use super::Simulation;
use crate::checkers::durable::Crash;
use crate::checkers::log_model::LogModel;
use crate::checkers::membership::is_response;
use crate::checkers::replication::is_quorum;
use crate::checkers::{Check, describe, ensure};
use crate::common::excuse::Excuse;
use holm_raft_core::{
    Body, Configuration, EntryId, EntryKind, Index, MemberId, Message, Raft, Term,
};
use std::collections::BTreeMap;

const NO_DATA: &str = "witness receives no data";
const RESPONDS: &str = "witness only responds";
const STANDBY: &str = "standby witness receives only committed entries";
const STORED: &str = "witness is behind a data member";
const ACTIVATION: &str = "witness becomes active on time";
const REDUNDANCY: &str = "redundancy";

/// The history that the invariants of the witness are checked against.
#[derive(Default)]
pub(super) struct WitnessHistory {
    /// The index of the member that is the witness.
    member_idx: usize,
    /// The most up-to-date entry that any leader has sent to the witness.
    last_sent: EntryId,
    /// The highest index that each data member has acknowledged in each term.
    acknowledged: BTreeMap<(Term, MemberId), Index>,
    /// Whether the witness was active at the last check of the latest leader.
    was_active: bool,
    /// Whether an island was shut down permanently while the leader reported redundancy.
    has_lost_site: bool,
    standby: Option<Standby>,
}

/// A period in which one leader with one configuration keeps the witness on standby.
struct Standby {
    leadership: (Term, Configuration),
    /// The leader's tick at the start of its term.
    since: u64,
    /// The commit index, and the tick since which later entries have been waiting.
    waiting: (Index, u64),
}

impl WitnessHistory {
    pub(super) fn new(member_idx: usize) -> Self {
        Self { member_idx, ..Self::default() }
    }
}

/// Checks a message that the leader `raft` has just generated for the witness.
pub(super) fn check_standby(raft: &Raft, message: &Message) -> Check {
    let Body::Append { entries, .. } = &message.body else { return Ok(()) };
    let committed = raft.status_summary().committed;
    let is_active = raft.witness_status().is_some_and(|status| status.is_active);
    let is_committed = entries.last().is_none_or(|entry| entry.id.index <= committed);
    ensure((is_active || is_committed).into(), STANDBY, || {
        let (leader, entries) = (message.from.node, &message.body);
        format!("member {leader} sends the witness on standby {entries}, beyond index {committed}")
    })
}

impl Simulation {
    /// Checks a message that the member `from` sends to the member `to`.
    pub(super) fn check_witness_traffic(
        &mut self,
        (from, to): (usize, usize),
        message: &Message,
    ) -> Check {
        let Some(history) = &mut self.witness else { return Ok(()) };
        let (sender, Message { term, body, .. }) = (message.from.node, message);
        if from == history.member_idx {
            return ensure(is_response(body).into(), RESPONDS, || {
                format!("member {sender} sends the request `{}`", body.name())
            });
        }
        if let Body::Appended { matched } = body {
            let acknowledged = history.acknowledged.entry((*term, message.from)).or_default();
            *acknowledged = (*acknowledged).max(*matched);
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
        })?;
        ensure((*body != Body::TimeoutNow).into(), RESPONDS, || {
            format!("member {sender} transfers leadership to the witness")
        })?;
        let Body::Append { entries, commit, .. } = body else { return Ok(()) };
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(()) };
        history.last_sent = history.last_sent.max(last);
        let leader = &self.members[from];
        let Some(running) = &leader.running else { return Ok(()) };
        let holds = |id: MemberId| {
            let own = (id == leader.me).then_some(&leader.log_model.acked.last.index);
            id == message.to || own.or(history.acknowledged.get(&(*term, id))) >= Some(&last.index)
        };
        let configuration = running.raft.configuration();
        ensure((last.index <= *commit || is_quorum(configuration, holds)).into(), STORED, || {
            let holders = describe::members_where(configuration, holds);
            format!("member {sender} sends {last} to the witness, but {holders} are no quorum")
        })
    }

    /// Returns the member's core, unless the member is down or another member has led a later term.
    fn latest_leader(&self, member_idx: usize) -> Option<&Raft> {
        let raft = &self.members[member_idx].running.as_ref()?.raft;
        (raft.status_summary().term >= self.checkers.election.latest_term()).then_some(raft)
    }

    /// Checks that the latest leader activates the witness neither early nor late.
    pub(super) fn check_activation(&mut self, member_idx: usize) -> Check {
        /// The ticks by which this check may lag behind the core.
        const SLACK: u64 = 3;
        let member = &self.members[member_idx];
        let (Some(history), Some(running)) = (&mut self.witness, &member.running) else {
            return Ok(());
        };
        let (raft, now, status) = (&running.raft, member.ticks, running.raft.status_summary());
        let is_latest = status.term >= self.checkers.election.latest_term();
        let Some(witness) = raft.witness_status().filter(|_| is_latest) else { return Ok(()) };
        let limit = 2 * u64::from(raft.effective_election_ticks());
        let (leadership, waiting) =
            ((status.term, raft.configuration().clone()), (status.committed, now));
        let previous = history.standby.take().filter(|it| it.leadership.0 == status.term);
        let since = previous.as_ref().map_or(now, |it| it.since);
        // A new configuration may need the witness at once.
        let previous = previous.filter(|it| it.leadership == leadership);
        if witness.is_active {
            history.standby = Some(Standby {
                leadership: (status.term, Configuration::default()),
                since,
                waiting,
            });
            let is_due = previous.is_none() || now - since + SLACK >= limit;
            return ensure(is_due.into(), ACTIVATION, || {
                format!("the witness is active after only {} of {limit} ticks", now - since)
            });
        }
        let is_waiting =
            status.committed < status.last.index && leadership.1.is_voter(witness.member);
        let earlier = previous.map(|it| it.waiting).filter(|it| is_waiting && it.0 == waiting.0);
        let waiting = earlier.unwrap_or(waiting);
        history.standby = Some(Standby { leadership, since, waiting });
        // Only a member with a priority measures its links.
        let holds = now - waiting.1 <= limit + SLACK
            || Excuse::EntriesInTransit.applies_if(member.own_settings.priority.is_some());
        ensure(holds.into(), ACTIVATION, || {
            format!("the witness is on standby after {} ticks without a commit", now - waiting.1)
        })
    }

    /// If the member is the latest leader and reports redundancy, checks the report against the
    /// disks. Lost disks count, because the leader cannot know of the loss at once.
    pub(super) fn check_redundancy(&mut self, member_idx: usize) -> Check {
        let Some(history) = &self.witness else { return Ok(()) };
        let Some(raft) = self.latest_leader(member_idx) else { return Ok(()) };
        let Some(status) = raft.witness_status() else { return Ok(()) };
        if status.is_redundant {
            let (leader, committed) = (&self.members[member_idx], self.checkers.committed.last());
            let committed =
                leader.log_model.entry(committed).map_or(leader.log_model.start, |e| e.id);
            let required = history.last_sent.max(committed);
            let holds_required = |id: MemberId| {
                let logs = self.members.iter().map(|member| (member.me, &member.log_model));
                let mut logs = logs.chain(self.lost_disks.iter().map(|(id, log)| (*id, log)));
                id != status.member
                    && logs.any(|(owner, log)| owner == id && log.acked.last >= required)
            };
            ensure(is_quorum(raft.configuration(), holds_required).into(), REDUNDANCY, || {
                let holders = describe::members_where(raft.configuration(), holds_required);
                let leader = leader.me.node;
                format!(
                    "member {leader} reports redundancy, but the data of {required} is only on {holders}"
                )
            })?;
        }
        if let Some(history) = &mut self.witness
            && std::mem::replace(&mut history.was_active, status.is_active) != status.is_active
        {
            let name = if status.is_active { "witness activated" } else { "witness on standby" };
            self.coverage.count_event(name);
            let says = format!("{}: {name}", member_idx + 1);
            self.trace.record(self.now, || crate::trace::TraceEvent::Note { says });
        }
        Ok(())
    }

    /// Shuts down a random island permanently if the leader reports redundancy, and a connected
    /// quorum remains. Returns whether an island was shut down.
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
        self.witness.iter_mut().for_each(|history| history.has_lost_site = true);
        true
    }

    /// Returns whether the cluster should be redundant, but the leader `raft` reports otherwise.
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
