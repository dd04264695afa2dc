//! Link-state records passed to a routing table: see `holm_transport::fuzz_records`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holm_transport::fuzz_records(data));
