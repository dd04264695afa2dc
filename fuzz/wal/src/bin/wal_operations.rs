//! Operations of a log on a failing disk: see `holm_wal::fuzz_operations`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, holm_wal::fuzz_operations);
