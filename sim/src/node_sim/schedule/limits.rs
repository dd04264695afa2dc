//! The limits of a run. Each seed lowers a random subset of Holm's windows, batch sizes, queue
//! lengths, retention periods and table sizes, so that a run of a few hundred commands hits them.
//! Each limit is a row of the coverage table, which counts its hits.
//!
//! All members of a run have the same limits, as the replicated ones require.

use holm_raft_core::limit::Limit;

/// When a limit may be lowered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    Always,
    /// Only on short links. The limit bounds the throughput of each round trip, for which the
    /// timeouts of wide-area runs leave no margin.
    Near,
    /// Only together with a short retention. A full table refuses requests until entries expire.
    Expiring,
}

/// Each limit, and the values that a run may lower it to.
pub(crate) const LIMITS: &[(Limit, When, &[u64])] = &[
    // Replication.
    (Limit::AppendBytes, When::Near, &[1, 400]),
    (Limit::AppendEntries, When::Near, &[1, 2, 5]),
    (Limit::ForwardedBytes, When::Always, &[1, 150]),
    (Limit::ForwardedRequests, When::Near, &[1, 3]),
    (Limit::InflightAppends, When::Near, &[1, 2]),
    (Limit::InflightBytes, When::Near, &[1, 600]),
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
    (Limit::IdempotencyBytes, When::Expiring, &[6_000, 12_000]),
    (Limit::IdempotencyKeys, When::Expiring, &[50, 100]),
    (Limit::IdempotencyRetention, When::Near, &[3_000, 5_000]),
    (Limit::LeafRows, When::Always, &[2, 4]),
    (Limit::RetainedReplyBytes, When::Expiring, &[8]),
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

/// A limit that applies only while the disk is full, and that about one seed in 500 hits.
const RARE: Limit = Limit::WaitingMessages;

/// Returns the names of the limits that a sweep of 300 seeds must hit.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    LIMITS.iter().map(|(limit, ..)| *limit).filter(|limit| *limit != RARE).map(Limit::name)
}
