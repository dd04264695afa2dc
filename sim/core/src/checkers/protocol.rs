//! The checkers of the protocol, which the core and node simulators feed with the same [`Probe`]s:
//! trace validation against `holm-spec`, and the rules about timers and contents that it leaves
//! out.

mod activation;
mod deadlines;
mod exchange;
mod flow_control;
mod messages;
mod postponement;
mod reactions;
mod storage;
mod validator;
mod waking;

use super::contact::{Contact, MayCampaign, MessageInfo};
use super::log_model::PrefixHash;
use super::reads::Leases;
use super::{Check, Violation, ensure, membership};
use crate::common::coverage::Coverage;
use activation::Activation;
use deadlines::Deadline;
use flow_control::FlowControl;
use holm_raft_core::probe::{Probe, View};
use holm_raft_core::{
    Body, Boot, Entry, EntryId, Index, Input, LogTime, MemberId, Message, Output, Raft, Switch,
    Term,
};
use holm_spec::{Action, Id};
use messages::Outputs;
use reactions::Reactions;
use std::collections::BTreeMap;
pub use validator::Assumptions;
use validator::Validator;
use waking::{Waking, quiet_ticks};

#[derive(Clone, Default)]
pub struct Protocol {
    validator: Validator,
    processes: Vec<Process>,
    leases: Leases,
    /// The log time and the hash of each entry, as it was first written.
    contents: BTreeMap<EntryId, (LogTime, PrefixHash)>,
    /// The first violation, after which nothing is checked.
    pub violation: Option<Violation>,
}

/// The timers of a member since its start.
#[derive(Clone, Default)]
struct Process {
    boot: Option<Boot>,
    ticks: u64,
    /// The time for which the member refuses votes after contact with a leader.
    stickiness_ticks: u64,
    contact: Contact,
    postponement: postponement::Postponement,
    /// The recent effective election timeouts, in descending order.
    recent_timeouts: Vec<RecentTimeout>,
    activation: Activation,
    deadline: Deadline,
    flow_control: FlowControl,
    reactions: Reactions,
    waking: Waking,
    /// The idle interval at the latest tick.
    idle_ticks: u32,
    is_handing_over: bool,
    /// The message that is being handled.
    message: Option<MessageInfo>,
    /// If that is a vote request: its sender.
    candidate: Option<MemberId>,
    /// If that is a heartbeat: its details.
    heartbeat: Option<Heartbeat>,
    /// If that is a non-member's response: the message, and the number of those dropped before.
    from_non_member: Option<(Box<Message>, u64)>,
}

/// An election timeout that has been in effect.
#[derive(Clone)]
struct RecentTimeout {
    duration_ticks: u64,
    /// The last tick at which it was in effect.
    last_tick: u64,
}

/// A heartbeat that a member is handling.
#[derive(Clone)]
struct Heartbeat {
    leader: MemberId,
    term: Term,
    /// The number of messages in the member's outbox before the heartbeat.
    queued_before: usize,
    /// The additional time for which the member may then wait, if the heartbeat is quiet.
    quiet_ticks: Option<u64>,
}

impl Process {
    /// Records the election timeout at the tick `now`, and returns the longest recent one.
    fn record_timeout(&mut self, duration_ticks: u64, now: u64) -> u64 {
        /// A timeout stays recent for this multiple of its own duration.
        const RETENTION_FACTOR: u64 = 3;

        // Dropping the timeouts that are no longer than the new one keeps the longest first.
        self.recent_timeouts.retain(|old| {
            old.duration_ticks > duration_ticks
                && now - old.last_tick <= RETENTION_FACTOR * old.duration_ticks
        });
        self.recent_timeouts.push(RecentTimeout { duration_ticks, last_tick: now });
        self.recent_timeouts[0].duration_ticks
    }
}

impl Protocol {
    pub fn new(assumptions: Assumptions) -> Self {
        Self { validator: Validator::new(assumptions), ..Self::default() }
    }

    pub const fn set_time(&mut self, micros: u64) {
        self.validator.spec.now = micros;
    }

    /// Announces that the next start of this node finds an older copy of its disk.
    pub fn expect_rollback(&mut self, node: u64) {
        self.validator.reverted.insert(node.into());
    }

    /// Announces that no connected member remembers what the next rollbacks lose.
    #[cfg(madsim)]
    pub const fn allow_second_history(&mut self) {
        self.validator.may_diverge = true;
    }

