//! The core's integration tests.

mod exhaustive;
mod paper;
mod scripts;
#[allow(dead_code, reason = "the unit tests use the rest")]
#[path = "../src/support/testing/mod.rs"]
mod testing;
#[path = "../examples/three_members.rs"]
mod three_members;
