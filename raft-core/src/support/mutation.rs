//! Mutations: deliberately injected bugs, which prove that Holm's tests and checkers can detect
//! real bugs.
//!
//! Each crate lists its mutations with `mutations!` in its `mutation` module. A crate's tests, and
//! builds with the `mutations` feature, can enable one mutation at a time. In other builds `on` is
//! always false, and the compiler removes the injected code.
//!
//! Each injection site is one statement, `bug!(Name => faulty behaviour);`, in a small function
//! that names the rule being broken. A function has at most two sites. This file also lists the
//! mutations of the core, and holds the code that only they call.

use crate::protocol::raft::Core;
use crate::{Config, HardState, MemberId, Persist};

/// Runs the faulty statements if the named mutation is enabled.
#[doc(hidden)]
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own mutations")]
macro_rules! bug {
    ($name:ident => $($wrong:tt)*) => {
        if crate::mutation::on(crate::mutation::Mutation::$name) {
            $($wrong)*
        }
    };
    // A mutation that another crate defines.
    ($owner:ident::$name:ident => $($wrong:tt)*) => {
        #[cfg(feature = "mutations")]
        if $owner::mutation_is_on($owner::Mutation::$name) {
            $($wrong)*
        }
    };
}
pub(crate) use bug;

/// Defines a crate's `Mutation` enum, and the functions with which tests enable a mutation.
#[doc(hidden)]
#[macro_export]
macro_rules! mutations {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// An injected bug, named after its faulty behaviour.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[doc = $doc])* $name,)*
        }

        /// Returns `false`, because this build has no mutations.
        #[cfg(not(any(test, feature = "mutations")))]
        #[inline(always)]
        #[allow(unreachable_pub, reason = "the crates of the node share one list")]
        pub const fn on(_: Mutation) -> bool {
            false
        }

        #[cfg(any(test, feature = "mutations"))]
        #[allow(unused_imports, reason = "some mutations are only enabled by other crates")]
        pub use switched::{on, with};

        #[cfg(any(test, feature = "mutations"))]
        #[allow(dead_code, reason = "some mutations are only enabled by other crates")]
        mod switched {
            use super::Mutation;
            use core::cell::Cell;

            std::thread_local! {
                static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
                static REACHED: Cell<u64> = const { Cell::new(0) };
            }

            impl Mutation {
                /// All mutations of this crate.
                pub const ALL: &[Self] = &[$(Self::$name,)*];

                /// Describes the faulty behaviour.
                #[doc(hidden)]
                pub const fn description(self) -> &'static str {
                    match self { $(Self::$name => concat!($($doc),*).trim_ascii(),)* }
                }
            }

            /// Whether this mutation is enabled on the current thread.
            #[must_use]
            pub fn on(mutation: Mutation) -> bool {
                let active = ACTIVE.get() == Some(mutation);
                if active {
                    REACHED.set(REACHED.get() + 1);
                }
                active
            }

            /// Calls `run` with a mutation enabled. Returns the result, and the number of times
            /// that an injection site was reached.
            pub fn with<T>(mutation: Option<Mutation>, run: impl FnOnce() -> T) -> (T, u64) {
                ACTIVE.set(mutation);
                REACHED.set(0);
                let value = run();
                ACTIVE.set(None);
                (value, REACHED.get())
            }
        }
    };
}

