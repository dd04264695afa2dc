//! An empty crate, whose manifest gives all tests the same build of their dependencies.
//!
//! Cargo builds a dependency with the features that the *selected* packages need. Without this
//! dev-dependency, each `cargo test -p NAME` would select other features of serde or tokio, and
//! compile everything above them again. `xtask/tests/tidy/features.rs` names a missing feature.
