//! Trace validation. After each step of a core, [`Validator`] derives the specification's actions
//! from the variables that have changed, applies them, and compares the resulting state with the
//! core's. The simulator provides a total order and real time, so no search is needed.

use super::messages::{Outputs, ReadId, Trigger};
use crate::checkers::replication::{check_transition, voter_halves};
use crate::checkers::{Check, SPECIFICATION, Violation};
use crate::common::excuse::Excuse;
use crate::common::units::{MILLISECOND, PERMILLE};
use bytes::Bytes;
use holm_raft_core::probe::{self, Variables, View};
use holm_raft_core::{Configuration, EntryId, Index, MemberId, NodeId, Output};
use holm_spec::{self as spec, Action, Cluster, Entry, Guard, Id, Record, Role, Time, WitnessMode};
use std::collections::{BTreeMap, BTreeSet};

/// The conditions of a run.
#[derive(Clone, Copy, Default)]
pub struct Assumptions {
    pub lacks_pre_vote: bool,
    /// The bound on the rate error of all clocks, in thousandths.
    pub drift: u64,
    pub exceeds_drift: bool,
    /// What a heartbeat response promises if it states nothing, in microseconds.
    pub implicit_promise: Time,
}

#[derive(Clone, Default)]
pub(super) struct Validator {
    pub(super) spec: Cluster,
    pub(super) assumptions: Assumptions,
    /// The member behind each of the specification's ids.
    pub(super) members: Vec<MemberId>,
    pub(super) processes: Vec<Process>,
    /// The encoded configurations. The specification holds only their voters.
    configurations: BTreeMap<Entry, Bytes>,
    /// The snapshots that have been sent to each member.
    pub(super) snapshots: BTreeSet<(Id, Entry)>,
    /// The first read index that a leader has confirmed for each forwarded read.
    pub(super) confirmed_reads: BTreeMap<ReadId, Index>,
    /// The nodes whose next start finds an older copy of their disk.
    pub(super) reverted: BTreeSet<NodeId>,
    pub(super) has_rollback: bool,
    pub(super) may_diverge: bool,
    /// Whether an undetected rollback has led beyond the specification.
    pub(super) has_second_history: bool,
    /// The number of steps of each action.
    pub(super) counts: Vec<u64>,
}

/// What has been observed of a member since its start.
#[derive(Clone, Default)]
pub(super) struct Process {
    pub(super) variables: Option<Variables>,
    /// The entry of the configuration that was last compared.
    configuration: Entry,
    pub(super) input: Option<Trigger>,
    /// The number of messages in the outbox that have been validated.
    pub(super) validated_messages: usize,
    /// The number of read indexes in the outbox that have been validated.
    pub(super) validated_reads: usize,
    /// The leader's round and commit index at the arrival of each read.
    pub(super) arrivals: BTreeMap<ReadId, (usize, u64)>,
    /// The real time and the clock reading of the latest tick.
    pub(super) last_tick: Option<(Time, u64)>,
    /// Whether the core is known to have no lease, since the specification's lease has ended.
    pub(super) is_lease_over: bool,
    /// The number of writes that the sync in flight covers.
    pub(super) syncing: usize,
    /// The round in which each peer has connected.
    pub(super) connections: BTreeMap<Id, u64>,
    /// Whether no poll is open, and no input has concerned the exchange since its last validation.
    pub(super) is_exchange_settled: bool,
    /// The latest term whose leader the member has accepted on its current connections.
    pub(super) followed_term: Option<u64>,
    /// Whether each peer was behind its bound when it connected.
    pub(super) suspects: BTreeMap<Id, bool>,
    /// The peers that were intact when their disks were reverted, and have not connected since. All
    /// their messages to this member come from the process before the rollback.
    pub(super) unnoticed_rollbacks: BTreeSet<Id>,
    pub(super) bounds: BTreeMap<Id, probe::Bound>,
}

pub(super) const fn entry(id: EntryId) -> Entry {
    Entry { term: id.term.0, index: id.index.0 }
}

impl Validator {
    pub(super) fn new(assumptions: Assumptions) -> Self {
        let mut spec = Cluster::default();
        if assumptions.lacks_pre_vote {
            spec.disabled.push(Guard::CampaignNeedsPreVotes);
        }

        Self { spec, assumptions, counts: vec![0; Action::NAMES.len()], ..Self::default() }
    }

