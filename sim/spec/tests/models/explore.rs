//! The specification as a stateright model. The model only proposes actions, and `Cluster::step`
//! decides. `complete` and `forget` reduce the number of states.

use holm_spec::Action::{self, *};
use holm_spec::{Bound, Cluster, Configuration, Entry, Guard, Id, Member, Progress, Record, Role};
use holm_spec::{Term, Time, WitnessMode};
use stateright::{Model, Property};
use std::fmt;

const FIRST: Entry = Entry { term: 1, index: 1 };

#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) members: usize,
    pub(crate) voters: &'static [Id],
    /// The voters after a change by joint consensus.
    pub(crate) change: Option<&'static [Id]>,
    pub(crate) witness: Option<Id>,
    /// The member whose writes and syncs are separate steps. With such a member or a witness, a
    /// leader also writes in a separate step. All other writes are synchronous.
    pub(crate) asynchronous: Option<Id>,
    /// The number of terms with an election.
    pub(crate) terms: Term,
    /// Whether each vote, entry and report arrives in a step of its own. Otherwise an election is
    /// one step, a member receives all that was sent, and the last leader appends only its no-op.
    pub(crate) is_fine_grained: bool,
    /// The longest promise. With 0, there are no leases and no transfers.
    pub(crate) promise: Time,
    /// The members that may be reverted, and the conditions of their rollback.
    pub(crate) reverted: (&'static [Id], &'static [Evidence]),
    pub(crate) budget: Budget,
    pub(crate) without: Option<Guard>,
}

/// How often each of these actions may still occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) commands: u8,
    pub(crate) restarts: u8,
    pub(crate) corruptions: u8,
    pub(crate) rollbacks: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    cluster: Cluster,
    budget: Budget,
    pub(crate) violation: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// A member enters the term, if that is a later one, and takes the action.
    Member(Id, Term, Action),
    /// A member of this term campaigns, and wins with the votes of the members in the bit set.
    Election(Id, Term, u8),
    /// A member is reverted to the record, and the second member has evidence of the loss.
    Rollback(Id, Record, Id, Evidence),
    Elapse,
}

/// The conditions under which Holm guarantees that a rollback loses no write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Evidence {
    /// The member remembers the loss, and is connected only to the reverted member.
    AtReverted,
    /// The member remembers the loss, and is connected only to the third member. That one may
    /// campaign, but is no deposed leader, which would accept acknowledgements without a check.
    AtThird,
    /// The member remembers nothing, but knows that the lost entries are committed.
    Committed,
}

impl Model for Bounds {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let member = |id| Member { is_witness: self.witness == Some(id), ..Member::default() };
        let members = self.ids().map(member).collect();
        let has_reports = self.budget.rollbacks > 0;
        let unused = Guard::OF_REPORTS.into_iter().filter(|_| !has_reports);
        let disabled = unused.chain(self.without).collect();
        let mut cluster = Cluster { members, disabled, ..Cluster::default() };
        let voters = Configuration { old: self.voters.into(), new: self.voters.into() };
        for me in self.ids() {
            cluster.step(me, &Bootstrap(FIRST, voters.clone())).unwrap();
            flush(&mut cluster, me);
            for peer in self.ids().filter(|peer| *peer != me && has_reports) {
                cluster.members[me].connections.entry(peer).or_default();
                cluster.members[me].pre_voters.insert(peer);
            }
        }
        vec![State { cluster, budget: self.budget, violation: None }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        // A member that stops before it has acted is like one that is down, as in the other models.
        if self.without != Some(Guard::RollbackStopsMember)
            && state
                .cluster
                .members
                .iter()
                .any(|it| it.is_stopped && it.past.is_empty() && it.verified.is_empty())
        {
            return;
        }
        for (me, member) in state.cluster.members.iter().enumerate() {
            let mut propose = |term, action| steps.push(Step::Member(me, term, action));
            self.message_actions(&state.cluster, me, &mut propose);
            self.local_actions(state, me, &mut |action| propose(member.state.term, action));
            self.elections(&state.cluster, me, steps);
            if state.budget.rollbacks > 0 && self.reverted.0.contains(&me) {
                self.rollbacks(&state.cluster, me, steps);
            }
        }
        steps.extend((self.promise > 0).then_some(Step::Elapse));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Member(me, term, ReceiveReport(..)) if !self.is_fine_grained => {
                reports(&state.cluster.members[me]).try_for_each(|it| next.act(me, term, &it))?;
            }
            Step::Member(me, term, action) => next.act(me, term, &action)?,
            Step::Rollback(me, copy, peer, evidence) => next.roll_back(me, copy, peer, evidence)?,
            Step::Election(me, term, voters) => self.elect(&mut next, me, term, voters)?,
            Step::Elapse => next.cluster.now += 1,
        }
        let State { cluster, budget, violation } = &mut next;
        let losses = |budget: &Budget| budget.corruptions + budget.rollbacks;
        let is_intact = losses(budget) == losses(&self.budget);
        let check_witness = |it: &Cluster| if is_intact { it.check_witness() } else { Ok(()) };
        let before = check_witness(cluster);
        self.complete(cluster);
        let after = cluster.check_safety().and(cluster.check_leases()).and(check_witness(cluster));
        *violation = after.and(before).err();
        self.forget(cluster, *budget);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("invariants", |_, state: &State| state.violation.is_none())]
    }
}

