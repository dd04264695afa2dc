//! Changed footers, commit hints, snapshot files and file names in a data directory: see
//! `holm_wal::fuzz_files`.
//!
//! Opening must be idempotent, no entry may appear under a wrong index, a salvage must keep a
//! prefix of the log, and no durable entry may be lost silently.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, |data| {
    holm_fuzz::run_with_memory_limit(holm_wal::fuzz_files, data, 4 << 10);
});
