//! The Raft state machine, [`Raft`]. This file holds the parts that all roles share (paper §5.1):
//! the state, the only term comparison, the only role transition, and message dispatch.

#[cfg(doc)]
use crate::Input;
use crate::extensions::{
    Backoff, Disk, Exchange, Peers, Preference, Promise, Quiet, Repair, Timeouts, WritePacing,
};
use crate::mutation::bug;
use crate::probe::{Probe, Unhandled};
use crate::protocol::election::{Candidate, PreCandidate};
use crate::protocol::idle_time::IdleTime;
use crate::protocol::install_snapshot::{PendingChunk, SnapshotReceiver};
use crate::protocol::log::Log;
use crate::protocol::membership::Membership;
use crate::protocol::outbox::{IssuedMetadata, Outbox};
use crate::protocol::random::Rng;
use crate::protocol::reads::Lease;
use crate::protocol::replication::Leader;
use crate::protocol::requests::{Dedup, Forwarded};
use crate::protocol::weights::Weights;
use crate::protocol::writes::Writes;
use crate::vocabulary::{
    Ballot, Body, Config, ConfigError, Dropped, EntryId, HardState, LogStart, MemberId, Message,
    NodeId, Outbound, Restored, Round, Switch, Term, Withdrawal, WriteNumber,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// One member of a Raft cluster, as a deterministic state machine over [`Input`]s.
///
/// A driver calls [`step`](Self::step) for each input of a batch, calls [`poll`](Self::poll)
/// once, executes the returned work, and repeats. Equal instances that handle equal inputs produce
/// equal results, so any run can be replayed. The [crate documentation](crate) has an example.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    pub(crate) core: Core,
    pub(crate) role: Role,
}

/// A member's current Raft role, with the state that exists only in that role.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

/// The state of a follower. `leader` is the leader of the current term, once known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Follower {
    pub(crate) leader: Option<MemberId>,
}

/// The state that all roles share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) term: Term,
    pub(crate) vote: Option<MemberId>,
    pub(crate) log: Log,
    pub(crate) weights: Weights,
    pub(crate) membership: Membership,
    /// The joining members whose automatic promotion the driver has postponed.
    pub(crate) postponed_promotions: Vec<NodeId>,
    /// The snapshot that this member is receiving.
    pub(crate) snapshot_receiver: Option<Box<SnapshotReceiver>>,
    /// The last chunk issued to the driver, until the driver has reported on that chunk.
    pub(crate) pending_chunk: Option<PendingChunk>,
    /// A compaction that waits until no follower needs the entries.
    pub(crate) deferred_compaction: Option<LogStart>,
    pub(crate) writes: Writes,
    pub(crate) out: Outbox,
    pub(crate) issued_metadata: IssuedMetadata,
    /// Whether a follower forwards proposals.
    pub(crate) forwarding: Switch,
    pub(crate) forwarded: Forwarded,
    /// Deduplication state, by sender, for the forwarded proposals that this member received as
    /// leader of this term. The state is kept after stepping down. `None` if this member has not
    /// led the current term since its boot.
    pub(crate) dedup: Option<BTreeMap<MemberId, Dedup>>,
    /// The leader lease. Empty unless this member is the leader.
    pub(crate) lease: Lease,
    pub(crate) rng: Rng,
    /// The latest clock reading, in milliseconds.
    pub(crate) now: u64,
    pub(crate) idle_time: IdleTime,
    /// Ticks since the role's timer was reset.
    pub(crate) elapsed_ticks: u32,
    /// The current randomized election timeout, in ticks.
    pub(crate) timeout_ticks: u32,
    /// Ticks since the last message from a leader, since waking, or since the boot. A lease may
    /// rely on a restarted member, so the member grants no votes during its first election timeout.
    pub(crate) ticks_since_leader: u32,
    pub(crate) elections: u64,
    pub(crate) dropped: Dropped,

    // The state of the extensions, which is private to each of them.
    pub(crate) backoff: Backoff,
    pub(crate) disk: Disk,
    pub(crate) exchange: Exchange,
    pub(crate) peers: Peers,
    pub(crate) preference: Preference,
    pub(crate) promise: Promise,
    pub(crate) quiet: Quiet,
    pub(crate) repair: Option<Repair>,
    pub(crate) write_pacing: WritePacing,
    pub(crate) timeouts: Timeouts,
}

impl Raft {
    /// The names of the roles, as shown in [`StatusSummary`](crate::StatusSummary) and
    /// [`Status`](crate::Status).
    pub const ROLES: &[&str] = Role::NAMES;

