//! The types of the settings that are neither numbers nor text.

use serde::{Deserialize, Serialize};
use std::{fmt, thread};

/// The only value of the `storage` setting. Disk storage is selected with `data_dir` instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Memory {
    /// Keep nothing on disk.
    Memory,
}

/// The value of a setting whose only valid value is `"off"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "see the configuration reference")]
pub enum Off {
    Off,
}

/// One `[[tokens]]` entry of the configuration file. Also a part of the join protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "see the configuration reference")]
pub struct FileToken {
    pub name: String,
    pub role: TokenRole,
    pub prefixes: Option<Vec<String>>,
    pub couriers: Option<Vec<String>>,
    pub hash: String,
}

/// A role that a token can have. The public `Role` is ordered and exhaustive, so it can't express
/// `Courier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum TokenRole {
    /// Read counters, keys, status and metrics.
    Read,
    /// Like read, and change counters and keys.
    Write,
    /// Like write, and change the cluster and read data that contains secrets, such as backups.
    Admin,
    /// Only export and import the bundles of couriers.
    Courier,
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The assignment of HTTP work to threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "clap would print the comments")]
pub enum ThreadLayout {
    // Selects `Shared` on a machine with one or two cores, where a thread pool gains little
    // parallelism, and `Separate` otherwise.
    #[default]
    Auto,
    // The member's thread serves plaintext HTTP, and the main thread handles slow requests.
    Shared,
    // A pool with one thread per core serves HTTP.
    Separate,
}

impl ThreadLayout {
    /// The highest number of cores at which `Auto` selects `Shared`.
    const SHARED_CORES_MAX: usize = 2;

    /// Returns whether HTTP runs on the member's thread.
    pub fn is_shared(self) -> bool {
        match self {
            Self::Auto => {
                thread::available_parallelism().map_or(1, usize::from) <= Self::SHARED_CORES_MAX
            }
            Self::Shared => true,
            Self::Separate => false,
        }
    }
}
