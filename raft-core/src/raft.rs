//! The state machine itself: [`Raft`] takes events and collects what to do. This file holds what
//! all roles share (paper §5.1): the state, the one place that compares terms, the one place that
//! changes roles, and the table that sends each message to its handler.

use crate::config::{Config, ConfigError, Restored, Switch};
use crate::election::{Candidate, PreCandidate, Rng};
use crate::install_snapshot::Receiving;
use crate::interface::{Dropped, Event, LogStart, Outbound};
use crate::log::{Log, Weights};
use crate::membership::Membership;
use crate::message::{Ballot, Body, Message};
use crate::mutation::bug;
use crate::ready::Out;
use crate::repair::{Repair, WITHDRAWN};
use crate::replication::Leader;
use crate::requests::{Dedup, Forwarded, Lease};
use crate::snapshot::SnapshotId;
use crate::types::{EntryId, HardState, Index, MemberId, Term, WriteNumber};
use crate::writes::Writes;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// One member's view of the protocol: a deterministic state machine over [`Event`]s.
///
/// Call [`handle`](Self::handle) for each event, then [`ready`](Self::ready) once, then do what it
/// says, then start over. Equal cores given equal events do equal things.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    pub(crate) core: Core,
    pub(crate) role: Role,
}

/// What a member is at the moment. The data of a role exists only in that role.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

/// Follows `leader`, once it knows who leads this term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Follower {
    pub(crate) leader: Option<MemberId>,
}

/// The state that every role has.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) term: Term,
    pub(crate) vote: Option<MemberId>,
    pub(crate) log: Log,
    pub(crate) weights: Weights,
    pub(crate) membership: Membership,
    /// The snapshot that is arriving.
    pub(crate) receiving: Option<Box<Receiving>>,
    /// The last chunk issued, until the driver has reported on it: of which snapshot, and where
    /// it ends.
    pub(crate) storing: Option<(SnapshotId, u64)>,
    /// A compaction that waits until no follower needs the entries.
    pub(crate) deferred: Option<LogStart>,
    /// Present until a leader has replaced the entries that this log lost.
    pub(crate) repair: Option<Repair>,
    /// The commit index when a leader last contradicted this log.
    pub(crate) diverged_at: Option<Index>,
    pub(crate) writes: Writes,
    pub(crate) out: Out,
    /// Whether a follower forwards proposals.
    pub(crate) forwarding: Switch,
    pub(crate) forwarded: Forwarded,
    /// Forwarded proposals that this member received as leader of this term, by sender. Kept when
    /// it steps down; `None` if it has not led in this term since it started.
    pub(crate) dedup: Option<BTreeMap<MemberId, Dedup>>,
    /// Empty unless this member leads.
    pub(crate) lease: Lease,
    pub(crate) promise: Option<crate::promise::Promise>,
    pub(crate) rng: Rng,
    /// The clock, in milliseconds, as of the last event that told it.
    pub(crate) now: u64,
    /// Ticks since the role's timer was reset.
    pub(crate) elapsed: u32,
    /// The number of ticks after which an election begins.
    pub(crate) timeout: u32,
    /// Ticks since this member heard a leader, or since it started: before a restart it may have
    /// promised a leader not to help another, so it sits out one election time-out.
    pub(crate) since_leader: u32,
    pub(crate) elections: u64,
    pub(crate) dropped: Dropped,
}

impl Raft {
    /// The names of the roles, as in [`Glance`](crate::Glance) and [`Status`](crate::Status).
    pub const ROLES: &[&str] = Role::NAMES;

