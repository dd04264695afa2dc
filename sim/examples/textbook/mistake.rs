//! The classic mistakes that can be switched on in the textbook Raft, one at a time.

use std::cell::Cell;

macro_rules! mistakes {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A rule of Raft that an implementation gets wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Mistake {
            $($(#[$doc])* $name,)*
        }

        impl Mistake {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

mistakes! {
    /// A member votes for every candidate of a term.
    VotesTwice,
    /// The vote is not saved with the term.
    VoteNotSaved,
    /// A member sends its vote before that is durable.
    VoteSentBeforeSync,
    /// A member forgets its vote when it hears the leader of that term.
    VoteClearedByLeader,
    /// A term that a member learns from a message is not saved.
    TermNotSaved,
    /// A candidate counts a vote of an earlier term.
    OldVoteCounts,
    /// A candidate counts a duplicated vote twice.
    DuplicateVoteCounts,
    /// Half of the members count as a majority.
    HalfIsMajority,
    /// A member votes without comparing the logs (§5.4.1).
    NoLogCheck,
    /// The longer log wins a vote, whatever its last term.
    LongestLogWins,

    /// A leader commits an entry of an earlier term by counting its copies (§5.4.2, figure 8).
    OldEntryCommitted,
    /// A follower accepts entries without comparing the term of the previous one.
    NoConsistencyCheck,
    /// A follower accepts entries from a leader of an earlier term.
    OldLeaderAccepted,
    /// A delayed append truncates the entries after it, although none conflicts.
    OldAppendTruncates,
    /// A follower acknowledges entries before they are durable.
    AckBeforeSync,
    /// A leader counts its own copy of an entry before that is durable.
    LeaderCountsBeforeSync,
    /// A follower commits entries that the leader's message does not cover.
    CommitBeyondMatch,
    /// A leader counts an acknowledgement of an earlier term.
    OldAckCounts,
    /// A leader keeps the match indexes of its previous term.
    MatchIndexKept,
    /// A follower applies an entry again when a message repeats its commit index.
    AppliesTwice,
    /// A leader never goes back to an earlier entry for a follower that rejects an append.
    RejectionIgnored,

    /// A leader serves reads without asking anybody (thesis §6.4).
    ReadWithoutQuorum,
    /// A leader confirms a read with heartbeats that it sent before the read.
    ReadUsesOldRound,
    /// A new leader serves reads before it has committed an entry of its own term.
    ReadBeforeOwnCommit,

    /// A follower installs a snapshot that is older than its state.
    OldSnapshotInstalled,
    /// A follower discards the entries after a snapshot, although its log agrees with it (§7).
    SnapshotDiscardsEntries,
    /// A follower acknowledges a snapshot without saving it.
    SnapshotNotSaved,
    /// A member whose log is compacted entirely forgets the term of its last entry.
    LastTermLostInCompaction,

    /// A candidate needs the vote of every member.
    ElectionNeedsAll,
    /// A leader commits only what every member has.
    CommitNeedsAll,
    /// A leader confirms a read with every member.
    ReadNeedsAll,
    /// A leader starts a new election now and then, unless it hears from every member.
    LeadershipNeedsAll,
    /// A candidate counts its votes only when one arrives, so a sole member never leads.
    OwnVoteNotCounted,
    /// A leader sends only when it has a new command or read.
    NoHeartbeats,
    /// A follower takes the commit index only from appends with entries.
    HeartbeatDoesNotCommit,
    /// A leader that hears of a later term keeps its claim, although it acts as a follower.
    DeposedLeaderClaimsToLead,
}

thread_local! {
    /// A protocol is created without arguments, so its mistake is a setting of the thread.
    pub(crate) static MISTAKE: Cell<Option<Mistake>> = const { Cell::new(None) };
}

/// Returns whether this mistake is switched on.
pub(crate) fn makes(mistake: Mistake) -> bool {
    MISTAKE.get() == Some(mistake)
}
