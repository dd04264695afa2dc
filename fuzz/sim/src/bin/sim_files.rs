//! The simulator's schedules, experiments and traces: see `holm_sim::fuzz_files`.
//!
//! The control characters in the output of a program under test must be escaped.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_sim::fuzz_files, data, 4 << 10);
});
