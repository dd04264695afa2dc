//! A proxy's response to the SOCKS5 client: see `holm_transport::fuzz_proxy_socks`.
//!
//! The result does not depend on how the response is segmented, the client consumes no data of the
//! tunnel, and no error contains the password.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_proxy_socks);
