//! The keys of a cluster. Each member has a [`KeyPair`], and the other members know its
//! [`PublicKey`]. All members share the cluster secrets ([`Secret`], [`KeyRing`]).
//!
//! Private keys and secrets are zeroized when dropped, are redacted in `Debug` output, and are
//! exposed only by `reveal`. The text form of a key starts with a prefix that names its kind and
//! ends with a checksum, so that mix-ups and typing errors are detected. The parsers also accept
//! the contents of a whole key file, with comments after `#`, as `holm init` writes it.

mod ring;
mod text;

pub use ring::{KeyRing, RingError, Secret, SecretId};
pub use text::{KeyError, KeyKind};

use crate::secure::primitives;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use zeroize::{Zeroize, Zeroizing};

/// The size of every key and secret, in bytes.
pub const KEY_BYTES: usize = 32;

/// A member's X25519 key pair. The pair proves the member's identity in handshakes, so the private
/// key must stay secret.
#[derive(Clone, Debug)]
pub struct KeyPair {
    private: PrivateKey,
    public: PublicKey,
}

/// Fills `out` with random bytes from the operating system. Used only to generate new keys: a
/// running member derives all randomness from its configured seed.
fn fill_from_os(out: &mut [u8]) {
    // Unlike /dev/urandom, /dev/random blocks after boot until the kernel has gathered enough
    // entropy.
    #[cfg(unix)]
    let result = std::fs::File::open("/dev/random")
        .and_then(|mut source| std::io::Read::read_exact(&mut source, out));
    #[cfg(not(unix))]
    let result = getrandom::fill(out);
    result.expect("the operating system provides random numbers");
}

impl KeyPair {
    /// Generates a key pair from the operating system's random number generator.
    ///
    /// # Panics
    /// If the operating system provides no random numbers.
    #[must_use]
    pub fn random() -> Self {
        Self::generate(&mut fill_from_os)
    }

    /// Generates a pair from `entropy`, which fills its argument with unpredictable bytes.
    #[must_use]
    pub fn generate(entropy: &mut dyn FnMut(&mut [u8])) -> Self {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        entropy(&mut bytes[..]);
        Self::from_private_key(PrivateKey(bytes))
    }

    /// Returns the key pair that belongs to `private`.
    #[must_use]
    pub fn from_private_key(private: PrivateKey) -> Self {
        let public = PublicKey(primitives::public_key(private.bytes()));
        Self { private, public }
    }

    /// Returns a pair whose two keys need not match, to test how peers react to it.
    #[cfg(test)]
    pub(crate) const fn forged(private: PrivateKey, public: [u8; KEY_BYTES]) -> Self {
        Self { private, public: PublicKey(public) }
    }

    /// Returns the public key, which identifies this member to its peers.
    #[must_use]
    pub const fn public(&self) -> PublicKey {
        self.public
    }

    pub(crate) const fn public_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.public.0
    }

    /// Returns the private key.
    #[must_use]
    pub const fn private(&self) -> &PrivateKey {
        &self.private
    }
}

/// The public key that identifies a member. Its text form, also used by serde, is `holm-public-…`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; KEY_BYTES]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::encode(KeyKind::Public, &self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        text::decode(KeyKind::Public, text).map(|bytes| Self(*bytes))
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Zeroize the text, because it may be a private key that was entered by mistake.
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        text.parse().map_err(D::Error::custom)
    }
}

/// The private key of a [`KeyPair`]. Zeroized when dropped.
#[derive(Clone)]
pub struct PrivateKey(Zeroizing<[u8; KEY_BYTES]>);

impl PrivateKey {
    /// Returns the key's text form, `holm-private-…`. Store the text only in a file that no one but
    /// this member can read.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        text::encode(KeyKind::Private, &self.0)
    }

    /// Returns the raw key, for key exchanges outside this crate, such as the encryption of courier
    /// bundles.
    #[doc(hidden)]
    #[must_use]
    pub const fn bytes(&self) -> &Zeroizing<[u8; KEY_BYTES]> {
        &self.0
    }
}

