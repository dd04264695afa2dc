//! The HTTP fast path, compared with hyper: see `holm_cli::fuzz::fuzz_fast_path`.
//!
//! hyper must parse each request of the fast path in the same way, and send the same response.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_cli::fuzz::fuzz_fast_path, data, 4 << 10);
});
