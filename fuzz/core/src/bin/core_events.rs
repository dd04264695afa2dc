//! Schedules of ticks, deliveries, losses, crashes and other events for five cores: see
//! `holm_raft_core::fuzz_events`.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_raft_core, holm_raft_core::fuzz_events);
