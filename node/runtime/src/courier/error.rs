//! [`BundleError`]: why a bundle can't be written or read.

use holm_transport::PublicKey;
use std::io;

/// The most missing parts that an error names.
const NAMED_MAX: usize = 20;

/// What is wrong with which file.
#[derive(Debug, thiserror::Error)]
#[error("{}: {flaw}", file.escape_debug())]
#[non_exhaustive]
pub struct BundleError {
    /// The name of the file.
    pub file: String,
    /// What is wrong.
    pub flaw: Flaw,
}

/// What is wrong with a bundle.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Flaw {
    /// The medium failed.
    #[error("{0}; check the folder and its medium")]
    Io(io::Error),
    /// The file does not begin like a bundle.
    #[error("not a bundle; copy bundles unchanged, as binary files")]
    NotABundle,
    /// A later version of Holm has packed it.
    #[error("a bundle of version {0}, which this build can't read; upgrade holm")]
    Version(u8),
    /// The file ends too early.
    #[error("cut short; copy it again, or pack another bundle")]
    Cut,
    /// Bytes were changed, or the sender lacks the private key that it claims.
    #[error("altered since it was packed; copy it again, or pack another bundle")]
    Altered,
    /// It is sealed for this other key.
    #[error("for somebody else, with the key {0}; carry it there, or use that key")]
    ForAnother(PublicKey),
    /// Parts are missing.
    #[error("missing {} of {parts}; bring all parts into one folder", named(missing))]
    Missing {
        /// Their numbers, from 1.
        missing: Vec<u16>,
        /// The number of all parts.
        parts: u16,
    },
    /// The seal is right, but not what is in it.
    #[error("unknown contents ({0}); run the same program on both sides")]
    Unknown(String),
    /// It can't be packed as asked.
    #[error("{0}")]
    Unpackable(String),
}

impl Flaw {
    pub(super) fn of(self, file: &str) -> BundleError {
        BundleError { file: file.to_owned(), flaw: self }
    }
}

impl From<io::Error> for Flaw {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

fn named(parts: &[u16]) -> String {
    let first: Vec<String> = parts.iter().take(NAMED_MAX).map(u16::to_string).collect();
    match (parts.len(), first.join(", ")) {
        (1, one) => format!("part {one}"),
        (..=NAMED_MAX, all) => format!("parts {all}"),
        (count, first) => format!("parts {first} and {} more", count - NAMED_MAX),
    }
}
