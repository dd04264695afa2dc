//! Operations of a log on a failing disk: see `holm_wal::fuzz_operations`.
//!
//! After appends, truncations, compactions and power failures, the recovered log must match a
//! model, and have all durable data.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, holm_wal::fuzz_operations);