    /// A follower with what its disk held.
    ///
    /// # Errors
    /// When the settings can't work together.
    ///
    /// # Panics
    /// When `restored` contradicts itself: then the log is not what was written.
    pub fn new(config: Config, restored: Restored) -> Result<Self, ConfigError> {
        config.check()?;
        let snapshot = restored.snapshot.unwrap_or_default();
        let applied = snapshot.last.index.max(restored.start.index).min(restored.last);
        let mut start = restored.start;
        bug!(StartOfTheNextTerm => {
            start.term = restored.terms.first().map_or(start, |id| *id).term;
        });
        let log = Log::restore(start, restored.terms, restored.last, restored.last_time, applied);
        let mut core = Core {
            term: restored.hard_state.term,
            vote: restored.hard_state.vote,
            membership: Membership::restore(&snapshot, restored.configurations),
            receiving: restored.receiving.map(|partial| Box::new(Receiving::restore(partial))),
            storing: None,
            deferred: None,
            repair: None,
            diverged_at: None,
            writes: Writes::restore(log.last().index),
            log,
            weights: Weights::restore(&restored.weights),
            out: Out::default(),
            forwarding: Switch::On,
            forwarded: Forwarded::default(),
            dedup: None,
            lease: Lease::default(),
            promise: None,
            rng: Rng::new(config.seed),
            now: 0,
            elapsed: 0,
            timeout: 0,
            since_leader: 0,
            elections: 0,
            dropped: Dropped::default(),
            config,
        };
        core.restore_snapshot(&snapshot);
        core.forget_outrun_snapshot();
        core.reset_timer();
        bug!(PromiseForgottenOnRestart => core.since_leader = core.config.election_ticks);
        let raft = Self { core, role: Role::Follower(Follower::default()) };
        raft.check();
        Ok(raft)
    }

    /// Tells a new core how far its log was known to be committed before the restart, so that it
    /// applies those entries without waiting for a leader. `last` must have been committed and
    /// durable here, as the entries in [`Ready::committed`](crate::Ready::committed) are. Ignored
    /// if the log does not hold this entry.
    pub fn recall_commit(&mut self, last: EntryId) {
        if last.index > self.core.log.committed() && self.core.log.contains(last) {
            self.core.log.commit(last.index);
            self.core.forget_outrun_snapshot();
            self.mark_dirty();
        }
    }

    /// Takes one event. The next [`ready`](Self::ready) says what follows from it.
    ///
    /// No message makes this panic: what no correct member can send is dropped and counted.
    ///
    /// # Panics
    /// When the core has broken one of its own invariants, or the driver breaks the contract.
    pub fn handle(&mut self, event: Event) {
        // Ticks and messages decide for themselves.
        if !matches!(event, Event::Tick { .. } | Event::Clock { .. } | Event::Message(_)) {
            self.mark_dirty();
        }
        match event {
            Event::Tick { now } => self.tick(now),
            Event::Clock { now } => self.read_clock(now),
            Event::Message(message) => self.message(message),
            Event::Persisted(number) => self.persisted(number),
            Event::Full(persist) => self.core.writes.refused(persist),
            Event::Stored { snapshot, stored } => self.stored(snapshot, stored),
            Event::Propose { number, data } => self.propose(number, data),
            Event::Read { number } => self.read(number),
            Event::ReadByLease { number, now } => self.read_by_lease(number, now),
            Event::Change { number, expected, steps, leave } => {
                let changed = self.change(expected, &steps, leave);
                self.core.out.changes.push((number, changed));
            }
            Event::LeaveJoint { number } => {
                let left = self.leave_joint();
                self.core.out.changes.push((number, left));
            }
            Event::Transfer { to } => self.transfer(to),
            Event::Unsent { number } => self.core.unsent(number),
            Event::Forget { number } => self.core.forget(number),
            Event::Form(configuration) => self.core.form(configuration),
            Event::Compact(start) => self.compact(start),
        }
        self.finish_repair();
        if cfg!(any(debug_assertions, feature = "fuzzing")) {
            self.check();
        }
    }

    /// Sets the number of ticks without a leader after which the next election begins, at least 1.
    /// Holds until the core draws the next time-out. For tests that can't wait for the right seed.
    pub fn set_election_timeout(&mut self, ticks: u32) {
        self.core.timeout = ticks.max(1);
    }

    /// Whether this member forwards proposals to the leader while it follows one; by default it
    /// does. Switched off, it refuses them, and the caller can turn to the
    /// [`leader`](Self::leader). Reads are forwarded either way.
    pub fn forward_proposals(&mut self, switch: Switch) {
        self.core.forwarding = switch;
    }