impl Bounds {
    fn ids(&self) -> std::ops::Range<Id> {
        0..self.members
    }

    /// Member 0 campaigns first.
    fn elections(&self, cluster: &Cluster, me: Id, steps: &mut Vec<Step>) {
        let Member { state, is_reverted, .. } = cluster.members[me];
        let terms = state.term..=cluster.latest_term.min(self.terms);
        for term in terms.filter(|_| me == 0 || cluster.latest_term > FIRST.term) {
            if self.is_fine_grained || is_reverted {
                steps.push(Step::Member(me, term, Campaign));
            } else {
                let has_voted = |it: Record| it.term + Term::from(it.vote.is_some()) > term + 1;
                let taken =
                    self.ids().filter(|id| *id == me || has_voted(cluster.members[*id].state));
                let taken: u8 = taken.map(|id| 1 << id).sum();
                let voters = (0..1 << self.members).filter(|voters| voters & taken == 0);
                steps.extend(voters.map(|voters| Step::Election(me, term, voters)));
            }
        }
    }

    fn elect(&self, state: &mut State, me: Id, term: Term, voters: u8) -> Option<()> {
        state.act(me, term, &Campaign)?;
        for voter in [me].into_iter().chain(self.ids().filter(|id| voters & (1 << id) != 0)) {
            if voter != me {
                // A vote beyond the quorum would only restrict the voter.
                state.cluster.step(me, &Lead).err()?;
                state.act(voter, term + 1, &Grant(me))?;
            }
            flush(&mut state.cluster, voter);
            state.cluster.step(voter, &SendVote(term + 1, me)).ok()?;
            if voter != me {
                state.cluster.step(me, &CountVote(voter)).ok()?;
            }
        }
        state.cluster.step(me, &Lead).ok()
    }

    /// Proposes the reactions of `me` to the messages of its own term and of later ones.
    fn message_actions(&self, cluster: &Cluster, me: Id, propose: &mut impl FnMut(Term, Action)) {
        let Member { state, verified, .. } = &cluster.members[me];
        let first_open = state.term + Term::from(state.vote.is_some());
        for (&(term, candidate), _) in cluster.candidacies.range((first_open, 0)..) {
            if matches!(cluster.members[candidate].role, Role::Candidate(_)) {
                propose(term, Grant(candidate));
            }
        }
        // For leases, the last term matters only through its election.
        let leaderships = cluster.leaderships.range(state.term..);
        for (&term, leadership) in leaderships.filter(|it| self.promise == 0 || *it.0 <= self.terms)
        {
            let Some(leader) = leadership.leader.filter(|leader| *leader != me) else { continue };
            let progress = cluster.progress(term, me);
            let new = verified.get(&term).unwrap_or(&FIRST.index) + 1..=progress.sent;
            for index in new.filter(|index| self.is_fine_grained || *index == progress.sent) {
                propose(term, Accept(cluster.prefix(leadership.log, index)));
            }
            if leads(cluster, leader, term) {
                (1..=self.promise).for_each(|duration| propose(term, Promise(1, duration)));
            }
        }
    }

