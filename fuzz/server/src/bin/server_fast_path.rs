//! The HTTP fast path, compared with hyper: see `holm::server::fuzz::fuzz_fast_path`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm::server::fuzz::fuzz_fast_path, data, 4 << 10);
});
