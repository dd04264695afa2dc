//! Validates messages and reads. A decision is validated when the core puts it into its outbox. A
//! message that waits for the disk, or that the driver builds, is validated when it is sent.

use super::validator::{Validator, entry};
use crate::checkers::Check;
use crate::common::excuse::Excuse;
use crate::common::units::MILLISECOND;
use holm_raft_core::probe::{self, Variables, View};
use holm_raft_core::{Ballot, Body, Boot, Cause, EntryId, Index, Input, MemberId, Message};
use holm_raft_core::{NodeId, Outbound, RequestNumber};
use holm_spec::{Action, Id, Role};

pub(super) type ReadId = (MemberId, Boot, RequestNumber);

/// The messages and the results of reads that a core has produced.
#[derive(Clone, Copy)]
pub(super) struct Outputs<'a> {
    pub(super) messages: &'a [Outbound],
    /// Each read with its read index, or with `None` if it was refused.
    pub(super) reads: &'a [(RequestNumber, Option<Index>)],
}

impl<'a> Outputs<'a> {
    /// Returns the outputs that the driver has not taken yet.
    pub(super) fn in_outbox(view: View<'a>) -> Self {
        let (messages, reads) = view.outbox();
        Self { messages, reads }
    }
}

/// The parts of the event being handled that the core's variables do not show.
#[derive(Clone, Copy)]
pub(super) enum Trigger {
    Bootstrap,
    MetadataSaved,
    PreVoteRequest(EntryId),
    Vote(MemberId),
    AppendResponse(NodeId),
    LeaseRead(RequestNumber, u64),
}

impl Validator {
    /// Records the parts of an incoming message that the validation of the next step needs.
    pub(super) fn before_message(&mut self, me: Id, message: &Message) {
        let is_current = message.term.0 == self.spec.members[me].state.term;
        let input = match message.body {
            Body::PreVote { last } => Trigger::PreVoteRequest(last),
            Body::Voted(Ballot::Granted) if is_current => Trigger::Vote(message.from),
            Body::Appended { .. } | Body::Rejected { .. } | Body::Received { .. } => {
                Trigger::AppendResponse(message.from.node)
            }
            Body::Read { boot, number } => return self.on_read(me, (message.from, boot, number)),
            _ => return,
        };
        self.processes[me].input = Some(input);
    }

