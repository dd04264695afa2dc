//! Link-state records passed to a routing table: see `holm_transport::fuzz_records`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_transport, holm_transport::fuzz_records);