mutations! {
    /// A vote is sent before the write that holds the vote is durable.
    VoteSentBeforeItIsDurable,
    /// A vote is never persisted.
    VoteNotWritten,
    /// Term and vote are persisted in separate writes, so a crash can separate them.
    TermAndVoteApart,
    /// A member votes twice in one term.
    DoubleVote,
    /// Stepping down within a term clears the vote.
    VoteClearedOnSameTermStepDown,
    /// A pre-vote response is counted as a vote.
    PreVoteCountsAsVote,
    /// Voters skip the up-to-date check (§5.4.1).
    NoUpToDateCheck,
    /// The up-to-date check compares indexes before terms.
    IndexComparedBeforeTerm,
    /// A leader commits an entry of an earlier term by counting replicas (figure 8).
    OlderTermCommit,
    /// The quorum size is one too small.
    QuorumOffByOne,
    /// A joint quorum is a majority of the union of both halves.
    JointQuorumOverTheUnion,
    /// A configuration takes effect when it is applied instead of appended.
    ConfigurationAtApply,
    /// A leader changes the membership before committing an entry of its own term.
    ChangeBeforeOwnTermCommit,
    /// A follower truncates its log without a conflict.
    TruncateWithoutConflict,
    /// A completed write is acknowledged by log index, so newer entries that have replaced the
    /// written entries at the same indexes wrongly count as durable.
    AckByIndex,
    /// A follower acknowledges entries before they are durable.
    AckBeforeDurable,
    /// A member applies entries that are not locally durable.
    ApplyBeyondDurable,
    /// Entries that are committed before they are locally durable are never applied.
    UnsyncedEntriesNeverApplied,
    /// A leader serves reads before committing an entry of its own term.
    ReadBeforeOwnTermCommit,
    /// A read is confirmed by a heartbeat round that started before the read.
    ReadRoundReused,
    /// A lease survives the leader's step-down.
    LeaseKeptOnStepDown,
    /// A lease survives the start of a leadership transfer.
    LeaseKeptOnTransfer,
    /// A restarted voter grants votes immediately, although a lease may rely on the voter.
    PromiseForgottenOnRestart,
    /// A voter grants its vote in a later term immediately, although a lease may rely on the voter.
    PromiseForgottenWithTheTerm,
    /// Responses from another incarnation of a member are accepted.
    ResponsesFromAnyIncarnation,
    /// A member with a wiped disk keeps its identity and votes again.
    WipedDiskVotesAgain,
    /// Installing a snapshot does not install the snapshot's configuration.
    SnapshotLosesConfiguration,
    /// A leader sends a snapshot to a follower whose log ends exactly at the start of the leader's
    /// log.
    SnapshotOffByOne,
    /// A snapshot chunk is accepted although the preceding chunk is missing.
    ChunkAcceptedAfterGap,
    /// A snapshot transfer resumes with the bytes of a different snapshot of the same entry.
    TransferResumedByEntryAlone,
    /// Snapshot bytes count as stored as soon as they are passed to the driver.
    StoredBeforeDurable,
    /// A snapshot that ends before the commit index is installed.
    InstallBehindCommit,
    /// A learner counts towards a quorum.
    LearnerCounts,
    /// A heartbeat's commit index is not capped at the follower's match index.
    HeartbeatCommitNotClipped,
    /// A vote is not persisted if the same write also holds a new term.
    VoteLostOnTermChange,
    /// After a restart, the log's start gets the term of the following entry.
    StartOfTheNextTerm,
    /// A joint configuration is left before it is committed.
    JointLeftBeforeItIsCommitted,
    /// A member grants a pre-vote by comparing only log lengths, not last terms.
    PreVoteByLength,
    /// Committed entries are acknowledged before they are locally durable.
    CommitAcknowledgedBeforeDurable,
    /// A lease starts at the latest round that was sent, instead of the latest confirmed round.
    LeaseFromTheLatestRound,
    /// A lease lasts as long as the leader's own settings allow, regardless of the voters'
    /// promises.
    LeaseIgnoresPromises,
    /// A voter that restarts with a shorter election timeout votes before its promise has expired.
    PromiseShortenedByRestart,
    /// Responses from learners count for check-quorum.
    LearnersInCheckQuorum,
    /// A leader steps down unless all of its followers respond.
    CheckQuorumNeedsAll,
    /// An append from an earlier term resets the election timer.
    StaleAppendResetsTheTimer,
    /// A follower resets its election timer in a new term, even if it refuses its vote.
    NewTermResetsTheTimer,
    /// A member campaigns without a pre-vote.
    PreVoteSkipped,
    /// A leader never transfers its leadership.
    TransferIgnored,
    /// An idle follower learns a new commit index only from the next heartbeat.
    CommitWaitsForHeartbeat,
    /// A leader ignores the limit on appends in flight.
    AppendsExceedWindow,
    /// The last entry of an append gets the leader's term instead of its own.
    AppendEndsInCurrentTerm,
    /// After a rejected append, replication restarts at the start of the log.
    RejectionWithoutHint,
    /// Writes in flight still advance the durable index after a snapshot has replaced the log.
    InstallLeavesWritesInFlight,
    /// Of two truncations in one write, the later one wins instead of the one with the lower index.
    LaterTruncationWins,
    /// A response to a request from an earlier boot is matched to a current request with the same
    /// number.
    ResponseToEarlierBoot,
    /// A proposal that arrives twice is appended twice.
    ProposalAppendedTwice,
    /// A member that appended a proposal as leader refuses a duplicate of the proposal as follower.
    AppendedProposalRefused,
    /// A snapshot records the latest configuration instead of the configuration at its last entry.
    SnapshotOfALaterConfiguration,
    /// A write that a full disk refused is retried without its term and vote.
    RefusedWriteLosesItsVote,
    /// A joint configuration needs only a majority of the new voters.
    OnlyTheNewHalfVotes,
    /// A new leader takes log time from its own clock instead of continuing from the last entry.
    LogTimeOfTheLeadersClock,
    /// A leader sends `TimeoutNow` before the transfer target has all entries.
    TimeoutNowSentEarly,
    /// A leader whose disk is stalled keeps its leadership.
    StalledLeaderStays,
    /// A leader that commits nothing stays, as long as its own disk works.
    StuckLeaderStays,
    /// A leader with a slow disk stays, although the other voters are fast.
    SlowLeaderStays,
    /// A slow leader yields to voters that are no faster.
    LeaderYieldsToAnyVoter,
    /// A new election begins while the votes of the previous one wait for disks.
    ElectionIgnoresDisks,
    /// An election waits only for the fastest quorum, although it needs a slower voter.
    ElectionIgnoresSlowVoters,
    /// A leader that has stepped down campaigns again before its peers' longer timeouts expire.
    PauseIgnoresPeerTimeouts,
    /// A leader names a deadline after its next heartbeat.
    HeartbeatDeadlineMissed,
    /// A member without a leader names a deadline after its election timeout.
    ElectionDeadlineMissed,
    /// A pre-vote does not wake a quiet member.
    PreVoteDoesNotWake,
    /// A request does not wake a quiet follower.
    RequestDoesNotWake,
    /// A quiet follower campaigns without a pre-vote once a heartbeat is a quarter interval late.
    LateHeartbeatStartsElection,
    /// A leader that wakes checks its quorum before the followers have had a timeout to respond.
    WakingLeaderChecksQuorumAtOnce,
    /// A stuck leader stays because no data voter has acknowledged all entries of the witness.
    StuckLeaderTrustsMatchIndexes,
    /// A configuration stays in effect after its entry is truncated.
    ConfigurationOutlivesItsEntry,
    /// A member that has lost entries votes and campaigns as if the entries had never existed.
    LostEntriesIgnoredInElections,
    /// A leader keeps the acknowledgements of a follower that has lost the entries.
    WithdrawalIgnored,
    /// The election timeout stays as configured, however long the round trips are.
    TimeoutIgnoresRoundTrips,
    /// A leader sends a heartbeat on every tick to each follower that has announced its timeouts.
    HeartbeatOnEveryTick,
    /// A leader transfers to a preferred voter after a tenth of the hold time.
    HoldTimeTooShort,
    /// A lease lasts for the effective election timeout, which depends on measurements.
    LeaseFromMeasuredTimeout,
    /// A voter refuses candidates whose priority is lower than its own.
    PriorityAffectsVote,
    /// The pause between two campaigns grows with the time without a leader.
    CampaignsBackOffWithoutBound,
    /// A leader sends the next entry only once the previous one is acknowledged.
    OneEntryPerRoundTrip,
    /// The witness never returns to standby.
    WitnessAlwaysActive,
    /// The witness stays on standby while the data voters have no quorum.
    WitnessNeverActive,
    /// The witness becomes active after one election timeout.
    WitnessActiveEarly,
    /// The witness stays on standby while data voters respond, but store nothing.
    WitnessIgnoresStalls,
    /// An active witness commits at full speed while a data voter catches up.
    WitnessCommitsUnpaced,
    /// Commits are paced as soon as the witness is active.
    PacedWithoutBacklog,
    /// Pacing halves the rate that it has let through, again and again.
    PacingMeasuresItself,
    /// After a large entry, commits wait for its transmission time at a rate that is only assumed.
    LargeEntryBlocksPacedWrites,
    /// A transfer activates the witness after a fixed time, although it advances.
    TransferActivatesWitness,
    /// A leader keeps its whole window of appends in flight on a thin link that is congested.
    CongestionIgnored,
    /// The witness campaigns, and the other members vote for it.
    WitnessMayCampaign,
    /// A membership change turns the witness into a data voter.
    ChangeForgetsWitness,
    /// The witness receives uncommitted entries on standby.
    StandbyWitnessGetsUncommitted,
    /// An active witness receives entries that no data voter holds durably.
    WitnessAheadOfDataVoters,
    /// The cluster counts as redundant whenever the witness is on standby.
    RedundantTooEarly,
    /// A restarted member has forgotten the past leaderships.
    StoredHistoryIgnored,
    /// A start keeps a history that contradicts the log.
    StaleHistoryTrusted,
    /// A restart ends the alarm of a rollback or a divergence.
    StoredAlarmIgnored,
    /// A member does not remember its peers' votes.
    VotesNotRemembered,
    /// A leader does not remember its followers' acknowledgements.
    AcknowledgementsNotRemembered,
    /// A follower does not remember the acknowledgements that its leader broadcasts.
    MatchIndexesIgnored,
    /// A member continues although a peer remembers what it has lost.
    OwnRollbackIgnored,
    /// A member does not compare its position with the bound in a peer's report.
    ReportedRollbackIgnored,
    /// A member continues its campaign or its leadership after it has detected its rollback.
    RollbackKeepsRole,
    /// A term that a reverted member has entered hides its loss in an earlier one.
    NewTermHidesRollback,
    /// A peer passes its check although it is behind its bound.
    PeerRollbackIgnored,
    /// A response to an earlier request is checked against a newer bound.
    DelayedResponseEndsCheck,
    /// Election messages count before the peers have reported.
    ElectionSkipsReports,
    /// A member helps to elect a log that lacks an entry that a peer has reported as committed.
    PeerCommitsIgnored,
    /// A restarted member follows a leader before its other peers have reported.
    FollowerSkipsReports,
    /// Two leaderships of one term count as the same.
    LeadershipsNotCompared,
    /// Two histories count as the same although their terms begin at different entries.
    TermBoundariesNotCompared,
    /// A member raises no alarm when a leader contradicts its history.
    DivergenceIgnored,
}