    /// Creates a follower from its log. The caller restores the rest of the stored state.
    pub(crate) fn restore(config: Config, restored: Restored) -> Result<Self, ConfigError> {
        config.check()?;
        let start = log_start(&restored);
        let snapshot = restored.snapshot.unwrap_or_default();

        // The entries that the snapshot or a compaction covers count as applied. A snapshot may end
        // beyond the log, hence the cap. `restore_snapshot` below then replaces the log.
        let applied = snapshot.last.index.max(restored.start.index).min(restored.last);
        let log = Log::restore(start, restored.terms, restored.last, restored.last_time, applied);

        let mut core = Core {
            term: restored.hard_state.term,
            vote: restored.hard_state.vote,
            membership: Membership::restore(&snapshot, restored.configurations),
            snapshot_receiver: restored
                .receiving
                .map(|partial| Box::new(SnapshotReceiver::restore(partial))),
            pending_chunk: None,
            deferred_compaction: None,
            repair: None,
            backoff: Backoff::default(),
            disk: Disk::default(),
            exchange: Exchange::default(),
            writes: Writes::restore(log.last().index),
            log,
            weights: Weights::restore(&restored.weights),
            out: Outbox::default(),
            issued_metadata: IssuedMetadata::default(),
            forwarding: Switch::On,
            forwarded: Forwarded::default(),
            dedup: None,
            postponed_promotions: Vec::new(),
            lease: Lease::default(),
            promise: Promise::default(),
            quiet: Quiet::default(),
            peers: Peers::default(),
            timeouts: Timeouts::new(config.election_ticks),
            write_pacing: WritePacing::default(),
            preference: Preference::NEW,
            rng: Rng::new(config.seed),
            now: 0,
            idle_time: IdleTime::default(),
            elapsed_ticks: 0,
            timeout_ticks: 0,
            ticks_since_leader: initial_ticks_since_leader(&config),
            elections: 0,
            dropped: Dropped::default(),
            config,
        };

        // A crash may have interrupted the installation of a snapshot.
        core.restore_snapshot(&snapshot);
        core.discard_obsolete_snapshot();
        core.reset_timer();

        let raft = Self { core, role: Role::Follower(Follower::default()) };
        raft.check();
        Ok(raft)
    }

    /// Raises the commit index to `last`, if the log contains that entry.
    pub(crate) fn restore_commit(&mut self, last: EntryId) {
        if last.index > self.core.log.committed() && self.core.log.contains(last) {
            self.core.log.commit(last.index);
            self.core.discard_obsolete_snapshot();
            self.mark_dirty();
        }
    }

