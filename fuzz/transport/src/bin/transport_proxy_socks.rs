//! A proxy's response to the SOCKS5 client: see `holm_transport::fuzz_proxy_socks`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_proxy_socks);
