//! The limits of a run. Each seed lowers a random subset of Holm's windows, batch sizes, queue
//! lengths, retention periods and table sizes, so that a run of a few hundred commands hits them.
//! Each limit is a row of the coverage table, which counts its hits.
//!
//! All members of a run have the same limits, as the replicated ones require.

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

/// The name of each limit, and the values that a run may lower it to.
pub(crate) const LIMITS: &[(&str, When, &[u64])] = &[
    // Replication.
    ("append_bytes_max", When::Near, &[1, 400]),
    ("append_entries_max", When::Near, &[1, 2, 5]),
    ("forwarded_bytes_max", When::Always, &[1, 150]),
    ("forwarded_requests_max", When::Near, &[1, 3]),
    ("inflight_appends_max", When::Near, &[1, 2]),
    ("inflight_bytes_max", When::Near, &[1, 600]),
    ("size_samples_max", When::Always, &[4]),
    ("uncommitted_bytes_max", When::Near, &[1, 1_000]),
    ("waiting_messages_max", When::Always, &[1, 3]),
    // The transport.
    ("frame_bytes_max", When::Near, &[1_024]),
    ("inbound_frames_max", When::Near, &[8, 16]),
    // A shorter queue would drop most chunks of every snapshot, which Holm sends at once.
    ("queue_frames_max", When::Near, &[24, 48]),
    ("write_batch_bytes_max", When::Near, &[1, 300]),
    // The log and the snapshots.
    ("coalesced_bytes_max", When::Always, &[0, 300]),
    ("log_read_bytes_max", When::Always, &[1, 300]),
    ("salvage_buffer_bytes_max", When::Always, &[1, 300]),
    ("scan_window_bytes_max", When::Always, &[64, 700]),
    ("snapshot_buffer_bytes_max", When::Always, &[0, 1_000]),
    ("snapshot_log_bytes_max", When::Always, &[1, 600]),
    ("snapshot_read_bytes_max", When::Always, &[100, 1_000]),
    ("stall_timestamps_max", When::Always, &[1, 3]),
    ("unsynced_snapshot_bytes_max", When::Always, &[300, 1_000]),
    // The driver and the applier.
    ("applier_bytes_max", When::Always, &[1, 500]),
    ("applier_delay_ms", When::Always, &[2, 8]),
    ("apply_batch_bytes_max", When::Always, &[1, 400]),
    ("batch_proposals_max", When::Always, &[1, 2]),
    ("cache_bytes_max", When::Always, &[0, 400]),
    ("cache_entries_max", When::Always, &[0, 2]),
    ("inbox_requests_max", When::Near, &[4, 8]),
    ("incoming_calls_max", When::Near, &[1, 2]),
    ("iteration_inputs_max", When::Always, &[1, 2]),
    ("outgoing_calls_max", When::Near, &[2, 8]),
    ("prefetch_commands_max", When::Always, &[1, 3]),
    ("quick_work_ms_max", When::Always, &[0]),
    ("waiting_bytes_max", When::Near, &[512]),
    ("waiting_requests_max", When::Near, &[6, 12]),
    ("watches_max", When::Always, &[1, 2]),
    // The replicated tables. Retention is in milliseconds, and applies to sessions too.
    ("branch_children_max", When::Always, &[4, 8]),
    ("claims_max", When::Always, &[1]),
    ("idempotency_bytes_max", When::Expiring, &[6_000, 12_000]),
    ("idempotency_keys_max", When::Expiring, &[50, 100]),
    ("idempotency_retention", When::Near, &[3_000, 5_000]),
    ("leaf_rows_max", When::Always, &[2, 4]),
    ("retained_reply_bytes_max", When::Expiring, &[8]),
    ("session_bytes_max", When::Expiring, &[1, 100]),
    ("session_replies_max", When::Always, &[1, 2]),
    ("session_retention", When::Always, &[]),
    ("sessions_max", When::Expiring, &[1, 3]),
    ("tickets_max", When::Always, &[4]),
    ("tombstone_bytes_max", When::Always, &[0, 10]),
    ("tombstones_max", When::Always, &[0, 1, 4]),
    // The key-value store.
    ("cached_keys_max", When::Always, &[0]),
    ("changes_max", When::Always, &[1, 3]),
    ("deletion_batch_keys_max", When::Always, &[1, 3]),
    ("journal_run_bytes_max", When::Always, &[1, 100]),
    ("page_bytes_max", When::Always, &[1, 100]),
    ("page_keys_max", When::Always, &[1, 3]),
];

/// A limit that applies only while the disk is full, and that about one seed in 500 hits.
const RARE: &str = "waiting_messages_max";

/// Returns the names of the limits that a sweep of 300 seeds must hit.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    LIMITS.iter().map(|(name, ..)| *name).filter(|name| *name != RARE)
}
