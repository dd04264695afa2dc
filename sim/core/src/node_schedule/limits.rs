//! The limits of a run. Each seed lowers a random subset of Holm's windows, batch sizes, queue
//! lengths, retention periods and table sizes, so that a run of a few hundred commands hits them.
//! Each limit is a row of the coverage table, which counts its hits.
//!
//! All members of a run have the same limits, as the replicated ones require.

use holm_raft_core::limit::Limit;

/// When a limit may be lowered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    Always,
    /// Only on short links. The limit bounds the throughput of each round trip, for which the
    /// timeouts of wide-area runs leave no margin.
    Near,
    /// Only together with a short retention. A full table refuses requests until entries expire.
    Expiring,
}

/// Each limit, and the values that a run may lower it to.
pub const LIMITS: &[(Limit, When, &[u64])] = &[
    // Replication.
    (Limit::AppendBytes, When::Near, &[1, 400]),
    (Limit::AppendEntries, When::Near, &[1, 2, 5]),
    (Limit::ForwardedBytes, When::Always, &[1, 150]),
    (Limit::ForwardedRequests, When::Near, &[1, 3]),
    (Limit::InflightAppends, When::Near, &[1, 2]),
    (Limit::InflightBytes, When::Near, &[1, 600]),
    (Limit::LagBytes, When::Near, &[100, 2_000]),
    (Limit::SizeSamples, When::Always, &[4]),
    (Limit::UncommittedBytes, When::Near, &[1, 1_000]),
    (Limit::WaitingMessages, When::Always, &[1, 3]),
    // The transport.
    (Limit::FrameBytes, When::Near, &[1_024]),
    (Limit::InboundFrames, When::Near, &[8, 16]),
    // A shorter queue would drop most chunks of every snapshot, which Holm sends at once.
    (Limit::QueueFrames, When::Near, &[24, 48]),
    (Limit::WriteBatchBytes, When::Near, &[1, 300]),
    // The log and the snapshots.
    (Limit::CoalescedBytes, When::Always, &[0, 300]),
    (Limit::LogReadBytes, When::Always, &[1, 300]),
    (Limit::SalvageBufferBytes, When::Always, &[1, 300]),
    (Limit::ScanWindowBytes, When::Always, &[64, 700]),
    (Limit::SnapshotBufferBytes, When::Always, &[0, 1_000]),
    (Limit::SnapshotLogBytes, When::Always, &[1, 600]),
    (Limit::SnapshotReadBytes, When::Always, &[100, 1_000]),
    (Limit::StallTimestamps, When::Always, &[1, 3]),
    (Limit::UnsyncedSnapshotBytes, When::Always, &[300, 1_000]),
    // The driver and the applier.
    (Limit::ApplierBytes, When::Always, &[1, 500]),
    (Limit::ApplierDelayMs, When::Always, &[2, 8]),
    (Limit::ApplyBatchBytes, When::Always, &[1, 400]),
    (Limit::BatchProposals, When::Always, &[1, 2]),
    (Limit::CacheBytes, When::Always, &[0, 400]),
    (Limit::CacheEntries, When::Always, &[0, 2]),
    (Limit::InboxRequests, When::Near, &[4, 8]),
    (Limit::IncomingCalls, When::Near, &[1, 2]),
    (Limit::IterationInputs, When::Always, &[1, 2]),
    (Limit::OutgoingCalls, When::Near, &[2, 8]),
    (Limit::PrefetchCommands, When::Always, &[1, 3]),
    (Limit::QuickWorkMs, When::Always, &[0]),
    (Limit::WaitingBytes, When::Near, &[512]),
    (Limit::WaitingRequests, When::Near, &[6, 12]),
    (Limit::Watches, When::Always, &[1, 2]),
    // The replicated tables. Retention is in milliseconds, and applies to sessions too.
    (Limit::BranchChildren, When::Always, &[4, 8]),
    (Limit::Claims, When::Always, &[1]),
    (Limit::DeliveryBatchEvents, When::Always, &[2, 5]),
    (Limit::IdempotencyBytes, When::Expiring, &[6_000, 12_000]),
    (Limit::IdempotencyKeys, When::Expiring, &[50, 100]),
    (Limit::IdempotencyRetention, When::Near, &[3_000, 5_000]),
    (Limit::LeafRows, When::Always, &[2, 4]),
    (Limit::RetainedReplyBytes, When::Expiring, &[0, 8]),
    (Limit::SessionBytes, When::Expiring, &[1, 100]),
    (Limit::SessionReplies, When::Always, &[1, 2]),
    (Limit::SessionRetention, When::Always, &[]),
    (Limit::Sessions, When::Expiring, &[1, 3]),
    (Limit::Tickets, When::Always, &[4]),
    (Limit::TombstoneBytes, When::Always, &[0, 10]),
    (Limit::Tombstones, When::Always, &[0, 1, 4]),
    // The key-value store.
    (Limit::CachedKeys, When::Always, &[0]),
    (Limit::Changes, When::Always, &[1, 3]),
    (Limit::DeletionBatchKeys, When::Always, &[1, 3]),
    (Limit::JournalRunBytes, When::Always, &[1, 100]),
    (Limit::PageBytes, When::Always, &[1, 100]),
    (Limit::PageKeys, When::Always, &[1, 3]),
];