    /// Records the parts of an event that the validation of the next step needs.
    pub(super) fn before_event(&mut self, me: Id, view: View<'_>, event: &Input) -> Check {
        let member = self.members[me];
        let boot = view.config().boot;

        match *event {
            Input::Form(_) => self.processes[me].input = Some(Trigger::Bootstrap),
            Input::MetadataSaved => self.processes[me].input = Some(Trigger::MetadataSaved),
            Input::Connected(peer) | Input::Disconnected(peer) => {
                self.processes[me].unnoticed_rollbacks.retain(|id| self.members[*id] != peer);
                self.processes[me].is_exchange_settled = false;
                self.processes[me].followed_term = None;
            }
            Input::Control { .. } => self.processes[me].is_exchange_settled = false,
            Input::MatchIndex { member, matched } => {
                self.on_match_index(me, view, member, matched)?
            }
            Input::Read { number } => self.on_read(me, (member, boot, number)),
            Input::ReadByLease { number, now } => {
                self.on_read(me, (member, boot, number));
                self.processes[me].input = Some(Trigger::LeaseRead(number, now));
            }
            Input::Tick { now } => {
                self.processes[me].last_tick = Some((self.spec.now, now));
                self.try_expired_lease(me, view, now)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Requires a follower to remember the acknowledgements that its leader broadcasts.
    fn on_match_index(
        &mut self,
        me: Id,
        view: View<'_>,
        member: MemberId,
        matched: Index,
    ) -> Check {
        self.processes[me].is_exchange_settled = false;

        let term = self.spec.members[me].state.term;
        let is_following =
            self.processes[me].followed_term == Some(term) && view.0.leader().is_some();
        if !is_following {
            return Ok(());
        }

        let peer = self.id(member);
        self.remember_match(me, peer, matched)
    }

    /// Records a leader's heartbeat round and commit index when a read first arrives.
    fn on_read(&mut self, me: Id, read: ReadId) {
        let member = &self.spec.members[me];
        if member.role == Role::Leader {
            let round = self.spec.leaderships[&member.state.term].rounds.len();
            self.processes[me].arrivals.entry(read).or_insert((round, member.commit));
        }
    }

    /// Checks, once each time that the specification's lease ends, that the core serves no further
    /// lease read. Few real reads arrive just then, so a copy of the core gets one. `now` is the
    /// member's clock reading in milliseconds.
    fn try_expired_lease(&mut self, me: Id, view: View<'_>, now: u64) -> Check {
        let is_over =
            self.spec.lease_read(me, self.clock(now), self.spec.members[me].commit).is_err();
        let was_over = std::mem::replace(&mut self.processes[me].is_lease_over, is_over);
        if was_over || !is_over {
            return Ok(());
        }

        // No real request has the highest number.
        let mut copy = view.0.clone();
        let number = RequestNumber(u64::MAX);
        copy.step(Input::ReadByLease { number, now });
        match Outputs::in_outbox(View(&copy)).reads.last() {
            Some(&(read, Some(index))) if read == number => self.lease_read(me, now, index),
            _ => Ok(()),
        }
    }

    /// Validates the direct effect of an input: a bootstrap, a counted vote or a new match index.
    pub(super) fn after_input(
        &mut self,
        me: Id,
        view: View<'_>,
        input: Option<Trigger>,
        now: &Variables,
    ) -> Check {
        let member = &self.spec.members[me];
        match (input, &member.role) {
            (Some(Trigger::Bootstrap), _) if member.state.log != entry(now.status.last) => {
                self.bootstrap(me, view)
            }
            (Some(Trigger::MetadataSaved), _) => self.raise_promise(me, view),
            (Some(Trigger::Vote(voter)), Role::Candidate(votes))
                if (now.status.role == "leader" || view.has_counted_vote(voter.node))
                    && votes.iter().all(|id| self.members[*id].node != voter.node) =>
            {
                let voter = self.id(voter);
                self.take(me, Action::CountVote(voter))
            }

            (Some(Trigger::AppendResponse(node)), Role::Leader) => {
                let Some((follower, index)) = view.matched(node) else { return Ok(()) };
                let follower = self.id(follower);
                let is_acknowledged = index.0 <= self.spec.matched(me, follower);
                self.require(me, is_acknowledged, "a match index is acknowledged", || {
                    format!("has the match index {index} for #{follower}")
                })
            }
            _ => Ok(()),
        }
    }

    /// Validates the messages and read results that the core has queued since the previous call.
    /// `input` is the event that the core has just handled.
    pub(super) fn outputs(
        &mut self,
        me: Id,
        view: View<'_>,
        input: Option<Trigger>,
        outputs: Outputs<'_>,
    ) -> Check {
        let Outputs { messages, reads } = outputs;
        let process = &mut self.processes[me];
        let old_messages = std::mem::replace(&mut process.validated_messages, messages.len());
        let old_reads = std::mem::replace(&mut process.validated_reads, reads.len());

        for outbound in messages.iter().skip(old_messages) {
            if let Outbound::Message(message) = outbound {
                self.queued(me, input, message)?;
            }
        }

        for &(number, index) in reads.iter().skip(old_reads) {
            let read = (self.members[me], view.config().boot, number);
            match (index, input, self.processes[me].arrivals.remove(&read)) {
                (None, ..) => {}
                (Some(index), Some(Trigger::LeaseRead(current, now)), _) if current == number => {
                    self.lease_read(me, now, index)?;
                }
                (Some(index), _, Some(arrival)) => self.take(me, Action::Read(arrival, index.0))?,
                (Some(index), _, None) => {
                    // The read did not arrive at a leader, so it must have been forwarded to one.
                    let confirmed = self.confirmed_reads.remove(&read);
                    let is_confirmed = confirmed.is_some_and(|confirmed| confirmed <= index);
                    self.require(me, is_confirmed, "a leader confirms each read", || {
                        format!("serves a read at index {index}")
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Validates the decision behind a message that the core has put into its outbox.
    fn queued(&mut self, me: Id, input: Option<Trigger>, message: &Message) -> Check {
        let action = match (&message.body, input) {
            (&Body::PreVote { last }, _) => Action::PreVote(me, entry(last)),
            (Body::PreVoted(Ballot::Granted), Some(Trigger::PreVoteRequest(last))) => {
                Action::PreVote(self.id(message.to), entry(last))
            }
            (Body::TimeoutNow, _) => Action::Transfer(self.id(message.to)),
            // Round 0 only tells a stale leader the current term.
            (&Body::HeartbeatAck { round }, _) if round > 0 => {
                self.processes[me].followed_term = Some(message.term.0);

                // The response's `round` may also encode for how long the follower will not vote.
                let stated = probe::stated_promise(round).map(|millis| millis * MILLISECOND);
                let number = message.body.round().and_then(|number| number.try_into().ok());
                Action::Promise(
                    number.unwrap_or(0),
                    stated.unwrap_or(self.assumptions.implicit_promise),
                )
            }
            (&Body::ReadAt { boot, number, index: Some(index) }, _) => {
                let read = (message.to, boot, number);
                self.confirmed_reads.entry(read).or_insert(index);

                // A read that never arrived at a leader gets values that no rule accepts.
                let arrival = self.processes[me].arrivals.get(&read).copied();
                Action::Read(arrival.unwrap_or((usize::MAX, u64::MAX)), index.0)
            }
            (body, _) => match probe::withdrawal(body) {
                Some(index) => Action::Withdraw(index.0),
                None => return Ok(()),
            },
        };

        self.take(me, action)
    }

    /// Validates a lease read at `index`. `now` is the leader's clock reading, in milliseconds.
    fn lease_read(&mut self, me: Id, now: u64, index: Index) -> Check {
        /// Each of two clock readings is rounded down to a millisecond.
        const ROUNDING_MILLIS: u64 = 2;

        // The reading must have advanced by all the real time since the last tick, because a stale
        // reading would extend the lease.
        let (tick_time, tick_reading) =
            self.processes[me].last_tick.unwrap_or((self.spec.now, now));
        let elapsed_max = self.clock((now + ROUNDING_MILLIS).saturating_sub(tick_reading));
        let is_fresh = elapsed_max >= self.spec.now - tick_time
            || Excuse::ClockDrift.applies_if(self.assumptions.exceeds_drift);
        let action = Action::LeaseRead(self.clock(now), index.0);
        self.require(me, is_fresh, "a lease read uses a fresh clock reading", || {
            action.describe()
        })?;

        self.take(me, action)
    }

    /// Validates a message that the driver passes to the network.
    pub(super) fn sent(&mut self, me: Id, message: &Message) -> Check {
        let to = self.id(message.to);
        let term = message.term.0;
        let body = &message.body;
        let step = || format!("sends `{} {body}` of term {term} to #{to}", body.name());

        let action = match body {
            Body::Vote { last, cause } => {
                let is_true = self.spec.candidacies.get(&(term, me)).is_some_and(|candidacy| {
                    candidacy.log == entry(*last)
                        && (candidacy.is_transfer || *cause == Cause::Timeout)
                });
                self.require(me, is_true, "a vote request describes its campaign", step)?;
                Action::SendVote(term, me)
            }
            Body::Voted(Ballot::Granted) => Action::SendVote(term, to),
            Body::Appended { matched } => Action::Acknowledge(term, matched.0),
            Body::Heartbeat { commit, .. } | Body::Committed { commit } => {
                Action::SendCommit(term, to, commit.0)
            }
            Body::Append { prev, entries, commit } => {
                let leader = &self.spec.members[me];
                let last = entries.last().map(|entry| entry.id);
                let is_own = |id| self.spec.contains(leader.state.log, entry(id));
                let is_current = term == leader.state.term && commit.0 <= leader.commit;
                let is_true = is_current && is_own(*prev) && last.is_none_or(is_own);
                self.require(me, is_true, "a leader sends its own log and commit index", step)?;
                Action::Send(to, last.map_or(0, |last| last.index.0))
            }
            Body::Snapshot(chunk) => {
                let meta = &chunk.meta;
                let last = entry(meta.last);
                let is_committed = self.spec.contains(self.spec.committed, last);
                self.require(me, is_committed, "a snapshot holds only committed entries", step)?;

                self.snapshots.insert((to, last));
                let index = meta.configuration_index;
                return self.compare_configuration(me, last, index, &meta.configuration);
            }
            _ => return Ok(()),
        };

        self.take(me, action)
    }
}
