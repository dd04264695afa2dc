//! [`Limit`], the list of the limits of a member.

macro_rules! limits {
    ($($variant:ident = $name:literal,)*) => {
        /// Identifies a limit. The code that enforces the limit defines its value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Limit {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        impl Limit {
            /// Returns the name in errors, settings and the simulator's traces.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

limits! {
    // Replication.
    AppendBytes = "append_bytes_max",
    AppendEntries = "append_entries_max",
    ForwardedBytes = "forwarded_bytes_max",
    ForwardedRequests = "forwarded_requests_max",
    InflightAppends = "inflight_appends_max",
    InflightBytes = "inflight_bytes_max",
    LagBytes = "lag_bytes_max",
    SizeSamples = "size_samples_max",
    UncommittedBytes = "uncommitted_bytes_max",
    WaitingMessages = "waiting_messages_max",

    // The transport.
    FrameBytes = "frame_bytes_max",
    InboundFrames = "inbound_frames_max",
    QueueFrames = "queue_frames_max",
    RelayQueueBytes = "relay_queue_bytes_max",
    WriteBatchBytes = "write_batch_bytes_max",

    // The log and the snapshots.
    CoalescedBytes = "coalesced_bytes_max",
    LogReadBytes = "log_read_bytes_max",
    SalvageBufferBytes = "salvage_buffer_bytes_max",
    ScanWindowBytes = "scan_window_bytes_max",
    SnapshotBufferBytes = "snapshot_buffer_bytes_max",
    SnapshotLogBytes = "snapshot_log_bytes_max",
    SnapshotReadBytes = "snapshot_read_bytes_max",
    StallTimestamps = "stall_timestamps_max",
    UnsyncedSnapshotBytes = "unsynced_snapshot_bytes_max",

    // The driver and the applier.
    ApplierBytes = "applier_bytes_max",
    ApplierDelayMs = "applier_delay_ms",
    ApplyBatchBytes = "apply_batch_bytes_max",
    BatchProposals = "batch_proposals_max",
    CacheBytes = "cache_bytes_max",
    CacheEntries = "cache_entries_max",
    InboxRequests = "inbox_requests_max",
    IncomingCalls = "incoming_calls_max",
    IterationInputs = "iteration_inputs_max",
    OutgoingCalls = "outgoing_calls_max",
    PrefetchCommands = "prefetch_commands_max",
    QuickWorkMs = "quick_work_ms_max",
    WaitingBytes = "waiting_bytes_max",
    WaitingRequests = "waiting_requests_max",
    Watches = "watches_max",

    // The replicated tables.
    BranchChildren = "branch_children_max",
    Claims = "claims_max",
    DeliveryBatchEvents = "delivery_batch_events_max",
    IdempotencyBytes = "idempotency_bytes_max",
    IdempotencyKeys = "idempotency_keys_max",
    IdempotencyRetention = "idempotency_retention",
    LeafRows = "leaf_rows_max",
    RetainedReplyBytes = "retained_reply_bytes_max",
    SessionBytes = "session_bytes_max",
    SessionKeys = "session_keys_max",
    SessionReplies = "session_replies_max",
    SessionRetention = "session_retention",
    Sessions = "sessions_max",
    Tickets = "tickets_max",
    TombstoneBytes = "tombstone_bytes_max",
    Tombstones = "tombstones_max",

    // The key-value store.
    CachedKeys = "cached_keys_max",
    Changes = "changes_max",
    DeletionBatchKeys = "deletion_batch_keys_max",
    JournalRunBytes = "journal_run_bytes_max",
    PageBytes = "page_bytes_max",
    PageKeys = "page_keys_max",
    StoreBytes = "store_bytes_max",

    // The process.
    AddressSpace = "ulimit -v",
    Backups = "backups_max",
}

impl From<Limit> for &'static str {
    #[inline]
    fn from(limit: Limit) -> Self {
        limit.name()
    }
}
