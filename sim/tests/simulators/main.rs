//! Tests of the core simulator, the command line and the checks for applications. `madsim.rs`
//! tests the node simulator.
#![cfg(not(madsim))]

mod browser;
mod campaign;
mod check;
mod checkers;
mod core;
mod expectations;
mod experiments;
mod jepsen;
mod metrics;
mod node;
mod production;
mod programs;
mod protocols;
mod restarts;
mod scenarios;
mod scratch;
mod shrinking;
mod topology;
mod traces;
mod view;
