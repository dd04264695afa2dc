//! Mutations (injected bugs) of the log. The tests in `fuzzing::mutations` must detect each one.

holm_raft_core::mutations! {
    /// The names of new segments are never made durable.
    NoDirectorySync,
    /// File syncs do nothing.
    NoFileSync,
    /// Of several files with unsynced data, only the last file is synced.
    OnlyTheActiveSegmentSynced,
    /// A write counts as durable as soon as it is written.
    AckBeforeSync,
    /// A sync acknowledges writes that were made while the sync was in flight.
    AckWhatCameDuringASync,
    /// Checksums are not salted by segment, so stale records in a recycled file pass as live
    /// records.
    ChecksumWithoutItsSegment,
    /// A recycled file keeps its old header until the file is reused.
    RecycledWithItsHeader,
    /// A spare file that was a segment before a crash is reused with the segment's records.
    LeftoverSpareReused,
    /// A file is recycled although a reader still holds bytes of it.
    RecycledUnderAReader,
    /// A truncation is applied only in memory.
    TruncateInMemoryOnly,
    /// A compaction is applied only in memory.
    CompactInMemoryOnly,
    /// A failed sync is retried, and the retry is trusted.
    RetryAfterAFailedSync,
    /// Recovery trusts data that a failed sync left in the page cache.
    RecoveryWithoutRewrite,
    /// Corruption of durable data is truncated like a torn tail.
    CorruptionTruncated,
    /// Corrupt segments are discarded although the snapshot does not extend beyond them.
    NeededSegmentsDiscarded,
    /// Recovery does not zero a torn tail.
    TornTailNotWiped,
    /// The hard state is written after the entries that depend on it.
    HardStateLast,
    /// Segments are removed before the compaction that frees them is durable.
    RemovedBeforeDurable,
    /// No end marker follows the last record, so stale bytes of a recycled file look like a torn
    /// tail.
    NoEndMark,
    /// Segments that recovery removes may reappear after the next power cut.
    RemovedSegmentsReappear,
    /// Recovery makes only the last segment durable.
    OnlyTheLastSegmentRewritten,
    /// An empty log reports log time zero.
    LogTimeOfAnEmptyLog,
    /// The state record of a new segment omits the vote.
    SegmentWithoutTheVote,
    /// A sync skips the end of the previous, sealed segment.
    SyncForgetsTheSealed,
    /// A log that ends before its sync point is treated as intact or torn.
    CommitHintIgnored,
    /// A salvage refuses a gap that the sync point covers.
    SalvageIgnoresSyncPoint,
    /// A salvage takes the last intact record for the end of the log.
    SalvageOverlooksLostTail,
    /// A read of several entries verifies each checksum with the offset of the first entry.
    BatchVerifiedAtFirstOffset,
}
