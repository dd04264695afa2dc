//! Access over HTTP: a client shows a [`Token`], and the token's [`Role`] says what it may do.
//! Members know only hashes of tokens.

use orion::hazardous::hash::blake2::blake2b::Hasher;
use orion::util::secure_cmp;
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// The prefix of a token.
const TOKEN_PREFIX: &str = "holm-token-";
/// The prefix of a token's hash.
const HASH_PREFIX: &str = "holm-hash-";
/// The random part of a token, in bytes.
const TOKEN_BYTES: usize = 32;
/// The most tokens that a member knows.
pub const TOKENS_MAX: usize = 1024;

/// What a client may do. Each role includes those before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read counters, keys, status and metrics.
    Read,
    /// Change counters and keys.
    Write,
    /// Change the cluster, and read what contains secrets, such as backups.
    Admin,
}

/// The access that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// None: it is open to everybody.
    Nothing,
    /// A token with this role or a higher one.
    Role(Role),
}

/// A client's secret: `holm-token-` and 64 random hexadecimal digits. It is wiped from memory when
/// it is dropped.
#[derive(Clone)]
pub struct Token(Zeroizing<String>);

/// The hash by which members know a token: `holm-hash-` and 64 hexadecimal digits, the BLAKE2b-256
/// of the token's text. A token has 256 random bits, so a slow hash would add no protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenHash([u8; 32]);

/// A token that a member knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownToken {
    /// The owner's name, for people.
    pub name: String,
    /// What its owner may do.
    pub role: Role,
    /// The token's hash.
    pub hash: TokenHash,
}

/// The tokens that a member accepts. If there are none, every client is an admin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(Vec<KnownToken>);

/// The client's details, sent along with a forwarded request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedClient {
    /// The client's role on the member that it asked.
    pub(crate) role: Role,
    /// The number of its connection, unique in the cluster; 0 if it is unknown.
    pub(crate) connection: u64,
}

impl ForwardedClient {
    /// Reads `ROLE CONNECTION`.
    pub(crate) fn read(text: &str) -> Option<Self> {
        let (role, connection) = text.split_once(' ')?;
        Some(Self { role: role.parse().ok()?, connection: connection.parse().ok()? })
    }
}

/// Why a request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// It has no token.
    Missing,
    /// Its token is unknown.
    Unknown,
    /// Its token's role is too low.
    Role {
        /// The token's role.
        has: Role,
        /// The role that the operation needs.
        needs: Role,
    },
}

impl Token {
    /// Draws a new token from the system's randomness.
    ///
    /// # Errors
    /// When the system provides no randomness.
    pub fn draw() -> std::io::Result<Self> {
        let mut random = Zeroizing::new([0; TOKEN_BYTES]);
        getrandom::fill(&mut random[..]).map_err(std::io::Error::other)?;
        Ok(Self(Zeroizing::new(format!("{TOKEN_PREFIX}{}", *hex(&random[..])))))
    }

    /// The token's text. Send it to members only, and keep it in a file that nobody else can read.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The hash to configure on members.
    #[must_use]
    pub fn hash(&self) -> TokenHash {
        TokenHash::of(self.0.as_bytes())
    }
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The error does not repeat the text, which may be a mistyped token.
        let bytes = text.strip_prefix(TOKEN_PREFIX).and_then(unhex);
        bytes.ok_or("this is no token; `holm token new` draws one")?;
        Ok(Self(Zeroizing::new(text.into())))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

impl TokenHash {
    fn of(token: &[u8]) -> Self {
        let hash = Hasher::Blake2b256.digest(token).expect("hashing takes any bytes");
        Self(hash.as_ref().try_into().expect("256 bits"))
    }
}

impl FromStr for TokenHash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with(TOKEN_PREFIX) {
            return Err("this is a token itself, and only its hash belongs here".into());
        }
        let bytes = text.strip_prefix(HASH_PREFIX).and_then(unhex);
        bytes.map(Self).ok_or_else(|| "this is not the hash of a token".into())
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HASH_PREFIX}{}", *hex(&self.0))
    }
}

impl Tokens {
    /// These tokens, which must differ in names and hashes.
    ///
    /// # Errors
    /// Says which name is invalid, or which token is there twice.
    pub fn new(tokens: Vec<KnownToken>) -> Result<Self, String> {
        if tokens.len() > TOKENS_MAX {
            return Err(format!(
                "there are {} tokens, and at most {TOKENS_MAX} are allowed",
                tokens.len()
            ));
        }
        for (at, token) in tokens.iter().enumerate() {
            let name = &token.name;
            let visible = name.bytes().all(|byte| byte.is_ascii_graphic());
            if name.is_empty() || name.len() > 64 || !visible {
                return Err(format!("`{}` is not a valid name", name.escape_debug()));
            }
            if tokens[..at].iter().any(|other| other.name == *name || other.hash == token.hash) {
                return Err(format!("`{name}` is there twice, by its name or its hash"));
            }
        }
        Ok(Self(tokens))
    }

