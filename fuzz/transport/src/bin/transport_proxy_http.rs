//! A proxy's response to the HTTP CONNECT client: see `holm_transport::fuzz_proxy_http`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_proxy_http);