impl From<[u8; KEY_BYTES]> for PrivateKey {
    fn from(mut bytes: [u8; KEY_BYTES]) -> Self {
        let key = Self(Zeroizing::new(bytes));
        bytes.zeroize();
        key
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

impl FromStr for PrivateKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        text::decode(KeyKind::Private, text).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deterministic entropy for tests: the bytes 1, 2, 3 and so on.
    fn counting_entropy(out: &mut [u8]) {
        out.iter_mut().zip(1..).for_each(|(byte, count)| *byte = count);
    }

    #[test]
    fn key_pair_restores_from_private_key() {
        let pair = KeyPair::generate(&mut counting_entropy);
        let restored = KeyPair::from_private_key(pair.private().reveal().parse().unwrap());
        assert_eq!(pair.public(), restored.public());
        assert_ne!(pair.public().0, **pair.private().bytes());
    }

    #[test]
    fn public_key_matches_rfc_7748() {
        // RFC 7748, section 6.1: Alice's pair.
        let private = [
            0x77, 0x07, 0x6d, 0x0a, 0x73, 0x18, 0xa5, 0x7d, 0x3c, 0x16, 0xc1, 0x72, 0x51, 0xb2,
            0x66, 0x45, 0xdf, 0x4c, 0x2f, 0x87, 0xeb, 0xc0, 0x99, 0x2a, 0xb1, 0x77, 0xfb, 0xa5,
            0x1d, 0xb9, 0x2c, 0x2a,
        ];
        let public = [
            0x85, 0x20, 0xf0, 0x09, 0x89, 0x30, 0xa7, 0x54, 0x74, 0x8b, 0x7d, 0xdc, 0xb4, 0x3e,
            0xf7, 0x5a, 0x0d, 0xbf, 0x3a, 0x0d, 0x26, 0x38, 0x1a, 0xf4, 0xeb, 0xa4, 0xa9, 0x8e,
            0xaa, 0x9b, 0x4e, 0x6a,
        ];
        assert_eq!(KeyPair::from_private_key(PrivateKey::from(private)).public().0, public);
    }

    #[test]
    fn random_pairs_and_secrets_differ() {
        assert_ne!(KeyPair::random().public(), KeyPair::random().public());
        assert_ne!(Secret::random().id(), Secret::random().id());
    }

    #[test]
    fn private_key_parses_from_file_text() {
        let pair = KeyPair::generate(&mut counting_entropy);
        let (public, private) = (pair.public(), pair.private().reveal());
        for file in [
            format!("# The private key of member 1.\n# {public}\n{}\n", *private),
            format!("\u{feff}# {public}\r\n\r\n{}\r\n", *private),
            format!("\u{feff}{}  # member 1", *private),
        ] {
            let key: PrivateKey = file.parse().unwrap();
            assert_eq!(KeyPair::from_private_key(key).public(), public);
            let error = file.parse::<PublicKey>().unwrap_err();
            assert!(matches!(error, KeyError::Kind { found: KeyKind::Private, .. }), "{error}");
        }
        let two = format!("{0}\n{0}\n", *private).parse::<PrivateKey>().unwrap_err();
        assert!(two.to_string().ends_with("copy one whole key"), "{two}");
        let none = "# nothing\n".parse::<PrivateKey>().unwrap_err();
        assert_eq!(none, KeyError::Prefix { wanted: KeyKind::Private });
    }

    #[test]
    fn debug_output_redacts_private_key() {
        let pair = KeyPair::generate(&mut counting_entropy);
        let public = pair.public();
        assert_eq!(
            format!("{pair:?}"),
            format!("KeyPair {{ private: PrivateKey(..), public: {public} }}")
        );
    }

    #[test]
    fn public_key_serializes_as_text() {
        let key = KeyPair::generate(&mut counting_entropy).public();
        let text = serde_json::to_string(&key).unwrap();
        assert_eq!(text, format!("\"{key}\""));
        assert_eq!(serde_json::from_str::<PublicKey>(&text).unwrap(), key);
        let error = serde_json::from_str::<PublicKey>("\"holm-secret-\"").unwrap_err();
        assert!(error.to_string().contains("expected a public key"), "{error}");
    }
}
