//! Changed footers, commit hints, snapshot files and file names in a data directory: see
//! `holm_wal::fuzz_files`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, |data| {
    holm_fuzz::run_with_memory_limit(holm_wal::fuzz_files, data, 4 << 10);
});