    fn local_actions(&self, state: &State, me: Id, propose: &mut impl FnMut(Action)) {
        let (State { cluster, budget, .. }, member) = (state, &state.cluster.members[me]);
        if member.role == Role::Leader {
            self.leader_actions(state, me, propose);
        }
        if member.state != member.written() && member.writes.len() < 2 {
            propose(Write(member.state));
            // On a full disk, the new entries wait.
            let log = cluster.common(member.state.log, member.written().log);
            propose(Write(Record { log, ..member.state }));
        }
        (1..=member.writes.len()).for_each(|count| propose(Sync(count)));
        let durations = (0..=self.promise).filter(|it| *it < member.recorded_promise);
        durations.for_each(|duration| propose(RecordPromise(duration)));
        reports(member)
            .take(if self.is_fine_grained { usize::MAX } else { 1 })
            .for_each(&mut *propose);
        if budget.restarts > 0 {
            propose(Restart(member.disk, 0));
            for write in &member.writes {
                logs(cluster).for_each(|log| propose(Restart(Record { log, ..*write }, 0)));
            }
        }
        for log in logs(cluster).filter(|log| budget.corruptions > 0 && *log < member.disk.log) {
            let is_recorded = self.without != Some(Guard::LossIsRecorded);
            propose(Corrupt(log, if is_recorded { member.disk.log } else { log }));
        }
    }

    fn leader_actions(&self, state: &State, me: Id, propose: &mut impl FnMut(Action)) {
        let leadership = &state.cluster.leaderships[&state.cluster.members[me].state.term];
        let may_append = self.is_fine_grained || leadership.log.term <= self.terms;
        if may_append && state.budget.commands > 0 {
            propose(Append);
        }
        let (_, current) = leadership.configurations.last().unwrap();
        if let Some(new) = self.change.filter(|new| may_append && **new != *current.old) {
            propose(Reconfigure(Configuration { old: current.new.clone(), new: new.into() }));
        }
        match leadership.witness_mode {
            _ if self.witness.is_none() => {}
            WitnessMode::Standby => propose(SetWitnessMode(WitnessMode::Active)),
            WitnessMode::Active => propose(SetWitnessMode(WitnessMode::Standby)),
        }
        self.ids()
            .filter(|_| self.promise > 0 && leadership.log.term <= self.terms)
            .for_each(|to| propose(Transfer(to)));
    }

    /// Proposes each earlier term, with or without its vote, and each prefix of the log.
    fn rollbacks(&self, cluster: &Cluster, me: Id, steps: &mut Vec<Step>) {
        let Member { disk, granted, .. } = &cluster.members[me];
        for log in logs(cluster).filter(|log| cluster.contains(disk.log, *log)) {
            let unvoted = (log.term..=disk.term).map(|term| (term, None));
            let voted = granted.range(log.term..).map(|(term, vote)| (*term, Some(*vote)));
            for (term, vote) in unvoted.chain(voted) {
                for peer in self.ids().filter(|peer| *peer != me) {
                    let step = |it| Step::Rollback(me, Record { term, vote, log }, peer, it);
                    steps.extend(self.reverted.1.iter().copied().map(step));
                }
            }
        }
    }