impl Core {
    /// Allows only one entry in flight to each follower.
    pub(crate) const fn shrink_window(&mut self) {
        self.config.append_entries_max = 1;
        self.config.inflight_appends_max = 1;
    }

    /// Lengthens the election timer by a quarter of the time without a leader.
    pub(crate) const fn back_off_without_bound(&mut self) {
        self.timeout_ticks = self.timeout_ticks.saturating_add(self.ticks_since_leader / 4);
    }

    /// Whether this member has a higher priority than `candidate`.
    pub(crate) fn outranks(&self, candidate: MemberId) -> bool {
        self.priority_of(candidate.node).is_some_and(|other| other < self.preference.priority())
    }

    /// Whether a lease that lasted for a raised election timeout would be valid at `now`.
    pub(crate) fn has_measured_lease(&self, now: u64) -> bool {
        let election_ticks = self.timeouts.effective_ticks();
        let millis = Config { election_ticks, ..self.config.clone() }.lease_millis();
        election_ticks > self.config.election_ticks && self.lease.is_valid_at(now, millis)
    }
}

impl Persist {
    /// Removes the vote if messages wait for this write. Returns the next write's hard state.
    pub(crate) fn split_off_vote(&mut self) -> Option<HardState> {
        let state = self.hard_state.as_mut().filter(|_| !self.then.is_empty())?;
        Some(HardState { term: state.term, vote: state.vote.take() })
    }
}
