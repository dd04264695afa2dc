//! An authenticated member that then misbehaves: see `holm_transport::fuzz_session`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_session);