    /// Takes the steps that only enable other steps as early as their guards allow. A message that
    /// is sent early can still arrive at any later time.
    fn complete(&self, cluster: &mut Cluster) {
        let leader_lags = self.witness.is_some() || self.asynchronous.is_some();
        for me in self.ids() {
            let member = &cluster.members[me];
            if self.asynchronous != Some(me)
                && member.state != member.disk
                && (member.role != Role::Leader || !member.writes.is_empty() || !leader_lags)
            {
                flush(cluster, me);
            }
            for term in FIRST.term + 1..=cluster.members[me].disk.term {
                if let Some(&candidate) = cluster.members[me].granted.get(&term) {
                    _ = cluster.step(me, &SendVote(term, candidate));
                    _ = candidate != me && cluster.step(candidate, &CountVote(me)).is_ok();
                }
                let verified = cluster.members[me].verified.get(&term).copied().unwrap_or(0);
                let range = (cluster.progress(term, me).acknowledged, verified);
                advance(cluster, me, range, |index| Acknowledge(term, index));
            }
            _ = cluster.step(me, &Follow);
            if let Some(to) = cluster.members.iter().position(|it| it.is_reverted && !it.is_witness)
            {
                _ = cluster.step(me, &PreVote(to, cluster.members[to].state.log));
            }
            _ = cluster.members[me].is_repairing && cluster.step(me, &FinishRepair).is_ok();
        }
        for me in self.ids() {
            _ = cluster.step(me, &Lead);
            let Member { state: Record { term, log, .. }, commit, .. } = cluster.members[me];
            if leads(cluster, me, term) {
                advance(cluster, me, (commit, log.index), Commit);
                for to in self.ids().filter(|to| *to != me) {
                    let sent = cluster.progress(term, to).sent;
                    advance(cluster, me, (sent, log.index), |index| Send(to, index));
                }
            }
        }
        for me in self.ids() {
            advance(cluster, me, (1, cluster.members[me].state.log.index), LearnCommit);
        }
    }

    /// Merges states that differ only in absolute time, in the followers' commit indexes, or in
    /// messages that can no longer be used. The bounds of a rollback need those messages.
    fn forget(&self, cluster: &mut Cluster, budget: Budget) {
        let (now, keeps_history) = (std::mem::take(&mut cluster.now), budget.rollbacks > 0);
        let Cluster { members, candidacies, leaderships, .. } = cluster;
        for (term, leadership) in leaderships {
            let leader = leadership.leader.map(|id| &members[id]);
            let leads = leader.is_some_and(|it| it.role == Role::Leader && it.state.term == *term);
            leadership.rounds.clear();
            if !leads {
                leadership.witness_mode = WitnessMode::Active;
            }
            if leadership.witness_mode == WitnessMode::Active {
                leadership.witness_end = 0;
            }
            for (progress, member) in leadership.followers.iter_mut().zip(&*members) {
                let promised_until =
                    if leads { progress.promised_until.saturating_sub(now) } else { 0 };
                *progress = Progress { promised_until, round: 0, ..*progress };
                if !leads && member.disk.term > *term && !keeps_history {
                    *progress = Progress::default();
                }
            }
        }
        let campaigns =
            |it: &Member, term| matches!(it.role, Role::Candidate(_)) && it.state.term == term;
        candidacies.retain(|(term, id), _| {
            keeps_history || members[*id].is_reverted || campaigns(&members[*id], *term)
        });
        for member in members {
            member.promised_until = member.promised_until.saturating_sub(now);
            member.commit = if member.role == Role::Leader { member.commit } else { 0 };
            member.bounds.retain(|_, _| keeps_history);
            member.past.retain(|_| member.is_reverted);
            if member.state == member.disk {
                member.verified.retain(|term, _| *term == member.state.term);
                member.granted.retain(|term, to| candidacies.contains_key(&(*term, *to)));

                member.lost = if member.is_repairing { member.lost } else { Entry::default() };
            }
        }
    }
}

impl State {
    fn act(&mut self, me: Id, term: Term, action: &Action) -> Option<()> {
        let Self { cluster, budget, .. } = self;
        _ = cluster.step(me, &EnterTerm(term));
        match *action {
            Append => budget.commands -= 1,
            Restart(..) => budget.restarts -= 1,
            Corrupt(..) => budget.corruptions -= 1,
            Accept(_) => cluster.step(me, &StepDown).ok()?,
            // A heartbeat without delay gives the longest lease.
            Promise(_, duration) => {
                cluster.step(cluster.leaderships[&term].leader?, &Heartbeat(cluster.now)).ok()?;
                if cluster.step(me, action).is_err() {
                    cluster.step(me, &RecordPromise(duration)).ok()?;
                }
            }
            _ => {}
        }
        cluster.step(me, action).ok()?;
        if let Corrupt(..) = action {
            cluster.step(me, &Restart(cluster.members[me].disk, 0)).unwrap();
        }
        Some(())
    }

