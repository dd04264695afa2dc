//! Couriers carry data between clusters without any link, in sealed files called *bundles*. Each
//! side holds a copy of the keys that the other one gives, and makes requests that take effect
//! there once and in order. Bundles may be lost, repeated, or come in any order.
//!
//! To use them with your own state machine:
//!
//! 1. Give it a [`Table`](crate::Table) with the keys to give, a field [`Couriers`], and a command
//!    that passes a [`Step`] to [`Couriers::apply_checked`].
//! 2. Pack: call [`Couriers::contents`] in a read, propose its [`Contents::checkpoint`], and give
//!    its pieces to a [`Writer`].
//! 3. Take: [`find`] the bundles in a [`Folder`], and [`Bundle::take_checked`] each.
//!
//! `examples/air_gap.rs` of the crate `holm` does all three.

mod error;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod medium;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use crate::state::couriers::history::{Basis, Checkpoint, History};
pub use crate::state::couriers::limits::{Limit, PIECE_BYTES, PIECE_BYTES_MAX};
pub use crate::state::couriers::pack::Contents;
pub use crate::state::couriers::piece::{
    Delivery, Given, Manifest, NewOrigin, Origin, Piece, Receipt,
};
pub use crate::state::couriers::refusal::Refusal;
pub use crate::state::couriers::take::Taken;
pub use crate::state::couriers::terms::Terms;
pub use crate::state::couriers::{Cargo, Courier, Couriers, Done, Outcome, Step, Summary};
pub use error::{BundleError, Flaw};
pub use format::{Label, PART_BYTES_MIN};
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub use fuzz::fuzz_bundles;
pub use medium::{Folder, InMemory, Medium};
pub use read::{Bundle, find};
pub use write::{Writer, Written};
