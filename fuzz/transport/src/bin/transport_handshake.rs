//! Arbitrary and altered handshake messages: see `holm_transport::fuzz_handshake`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_handshake);
