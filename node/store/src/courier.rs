//! Couriers exchange data between clusters that have no network link, in encrypted files called
//! *bundles*. Each cluster keeps a read-only copy of the keys that its remote cluster exports, and
//! can send requests that the remote cluster applies exactly once and in order. Bundles may be
//! lost, duplicated or reordered.
//!
//! A bundle is a sequence of [`Chunk`]s. The importing cluster commits each chunk as one log entry,
//! so memory use does not depend on the size of the bundle, and an interrupted import can resume.
//!
//! To use couriers with your own state machine:
//!
//! 1. Add a [`Table`](holm_state::Table) with the keys to export, a [`Couriers`] field, and a
//!    command that passes a [`Step`] to [`Couriers::apply_checked`]. Its closure is called once for
//!    each request, and must check `Policy::accepts`. With [`Basis::OtherHistory`], every expected
//!    revision must fail.
//! 2. To export, call [`Couriers::contents`] in a read, propose the step from
//!    [`Contents::checkpoint`], and pass [`Contents::chunks`] to a [`Writer`]. For a one-way
//!    courier, propose [`Step::Packed`] after each full bundle.
//! 3. To import, [`find`] the bundles in a [`Directory`], and call [`Bundle::import_checked`] on
//!    each bundle. It verifies the whole bundle before it proposes a [`Step::TakeChecked`]. Read
//!    the keys with [`Courier::imported_keys`].
//! 4. To make a request, propose [`Step::RequestWithId`], and later read [`Courier::outcome`].
//! 5. To replace the remote cluster's key, propose [`Step::ReplaceKey`].
//!
//! `examples/air_gap.rs` in the `holm` crate is a complete program.

mod format;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod medium;
mod names;
mod parts;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use crate::courier_state::chunk::{
    Chunk, Delivery, KeyChange, Manifest, NewOrigin, Origin, Receipt,
};
pub use crate::courier_state::error::CourierError;
pub use crate::courier_state::export::Contents;
pub use crate::courier_state::history::{Basis, Checkpoint, History};
pub use crate::courier_state::import::ImportStatus;
pub use crate::courier_state::limits::{CHUNK_BYTES, CHUNK_BYTES_MAX, CLOCK_SKEW_MS_MAX, Limit};
pub use crate::courier_state::policy::Policy;
pub use crate::courier_state::{Courier, Couriers, Outcome, Payload, Step, StepReply, Summary};
pub use format::{Label, PART_BYTES_MIN};
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub use fuzz::fuzz_bundles;
pub use medium::{Directory, DirectoryTree, InMemory, Medium, printable_name};
pub use read::{Bundle, find};
pub use write::{Writer, WrittenBundle};

use holm_transport::PublicKey;
use std::io;

/// The maximum number of missing parts that an error message lists.
const LISTED_PARTS_MAX: usize = 20;

/// A failure to write or read a bundle, with the name of the affected file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {flaw}", printable_name(file))]
#[non_exhaustive]
pub struct BundleError {
    /// The name of the file.
    pub file: String,
    /// The cause of the failure.
    pub flaw: BundleErrorKind,
    /// The label of the bundle that a corrupt or truncated file belongs to, if [`find`] could
    /// identify the bundle. The label is not authenticated.
    pub label: Option<Box<Label>>,
}

impl BundleError {
    /// Returns the sender's revision according to the file's name, unless the file was renamed.
    #[must_use]
    pub fn revision_in_name(&self) -> Option<u64> {
        names::parse(&self.file).map(|(revision, _)| revision)
    }
}

/// The cause of a [`BundleError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BundleErrorKind {
    /// An I/O operation on the medium failed.
    #[error("{0}; check the directory and its medium")]
    Io(io::Error),
    /// The file does not start with the magic bytes of a bundle.
    #[error("not a bundle; copy bundles unchanged, as binary files")]
    NotABundle,
    /// The bundle has this format version, which a newer version of Holm wrote.
    #[error("unsupported bundle format version {0}; upgrade holm")]
    Version(u8),
    /// The file is truncated.
    #[error("truncated; copy the file again, or export a new bundle")]
    Cut,
    /// Authentication failed: the file is corrupt or was tampered with, or the sender does not hold
    /// the private key for the public key in the label.
    #[error("corrupt or altered since the export; copy the file again, or export a new bundle")]
    Altered,
    /// The bundle is encrypted for another recipient, who has this public key.
    #[error("encrypted for another recipient, {0}; deliver the bundle there, or use that key")]
    ForAnother(PublicKey),
    /// Some files of a multi-part bundle are missing.
    #[error("missing {} of {parts}; put all parts into one directory", format_parts(missing))]
    Missing {
        /// The numbers of the missing parts, counted from 1.
        missing: Vec<u16>,
        /// The total number of parts.
        parts: u16,
    },
    /// The bundle is authentic, but its contents cannot be decoded.
    #[error("unknown contents ({0}); run the same program in both clusters")]
    Unknown(String),
    /// The bundle cannot be written with the requested options or contents.
    #[error("{0}")]
    Unpackable(String),
}

impl BundleErrorKind {
    /// Attaches the name of the affected file.
    fn in_file(self, file: &str) -> BundleError {
        BundleError { file: file.to_owned(), flaw: self, label: None }
    }
}

impl From<io::Error> for BundleErrorKind {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Formats part numbers for an error message, listing at most [`LISTED_PARTS_MAX`] of them.
fn format_parts(parts: &[u16]) -> String {
    let first: Vec<String> = parts.iter().take(LISTED_PARTS_MAX).map(u16::to_string).collect();
    match (parts.len(), first.join(", ")) {
        (1, one) => format!("part {one}"),
        (..=LISTED_PARTS_MAX, all) => format!("parts {all}"),
        (count, first) => format!("parts {first} and {} more", count - LISTED_PARTS_MAX),
    }
}