    /// Returns the term of the committed entry at `index`.
    pub(crate) fn committed_term_at(&self, index: Index) -> u64 {
        let spec = &self.validator.spec;
        spec.prefix(spec.committed, index.0).term
    }

    /// Ends the checks, because two histories are about to meet.
    pub(crate) const fn end_with_second_history(&mut self) {
        self.validator.has_second_history = true;
    }

    /// Returns whether, by the specification, `observer` knows on its connection to `member` of a
    /// vote or an entry that `member` has lost.
    pub(crate) fn remembers_loss(&mut self, observer: MemberId, member: MemberId) -> bool {
        let observer = self.validator.id(observer);
        let member = self.validator.id(member);
        self.validator.is_behind_expected(observer, member)
    }

    /// Returns the term and the index of the last entry that a node has lost to corruption.
    #[cfg(madsim)]
    pub fn last_lost(&self, node: u64) -> (u64, u64) {
        let id = self.validator.members.iter().rposition(|member| member.node.0 == node);
        let lost = id.map(|id| self.validator.spec.members[id].lost).unwrap_or_default();
        (lost.term, lost.index)
    }

    /// Adds the number of steps of each action to `coverage`.
    pub fn count_steps(&self, coverage: &mut Coverage) {
        for (&name, &count) in Action::NAMES.iter().zip(&self.validator.counts) {
            if count > 0 {
                coverage.others.insert(name.to_owned(), count);
            }
        }
    }

    /// Checks a probe, and keeps the first violation. The specification does not describe a second
    /// history, which an undetected rollback can begin, so checking ends there.
    pub fn observe(&mut self, probe: Probe<'_>) {
        if self.violation.is_some() || self.validator.has_second_history {
            return;
        }

        // This very probe may reveal a second history.
        if let Err(violation) = self.check(probe)
            && !self.validator.has_second_history
        {
            self.violation = Some(violation);
        }
    }

