//! Schedules of ticks, deliveries, losses, crashes and other events for five cores: see
//! `holm_raft_core::fuzz_events`.
//!
//! The target checks the safety properties of the Raft paper's figure 3, that the messages justify
//! each vote, commit, read and lease, and that a proposal is appended once.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_raft_core, holm_raft_core::fuzz_events);
