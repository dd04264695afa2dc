//! Known bugs, for all crates of Holm: `mutations!` lists those of a crate in its module
//! `mutation`. Tests of the crate, and builds with its feature `mutations`, can switch on one at a
//! time, to see whether the checks find it. In other builds `on` is always false, and the bugs are
//! not compiled in.
//!
//! In the code each bug is a line that a reader can skip: `bug!(Name => what it does wrong);`.
//!
//! This file also lists the bugs of the core.

/// Does what a known bug does, if it is switched on.
#[doc(hidden)]
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own bugs")]
macro_rules! bug {
    ($name:ident => $($wrong:tt)*) => {
        if crate::mutation::on(crate::mutation::Mutation::$name) {
            $($wrong)*
        }
    };
    // A bug that another crate lists.
    ($owner:ident::$name:ident => $($wrong:tt)*) => {
        #[cfg(feature = "mutations")]
        if $owner::mutation_is_on($owner::Mutation::$name) {
            $($wrong)*
        }
    };
}
pub(crate) use bug;

/// Defines the known bugs of a crate, and how tests switch them on.
#[doc(hidden)]
#[macro_export]
macro_rules! mutations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A known bug, by what goes wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[$doc])* $name,)*
        }

        #[cfg(not(any(test, feature = "mutations")))]
        #[inline(always)]
        pub(crate) const fn on(_: Mutation) -> bool {
            false
        }

        #[cfg(any(test, feature = "mutations"))]
        #[allow(unused_imports, reason = "some bugs are only switched on by other crates")]
        pub use switched::{on, with};

        #[cfg(any(test, feature = "mutations"))]
        #[allow(dead_code, reason = "some bugs are only switched on by other crates")]
        mod switched {
            use super::Mutation;
            use core::cell::Cell;

            std::thread_local! {
                static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
                static REACHED: Cell<u64> = const { Cell::new(0) };
            }

            impl Mutation {
                /// All bugs.
                pub const ALL: &[Self] = &[$(Self::$name,)*];
            }

            /// Whether this bug is switched on in this thread.
            #[must_use]
            pub fn on(mutation: Mutation) -> bool {
                let active = ACTIVE.get() == Some(mutation);
                if active {
                    REACHED.set(REACHED.get() + 1);
                }
                active
            }

            /// Runs with a bug switched on; also returns how often its line was reached.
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

// Quotes name an entry of the project's list of bugs that must be caught; the others were added.
mutations! {
    /// "vote not persisted before it is sent": it leaves before the write that holds it is durable.
    VoteSentBeforeItIsDurable,
    /// "vote not persisted before it is sent": it is never written.
    VoteNotWritten,
    /// "term and vote persisted apart with a crash between"
    TermAndVoteApart,
    /// "double vote"
    DoubleVote,
    /// "vote cleared on same-term step-down"
    VoteClearedOnSameTermStepDown,
    /// "pre-vote reply counted as a vote"
    PreVoteCountsAsVote,
    /// "no up-to-date check"
    NoUpToDateCheck,
    /// "log ids compared the wrong way round"
    IdsComparedTheWrongWayRound,
    /// "older-term commit (figure 8)"
    OlderTermCommit,
    /// "quorum off by one"
    QuorumOffByOne,
    /// "joint quorum counted over the union"
    JointQuorumOverTheUnion,
    /// "configuration applied at apply time"
    ConfigurationAtApply,
    /// "single-server change before an own-term commit"
    ChangeBeforeOwnTermCommit,
    /// "truncating without a conflict"
    TruncateWithoutConflict,
    /// "acknowledgement by index (append ABA)"
    AckByIndex,
    /// "ack before durable"
    AckBeforeDurable,
    /// "applying beyond the own durable log"
    ApplyBeyondDurable,
    /// "read index before an own-term commit"
    ReadBeforeOwnTermCommit,
    /// "reused read context"
    ReadRoundReused,
    /// "lease not ended on step-down or transfer": on step-down.
    LeaseKeptOnStepDown,
    /// "lease not ended on step-down or transfer": on transfer.
    LeaseKeptOnTransfer,
    /// A restarted voter helps a new leader at once, though a lease may rely on it.
    PromiseForgottenOnRestart,
    /// A voter helps a candidate of a later term at once, though a lease may rely on it.
    PromiseForgottenWithTheTerm,
    /// "stale acknowledgement after remove and re-add"
    AnswersFromAnyIncarnation,
    /// "wiped disk votes again": it keeps its identity, and an empty disk votes.
    WipedDiskVotesAgain,
    /// "snapshot that loses the configuration"
    SnapshotLosesConfiguration,
    /// "snapshot off by one at the log's start"
    SnapshotOffByOne,
    /// A chunk of a snapshot is taken though the chunk before it is missing.
    PieceTakenAtAGap,
    /// A transfer continues with the bytes of another snapshot of the same entry.
    TransferResumedByEntryAlone,
    /// Bytes of a snapshot count as stored as soon as the driver gets them.
    StoredBeforeDurable,
    /// A snapshot is installed that ends before what is committed.
    InstallBehindCommit,
    /// "learner counted in a quorum"
    LearnerCounts,
    /// A heartbeat's commit index covers what its receiver does not hold.
    HeartbeatCommitNotClipped,
    /// A vote is not written if the same write has a new term.
    VoteLostWithANewTerm,
    /// After a restart the log begins after an entry of the next entry's term.
    StartOfTheNextTerm,
    /// A joint configuration is left before it is committed.
    JointLeftBeforeItIsCommitted,
    /// A member grants a pre-vote by the length of the log alone, not by its last term.
    PreVoteByLength,
    /// Committed entries are acknowledged before they are durable here.
    CommitAcknowledgedBeforeDurable,
    /// A lease runs from the latest round, and not from the one that was answered.
    LeaseFromTheLatestRound,
    /// A lease lasts as long as the leader's own settings say, whatever the voters promised.
    LeaseIgnoresPromises,
    /// A voter that restarts with a shorter election timeout votes before its promise has expired.
    PromiseShortenedByRestart,
    /// Answers of learners keep a leader in office.
    LearnersInCheckQuorum,
    /// Entries of a leader of an earlier term put off the next election.
    StaleAppendResetsTheTimer,
    /// A snapshot replaces a log whose last writes still count when they are durable.
    InstallLeavesWritesInFlight,
    /// Of two truncations in one write the later one wins, and not the one that drops more.
    LaterTruncationWins,
    /// An answer to a request of an earlier start counts for the request of today with its number.
    AnswerToAnEarlierBoot,
    /// A proposal that arrives twice is appended twice.
    ProposalAppendedTwice,
    /// A member that appended a proposal as leader refuses its second copy as follower.
    RefusedThoughAppended,
    /// A snapshot has the latest configuration, and not the one at its last entry.
    SnapshotOfALaterConfiguration,
    /// A write that a full disk refused comes again without its term and vote.
    RefusedWriteLosesItsVote,
    /// A joint configuration needs a majority of the new voters alone.
    OnlyTheNewHalfVotes,
    /// A leader's first entry is stamped with its own clock.
    LogTimeOfTheLeadersClock,
    /// A leader transfers its leadership before the other member has all entries.
    HandedOverTooEarly,
    /// A configuration stays in force though its entry was dropped.
    ConfigurationOutlivesItsEntry,
    /// A member that has lost entries votes and campaigns with the log that remains.
    LostEntriesIgnoredInElections,
    /// A leader keeps the acknowledgements of a follower that has lost the entries.
    WithdrawalIgnored,
}