    /// Advances all timers by one tick, and handles an expired election timer.
    pub(crate) fn tick(&mut self, now: u64, observe: &mut impl FnMut(Probe<'_>)) {
        self.update_clock(now);
        self.core.elapsed_ticks = self.core.elapsed_ticks.saturating_add(1);
        self.core.ticks_since_leader = self.core.ticks_since_leader.saturating_add(1);
        self.core.writes.tick();
        self.tick_extensions(observe);

        if self.is_leader() {
            self.tick_leader();
        } else if self.core.elapsed_ticks >= self.core.timeout_ticks && !self.core.awaits_new_peer()
        {
            self.core.reset_timer();
            self.on_election_timeout();
        }

        self.tick_write_pacing();
    }

    /// Advances the core's clock to `now`, in milliseconds. Ignores readings that go backwards.
    pub(crate) fn update_clock(&mut self, now: u64) {
        // A member can become leader before its first clock reading, while `core.now` is still 0.
        // Entry timestamps (log time) advance with the time since `elected_at`, so count that time
        // from the first reading instead of from 0.
        if self.core.now == 0
            && let Role::Leader(leader) = &mut self.role
        {
            leader.elected_at = now;
        }
        self.core.now = self.core.now.max(now);

        self.core.idle_time.on_clock_reading(self.core.now);
        if self.is_leader() {
            self.core.extend_idle_time();
        }
    }

    /// Handles the completion of all writes up to `number`, which may win an election or advance
    /// the commit index.
    pub(crate) fn on_persisted(&mut self, number: WriteNumber) {
        if let Some(age_ticks) = self.core.writes.age_of_data_up_to(number) {
            self.core.disk.on_synced(age_ticks);
        }
        if let Some(end) = self.core.writes.on_persisted(number) {
            self.core.log.mark_durable(end);
        }

        self.count_own_vote(number);
        self.advance_commit();
    }

    /// Issues a deferred write again, because the driver has prepared its disk.
    pub(crate) const fn on_writable(&mut self) {
        self.core.disk.on_prepared();
        self.core.writes.resume();
    }

    /// Validates a message, applies the term rules of §5.1, and dispatches the message. Normally a
    /// higher term makes this member a follower, and a message of a lower term is rejected. Terms
    /// of messages are compared only here.
    pub(crate) fn on_message(&mut self, message: Message) -> Result<(), Unhandled> {
        self.core.validate(&message).inspect_err(|reason| self.core.dropped.count(*reason))?;

        // Drop or hold back the message if a reverted disk may be involved.
        self.screen_message(&message)?;

        if message.term > self.core.term {
            match message.body {
                // A pre-vote carries a future term, which must not advance the current term.
                Body::PreVote { .. } | Body::PreVoted(Ballot::Granted) => {}
                // Leader stickiness: shortly after contact with a leader, or after a restart,
                // ignore the vote request and its term, unless the request stems from a leadership
                // transfer.
                Body::Vote { cause, .. } if self.has_promised(cause) => return Ok(()),
                _ => self.become_follower(message.term, None),
            }
        } else if message.term < self.core.term && !message.body.is_refused_pre_vote() {
            // The message is stale. A refused pre-vote is exempt: it carries the voter's own term,
            // which may be lower, and must still count against the pre-candidate.
            self.core.respond_to_stale(&message);
            return Ok(());
        }

        // The consistency check is sound only if the leader's log has the same origin as this one.
        if !self.is_leader()
            && message.body.is_from_leader()
            && !self.core.accept_leader(message.from)
        {
            return Err(self.on_unverified_leader(&message));
        }

        self.dispatch(message);
        Ok(())
    }

    /// Passes a message of the current term, or a pre-vote message of any term, to the handler for
    /// the current role.
    fn dispatch(&mut self, message: Message) {
        let Message { from, term, body, .. } = message;

        // A message may give a leader something new to send, which the dirty flag records. For the
        // frequent heartbeat responses, `on_heartbeat_ack` sets the flag only when necessary.
        if !matches!(body, Body::HeartbeatAck { .. }) {
            self.mark_dirty();
        }
        self.wake_for_message(from, &body);

        match (&mut self.role, body) {
            (_, Body::PreVote { last }) => self.on_pre_vote(from, term, last),
            (_, Body::PreVoted(ballot)) => self.on_pre_voted(from, term, ballot),
            (_, Body::Vote { last, cause }) => self.on_vote(from, last, cause),
            (Role::Candidate(_), Body::Voted(ballot)) => self.on_voted(from, ballot),

            // Another leader in the same term is impossible.
            (Role::Leader(_), Body::Append { .. } | Body::Committed { .. })
            | (Role::Leader(_), Body::Heartbeat { .. } | Body::Snapshot(_) | Body::TimeoutNow) => {
                self.core.dropped.impossible += 1;
            }
            (_, Body::TimeoutNow) => self.on_timeout_now(from),
            (_, Body::Append { prev, entries, commit }) => {
                self.on_leader_contact(from);
                self.core.on_append(from, prev, entries, commit);
            }
            (_, Body::Committed { commit }) => {
                self.on_leader_contact(from);
                self.core.on_committed(commit);
            }
            (_, Body::Heartbeat { round, commit }) => {
                self.on_leader_contact(from);
                self.core.on_heartbeat(from, Round::decode(round), commit);
            }
            (_, Body::Snapshot(chunk)) => {
                self.on_leader_contact(from);
                self.core.on_snapshot(from, *chunk);
            }

            (Role::Leader(_), Body::Appended { matched }) => self.on_appended(from, matched),
            (Role::Leader(_), Body::Rejected { prev, hint }) => {
                match Withdrawal::decode(prev, hint) {
                    Some(withdrawal) => self.on_withdrawal(from, withdrawal),
                    None => self.on_rejected(from, prev, hint),
                }
            }
            (Role::Leader(_), Body::HeartbeatAck { round }) => {
                self.on_heartbeat_ack(from, Round::decode(round))
            }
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
                self.core.send_now(from, Body::ReadAt { boot, number, index: None });
            }
            (_, Body::Proposed { boot, number, appended }) => {
                self.core.on_proposed(boot, number, appended);
            }
            (_, Body::ReadAt { boot, number, index }) => self.core.on_read_at(boot, number, index),

            // A wake-up has had its effect.
            (_, Body::HeartbeatAck { round: 0 }) => {}

            // Responses to requests that this member sent in an earlier role.
            (_, Body::Voted(_) | Body::Appended { .. } | Body::Rejected { .. })
            | (_, Body::HeartbeatAck { .. } | Body::Received { .. }) => {
                self.core.dropped.outdated += 1;
            }
        }
    }