    /// Whether there are no tokens.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The role of the token in an `Authorization` header; admin if there are no tokens at all. The
    /// comparison takes as long for an unknown token as for a known one.
    pub(crate) fn role(&self, shown: Option<&[u8]>) -> Result<Role, Denied> {
        if self.is_empty() {
            return Ok(Role::Admin);
        }
        let shown = shown.ok_or(Denied::Missing)?;
        let hash = bearer(shown).map(TokenHash::of).ok_or(Denied::Unknown)?;
        let mut has = None;
        for known in &self.0 {
            if secure_cmp(&known.hash.0, &hash.0).is_ok() {
                has = Some(known.role);
            }
        }
        has.ok_or(Denied::Unknown)
    }
}

impl Role {
    /// Checks that this role includes `needs`.
    pub(crate) fn may(self, needs: Self) -> Result<(), Denied> {
        if self < needs { Err(Denied::Role { has: self, needs }) } else { Ok(()) }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Read, Self::Write, Self::Admin]
            .into_iter()
            .find(|role| role.to_string() == text)
            .ok_or_else(|| format!("`{text}` is not a role; choose read, write or admin"))
    }
}

/// The token of `Bearer TOKEN`.
fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii())
}

fn hex(bytes: &[u8]) -> Zeroizing<String> {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    Zeroizing::new(digits.map(|digit| char::from(DIGITS[usize::from(digit)])).collect())
}

fn unhex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    if text.len() != 2 * bytes.len() {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(name: &str, role: Role, token: &Token) -> KnownToken {
        KnownToken { name: name.into(), role, hash: token.hash() }
    }

    #[test]
    fn a_token_admits_up_to_its_role_and_another_one_admits_nothing() {
        let [reads, writes, other] = [(); 3].map(|()| Token::draw().expect("entropy"));
        let tokens = vec![known("r", Role::Read, &reads), known("w", Role::Write, &writes)];
        let tokens = Tokens::new(tokens).expect("sound");
        let admit = |token: &Token, role| {
            let shown = format!("bearer {}", token.reveal());
            tokens.role(Some(shown.as_bytes())).and_then(|has| has.may(role))
        };
        assert_eq!(admit(&reads, Role::Read), Ok(()));
        assert_eq!(admit(&writes, Role::Read), Ok(()));
        assert_eq!(admit(&writes, Role::Write), Ok(()));
        let low = |has, needs| Err(Denied::Role { has, needs });
        assert_eq!(admit(&reads, Role::Write), low(Role::Read, Role::Write));
        assert_eq!(admit(&writes, Role::Admin), low(Role::Write, Role::Admin));
        assert_eq!(admit(&other, Role::Read), Err(Denied::Unknown));
        assert_eq!(tokens.role(None), Err(Denied::Missing));
        assert_eq!(Tokens::default().role(None), Ok(Role::Admin));
        let digits = &reads.reveal()["holm-token-".len()..];
        let hash = reads.hash().to_string();
        for shown in ["", "Bearer", "Bearer ", "Basic eDp5", reads.reveal(), digits, &hash] {
            assert_eq!(tokens.role(Some(shown.as_bytes())), Err(Denied::Unknown), "{shown}");
        }
        let hashed = format!("Bearer {hash}");
        let denied = tokens.role(Some(hashed.as_bytes()));
        assert_eq!(denied, Err(Denied::Unknown), "what a configuration holds opens nothing");
    }

    #[test]
    fn tokens_and_hashes_survive_their_text_and_are_not_taken_for_each_other() {
        let token = Token::draw().expect("entropy");
        let again: Token = token.reveal().parse().expect("its text");
        assert_eq!((again.reveal(), again.hash()), (token.reveal(), token.hash()));
        assert_eq!(token.hash().to_string().parse(), Ok(token.hash()));
        assert!(
            token.reveal().parse::<TokenHash>().expect_err("a token").contains("only its hash")
        );
        assert!(token.hash().to_string().parse::<Token>().is_err());
        let cut = &token.reveal()[..token.reveal().len() - 1];
        let error = cut.parse::<Token>().expect_err("cut");
        assert!(!error.contains(&cut[20..]) && !format!("{token:?}").contains(&cut[20..]));
    }

    #[test]
    fn a_name_or_a_hash_that_is_there_twice_is_refused() {
        let [a, b] = [(); 2].map(|()| Token::draw().expect("entropy"));
        let twice = vec![known("a", Role::Read, &a), known("a", Role::Read, &b)];
        assert!(Tokens::new(twice).is_err());
        let twice = vec![known("a", Role::Read, &a), known("b", Role::Read, &a)];
        assert!(Tokens::new(twice).is_err());
        for name in ["", "a b", "ä"] {
            assert!(Tokens::new(vec![known(name, Role::Read, &a)]).is_err(), "{name}");
        }
        let many = vec![known("a", Role::Read, &a); TOKENS_MAX + 1];
        assert!(Tokens::new(many).expect_err("too many").contains("1024"));
    }
}
