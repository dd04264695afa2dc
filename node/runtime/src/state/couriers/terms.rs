//! [`Terms`]: who the other side is, and what may cross.

use super::refusal::Refusal;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 64;
/// The most prefixes in `gives`, and in `accepts`.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1024;

/// Who the other side is, and what may cross.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terms {
    /// The public key with which the other side packs and takes bundles.
    pub key: PublicKey,
    /// The other side gets the keys that begin with one of these.
    #[serde(default)]
    pub gives: Vec<String>,
    /// It may change the keys that begin with one of these.
    #[serde(default)]
    pub accepts: Vec<String>,
    /// Whether nothing comes back, as behind a data diode. Both sides must agree on this.
    #[serde(default)]
    pub one_way: bool,
}

impl Terms {
    /// Terms for both directions that give and accept nothing.
    #[must_use]
    pub const fn new(key: PublicKey) -> Self {
        Self { key, gives: Vec::new(), accepts: Vec::new(), one_way: false }
    }

    /// Whether the other side gets this key.
    #[must_use]
    pub fn gives(&self, key: &str) -> bool {
        self.gives.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether the other side may change this key.
    #[must_use]
    pub fn accepts(&self, key: &str) -> bool {
        self.accepts.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(super) fn check(&self, name: &str) -> Result<(), Refusal> {
        // Names become parts of file names, also where these ignore the case of letters.
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        let is_name = name.starts_with(char::is_alphanumeric) && name.bytes().all(is_plain);
        let why = if !is_name || name.len() > NAME_BYTES_MAX {
            format!(
                "a courier's name has up to {NAME_BYTES_MAX} lower-case letters, digits, `-`, `_` \
                 and `.`, and begins with a letter or digit"
            )
        } else if self.gives.len().max(self.accepts.len()) > PREFIXES_MAX {
            format!("a courier gives and accepts at most {PREFIXES_MAX} prefixes each")
        } else if self.gives.iter().chain(&self.accepts).any(|it| it.len() > PREFIX_BYTES_MAX) {
            format!("a prefix has at most {PREFIX_BYTES_MAX} bytes")
        } else if self.one_way && !self.accepts.is_empty() {
            "a one-way courier carries no requests, so it can't accept any".to_owned()
        } else {
            return Ok(());
        };
        Err(Refusal::Invalid { why })
    }
}