    /// Passes a probe, an observation of a core or its driver, to the checkers that it concerns.
    fn check(&mut self, probe: Probe<'_>) -> Check {
        let Some(member) = probe.member() else { return Ok(()) };
        let me = self.validator.id(member);

        match probe {
            Probe::Started { raft, is_witness } => {
                let boot = Some(View(raft).config().boot);
                let config = View(raft).config();
                let is_sticky = config.check_quorum == Switch::On;
                let stickiness_ticks = if is_sticky { config.election_ticks.into() } else { 0 };
                self.processes.resize_with(self.validator.members.len(), Process::default);
                self.processes[me] = Process { boot, stickiness_ticks, ..Process::default() };
                self.leases.record_start(member);

                self.validator.spec.members[me].is_witness = is_witness;
                self.validator.start(me, View(raft))
            }
            // The driver is still restoring this core.
            Probe::Handling(raft, _) | Probe::Stepped(raft) if !self.has_started(me, raft) => {
                Ok(())
            }
            Probe::Handling(raft, Input::Message(message)) | Probe::Releasing(raft, message) => {
                self.processes[me].deadline.reset();
                self.validator.before_message(me, message);
                self.before_message(me, raft, message)
            }
            Probe::Handling(raft, event) => {
                self.validator.before_event(me, View(raft), event)?;
                self.processes[me].reactions.before_event(View(raft), event)?;
                self.processes[me].deadline.before_input(raft, event);

                let Process { waking, contact, ticks, .. } = &mut self.processes[me];
                waking.before_input(raft, event, contact, *ticks);
                if matches!(event, Input::Tick { .. }) {
                    self.before_tick(me, raft)
                } else {
                    Ok(())
                }
            }
            Probe::Stepped(raft) => self.after_step(me, raft),
            Probe::Output(raft, ready) => {
                self.validator.ready(me, View(raft), ready)?;
                self.processes[me].flow_control.check_ready(View(raft), ready)
            }
            Probe::Exchanging(raft) => self.validator.exchange(me, View(raft)),
            Probe::Written(_, persist) => {
                self.validator.write(me, persist)?;
                for entry in &persist.entries {
                    self.check_content(me, entry)?;
                }
                Ok(())
            }
            Probe::SyncStarted(_) => {
                self.validator.start_sync(me);
                Ok(())
            }
            Probe::Synced(_) => self.validator.finish_sync(me),
            Probe::Sent(message) => {
                self.validator.sent(me, message)?;

                let Process { ticks, stickiness_ticks, contact, idle_ticks, .. } =
                    &mut self.processes[me];
                if let Some(ticks) = quiet_ticks(*idle_ticks, message) {
                    contact.record_quiet(ticks);
                }
                if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
                    contact.record_campaign(*ticks);
                }
                self.leases.check_sent(message, *ticks, *stickiness_ticks)
            }
            _ => Ok(()),
        }
    }

    fn has_started(&self, me: Id, raft: &Raft) -> bool {
        self.processes.get(me).is_some_and(|process| process.boot == Some(View(raft).config().boot))
    }

    /// Records what `after_step` needs to know of a message that the member is about to handle.
    fn before_message(&mut self, me: Id, raft: &Raft, message: &Message) -> Check {
        if message.to != self.validator.members[me] {
            return Ok(());
        }

        let process = &mut self.processes[me];
        process.message = Some(MessageInfo::from_message(message));
        process.candidate = matches!(message.body, Body::Vote { .. }).then_some(message.from);
        process.reactions.before_message(View(raft), message);
        process.waking.before_message(raft, message);
        if matches!(message.body, Body::Rejected { .. }) {
            process.flow_control.record_rejection(message.from);
        }

        match message.body {
            Body::PreVote { .. } | Body::Vote { .. } => check_priority_is_ignored(raft, message)?,
            Body::Heartbeat { .. } => {
                let (queued, _) = View(raft).outbox();
                process.heartbeat = Some(Heartbeat {
                    leader: message.from,
                    term: message.term,
                    queued_before: queued.len(),
                    quiet_ticks: quiet_ticks(View(raft).idle_ticks(), message),
                });
            }
            _ if membership::is_non_member_response(message, raft.configuration()) => {
                process.from_non_member = Some((message.clone().into(), raft.dropped().stranger));
            }
            _ => {}
        }
        Ok(())
    }

    /// Validates the decision for a handover that has just begun.
    fn validate_handover(&mut self, me: Id, raft: &Raft) -> Check {
        let handover = View(raft).handover();
        let was_handing_over =
            std::mem::replace(&mut self.processes[me].is_handing_over, handover.is_some());
        let Some((voter, delay)) = handover.filter(|_| !was_handing_over) else { return Ok(()) };
        let Some((member, _)) = View(raft).matched(voter) else { return Ok(()) };

        // Without an announced time, a leader assumes disks like its own.
        let announced = raft.announcement_of(voter).and_then(|voter| voter.quorum_sync_millis);
        let alternative = announced.unwrap_or(raft.sync_millis());
        let voter = self.validator.id(member);
        self.validator.take(me, Action::HandOver(voter, delay, alternative))
    }

    /// Checks what the member has done in response to an event.
    fn after_step(&mut self, me: Id, raft: &Raft) -> Check {
        let role = |validator: &Validator| {
            validator.processes[me].variables.map(|variables| variables.status.role)
        };
        let term_before = self.validator.spec.members[me].state.term;
        let role_before = role(&self.validator);
        self.validate_handover(me, raft)?;
        self.validator.step(me, View(raft), Outputs::in_outbox(View(raft)))?;

        // A vote for itself in a new term shows that the member has begun a campaign.
        let process = &mut self.processes[me];
        let state = self.validator.spec.members[me].state;
        if state.term > term_before && state.vote == Some(me) {
            process.reactions.check_campaign(View(raft))?;
        }

        // Any change of role restarts the election timer.
        if role(&self.validator) != role_before {
            process.contact.record_campaign(process.ticks);
        }

        process.reactions.after_step(View(raft))?;
        process.deadline.after_step(raft)?;
        process.waking.after_step(raft, &mut process.contact, process.ticks)?;
        self.after_message(me, raft)
    }

    /// If the member has just handled a message, records the contact with its sender.
    fn after_message(&mut self, me: Id, raft: &Raft) -> Check {
        let process = &mut self.processes[me];
        let Some(message) = process.message.take() else { return Ok(()) };
        if let Some((message, before)) = process.from_non_member.take() {
            return membership::check_dropped(&message, before, raft.dropped().stranger);
        }

        let status = raft.status_summary();
        if status.role == "follower" {
            process.contact.record_term(status.term);
        }

        // A vote request restarts the election timer only if the vote is granted.
        if process.candidate.is_none() || process.candidate == View(raft).variables().vote {
            process.contact.record_message(message, &status, process.ticks);
        }

        let Some(heartbeat) = process.heartbeat.take() else { return Ok(()) };
        let (queued, _) = View(raft).outbox();
        let has_responded = heartbeat.term == status.term && queued.len() > heartbeat.queued_before;
        if let Some(ticks) = heartbeat.quiet_ticks.or(has_responded.then_some(0)) {
            process.contact.record_quiet(ticks);
        }

        // Leader stickiness applies once the member has responded to a heartbeat of its term.
        if has_responded {
            let leader = (heartbeat.leader, heartbeat.term);
            self.leases.record_leader_contact(self.validator.members[me], leader, process.ticks);
        }
        Ok(())
    }

    /// Checks that the member has reacted in time to a silent leader or a silent quorum.
    fn before_tick(&mut self, me: Id, raft: &Raft) -> Check {
        let view = View(raft);
        let member = self.validator.members[me];
        let process = &mut self.processes[me];
        let now = process.ticks;
        process.ticks += 1;
        process.idle_ticks = view.idle_ticks();

        // A timer that is running now may have started under a longer timeout.
        let longest_timeout = process.record_timeout(raft.effective_election_ticks().into(), now);
        process.activation.check_tick(raft, longest_timeout)?;

        // A peer whose bytes keep arriving is alive, although its messages queue behind them.
        let contact = &mut process.contact;
        let busy_links =
            view.links().iter().filter(|(_, link)| link.is_sending || link.is_receiving);
        for (node, link) in busy_links {
            if link.is_receiving && raft.leader().is_some_and(|leader| leader.node == *node) {
                contact.record_campaign(now);
            } else if link.silence_millis < longest_timeout * view.config().tick_millis
                && let Some((follower, _)) = view.matched(*node)
            {
                contact.record_response(follower, now);
            }
        }

        // Time during which the member may not campaign does not count.
        let known = &self.validator.spec.members[me];
        let abstains = known.is_witness
            || known.is_reverted
            || raft.is_repairing()
            || raft.is_full()
            || raft.is_disk_stalled();
        let may_postpone = process.postponement.tick(raft, now);
        if raft.leader() != Some(member)
            && (abstains || may_postpone || raft.keeps_earlier_promise() || view.defers_to_peers())
        {
            contact.record_campaign(now);
        }

        // Without check-quorum, a leader stays until it learns of a later term.
        let may_stay = raft.leader() == Some(member) && view.config().check_quorum == Switch::Off;
        if may_stay || !Contact::is_due(now) {
            return Ok(());
        }

        let status = raft.status_summary();
        let (index, voters) = raft.configuration_at(status.last.index);
        let may_campaign = if voters.is_voter(member) { MayCampaign::Yes } else { MayCampaign::No };
        let timeout = longest_timeout.max(view.election_spread_ticks().into());
        contact.check_tick((member, now), timeout, &status, (index, voters), may_campaign)
    }

    /// Checks that an entry that `me` writes equals the first one written with that id. Log
    /// Matching covers the contents, whereas the specification compares only ids.
    fn check_content(&mut self, me: Id, entry: &Entry) -> Check {
        let content = (entry.time, PrefixHash::default().extended_by(entry));

        // A witness stores no commands, so only its timestamps can be compared.
        let is_same = if self.validator.spec.members[me].is_witness {
            self.contents.get(&entry.id).is_none_or(|(time, _)| *time == entry.time)
        } else {
            *self.contents.entry(entry.id).or_insert(content) == content
        };

        ensure(is_same.into(), "log matching", || {
            let member = self.validator.members[me].node;
            format!("member {member} writes entry {} with other content than its leader", entry.id)
        })
    }
}

/// Checks that the response to a vote or pre-vote `request` does not depend on the voter's election
/// priority, by passing the request to copies of the core with the lowest and the highest one.
fn check_priority_is_ignored(raft: &Raft, request: &Message) -> Check {
    if View(raft).links().is_empty() {
        return Ok(());
    }

    let [lowest, highest] = [u8::MIN, u8::MAX].map(|priority| {
        let mut raft = raft.clone();
        raft.step(Input::SetPriority(priority));
        raft.step(Input::Message(request.clone()));

        let mut output = Output::default();
        raft.poll(&mut output);
        output
    });

    ensure((lowest == highest).into(), "votes ignore priorities", || {
        let voter = request.to.node;
        let candidate = request.from.node;
        format!("the vote of member {voter} for member {candidate} depends on its priority")
    })
}