    /// Returns a member's id in the specification, and adds the member if it is new.
    pub(super) fn id(&mut self, member: MemberId) -> Id {
        self.members.iter().position(|known| *known == member).unwrap_or_else(|| {
            self.members.push(member);
            self.processes.push(Process::default());
            self.spec.members.push(spec::Member::default());
            self.members.len() - 1
        })
    }

    /// Lets `me` take `action` in the specification. Fails if a rule forbids the action, or if an
    /// invariant no longer holds afterwards.
    pub(super) fn take(&mut self, me: Id, action: Action) -> Check {
        self.counts[action.ordinal()] += 1;
        let mut result = self.step_in_causal_order(me, &action);

        // A clock beyond the drift bound may end a member's promise not to vote too early.
        if result.is_err() && self.assumptions.exceeds_drift {
            let guards = [Guard::PromiseIsKept, Guard::RecordCoversPromises];
            result = self.take_without(me, &action, &guards, Excuse::ClockDrift);
        }

        // Model checking covers only small clusters, so check the invariants here too. A violation
        // after an undetectable disk rollback is a documented limit, and ends the validation.
        if result.is_ok()
            && (matches!(action, Action::Lead | Action::Restart(..))
                || (self.has_rollback && matches!(action, Action::Commit(_) | Action::Accept(_))))
        {
            result = self.spec.check_safety();
            self.has_second_history =
                Excuse::EvidenceOutOfReach.applies_if(result.is_err() && self.may_diverge);
        }

        result.map_err(|rule| self.violation(me, &action.describe(), rule))
    }

    /// Takes a step in the specification, whose guards see a peer's current state. A message from
    /// before a rollback of that peer is judged as if it had been handled before the rollback.
    fn step_in_causal_order(&mut self, me: Id, action: &Action) -> spec::Check {
        let (Action::PreVote(peer, _) | Action::Grant(peer) | Action::CountVote(peer)) = *action
        else {
            return self.spec.step(me, action);
        };
        if !self.processes[me].unnoticed_rollbacks.contains(&peer) {
            return self.spec.step(me, action);
        }

        // The peer has passed this guard at the time of its rollback.
        self.spec.disabled.push(Guard::PeerIsChecked);
        let result = self.spec.step(me, action);
        self.spec.disabled.pop();

        // The rollback has voided all pre-votes for the old process.
        self.spec.members[peer].pre_voters.remove(&me);
        result
    }

    /// Takes a step with `guards` switched off. If it succeeds, counts a use of `excuse`, the
    /// documented limit of the guarantees that permits this.
    pub(super) fn take_without(
        &mut self,
        me: Id,
        action: &Action,
        guards: &[Guard],
        excuse: Excuse,
    ) -> spec::Check {
        self.spec.disabled.extend(guards);
        let result = self.spec.step(me, action).inspect(|()| excuse.count());
        self.spec.disabled.retain(|guard| !guards.contains(guard));
        result
    }

    /// Checks that a variable or a message agrees with the specification's state.
    #[track_caller]
    pub(super) fn require(
        &self,
        me: Id,
        holds: bool,
        rule: &str,
        step: impl FnOnce() -> String,
    ) -> Check {
        if holds { Ok(()) } else { Err(self.violation(me, &step(), rule)) }
    }

    /// Reports that `step` of the member `me` breaks `rule`. Replaces each of the specification's
    /// ids, such as `#2`, by the member's node id.
    #[cold]
    #[track_caller]
    fn violation(&self, me: Id, step: &str, rule: &str) -> Violation {
        let spec::Member { state, commit, disk, .. } = &self.spec.members[me];
        let mut says = format!(
            "#{me} {step}, against the rule \"{rule}\"; by the specification it has {state}, \
             committed to {commit}, and its disk has {disk}"
        );

        // Higher ids come first, because `#1` is a prefix of `#10`.
        for (id, member) in self.members.iter().enumerate().rev() {
            says = says.replace(&format!("#{id}"), &format!("member {}", member.node));
        }
        Violation::found(SPECIFICATION, says)
    }

