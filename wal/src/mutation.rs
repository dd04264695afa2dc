//! Known bugs of logs. The crash test must find each of them (see `fuzzing::mutations`).

holm_raft_core::mutations! {
    /// New segments' names are never made durable.
    NoDirectorySync,
    /// The syncs of files do nothing.
    NoFileSync,
    /// Of several files that are to be synced only the last one is.
    OnlyTheActiveSegmentSynced,
    /// A write counts as durable as soon as it is written.
    AckBeforeSync,
    /// A sync covers what was written while it was under way.
    AckWhatCameDuringASync,
    /// A checksum says nothing of its segment: old records in a recycled file pass for live ones.
    ChecksumWithoutItsSegment,
    /// A recycled file keeps its header until it is used.
    RecycledWithItsHeader,
    /// A spare file that a crash made of a segment is used again with the segment's records.
    AdoptedUnwiped,
    /// A file is used again though somebody holds bytes of it.
    RecycledUnderAReader,
    /// A truncation changes the memory alone.
    TruncateInMemoryOnly,
    /// A compaction changes the memory alone.
    CompactInMemoryOnly,
    /// A failed sync is tried again and believed.
    RetryAfterAFailedSync,
    /// Recovery believes what a failed sync left in the page cache.
    RecoveryWithoutRewrite,
    /// Damage below what was durable is cut like a torn tail.
    DamageCut,
    /// Damaged segments are given up though the snapshot does not reach beyond them.
    GivenUpThoughNeeded,
    /// Recovery leaves torn bytes where they are.
    TornTailNotWiped,
    /// The hard state follows the entries that need it.
    HardStateLast,
    /// Segments go before the compaction that frees them is durable.
    RemovedBeforeDurable,
    /// No zeroes follow the last record: old bytes of a recycled file are taken for a torn tail.
    NoEndMark,
    /// Segments that recovery removes may come back in the next power cut.
    DoomedSegmentsComeBack,
    /// Recovery makes only the last segment durable.
    OnlyTheLastSegmentRewritten,
    /// A log without entries has no log time.
    LogTimeOfAnEmptyLog,
    /// A new segment begins without the vote.
    SegmentWithoutTheVote,
    /// A sync leaves out the end of the segment before the current one.
    SyncForgetsTheSealed,
    /// A log that ends before its sync point counts as intact, or as torn.
    CommitNoteIgnored,
}
