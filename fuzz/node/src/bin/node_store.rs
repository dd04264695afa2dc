//! The store's snapshot format and commands, and the format of tables: see
//! `holm_runtime::fuzzing::fuzz_store`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_runtime::fuzzing::fuzz_store, data, 4 << 10);
});