    /// Validates everything that a core has done since the previous call.
    pub(super) fn step(&mut self, me: Id, view: View<'_>, outputs: Outputs<'_>) -> Check {
        let now = view.variables();
        let input = self.processes[me].input.take();
        self.after_input(me, view, input, &now)?;
        if self.processes[me].variables.as_ref() == Some(&now) {
            return self.outputs(me, view, input, outputs);
        }

        // Once the promise not to vote from before the restart has expired, the durable record only
        // has to cover the current settings.
        let before = self.processes[me].variables.replace(now).unwrap_or(now);
        if before.keeps_earlier_promise && !now.keeps_earlier_promise {
            self.take(me, Action::RecordPromise(self.promise(view)))?;
        }

        // An election changes what the member remembers of its peers.
        if (before.status.role, before.vote) != (now.status.role, now.vote) {
            self.processes[me].is_exchange_settled = false;
        }

        self.election_steps(me, &now)?;
        if self.spec.members[me].role == Role::Leader {
            self.leader_steps(me, view, &now)?;
        } else {
            self.follower_steps(me, view, &before, &now)?;
        }
        self.outputs(me, view, input, outputs)?;

        // A leader that resigns first commits and transfers its leadership.
        if self.spec.members[me].role == Role::Leader && now.status.role != "leader" {
            self.take(me, Action::StepDown)?;
        }

        self.compare(me, view, &now)?;
        if now.status.term > before.status.term {
            self.try_past_bound(me, view, &before)?;
        }
        check_transition(self.members[me], &before.status, &now.status)
    }

    /// Validates the work that a core hands to its driver, which empties the outbox.
    pub(super) fn ready(&mut self, me: Id, view: View<'_>, ready: &Output) -> Check {
        self.step(me, view, Outputs { messages: &ready.send, reads: &ready.reads })?;
        self.processes[me].validated_messages = 0;
        self.processes[me].validated_reads = 0;

        if let Some(committed) = &ready.committed {
            self.take(me, Action::Apply(committed.end().0))?;
        }
        Ok(())
    }

    /// Takes the actions that lead to the term, the vote and the role that the core has `now`.
    fn election_steps(&mut self, me: Id, now: &Variables) -> Check {
        let Record { term, vote, .. } = self.record(now);
        if term != self.spec.members[me].state.term {
            let action = if vote == Some(me) { Action::Campaign } else { Action::EnterTerm(term) };
            self.take(me, action)?;
        }

        if let Some(candidate) = vote
            && vote != self.spec.members[me].state.vote
        {
            self.take(me, Action::Grant(candidate))?;
        }

        match (&self.spec.members[me].role, now.status.role) {
            (Role::Follower | Role::Candidate(_), "leader") => {
                // The only voter sends no vote request, but its own vote must be durable too.
                self.take(me, Action::SendVote(term, me))?;

                // No lease may outlast this election, so have each one tested at its next tick.
                for process in &mut self.processes {
                    process.is_lease_over = false;
                }
                self.take(me, Action::Lead)
            }
            (Role::Candidate(_), "follower" | "pre-candidate") => self.take(me, Action::StepDown),
            _ => Ok(()),
        }
    }

    /// Advances the specification's model of the leader `me` until it matches `now`, the real
    /// leader's variables. Fails if the specification does not allow one of the necessary actions.
    fn leader_steps(&mut self, me: Id, view: View<'_>, now: &Variables) -> Check {
        let spec::Member { state: Record { term, log, .. }, commit, .. } = self.spec.members[me];
        if now.status.committed.0 != commit {
            self.take(me, Action::Commit(now.status.committed.0))?;
        }

        // A new entry changes the membership if the configuration in effect there begins with it.
        for index in log.index + 1..=now.status.last.index.0 {
            let action = match view.0.configuration_at(Index(index)) {
                (at, next) if at.0 == index => {
                    Action::Reconfigure(self.voters(Entry { term, index }, next))
                }
                _ => Action::Append,
            };
            self.take(me, action)?;
        }

        // The model has one element for each round of heartbeats that the leader has started.
        let leadership = &self.spec.leaderships[&term];
        let round = leadership.rounds.len() as u64;
        let previous_mode = leadership.witness_mode;
        if now.round > round {
            self.take(me, Action::Heartbeat(self.clock(view.clock_millis())))?;
        }

        // Redundancy is the leader's claim that two sites have all writes, which the model checks.
        let Some(witness) = now.witness else { return Ok(()) };
        let mode = if witness.is_active { WitnessMode::Active } else { WitnessMode::Standby };
        if mode != previous_mode {
            self.take(me, Action::SetWitnessMode(mode))?;
        }
        if witness.is_redundant { self.take(me, Action::ReportRedundancy) } else { Ok(()) }
    }

