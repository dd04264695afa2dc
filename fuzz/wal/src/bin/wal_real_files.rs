//! Operations of a log on real, memory-mapped files: see `holm_wal::fuzz_real_files`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, holm_wal::fuzz_real_files);
