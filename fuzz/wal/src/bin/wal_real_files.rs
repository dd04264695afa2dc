//! Operations of a log on real, memory-mapped files: see `holm_wal::fuzz_real_files`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_wal::fuzz_real_files(data);
});
