//! The secrets that all members of a cluster share: [`Secret`], from which keys are derived, and
//! [`KeyRing`], the set of currently valid secrets, which allows rotation without downtime.

use crate::keys;
use crate::keys::text::{KeyError, KeyKind};
use crate::keys::{KEY_BYTES, text};
use crate::secure::primitives;
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// The currently valid cluster secrets. A member initiates handshakes with the first secret, and
/// accepts any secret in the ring from its peers.
///
/// To rotate a secret without downtime, complete each of these steps on all members before starting
/// the next: append the new secret, move it to the front, remove the old secret.
#[derive(Clone, Debug)]
pub struct KeyRing {
    secrets: Vec<Secret>,
}

impl KeyRing {
    /// The maximum number of secrets in a ring.
    pub const SECRETS_MAX: usize = 8;

    /// Returns a ring that contains only `secret`.
    #[must_use]
    pub fn from_secret(secret: Secret) -> Self {
        Self { secrets: vec![secret] }
    }

    /// Returns the secret with which this member initiates handshakes.
    #[must_use]
    pub fn first(&self) -> &Secret {
        &self.secrets[0]
    }

    /// Returns the secret with this id, if the ring contains it.
    #[must_use]
    pub fn find(&self, id: SecretId) -> Option<&Secret> {
        self.secrets.iter().find(|secret| secret.id() == id)
    }

    /// Returns the ids of all secrets, in ring order.
    pub fn ids(&self) -> impl Iterator<Item = SecretId> {
        self.secrets.iter().map(Secret::id)
    }
}

impl FromStr for KeyRing {
    type Err = RingError;

    /// Parses the contents of a secrets file: one secret per line. Blank lines and comments after
    /// `#` are ignored.
    fn from_str(text: &str) -> Result<Self, RingError> {
        // The caller may have read the file without decoding it.
        let text = holm_text::decode(text.as_bytes()).map(Zeroizing::new).map_err(|error| {
            let line = error.line;
            RingError::Secret { line, error: KeyError::Prefix { wanted: KeyKind::Secret } }
        })?;

        let mut secrets: Vec<(usize, Secret)> = Vec::new();
        for (line, text) in (1..).zip(text.lines()) {
            let text = text.split('#').next().unwrap_or_default().trim();
            if text.is_empty() {
                continue;
            }

            let secret: Secret = text.parse().map_err(|error| RingError::Secret { line, error })?;
            if let Some((first, _)) = secrets.iter().find(|(_, other)| other.id() == secret.id()) {
                return Err(RingError::Twice { line, first: *first });
            }
            if secrets.len() == Self::SECRETS_MAX {
                return Err(RingError::TooMany { line });
            }
            secrets.push((line, secret));
        }

        if secrets.is_empty() {
            return Err(RingError::Empty);
        }
        Ok(Self { secrets: secrets.into_iter().map(|(_, secret)| secret).collect() })
    }
}

/// The reason why a text is not a valid [`KeyRing`]. The error never quotes the text, which may
/// contain secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// A line is not a secret.
    #[error("line {line}: {error}")]
    Secret {
        /// The line number, starting at 1.
        line: usize,
        /// The reason why the line is not a secret.
        error: KeyError,
    },
    /// A secret is listed twice.
    #[error("line {line} repeats the secret of line {first}; remove one of them")]
    Twice {
        /// The line number of the duplicate, starting at 1.
        line: usize,
        /// The line number of the first occurrence.
        first: usize,
    },
    /// The text has more than [`KeyRing::SECRETS_MAX`] secrets.
    #[error("line {line}: too many secrets; keep at most {}", KeyRing::SECRETS_MAX)]
    TooMany {
        /// The line number of the first excess secret, starting at 1.
        line: usize,
    },
    /// The text contains no secret.
    #[error(
        "no secret found; write one secret per line, starting with {}",
        KeyKind::Secret.prefix()
    )]
    Empty,
}

/// A cluster secret: 32 bytes that only the members of a cluster know. No process can complete a
/// handshake with a member without the secret.
///
/// A secret is zeroized when dropped. Its text form is `holm-secret-…`.
#[derive(Clone)]
pub struct Secret {
    bytes: Zeroizing<[u8; KEY_BYTES]>,
    id: SecretId,
}

impl Secret {
    /// Generates a secret from the operating system's random number generator.
    ///
    /// # Panics
    /// If the operating system provides no random numbers.
    #[must_use]
    pub fn random() -> Self {
        Self::generate(&mut keys::fill_from_os)
    }

