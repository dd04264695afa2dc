//! Converts between the plans of the node and courier simulators and the released ones.

mod couriers;
pub(super) mod node_sim;

use holm_sim_core::compat::encodings::*;
