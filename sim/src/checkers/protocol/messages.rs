//! Validates messages and reads. A decision is validated when the core puts it into its outbox. A
//! message that waits for the disk, or that the driver builds, is validated when it is sent.

use super::validator::{Validator, entry};
use crate::checkers::Check;
use crate::common::excuse::Excuse;
use holm_raft_core::probe::{self, Variables, View};
use holm_raft_core::{Ballot, Body, Boot, Cause, EntryId, Event, Index, MemberId, Message};
use holm_raft_core::{NodeId, Outbound, RequestNumber};
use holm_spec::{Action, Guard, Id, Role};

pub(super) type ReadId = (MemberId, Boot, RequestNumber);
pub(super) type Outputs<'a> = (&'a [Outbound], &'a [(RequestNumber, Option<Index>)]);

/// The parts of the event being handled that the core's variables do not show.
#[derive(Clone, Copy)]
pub(super) enum Input {
    Bootstrap,
    PreVoteRequest(EntryId),
    Vote(MemberId),
    AppendResponse(NodeId),
    LeaseRead(RequestNumber, u64),
}

impl Validator {
    pub(super) fn before_message(&mut self, me: Id, message: &Message) {
        let is_current = message.term.0 == self.spec.members[me].state.term;
        let input = match message.body {
            Body::PreVote { last } => Input::PreVoteRequest(last),
            Body::Voted(Ballot::Granted) if is_current => Input::Vote(message.from),
            Body::Appended { .. } | Body::Rejected { .. } | Body::Received { .. } => {
                Input::AppendResponse(message.from.node)
            }
            Body::Read { boot, number } => return self.on_read(me, (message.from, boot, number)),
            _ => return,
        };
        self.processes[me].input = Some(input);
    }