    /// Generates a secret from `entropy`, which fills its argument with unpredictable bytes.
    #[must_use]
    pub fn generate(entropy: &mut dyn FnMut(&mut [u8])) -> Self {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        entropy(&mut bytes[..]);
        Self::from_bytes(bytes)
    }

    /// Returns the secret's public identifier, which is safe to log and to send.
    #[must_use]
    pub const fn id(&self) -> SecretId {
        self.id
    }

    /// Returns the secret's text form, `holm-secret-…`. Store the text only in a file that no one
    /// but the members can read.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        text::encode(KeyKind::Secret, &self.bytes)
    }

    /// Derives a key for one purpose. Keys of different purposes reveal nothing about each other or
    /// about the secret.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Zeroizing<[u8; KEY_BYTES]> {
        primitives::derive(&self.bytes, purpose)
    }

    fn from_bytes(bytes: Zeroizing<[u8; KEY_BYTES]>) -> Self {
        // The id is public, so compute it with a separate hash instead of `derive`. Otherwise a key
        // derived for some purpose could equal the published id.
        let digest = primitives::hash_parts(&[b"holm secret id", &bytes[..]]);
        let id = SecretId(digest[..8].try_into().expect("a hash has at least 8 bytes"));
        Self { bytes, id }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({}, ..)", self.id)
    }
}

impl FromStr for Secret {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        text::decode(KeyKind::Secret, text).map(Self::from_bytes)
    }
}

/// Identifies a [`Secret`] without revealing it: a hash, written as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SecretId(pub [u8; 8]);

impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(number: u8) -> Secret {
        Secret::generate(&mut |out| out.fill(number))
    }

    fn text(numbers: impl IntoIterator<Item = u8>) -> String {
        numbers.into_iter().map(|number| format!("{}\n", *secret(number).reveal())).collect()
    }

    #[test]
    fn debug_output_of_an_id_is_its_text() {
        let id = KeyRing::from_secret(secret(1)).ids().next().unwrap();
        assert_eq!(format!("{id:?}"), id.to_string());
    }

    #[test]
    fn ring_keeps_order_and_skips_comments() {
        let one = secret(1);
        let two = secret(2);
        let lines = format!(
            "\u{feff}# the ring\r\n\r\n  {}  # new\r\n#{}\n{}",
            *two.reveal(),
            *secret(3).reveal(),
            *one.reveal()
        );
        let ring: KeyRing = lines.parse().unwrap();
        assert_eq!(ring.ids().collect::<Vec<_>>(), [two.id(), one.id()]);
        assert_eq!(ring.first().id(), two.id());
        assert_eq!(ring.find(one.id()).unwrap().bytes, one.bytes);
        assert!(ring.find(secret(3).id()).is_none(), "in a comment");
    }

    #[test]
    fn ring_error_names_line_not_secret() {
        let error_of = |text: &str| text.parse::<KeyRing>().unwrap_err();
        assert_eq!(error_of("# nothing\n"), RingError::Empty);
        assert_eq!(error_of(&text([1, 2, 1])), RingError::Twice { line: 3, first: 1 });
        assert_eq!(error_of(&text(1..=9)), RingError::TooMany { line: 9 });
        assert_eq!(text(1..=8).parse::<KeyRing>().unwrap().ids().count(), KeyRing::SECRETS_MAX);
        let revealed = text([1]);
        let truncated = &revealed[..30];
        let error = error_of(&format!("\n{truncated}"));
        assert!(matches!(error, RingError::Secret { line: 2, .. }), "{error:?}");
        let message = format!("{error} {error:?}");
        assert!(!message.contains(&truncated[KeyKind::Secret.prefix().len()..]), "{message}");
    }

    #[test]
    fn secret_debug_shows_only_id() {
        let secret = secret(1);
        assert_eq!(format!("{secret:?}"), format!("Secret({}, ..)", secret.id()));
        assert_eq!(secret.id().to_string().len(), 16);
    }

    #[test]
    fn derived_keys_differ_by_purpose_and_secret() {
        let keys =
            [secret(1).derive("a"), secret(1).derive("b"), secret(2).derive("a"), secret(1).bytes];
        for (index, key) in keys.iter().enumerate() {
            assert!(!keys[..index].contains(key), "{index}");
        }
        assert_eq!(secret(1).derive("a"), keys[0], "derivation is deterministic");
    }
}
