//! A proxy's response to the SOCKS5 client: see `holm_transport::fuzz_proxy_socks`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| holm_transport::fuzz_proxy_socks(data));
