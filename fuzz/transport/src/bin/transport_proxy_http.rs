//! A proxy's response to the HTTP CONNECT client: see `holm_transport::fuzz_proxy_http`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holm_transport::fuzz_proxy_http(data));
