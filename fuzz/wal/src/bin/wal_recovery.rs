//! Arbitrary bytes as a segment of the log: see `holm_wal::fuzz_recovery`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, holm_wal::fuzz_recovery);