    fn roll_back(&mut self, me: Id, copy: Record, peer: Id, evidence: Evidence) -> Option<()> {
        let (cluster, third) = (&mut self.cluster, 3 - me - peer);
        let disk = cluster.members[me].disk;
        (copy != disk).then_some(())?;
        if evidence == Evidence::Committed {
            advance(cluster, peer, (1, disk.log.index), LearnCommit);
            let Member { state, commit, .. } = cluster.members[peer];
            let is_known = cluster.contains(cluster.prefix(state.log, commit), disk.log);
            (is_known && (copy.term, copy.vote) == (disk.term, disk.vote)).then_some(())?;
        } else {
            cluster.step(peer, &Remember(me, true_bound(cluster, me))).unwrap();
        }
        let Member { state, role, .. } = &cluster.members[third];
        let is_deposed = *role == Role::Leader && state.term < disk.term;
        (evidence != Evidence::AtThird || !is_deposed).then_some(())?;
        self.budget.rollbacks -= 1;
        let unreachable = if evidence == Evidence::AtThird { me } else { third };
        let steps = [(me, Revert(copy)), (me, Restart(copy, 0))].into_iter();
        let links =
            [(me, peer), (peer, me), (me, third), (third, me)].map(|(a, b)| (a, Connect(b)));
        let cut = [(peer, Disconnect(unreachable)), (unreachable, Disconnect(peer))];
        steps.chain(links).chain(cut).for_each(|(id, action)| cluster.step(id, &action).unwrap());
        Some(())
    }
}

/// Returns the bound that all votes and acknowledgements of `id` prove.
fn true_bound(cluster: &Cluster, id: Id) -> Bound {
    let Member { disk, granted, .. } = &cluster.members[id];
    let vote = granted.last_key_value().map(|(term, candidate)| (*term, *candidate));
    let mut bound = Bound { vote, ..Bound::default() };
    for (&term, leadership) in &cluster.leaderships {
        let own = (leadership.leader == Some(id)).then(|| cluster.common(disk.log, leadership.log));
        let index = own.map_or(cluster.progress(term, id).acknowledged, |log| log.index);
        if index > 0 {
            let committed = cluster.prefix(leadership.log, index.min(leadership.commit));
            (bound.acknowledged, bound.committed) = ((term, index), bound.committed.max(committed));
        }
    }
    bound
}

/// Takes the action with the highest legal index after `from` and up to `to`, if there is one.
fn advance(cluster: &mut Cluster, me: Id, (from, to): (u64, u64), action: impl Fn(u64) -> Action) {
    _ = (from + 1..=to).rfind(|index| cluster.step(me, &action(*index)).is_ok());
}

fn flush(cluster: &mut Cluster, me: Id) {
    cluster.step(me, &Write(cluster.members[me].state)).unwrap();
    cluster.step(me, &Sync(cluster.members[me].writes.len())).unwrap();
}

fn leads(cluster: &Cluster, id: Id, term: Term) -> bool {
    cluster.members[id].role == Role::Leader && cluster.members[id].state.term == term
}

fn reports(member: &Member) -> impl Iterator<Item = Action> {
    member
        .connections
        .iter()
        .flat_map(|(peer, it)| it.awaited.keys().map(|from| ReceiveReport(*from, *peer)))
}

/// Returns every log that any leader has had.
fn logs(cluster: &Cluster) -> impl Iterator<Item = Entry> {
    cluster.leaderships.values().flat_map(|leader| {
        (leader.inherited.index + 1..=leader.log.index).map(|index| Entry { index, ..leader.log })
    })
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(me, term, action) => write!(f, "term {term}: #{me} {}", action.describe()),
            Self::Rollback(me, copy, peer, evidence) => {
                write!(f, "#{me} is reverted to {copy}; the evidence of #{peer} is {evidence:?}")
            }
            Self::Election(me, term, voters) => {
                write!(f, "term {}: #{me} is elected by the set {voters:04b}", term + 1)
            }
            Self::Elapse => write!(f, "one unit of time elapses"),
        }
    }
}
