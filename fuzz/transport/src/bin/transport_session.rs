//! An authenticated member that then misbehaves: see `holm_transport::fuzz_session`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holm_transport::fuzz_session(data));