    fn tick(&mut self, now: u64) {
        self.read_clock(now);
        self.core.elapsed = self.core.elapsed.saturating_add(1);
        self.core.since_leader = self.core.since_leader.saturating_add(1);
        self.core.tick_promise();
        self.core.writes.tick();
        if matches!(self.role, Role::Leader(_)) {
            self.tick_leader();
        } else if self.core.elapsed >= self.core.timeout {
            self.core.reset_timer();
            self.time_out();
        }
    }

    fn read_clock(&mut self, now: u64) {
        // A member can lead before its first tick. Its log time must not include the time before.
        if self.core.now == 0
            && let Role::Leader(leader) = &mut self.role
        {
            leader.since = now;
        }
        self.core.now = self.core.now.max(now);
    }

    fn persisted(&mut self, number: WriteNumber) {
        if let Some(end) = self.core.writes.persisted(number) {
            self.core.log.persisted(end);
        }
        self.count_own_vote(number);
        self.commit();
    }

    /// The one place that compares terms (§5.1).
    fn message(&mut self, message: Message) {
        if let Err(reason) = self.core.admit(&message) {
            self.core.dropped.count(reason);
            return;
        }
        if message.term > self.core.term {
            match message.body {
                // A pre-vote names a term that nobody is in yet.
                Body::PreVote { .. } | Body::PreVoted(Ballot::Granted) => {}
                Body::Vote { cause, .. } if self.has_promised(cause) => return,
                _ => self.follow(message.term, None),
            }
        } else if message.term < self.core.term && !message.body.is_refused_pre_vote() {
            bug!(StaleAppendResetsTheTimer =>
                if let Body::Append { .. } = message.body { self.core.elapsed = 0 });
            self.core.answer_stale(&message);
            return;
        }
        self.dispatch(message);
    }

    /// What each role does with each message of its own term, and with pre-votes of any term.
    fn dispatch(&mut self, message: Message) {
        let Message { from, term, body, .. } = message;
        if !matches!(body, Body::HeartbeatAck { .. }) {
            self.mark_dirty();
        }
        match (&mut self.role, body) {
            (_, Body::PreVote { last }) => self.on_pre_vote(from, term, last),
            (_, Body::PreVoted(ballot)) => self.on_pre_voted(from, term, ballot),
            (_, Body::Vote { last, cause }) => self.on_vote(from, last, cause),
            (Role::Candidate(_), Body::Voted(ballot)) => self.on_voted(from, ballot),

            // Two leaders in one term.
            (Role::Leader(_), Body::Append { .. } | Body::Committed { .. })
            | (Role::Leader(_), Body::Heartbeat { .. } | Body::Snapshot(_) | Body::TimeoutNow) => {
                self.core.dropped.impossible += 1;
            }
            (_, Body::TimeoutNow) => self.on_timeout_now(from),
            (_, Body::Append { prev, entries, commit }) => {
                self.heard(from);
                self.core.on_append(from, prev, entries, commit);
            }
            (_, Body::Committed { commit }) => {
                self.heard(from);
                self.core.on_committed(commit);
            }
            (_, Body::Heartbeat { round, commit }) => {
                self.heard(from);
                if self.core.on_committed(commit) {
                    self.core.answer(from, self.core.heartbeat_ack(round));
                }
                self.core.withdraw_acknowledgements(from);
            }
            (_, Body::Snapshot(chunk)) => {
                self.heard(from);
                self.core.on_snapshot(from, *chunk);
            }

            (Role::Leader(_), Body::Appended { matched }) => self.on_appended(from, matched),
            (Role::Leader(_), Body::Rejected { prev: WITHDRAWN, hint }) => {
                self.on_withdrawal(from, hint.index);
            }
            (Role::Leader(_), Body::Rejected { prev, hint }) => self.on_rejected(from, prev, hint),
            (Role::Leader(_), Body::HeartbeatAck { round }) => self.on_heartbeat_ack(from, round),
            (Role::Leader(_), Body::Received { snapshot, stored }) => {
                self.on_received(from, snapshot, stored);
            }

            (Role::Leader(_), Body::Propose { boot, number, data }) => {
                self.on_propose(from, boot, number, data);
            }
            (Role::Leader(_), Body::Read { boot, number }) => self.on_read(from, boot, number),
            (_, Body::Propose { boot, number, .. }) => {
                self.core.refuse_proposal(from, boot, number);
            }
            (_, Body::Read { boot, number }) => {
                self.core.answer(from, Body::ReadAt { boot, number, index: None });
            }
            (_, Body::Proposed { boot, number, appended }) => {
                self.core.on_proposed(boot, number, appended);
            }
            (_, Body::ReadAt { boot, number, index }) => self.core.on_read_at(boot, number, index),

            // Answers to questions of an earlier role.
            (_, Body::Voted(_) | Body::Appended { .. } | Body::Rejected { .. })
            | (_, Body::HeartbeatAck { .. } | Body::Received { .. }) => {
                self.core.dropped.outdated += 1;
            }
        }
    }

