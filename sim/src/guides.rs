//! Compiles the Rust blocks of the guides to simulation as doctests.

#[doc = include_str!("../docs/guide/any-raft.md")]
struct AnyRaft;

#[doc = include_str!("../docs/guide/experiments.md")]
struct Experiments;

#[doc = include_str!("../docs/guide/lessons.md")]
struct Lessons;

#[doc = include_str!("../docs/guide/simulation.md")]
struct Simulation;
