//! Deprecated aliases for the former names of methods.

use crate::{Class, Mode, Sweep, node_sim};
use holm_sim_core::{action_aliases, aliases};
use std::time::Duration;

action_aliases!(node_sim::action::Action);

aliases! {
    impl Sweep {
        #[must_use] pub fn lasting(self, faults: Duration) -> Self = fault_duration;
    }
    impl node_sim::plan::Plan {
        #[must_use] pub fn draw(seed: u64, mode: Mode) -> Self = generate;
        #[must_use] pub fn words(&self) -> String = summary;
        #[must_use] pub fn joined(&self) -> Vec<(u64, u64)> = linked_pairs;
    }
    impl node_sim::plan::Place {
        #[must_use] pub const fn real(&self, micros: u64) -> u64 = to_simulated_micros;
    }
}