/// Limits that bound the same data. A run lowers them to about the same number of steps, so that
/// one operation reaches several of them, in any order.
pub struct Group {
    /// The coverage event of a run that has hit several of these limits.
    pub event: &'static str,
    /// Each limit with the size of its step. Values stay within the range in [`LIMITS`].
    pub steps: &'static [(Limit, u64)],
}

/// The typical size of a simulated log entry.
const ENTRY_BYTES: u64 = 120;

pub const GROUPS: &[Group] = &[
    Group {
        event: "related limits of replication",
        steps: &[
            (Limit::AppendBytes, ENTRY_BYTES),
            (Limit::AppendEntries, 1),
            (Limit::BatchProposals, 1),
            (Limit::InflightAppends, 1),
            (Limit::InflightBytes, ENTRY_BYTES),
            (Limit::UncommittedBytes, ENTRY_BYTES),
        ],
    },
    Group {
        event: "related limits of forwarding",
        steps: &[
            (Limit::BatchProposals, 1),
            (Limit::ForwardedBytes, ENTRY_BYTES),
            (Limit::ForwardedRequests, 1),
            (Limit::InboxRequests, 3),
            (Limit::IterationInputs, 1),
            (Limit::WaitingRequests, 3),
        ],
    },
    Group {
        event: "related limits of log reads",
        steps: &[
            (Limit::AppendBytes, ENTRY_BYTES),
            (Limit::ApplyBatchBytes, ENTRY_BYTES),
            (Limit::CacheBytes, ENTRY_BYTES),
            (Limit::CacheEntries, 1),
            (Limit::CoalescedBytes, ENTRY_BYTES),
            (Limit::LogReadBytes, ENTRY_BYTES),
            (Limit::ScanWindowBytes, ENTRY_BYTES),
        ],
    },
    Group {
        event: "related limits of the applier",
        steps: &[
            (Limit::ApplierBytes, ENTRY_BYTES),
            (Limit::ApplierDelayMs, 2),
            (Limit::ApplyBatchBytes, ENTRY_BYTES),
            (Limit::PrefetchCommands, 1),
            (Limit::SnapshotLogBytes, ENTRY_BYTES),
        ],
    },
    Group {
        event: "related limits of snapshots",
        steps: &[
            (Limit::SnapshotBufferBytes, 250),
            (Limit::SnapshotReadBytes, 250),
            (Limit::UnsyncedSnapshotBytes, 250),
        ],
    },
    Group {
        event: "related limits of the transport",
        steps: &[
            (Limit::FrameBytes, 1_024),
            (Limit::InboundFrames, 8),
            (Limit::IncomingCalls, 1),
            (Limit::OutgoingCalls, 1),
            (Limit::QueueFrames, 8),
            (Limit::WriteBatchBytes, ENTRY_BYTES),
        ],
    },
    Group {
        event: "related limits of the retry cache",
        steps: &[
            (Limit::IdempotencyBytes, 3_000),
            (Limit::IdempotencyKeys, 25),
            (Limit::IdempotencyRetention, 1_000),
            (Limit::RetainedReplyBytes, 1),
            (Limit::SessionBytes, 25),
            (Limit::SessionReplies, 1),
            (Limit::Sessions, 1),
        ],
    },
    Group {
        event: "related limits of removals",
        steps: &[
            (Limit::BranchChildren, 4),
            (Limit::Changes, 1),
            (Limit::DeletionBatchKeys, 1),
            (Limit::LeafRows, 2),
            (Limit::Tombstones, 1),
        ],
    },
    Group {
        event: "related limits of pages",
        steps: &[
            (Limit::Changes, 1),
            (Limit::JournalRunBytes, 25),
            (Limit::PageBytes, 25),
            (Limit::PageKeys, 1),
            (Limit::Tombstones, 1),
        ],
    },
];

/// A limit that applies only while the disk is full, and that about one seed in 500 hits.
const RARE: Limit = Limit::WaitingMessages;

/// Returns the names of the limits and groups that a sweep of 300 seeds must hit.
pub fn names() -> impl Iterator<Item = &'static str> {
    let limits = LIMITS.iter().map(|(limit, ..)| *limit).filter(|limit| *limit != RARE);
    limits.map(Limit::name).chain(GROUPS.iter().map(|group| group.event))
}