    pub(super) fn before_event(&mut self, me: Id, view: View<'_>, event: &Event) -> Check {
        let (member, boot) = (self.members[me], view.config().boot);
        match *event {
            Event::Form(_) => self.processes[me].input = Some(Input::Bootstrap),
            Event::Read { number } => self.on_read(me, (member, boot, number)),
            Event::ReadByLease { number, now } => {
                self.on_read(me, (member, boot, number));
                self.processes[me].input = Some(Input::LeaseRead(number, now));
            }
            Event::Tick { now } => {
                self.processes[me].last_tick = Some((self.spec.now, now));
                self.try_expired_lease(me, view, now)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn on_read(&mut self, me: Id, read: ReadId) {
        let member = &self.spec.members[me];
        if member.role == Role::Leader {
            let round = self.spec.leaderships[&member.state.term].rounds.len();
            self.processes[me].arrivals.entry(read).or_insert((round, member.commit));
        }
    }

    /// Few reads arrive just after a lease has ended, so a copy of the core gets one then.
    fn try_expired_lease(&mut self, me: Id, view: View<'_>, now: u64) -> Check {
        let is_over =
            self.spec.lease_read(me, self.clock(now), self.spec.members[me].commit).is_err();
        if std::mem::replace(&mut self.processes[me].is_lease_over, is_over) || !is_over {
            return Ok(());
        }
        let (mut copy, number) = (view.0.clone(), RequestNumber(u64::MAX));
        copy.handle(Event::ReadByLease { number, now });
        match View(&copy).outbox().1.last() {
            Some(&(read, Some(index))) if read == number => self.lease_read(me, view, now, index),
            _ => Ok(()),
        }
    }

    pub(super) fn after_input(
        &mut self,
        me: Id,
        view: View<'_>,
        input: Option<Input>,
        now: &Variables,
    ) -> Check {
        let member = &self.spec.members[me];
        match (input, &member.role) {
            (Some(Input::Bootstrap), _) if member.state.log != entry(now.status.last) => {
                self.bootstrap(me, view)
            }
            (Some(Input::Vote(voter)), Role::Candidate(votes))
                if (now.status.role == "leader" || view.has_counted_vote(voter.node))
                    && votes.iter().all(|id| self.members[*id].node != voter.node) =>
            {
                let voter = self.id(voter);
                self.take(me, Action::CountVote(voter))
            }
            (Some(Input::AppendResponse(node)), Role::Leader) => {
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

    /// Validates the new contents of the outbox.
    pub(super) fn outputs(
        &mut self,
        me: Id,
        view: View<'_>,
        input: Option<Input>,
        (messages, reads): Outputs<'_>,
    ) -> Check {
        let old =
            std::mem::replace(&mut self.processes[me].validated, (messages.len(), reads.len()));
        for outbound in messages.iter().skip(old.0) {
            if let Outbound::Message(message) = outbound {
                self.queued(me, input, message)?;
            }
        }
        for &(number, index) in reads.iter().skip(old.1) {
            let read = (self.members[me], view.config().boot, number);
            match (index, input, self.processes[me].arrivals.remove(&read)) {
                (None, ..) => {}
                (Some(index), Some(Input::LeaseRead(current, now)), _) if current == number => {
                    self.lease_read(me, view, now, index)?;
                }
                (Some(index), _, Some(arrival)) => self.take(me, Action::Read(arrival, index.0))?,
                (Some(index), _, None) => {
                    let is_confirmed =
                        self.confirmed_reads.remove(&read).is_some_and(|it| it <= index);
                    self.require(me, is_confirmed, "a leader confirms each read", || {
                        format!("serves a read at index {index}")
                    })?;
                }
            }
        }
        Ok(())
    }

    fn queued(&mut self, me: Id, input: Option<Input>, message: &Message) -> Check {
        let action = match (&message.body, input) {
            (&Body::PreVote { last }, _) => Action::PreVote(me, entry(last)),
            (Body::PreVoted(Ballot::Granted), Some(Input::PreVoteRequest(last))) => {
                Action::PreVote(self.id(message.to), entry(last))
            }
            (Body::TimeoutNow, _) => Action::Transfer(self.id(message.to)),
            // Round 0 only tells a stale leader the current term.
            (&Body::HeartbeatAck { round }, _) if round > 0 => {
                let stated = probe::stated_promise(round).map(|millis| millis * 1_000);
                let number = message.body.round().and_then(|number| number.try_into().ok());
                Action::Promise(
                    number.unwrap_or(0),
                    stated.unwrap_or(self.assumptions.implicit_promise),
                )
            }
            (&Body::ReadAt { boot, number, index: Some(index) }, _) => {
                let read = (message.to, boot, number);
                self.confirmed_reads.entry(read).or_insert(index);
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

    fn lease_read(&mut self, me: Id, view: View<'_>, now: u64, index: Index) -> Check {
        let (time, reading) = self.processes[me].last_tick.unwrap_or((self.spec.now, now));
        // Each reading is rounded down to a millisecond.
        let is_fresh = self.clock((now + 2).saturating_sub(reading)) >= self.spec.now - time
            || Excuse::ClockDrift.applies_if(self.assumptions.exceeds_drift);
        let action = Action::LeaseRead(self.clock(now), index.0);
        self.require(me, is_fresh, "a lease read uses a fresh clock reading", || {
            action.describe()
        })?;
        let (guard, excuse) = (Guard::LeaseOfCurrentVoters, Excuse::LeaseWithoutPromises);
        let term = self.spec.members[me].state.term;
        let is_latest = self.spec.leaderships.keys().all(|other| *other <= term);
        self.take(me, action.clone()).or_else(|violation| match view.promise() {
            None if is_latest => {
                self.take_without(me, &action, &[guard], excuse).map_err(|_| violation)
            }
            _ => Err(violation),
        })
    }

    /// Validates a message that the driver passes to the network.
    pub(super) fn sent(&mut self, me: Id, Message { to, term, body, .. }: &Message) -> Check {
        let (to, term) = (self.id(*to), term.0);
        let step = || format!("sends `{} {body}` of term {term} to #{to}", body.name());
        let action = match body {
            Body::Vote { last, cause } => {
                let is_true = self.spec.candidacies.get(&(term, me)).is_some_and(|it| {
                    it.log == entry(*last) && (it.is_transfer || *cause == Cause::Timeout)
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
                let (leader, last) = (&self.spec.members[me], entries.last().map(|it| it.id));
                let is_own = |id| self.spec.contains(leader.state.log, entry(id));
                let is_current = term == leader.state.term && commit.0 <= leader.commit;
                let is_true = is_current && is_own(*prev) && last.is_none_or(is_own);
                self.require(me, is_true, "a leader sends its own log and commit index", step)?;
                Action::Send(to, last.map_or(0, |last| last.index.0))
            }
            Body::Snapshot(chunk) => {
                let (meta, last) = (&chunk.meta, entry(chunk.meta.last));
                let is_committed = self.spec.contains(self.spec.committed, last);
                self.require(me, is_committed, "a snapshot holds only committed entries", step)?;
                self.snapshots.insert((to, last));
                let configuration = (meta.configuration_index, &meta.configuration);
                return self.compare_configuration(me, last, configuration);
            }
            _ => return Ok(()),
        };
        self.take(me, action)
    }
}
