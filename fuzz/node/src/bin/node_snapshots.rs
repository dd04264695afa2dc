//! Snapshots of the replicated state, backups, and a database's receipts: see
//! `holm_runtime::fuzzing::fuzz_snapshots`.
//!
//! A restored replica must have the same hash, and a flipped bit must be detected.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // Four bytes of zstd expand to 128 KiB, and the checks hold several copies of the state.
    holm_fuzz::run_with_memory_limit(holm_runtime::fuzzing::fuzz_snapshots, data, 256 << 10);
});
