//! Query strings, headers, request bodies, exports, settings and command lines: see
//! `holm_cli::fuzz::fuzz_inputs`.
//!
//! Values must survive a round trip and stay within their limits, and messages must have no control
//! characters.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    holm_fuzz::run_with_memory_limit(holm_cli::fuzz::fuzz_inputs, data, 4 << 10);
});
