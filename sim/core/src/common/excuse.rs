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
        #[allow(rustdoc::broken_intra_doc_links, reason = "some quote the runtime's documentation")]
        pub enum Excuse {
            $(#[doc = $quotation] $name,)+
        }
    };
}

excuses! {
    // Limits on the protocol.
    ManyTerms: "docs/guide/guarantees.md",
        "It keeps such a record only for the first 64 changes of term after its start. It can miss \
         a loss in a term that ends later";
    LostLeadershipRecord: "docs/guide/guarantees.md",
        "A member may miss the second history if it lacks such a record for the term of that \
         history's conflicting entry, or for a later term.";

    // Limits on the results of operations.
    ClockDrift: "docs/guide/guarantees.md", "no monotonic clock runs more than 10 % fast or slow";
    CourierClock: "docs/guide/guarantees.md",
        "the recipient may take the sender's older history for the newer one";
    CourierEffectLost: "docs/guide/couriers.md",
        "A recovery may lose requests that the cluster had queued, and the effects of those that \
         it had applied. A reset brings back neither.";
    CourierGap: "docs/internals/bundle-format.md",
        "If A > C, the bundle is rejected, and the sender must `export --whole`.";
    CourierResponseLost: "docs/guide/couriers.md",
        "If a request was applied before the reset, its response may be lost";
    CourierTooOld: "docs/reference/compatibility.md",
        "A cluster that runs 0.1.1 has no checkpoints";
    DatabaseNotSaved: "node/runtime/src/node.rs",
        "[`Error::Write`] if a database cannot be saved to temporary files";
    DiskFull: "node/runtime/src/cluster/error.rs",
        "The member's disk is full, so it accepts no proposals.";
    EntriesInTransit: "docs/guide/sites.md",
        "Entries in transit postpone the activation by up to 10 s plus twice their transmission \
         time";
    InsecureRelay: "node/runtime/src/node.rs",
        "Only encrypted links protect against a faulty relay that duplicates the call.";
    LimitReached: "docs/guide/guarantees.md",
        "A request that finds a queue or a table full fails with an error that names the limit.";
    MemberAway: "docs/guide/sessions.md",
        "Nor does it count one for a credential that was issued while the member was away";
    MemberStopped: "node/runtime/src/cluster/error.rs",
        "The node has stopped. A proposal that was in flight may or may not take effect.";
    ReplyEvicted: "docs/guide/guarantees.md", "A full cache evicts replies above 1 MiB";
    RetentionOver: "docs/guide/guarantees.md",
        "for as long as the cluster retains the key or the client's session";
    SameChange: "docs/guide/members.md",
        "it also succeeds if someone else has made the same change meanwhile";
    SecondOutage: "docs/guide/sessions.md",
        "unless the power fails again just as the first are issued";
    SlowMaintenance: "node/runtime/src/node.rs",
        "Only the wait for a quorum has a timeout.";
    Timeout: "node/runtime/src/handle.rs",
        "Operations that depend on other members fail after [`Config::request_timeout`]";
    TombstonesEvicted: "docs/guide/data.md",
        "once the store has discarded their tombstones";
    UncommittedRecovered: "docs/guide/backups.md", "keeps every entry in its log, committed or not";
    Unconfirmed: "docs/reference/compatibility.md", "every member must confirm that it";

    // Limits on faults, and on progress during faults.
    OnlyWitnessUpToDate: "docs/guide/guarantees.md",
        "A connected majority elects a leader only if one of its data voters has every entry that \
         the witness has acknowledged";
    NoMajority: "docs/guide/guarantees.md",
        "The cluster serves writes and linearizable reads while a majority of the voters is \
         running and connected";
    UnstableConnections: "docs/guide/guarantees.md",
        "A link whose connections keep breaking within an election timeout does not count";
    Overload: "docs/guide/guarantees.md",
        "so its requests time out while links or disks can't keep up with the writes";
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
    UnknownOutcome: "docs/guide/guarantees.md",
        "A command whose call times out may still take effect";
    TransferNeedsSpace: "docs/guide/databases.md",
        "Keep space free for one compressed copy on each member";
    LoadNeedsSpace: "docs/guide/databases.md",
        "member whose disk is full when it loads the copy stops";
    FailedRemoval: "docs/guide/memory.md",
        "A temporary or outdated file that the disk keeps refusing to remove may stay until the \
         next start.";
    NewLogNeedsSpace: "docs/internals/wal-format.md",
        "A new or salvaged log does need space.";
    OutdatedSyncPoint: "docs/guide/guarantees.md",
        "So can that of records which were written while a full disk refused even overwrites.";
    NoRecentDatabase: "docs/guide/guarantees.md",
        "if it reaches a peer whose database covers all entries that the member's log has \
         discarded";
    NoHealthyVoter: "docs/guide/guarantees.md", "if an up-to-date voter has no such problem";
    UnknownAddresses: "docs/guide/members.md",
        "The returning member can't be dialled, and none of the addresses that it knows is \
         still in use";
    UnknownWitness: "docs/guide/members.md",
        "The returning member can reach data members only through a witness that is new or has \
         a new key";
    OutdatedReturn: "docs/reference/compatibility.md",
        "A voter that returns just as the version is being raised may instead stop";
    UnseenFounder: "node/state/src/machine.rs", "That founder stops if its build is too old.";
    AwaitsBackup: "docs/guide/guarantees.md", "votes only once the first leader has sent it the backup";
    LateCall: "node/runtime/src/driver/lifecycle/listening.rs", "reports a cluster that calls too late";
    UnnamedBackup: "node/state/src/machine.rs",
        "The first program that loads such data claims the storage.";
    ChangePending: "node/runtime/src/cluster/members.rs", "Another change is in progress";
    NoPreVote: "raft-core/src/vocabulary/config.rs",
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
    pub fn applies_if(self, condition: bool) -> bool {
        if condition {
            self.count();
        }
        condition
    }

    /// Counts one use in the current run. A plan is generated before its run, so a generator's
    /// excuse is counted where the plan is executed.
    pub fn count(self) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(self).or_default() += 1);
    }
}

/// Discards this thread's counts, at the start of a run.
pub fn reset() {
    COUNTS.take();
}

/// Moves this thread's counts into `coverage`, at the end of a run.
pub fn collect(coverage: &mut Coverage) {
    let counts = COUNTS.take().into_iter();
    coverage.others.extend(counts.map(|(excuse, count)| (format!("{PREFIX}{excuse:?}"), count)));
}