    /// Takes the actions that change a follower's variables from `before` to `now`.
    fn follower_steps(
        &mut self,
        me: Id,
        view: View<'_>,
        before: &Variables,
        now: &Variables,
    ) -> Check {
        let last = entry(now.status.last);
        let commit = now.status.committed;

        if now.has_followed && !self.spec.members[me].has_followed {
            self.take(me, Action::Follow)?;
        }

        // A new commit index at the end of a snapshot that was sent counts as its installation.
        if commit.0 != self.spec.members[me].commit
            && let Some(snapshot) = view.entry(commit).map(entry)
            && self.snapshots.contains(&(me, snapshot))
        {
            self.take(me, Action::Install(snapshot))?;
        }

        if last != self.spec.members[me].state.log {
            self.take(me, Action::Accept(last))?;
        }

        // The member also acknowledges entries that it already had, which leaves its log unchanged.
        if let Some((_, index)) = now.acknowledgement
            && now.acknowledgement != before.acknowledgement
        {
            self.take(me, Action::Accept(self.spec.prefix(last, index.0)))?;
        }

        if commit.0 != self.spec.members[me].commit {
            self.take(me, Action::LearnCommit(commit.0))?;
        }

        if self.spec.members[me].is_repairing && entry(now.lost) < self.spec.members[me].lost {
            self.take(me, Action::FinishRepair)?;
        }
        Ok(())
    }

    /// Checks that the core's variables `now` agree with the specification's state, after all
    /// derived actions have been taken.
    fn compare(&mut self, me: Id, view: View<'_>, now: &Variables) -> Check {
        let record = self.record(now);
        let status = &now.status;
        let is_same = record == self.spec.members[me].state;
        self.require(me, is_same, "only an action changes the state", || format!("has {record}"))?;

        let is_durable = status.durable.0 <= self.spec.durable(me);
        self.require(me, is_durable, "a durable entry survives any crash", || {
            format!("treats index {} as durable", status.durable)
        })?;

        // A member withdraws from the protocol when it detects a rollback or a divergence.
        let is_explained =
            !now.is_withdrawn || self.may_diverge || self.spec.members[me].is_reverted;
        self.require(me, is_explained, "only a rollback raises an alarm", || "stops".to_owned())?;
        let is_passive = !now.is_withdrawn || status.role == "follower";
        self.require(me, is_passive, "an alarm ends any campaign or leadership", || {
            format!("is {}", status.role)
        })?;

        // A comparison encodes the configuration, so skip it while nothing has changed.
        let expected =
            self.spec.configuration(record.log).map_or_else(Entry::default, |(entry, _)| *entry);
        let (index, _) = view.0.configuration_at(Index(u64::MAX));
        let previous = std::mem::replace(&mut self.processes[me].configuration, expected);
        if previous == expected && index.0 == expected.index {
            return Ok(());
        }
        self.compare_configuration(me, record.log, index, view.0.configuration())
    }

    /// Checks that `configuration`, from the entry at `index`, is the latest one in `log`.
    pub(super) fn compare_configuration(
        &self,
        me: Id,
        log: Entry,
        index: Index,
        configuration: &Configuration,
    ) -> Check {
        let is_same = self.spec.configuration(log).is_some_and(|(entry, _)| {
            entry.index == index.0 && self.configurations[entry] == configuration.encode()
        });
        self.require(me, is_same, "the latest configuration in a log is in effect", || {
            format!("uses another configuration, of index {index}, for the log up to {log}")
        })
    }

    /// Converts a core's term, vote and last entry to the specification's types.
    pub(super) fn record(&mut self, now: &Variables) -> Record {
        let vote = now.vote.map(|vote| self.id(vote));
        Record { term: now.status.term.0, vote, log: entry(now.status.last) }
    }

    /// Records the configuration of a new entry, and returns its voters.
    pub(super) fn voters(&mut self, entry: Entry, new: &Configuration) -> spec::Configuration {
        self.configurations.entry(entry).or_insert_with(|| new.encode());
        let [old, new] =
            voter_halves(new).map(|half| half.iter().map(|voter| self.id(*voter)).collect());
        spec::Configuration { old, new }
    }

    /// Converts a clock reading to the most real time that it can stand for, in microseconds.
    pub(super) const fn clock(&self, millis: u64) -> Time {
        millis * MILLISECOND * PERMILLE / (PERMILLE - self.assumptions.drift)
    }
}
