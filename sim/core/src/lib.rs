//! Holm's core simulator, with the checkers, schedules and traces that all simulators share. It
//! needs neither the runtime nor an operating system, so it also runs as WebAssembly.
//!
//! This crate is internal. Depend on `holm-sim`, which re-exports the public API.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod checkers;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod common;
pub mod core_sim;
mod legacy;
#[cfg(feature = "mutations")]
#[doc(hidden)]
pub mod mutations;
#[doc(hidden)]
pub mod node_schedule;
mod report;
pub mod trace;
#[cfg(feature = "view")]
pub mod view;

#[doc(inline)]
pub use common::coverage::{Coverage, World};
#[doc(inline)]
pub use common::outcome::{Outcome, Tracing};
#[doc(inline)]
pub use common::random::Random;
#[doc(inline)]
pub use common::schedule::shrink::{Schedule, ShrinkProgress, Shrunk, shrink_with_progress};
#[doc(inline)]
pub use common::schedule::{Class, Mode, TextError};
#[doc(inline)]
pub use common::violation::Violation;
#[doc(hidden)]
pub use legacy::numeric as legacy_numeric;
