//! The text form of keys and secrets: a prefix that names the [`KeyKind`], followed by 48
//! characters of base64url that encode the 32 key bytes and a 4-byte checksum.

use crate::keys::KEY_BYTES;
use crate::secure::primitives;
use base64ct::{Base64UrlUnpadded, Encoding};
use std::fmt;
use zeroize::Zeroizing;

const CHECKSUM_BYTES: usize = 4;
const PAYLOAD_BYTES: usize = KEY_BYTES + CHECKSUM_BYTES;
/// The length of the base64 text. 36 bytes fill 48 characters exactly, so each key has exactly one
/// text form.
const TEXT_BYTES: usize = PAYLOAD_BYTES / 3 * 4;

/// The kind of a key in text form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// A member's public key.
    Public,
    /// A member's private key.
    Private,
    /// A secret that all members share.
    Secret,
}

impl KeyKind {
    const ALL: [Self; 3] = [Self::Public, Self::Private, Self::Secret];

    /// Returns the prefix of the text form of this kind of key.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Public => "holm-public-",
            Self::Private => "holm-private-",
            Self::Secret => "holm-secret-",
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Public => "a public key",
            Self::Private => "a private key",
            Self::Secret => "a secret",
        })
    }
}

/// The reason why a text is not the expected key or secret. The error never quotes the text, which
/// may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The text is a key of another kind.
    #[error("this is {found}, expected {wanted} ({}…)", wanted.prefix())]
    Kind {
        /// The expected kind.
        wanted: KeyKind,
        /// The kind that the text's prefix names.
        found: KeyKind,
    },
    /// The text has no known prefix.
    #[error("this is not a key; expected {wanted} ({}…)", wanted.prefix())]
    Prefix {
        /// The expected kind.
        wanted: KeyKind,
    },
    /// The text is too short or too long.
    #[error(
        "{kind} must have {TEXT_BYTES} characters after its prefix, not {length}; copy one \
         whole key"
    )]
    Length {
        /// The kind of key.
        kind: KeyKind,
        /// The number of bytes after the prefix.
        length: usize,
    },
    /// The checksum does not match: a character is wrong, or two characters are swapped.
    #[error("{kind} does not match its checksum; a character is wrong, copy the key again")]
    Checksum {
        /// The kind of key.
        kind: KeyKind,
    },
}

/// Returns the text form of a key: its prefix, then the key and its checksum in base64url.
pub(super) fn encode(kind: KeyKind, bytes: &[u8; KEY_BYTES]) -> Zeroizing<String> {
    let mut payload = Zeroizing::new([0; PAYLOAD_BYTES]);
    payload[..KEY_BYTES].copy_from_slice(bytes);
    payload[KEY_BYTES..].copy_from_slice(&checksum(kind, bytes));

    let mut buffer = Zeroizing::new([0; TEXT_BYTES]);
    let text =
        Base64UrlUnpadded::encode(&payload[..], &mut buffer[..]).expect("the buffer fits the text");

    // Allocate the full length at once: a growing string would leave copies of the key in freed
    // memory.
    let mut output = Zeroizing::new(String::with_capacity(kind.prefix().len() + TEXT_BYTES));
    output.push_str(kind.prefix());
    output.push_str(text);
    output
}

/// Parses the single key in `text`, which may be the contents of a whole file. A byte-order mark,
/// blank lines and comments after `#` are ignored.
pub(super) fn decode(
    expected: KeyKind,
    text: &str,
) -> Result<Zeroizing<[u8; KEY_BYTES]>, KeyError> {
    let text = holm_text::decode(text.as_bytes()).map(Zeroizing::new);
    let text = text.map_err(|_| KeyError::Prefix { wanted: expected })?;

    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let keys: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();

    let text = keys.first().copied().unwrap_or_default();
    let Some(text) = text.strip_prefix(expected.prefix()) else {
        let found = KeyKind::ALL.into_iter().find(|kind| text.starts_with(kind.prefix()));
        return Err(match found {
            Some(found) => KeyError::Kind { wanted: expected, found },
            None => KeyError::Prefix { wanted: expected },
        });
    };

    // Count any further lines too, so that a text with several keys fails the length check.
    let length = text.len() + keys.iter().skip(1).map(|extra| extra.len()).sum::<usize>();
    if length != TEXT_BYTES {
        return Err(KeyError::Length { kind: expected, length });
    }

    let mismatch = KeyError::Checksum { kind: expected };
    let mut payload = Zeroizing::new([0; PAYLOAD_BYTES]);
    Base64UrlUnpadded::decode(text, &mut payload[..]).map_err(|_| mismatch)?;

    let mut bytes = Zeroizing::new([0; KEY_BYTES]);
    bytes.copy_from_slice(&payload[..KEY_BYTES]);
    if payload[KEY_BYTES..] != checksum(expected, &bytes) {
        return Err(mismatch);
    }
    Ok(bytes)
}

/// Computes the checksum of a key's text form. The checksum also covers the kind, so that an edited
/// prefix is detected.
fn checksum(kind: KeyKind, bytes: &[u8; KEY_BYTES]) -> [u8; CHECKSUM_BYTES] {
    let digest = primitives::hash_parts(&[b"holm text", kind.prefix().as_bytes(), bytes]);
    digest[..CHECKSUM_BYTES].try_into().expect("a hash has at least 4 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: [u8; KEY_BYTES] = [9; KEY_BYTES];

    #[test]
    fn wrong_key_kind_error_names_both_kinds() {
        let private = encode(KeyKind::Private, &KEY);
        let error = decode(KeyKind::Public, &private).unwrap_err();
        assert_eq!(error, KeyError::Kind { wanted: KeyKind::Public, found: KeyKind::Private });
        let expected = "this is a private key, expected a public key (holm-public-…)";
        assert_eq!(error.to_string(), expected);
        assert_eq!(decode(KeyKind::Public, "x"), Err(KeyError::Prefix { wanted: KeyKind::Public }));
        let renamed = private.replace("private", "public");
        assert_eq!(
            decode(KeyKind::Public, &renamed),
            Err(KeyError::Checksum { kind: KeyKind::Public }),
            "the prefix was changed by hand"
        );
    }

    #[test]
    fn key_text_format_is_stable() {
        assert_eq!(
            *encode(KeyKind::Public, &KEY),
            "holm-public-CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkmaZxW"
        );
    }

    proptest! {
        #[test]
        fn keys_round_trip_and_typos_are_rejected(
            bytes: [u8; KEY_BYTES],
            position in 0..TEXT_BYTES,
            typed in "[A-Za-z0-9_ -]",
        ) {
            for kind in KeyKind::ALL {
                let text = encode(kind, &bytes);
                prop_assert_eq!(*decode(kind, &text).unwrap(), bytes);
                prop_assert_eq!(*decode(kind, &format!(" {}\n", *text)).unwrap(), bytes);
                let position = kind.prefix().len() + position;
                let mut mistyped = text.to_string();
                mistyped.replace_range(position..=position, &typed);
                if mistyped != *text {
                    prop_assert!(decode(kind, &mistyped).is_err(), "{}", mistyped);
                }
                for length in 0..text.len() {
                    prop_assert!(decode(kind, &text[..length]).is_err());
                }
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text: String) {
            for kind in KeyKind::ALL {
                let _ = decode(kind, &text);
                let prefixed = kind.prefix().to_owned() + &text;
                prop_assert!(decode(kind, &prefixed).is_err());
            }
        }
    }
}
