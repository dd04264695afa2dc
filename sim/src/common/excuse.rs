//! Excuses: the documented limits under which a checker or a generator may skip a situation.
//!
//! Each excuse quotes the sentence of the manual that allows it. `xtask/tests/tidy/guarantees.rs`
//! verifies the quotations, and a sweep reports how often each excuse applied.

use super::coverage::Coverage;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Declares each excuse as `Name: "file, from the repository's root", "quotation";`.
macro_rules! excuses {
    ($($name:ident: $file:literal, $quotation:literal;)+) => {
        /// A documented limit of Holm's guarantees.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[cfg_attr(not(madsim), allow(dead_code, reason = "some are only for the node simulator"))]
        pub(crate) enum Excuse {
            $(#[doc = $quotation] $name,)+
        }
    };
}

excuses! {
    // Limits on the results of operations.
    ClockDrift: "docs/guide/guarantees.md", "no monotonic clock runs more than 10 % fast or slow";

    // Limits on faults, and on progress during faults.
    OnlyWitnessUpToDate: "docs/guide/guarantees.md",
        "A connected majority elects a leader only if one of its data voters has every entry that \
         the witness has acknowledged";
    NoMajority: "docs/guide/guarantees.md",
        "The cluster serves writes and linearizable reads while a majority of the voters is \
         running and connected";
    MajorityLost: "docs/guide/guarantees.md", "the permanent loss of a majority | no progress";
    LostEntries: "docs/guide/guarantees.md",
        "If a voter has lost entries to corruption, the majority must include a member that \
         has them";
    CorruptTail: "docs/guide/guarantees.md",
        "Corruption of the last records just before a power loss can be indistinguishable from a \
         torn write";
    Irreparable: "docs/guide/troubleshooting.md",
        "Intact records follow corrupt bytes that may contain a vote";
    IgnoredSync: "docs/guide/guarantees.md", "Durability assumes that the disk honours `fsync`";
    SingleCopy: "docs/guide/guarantees.md",
        "With two data voters, it is on one disk, and the loss or corruption of that disk loses it";
    LogInMemory: "docs/guide/guarantees.md",
        "Members that keep their log in memory lose it at a restart";
    EvidenceOutOfReach: "docs/guide/guarantees.md",
        "No protocol can detect a rollback if all evidence of it is out of reach";
    LeaderChange: "docs/guide/guarantees.md",
        "Log time advances only while there is a leader, so an outage delays expiry";
    UnknownOutcome: "docs/guide/guarantees.md",
        "A command whose call times out may still take effect";
    StartNeedsSpace: "docs/guide/troubleshooting.md",
        "A member may need free space before it can *start* on a full disk";
    UnknownAddresses: "docs/guide/members.md",
        "The returning member can't be dialled, and none of the addresses that it knows is \
         still in use";
    WitnessIntroducesNobody: "docs/guide/sites.md",
        "It can't introduce new members to a data member that was offline";
    ChangePending: "node/runtime/src/cluster/members.rs", "Another change is in progress";
    NoPreVote: "raft-core/src/config.rs",
        "so that a member that rejoins after a partition does not disrupt the cluster";
}

/// The prefix of the excuses' counters in [`Coverage::others`].
pub(crate) const PREFIX: &str = "excuse: ";

thread_local! {
    /// The counts of the run on this thread.
    static COUNTS: RefCell<BTreeMap<Excuse, u64>> = const { RefCell::new(BTreeMap::new()) };
}

impl Excuse {
    /// Returns `condition`, and counts the excuse if it holds. Evaluate this last, so that it
    /// counts only what would otherwise have been reported or injected.
    pub(crate) fn applies_if(self, condition: bool) -> bool {
        if condition {
            self.count();
        }
        condition
    }

    /// Counts one use in the current run. A plan is generated before its run, so a generator's
    /// excuse is counted where the plan is executed.
    pub(crate) fn count(self) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(self).or_default() += 1);
    }
}

/// Discards this thread's counts, at the start of a run.
pub(crate) fn reset() {
    COUNTS.take();
}

/// Moves this thread's counts into `coverage`, at the end of a run.
pub(crate) fn collect(coverage: &mut Coverage) {
    let counts = COUNTS.take().into_iter();
    coverage.others.extend(counts.map(|(excuse, count)| (format!("{PREFIX}{excuse:?}"), count)));
}
