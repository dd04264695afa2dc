//! A proxy's response to the HTTP CONNECT client: see `holm_transport::fuzz_proxy_http`.
//!
//! The result does not depend on how the response is segmented, the client consumes no data of the
//! tunnel, and no error contains the password.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_proxy_http);