    /// Records a message from the current term's leader: becomes a follower of that leader and
    /// resets the election timer.
    pub(crate) fn on_leader_contact(&mut self, leader: MemberId) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(leader) => {}
            _ => self.become_follower(self.core.term, Some(leader)),
        }

        self.core.elapsed_ticks = 0;
        self.core.ticks_since_leader = 0;
        self.core.extend_idle_time();
        self.core.timeouts.on_leader_contact();
        self.core.quiet.on_leader_contact();
    }

    /// Becomes a follower in `term`.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<MemberId>) {
        self.core.advance_term(term);
        self.become_role(Role::Follower(Follower { leader }));
    }

    /// Changes the role. Every role change goes through this function, which also resolves the old
    /// role's pending reads and forwarded requests.
    pub(crate) fn become_role(&mut self, role: Role) {
        // The detection of rollbacks needs a leader's match indexes, which end with the role.
        self.record_progress();

        // Only a leader or a granted vote resets a follower's timer (figure 2). Otherwise
        // candidates that cannot win would keep the best log from campaigning.
        let mut keeps_timer = matches!((&self.role, &role), (Role::Follower(_), Role::Follower(_)));
        bug!(NewTermResetsTheTimer => keeps_timer = false);
        let elapsed_ticks = if keeps_timer { self.core.elapsed_ticks } else { 0 };

        let old = core::mem::replace(&mut self.role, role);
        if let Role::Leader(leader) = old {
            self.core.abort_reads(leader.reads);

            // Run any log compaction that the leader had deferred for its followers.
            self.compact_deferred();
        }

        self.core.resolve_forwarded();
        self.core.quiet.on_role_changed();
        self.core.reset_timer();
        self.core.elapsed_ticks = elapsed_ticks;
    }

    pub(crate) const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<MemberId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Leader(_) => Some(self.core.config.me),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Asserts the invariants that hold between events. Debug builds call this method after every
    /// event.
    ///
    /// # Panics
    /// Panics if an invariant is violated.
    pub fn check(&self) {
        self.core.log.check();
        self.core.exchange.check();
        self.core.timeouts.check(&self.core.config);
        assert!(self.configuration().is_well_formed(), "each half has a voter");
        self.core.membership.check(self.core.log.last().index);
        if let Some(snapshot_receiver) = &self.core.snapshot_receiver {
            snapshot_receiver.check();
        }
        assert!(self.core.log.last().term <= self.core.term, "no entry is from a later term");

        if let Role::Leader(leader) = &self.role {
            assert!(!self.core.is_witness(), "a witness never leads");
            for progress in leader.followers.values() {
                progress.check();
                assert!(progress.matched <= self.core.log.last().index, "no follower is ahead");
                let is_member = self.configuration().contains(progress.member);
                assert!(is_member, "only members are replicated to");
            }
        }
    }
}

/// Returns the last compacted entry of a restored log.
fn log_start(restored: &Restored) -> EntryId {
    let Restored { start, terms, .. } = restored;
    bug!(StartOfTheNextTerm =>
        return EntryId::new(terms.first().unwrap_or(start).term, start.index));
    *start
}

/// A restart counts as contact with a leader, because a lease may still rely on this member.
fn initial_ticks_since_leader(config: &Config) -> u32 {
    bug!(PromiseForgottenOnRestart => return config.election_ticks);
    0
}

impl Core {
    pub(crate) const fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote }
    }

    /// Advances to `term` and clears the vote. Within the same term, the vote is kept.
    pub(crate) fn advance_term(&mut self, term: Term) {
        assert!(term >= self.term, "terms never decrease");
        let mut is_later_term = term > self.term;
        bug!(VoteClearedOnSameTermStepDown => is_later_term = true);
        if is_later_term {
            self.record_term_end(term);
            self.begin_election_timing();
            self.term = term;
            self.vote = None;

            // The record of forwarded proposals, for detecting duplicates, covers one term.
            self.dedup = None;
            self.writes.set_hard_state(self.hard_state());
        }
    }

    /// Whether an entry of the current term is committed. Until then, a leader's commit index may
    /// be stale (§5.4.2, §8).
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.log.term(self.log.committed()) == Some(self.term)
    }

    /// Restarts the election timer with a new random timeout.
    pub(crate) fn reset_timer(&mut self) {
        self.elapsed_ticks = 0;
        self.timeout_ticks = self.draw_election_timeout();
    }

    pub(crate) const fn message_to(&self, to: MemberId, body: Body) -> Message {
        Message { from: self.config.me, to, term: self.term, body }
    }

    /// Sends a message immediately. Only for messages that do not depend on durable state.
    pub(crate) fn send_now(&mut self, to: MemberId, body: Body) {
        let message = self.message_to(to, body);
        self.out.send.push(Outbound::Message(message));
    }

    /// Sends a message once all writes so far are durable.
    pub(crate) fn send_after_write(&mut self, to: MemberId, body: Body) {
        let message = self.message_to(to, body);
        self.writes.push_message(message);
    }
}

impl Role {
    names! {
        /// The names of all roles.
        pub(crate) NAMES;
        /// Returns the name of this role.
        pub(crate) name;
        Self::Follower(_) => "follower",
        Self::PreCandidate(_) => "pre-candidate",
        Self::Candidate(_) => "candidate",
        Self::Leader(_) => "leader",
    }
}
