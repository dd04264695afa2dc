//! Link-state records passed to a routing table: see `holm_transport::fuzz_records`.
//!
//! A route must start with one of the member's own links, and have no loops.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_records);
