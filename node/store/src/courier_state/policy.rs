//! [`Policy`]: the identity of a remote cluster, and the keys that the remote cluster may read and
//! change.

use super::error::CourierError;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 64;
/// The maximum number of prefixes in each of `gives` and `accepts`.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1024;

/// The configuration of a courier: the identity of the remote cluster, and the key prefixes that
/// the remote cluster may read and change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The public key that the remote cluster uses to export and import bundles.
    pub key: PublicKey,
    /// Keys that start with one of these prefixes are exported to the remote cluster.
    #[serde(default)]
    pub gives: Vec<String>,
    /// The remote cluster's requests may change keys that start with one of these prefixes.
    #[serde(default)]
    pub accepts: Vec<String>,
    /// Whether bundles travel in one direction only, as through a data diode. Both clusters must
    /// use the same setting.
    #[serde(default)]
    pub one_way: bool,
}

impl Policy {
    /// Creates a two-way policy that exports no keys and accepts no requests.
    #[must_use]
    pub const fn new(key: PublicKey) -> Self {
        Self { key, gives: Vec::new(), accepts: Vec::new(), one_way: false }
    }

    /// Returns whether `key` is exported to the remote cluster.
    #[must_use]
    pub fn gives(&self, key: &str) -> bool {
        self.gives.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns whether the remote cluster may change `key`.
    #[must_use]
    pub fn accepts(&self, key: &str) -> bool {
        self.accepts.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns whether `gives` or `accepts` has the empty prefix, which matches all keys.
    #[must_use]
    pub fn has_empty_prefix(&self) -> bool {
        self.gives.iter().chain(&self.accepts).any(String::is_empty)
    }

    /// Returns the exported prefixes in order, without those that another prefix covers. Two
    /// policies export the same keys exactly if the results are equal.
    #[must_use]
    pub fn exported_prefixes(&self) -> Vec<&str> {
        let mut prefixes: Vec<&str> = self.gives.iter().map(String::as_str).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
        prefixes
    }

    /// Validates the policy and the courier's `name`. `gives` lists the key prefixes that are
    /// exported to the remote cluster, and `accepts` lists those that the remote cluster may
    /// change.
    pub(super) fn check(&self, name: &str) -> Result<(), CourierError> {
        // Names become part of file names, and some file systems are case-insensitive.
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        let is_valid_name = name.starts_with(char::is_alphanumeric) && name.bytes().all(is_allowed);

        let mut prefixes = self.gives.iter().chain(&self.accepts);
        let why = if !is_valid_name || name.len() > NAME_BYTES_MAX {
            format!(
                "a courier's name has up to {NAME_BYTES_MAX} lower-case letters, digits, `-`, `_` \
                 and `.`, and begins with a letter or digit"
            )
        } else if self.gives.len().max(self.accepts.len()) > PREFIXES_MAX {
            format!("a courier gives and accepts at most {PREFIXES_MAX} prefixes each")
        } else if prefixes.any(|prefix| prefix.len() > PREFIX_BYTES_MAX) {
            format!("a prefix has at most {PREFIX_BYTES_MAX} bytes")
        } else if self.one_way && !self.accepts.is_empty() {
            "a one-way courier carries no requests, so it can't accept any".to_owned()
        } else {
            return Ok(());
        };
        Err(CourierError::Invalid { why })
    }
}
