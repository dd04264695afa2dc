//! [`Token`], with which a client of the HTTP API authenticates, and the hash that members store.

use crate::config::environment::fill_random;
use holm_state::digest;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// The prefix of a token.
const TOKEN_PREFIX: &str = "holm-token-";
/// The prefix of a token's hash.
const HASH_PREFIX: &str = "holm-hash-";
/// The length of a token's random part, in bytes.
const TOKEN_BYTES: usize = 32;
/// The number of digits after either prefix.
const HEX_DIGITS: usize = 64;

/// A client's bearer token: `holm-token-` followed by 64 random hexadecimal digits. The text is
/// zeroed when the token is dropped.
#[derive(Clone)]
pub struct Token(Zeroizing<String>);

/// The hash of a token, as stored on members: `holm-hash-` followed by the BLAKE2b-256 of the
/// token's text in hexadecimal. A token has 256 random bits, so a slow password hash would add no
/// protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenHash(pub(crate) [u8; 32]);

impl Token {
    /// Generates a token from the operating system's random number generator.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn generate() -> std::io::Result<Self> {
        let mut random = Zeroizing::new([0; TOKEN_BYTES]);
        fill_random(&mut random[..])?;

        // With the exact capacity, no reallocation leaves a copy behind.
        let mut text = Zeroizing::new(String::with_capacity(TOKEN_PREFIX.len() + HEX_DIGITS));
        text.push_str(TOKEN_PREFIX);
        write_hex(&mut *text, &random).expect("writing to a String can't fail");
        Ok(Self(text))
    }

    /// Returns the token's text. Send the text only to members, and store it in a file that no
    /// other user can read.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the hash to put into the members' configuration.
    #[must_use]
    pub fn hash(&self) -> TokenHash {
        TokenHash::from_token(self.0.as_bytes())
    }
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The error omits the text, which may be a mistyped token.
        if text.strip_prefix(TOKEN_PREFIX).and_then(decode_hex).is_none() {
            return Err("not a valid token; generate one with `holm token new`".into());
        }
        Ok(Self(Zeroizing::new(text.into())))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

impl TokenHash {
    /// Hashes the text that a client has presented as its token.
    #[must_use]
    pub fn from_token(token: &[u8]) -> Self {
        Self(digest::hash(token))
    }

    /// Returns the hash's bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl FromStr for TokenHash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with(TOKEN_PREFIX) {
            return Err("this is a token, but only its hash belongs here".into());
        }

        let bytes = text.strip_prefix(HASH_PREFIX).and_then(decode_hex);
        bytes.map(Self).ok_or_else(|| "expected a token hash (holm-hash-…)".into())
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HASH_PREFIX)?;
        write_hex(f, &self.0)
    }
}

fn write_hex(output: &mut impl fmt::Write, bytes: &[u8; 32]) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(output, "{byte:02x}"))
}

/// Decodes exactly 64 lowercase hexadecimal digits.
fn decode_hex(text: &str) -> Option<[u8; 32]> {
    // `from_str_radix` would also accept upper case and a sign.
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != HEX_DIGITS || !text.bytes().all(is_digit) {
        return None;
    }

    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * index..][..2], 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_blake2b_in_lowercase_digits() {
        let digits = "0e5751c026e543b2e8ab2eb06099daa1d1e5df47778f7787faab45cdf12fe3a8";
        assert_eq!(TokenHash::from_token(b"").to_string(), format!("holm-hash-{digits}"));

        for invalid in [digits.to_uppercase(), digits.replacen('0', "+", 1), format!("{digits}00")]
        {
            assert_eq!(decode_hex(&invalid), None, "{invalid}");
        }
    }

    #[test]
    fn token_and_hash_round_trip_and_differ() {
        let token = Token::generate().expect("entropy");
        let parsed: Token = token.reveal().parse().expect("its text");
        assert_eq!((parsed.reveal(), parsed.hash()), (token.reveal(), token.hash()));
        assert_eq!(token.hash().to_string().parse(), Ok(token.hash()));
        assert!(
            token.reveal().parse::<TokenHash>().expect_err("a token").contains("only its hash")
        );
        assert!(token.hash().to_string().parse::<Token>().is_err());
        let truncated = &token.reveal()[..token.reveal().len() - 1];
        let error = truncated.parse::<Token>().expect_err("cut");
        assert!(
            !error.contains(&truncated[20..]) && !format!("{token:?}").contains(&truncated[20..])
        );
    }
}