    /// A message of this term's leader arrived: other candidates give up.
    fn heard(&mut self, leader: MemberId) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(leader) => {}
            _ => self.follow(self.core.term, Some(leader)),
        }
        self.core.elapsed = 0;
        self.core.since_leader = 0;
    }

    /// Becomes a follower in `term`.
    pub(crate) fn follow(&mut self, term: Term, leader: Option<MemberId>) {
        self.core.advance_term(term);
        self.become_role(Role::Follower(Follower { leader }));
    }

    /// The one place that changes roles. Settles what the old role owed its callers.
    pub(crate) fn become_role(&mut self, role: Role) {
        let old = core::mem::replace(&mut self.role, role);
        if let Role::Leader(leader) = old {
            self.core.end_reads(leader.reads);
            self.compact_deferred();
        }
        self.core.settle_forwarded();
        self.core.reset_timer();
    }

    /// The leader of this term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Leader(_) => Some(self.core.config.me),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Asserts the invariants that hold between events. Debug builds call it after each.
    ///
    /// # Panics
    /// When one does not hold.
    pub fn check(&self) {
        self.core.log.check();
        assert!(self.configuration().is_sound(), "somebody votes in each half");
        self.core.membership.check(self.core.log.last().index);
        if let Some(receiving) = &self.core.receiving {
            receiving.check();
        }
        assert!(self.core.log.last().term <= self.core.term, "no entry is from a later term");
        if let Role::Leader(leader) = &self.role {
            for progress in leader.followers.values() {
                progress.check();
                assert!(progress.matched <= self.core.log.last().index, "nobody is ahead");
                let member = self.configuration().contains(progress.member);
                assert!(member, "only members are replicated to");
            }
        }
    }
}

impl Core {
    pub(crate) const fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote }
    }

    /// Moves to `term`, with no vote given yet. Within the same term the vote stays.
    pub(crate) fn advance_term(&mut self, term: Term) {
        assert!(term >= self.term, "terms never fall");
        let mut later = term > self.term;
        bug!(VoteClearedOnSameTermStepDown => later = true);
        if later {
            self.term = term;
            self.vote = None;
            self.dedup = None;
            self.writes.hard_state(self.hard_state());
        }
    }

    /// Whether an entry of this term is committed. Until then a leader does not know how far its
    /// log is committed (§5.4.2, §8).
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.log.term(self.log.committed()) == Some(self.term)
    }

    pub(crate) fn reset_timer(&mut self) {
        self.elapsed = 0;
        self.timeout = self.rng.up_to_twice(self.config.election_ticks);
    }

    pub(crate) const fn message(&self, to: MemberId, body: Body) -> Message {
        Message { from: self.config.me, to, term: self.term, body }
    }

    /// Sends at once. Only for messages that promise nothing about the disk.
    pub(crate) fn answer(&mut self, to: MemberId, body: Body) {
        let message = self.message(to, body);
        self.out.send.push(Outbound::Message(message));
    }

    /// Sends once everything up to now is durable.
    pub(crate) fn answer_durably(&mut self, to: MemberId, body: Body) {
        let message = self.message(to, body);
        self.writes.then(message);
    }
}

impl Role {
    names! {
        /// All of them.
        pub(crate) NAMES;
        /// The role in a word.
        pub(crate) name;
        Self::Follower(_) => "follower",
        Self::PreCandidate(_) => "pre-candidate",
        Self::Candidate(_) => "candidate",
        Self::Leader(_) => "leader",
    }
}
