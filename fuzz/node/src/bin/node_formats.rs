//! Control messages, join requests, topology files and the runtime's other small formats: see
//! `holm_runtime::fuzzing::fuzz_formats`.
//!
//! Besides the round trip, the target checks that an error names an existing line, and that a
//! displayed URL has no credentials.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_runtime::fuzzing::fuzz_formats, data, 4 << 10);
});
