//! Operations of a log on real, memory-mapped files: see `holm_wal::fuzz_real_files`.
//!
//! The target works in `/dev/shm`, or else in the temporary directory, and a failure leaves the log
//! there as `holm-fuzz-*`. The disk has background threads, so reproducing a failure may take `--
//! -runs=1000`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_wal, holm_wal::fuzz_real_files);
