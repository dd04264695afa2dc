//! Forged messages sent to three running cores: see `holm_raft_core::fuzz_forged`.
//!
//! The input also forges control messages, connections and metadata. The target checks the core's
//! invariants.
#![no_main]

holm_fuzz_switch::fuzz_target!(holm_raft_core, holm_raft_core::fuzz_forged);
