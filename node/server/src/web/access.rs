//! Authentication and authorization for HTTP. A client presents a bearer [`Token`], and the token's
//! [`Role`] determines the permitted operations. Members store only hashes of tokens.
//!
//! A member's configuration file can also limit a token to key prefixes, or give it the role
//! `courier`.

mod grant;

use base16ct::lower as hex;
pub use grant::{Grant, InvalidGrant, TokenRole};
use holm_runtime::config::settings::FileToken;
pub use holm_runtime::config::token::{Token, TokenHash};
use holm_state::digest;
use orion::util::secure_cmp;
use std::fmt;
use std::str::FromStr;

/// The maximum length of a token's name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The maximum number of tokens that a member accepts.
pub const TOKENS_MAX: usize = 1024;

/// The permissions of a client. Each role includes the permissions of the preceding roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read counters, keys, status and metrics.
    Read,
    /// Change counters and keys.
    Write,
    /// Change the cluster, and read data that contains secrets, such as backups.
    Admin,
}

/// The access level that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredAccess {
    /// The operation requires no token.
    Public,
    /// The operation requires a token with at least this role.
    Role(Role),
}

/// An entry in a member's list of accepted tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownToken {
    /// A human-readable name for the token's owner.
    pub name: String,
    /// The owner's permissions.
    pub role: Role,
    /// The token's hash.
    pub hash: TokenHash,
}

/// The tokens that a member accepts. If the list is empty, every client has the admin role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(Vec<TokenEntry>);

/// Like [`KnownToken`], but with any permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenEntry {
    pub(crate) name: String,
    pub(crate) grant: Grant,
    pub(crate) hash: TokenHash,
}

/// The client's permissions, which a member sends along with a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedClient {
    /// The client's permissions on the member that received the request.
    pub(crate) grant: Grant,
}

impl ForwardedClient {
    /// Parses the text `ROLE 0`. For a restricted grant, a space and the JSON array
    /// `[PREFIXES, COURIERS]` follow. Members of 0.1.6 take any other number for a client's id.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, ' ');
        let role = serde_json::from_value(fields.next()?.into()).ok()?;
        fields.next()?.parse::<u64>().ok()?;

        let limits = fields.next().map_or(Ok((None, None)), serde_json::from_str);
        let (prefixes, couriers) = limits.ok()?;
        Some(Self { grant: Grant::new(role, prefixes, couriers).ok()? })
    }
}

impl fmt::Display for ForwardedClient {
    /// Writes the text that [`Self::parse`] reads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { grant } = self;
        write!(f, "{} 0", grant.role())?;
        if grant.is_restricted() {
            write!(f, " {}", serde_json::json!([grant.prefixes(), grant.couriers()]))?;
        }
        Ok(())
    }
}

/// The hash of a request's token, or the reason why the request has no usable token.
pub(crate) type PresentedToken = Result<TokenHash, Denied>;

/// The reason why a request is not authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// The request has no token.
    Missing,
    /// The request's token is unknown.
    Unknown,
    /// The cluster has revoked the request's token.
    Revoked,
}

impl Tokens {
    /// Creates a list of tokens. Names and hashes must be unique.
    ///
    /// # Errors
    /// If there are more than [`TOKENS_MAX`] tokens, a name is invalid, or a name or hash occurs
    /// twice.
    pub fn new(tokens: Vec<KnownToken>) -> Result<Self, String> {
        let entry = |KnownToken { name, role, hash }| TokenEntry { name, grant: role.into(), hash };
        Self::from_entries(tokens.into_iter().map(entry).collect())
    }

    /// Like [`Self::new`], for tokens with any permissions.
    pub(crate) fn from_entries(tokens: Vec<TokenEntry>) -> Result<Self, String> {
        if tokens.len() > TOKENS_MAX {
            return Err(format!(
                "there are {} tokens, and at most {TOKENS_MAX} are allowed",
                tokens.len()
            ));
        }

        for (index, token) in tokens.iter().enumerate() {
            let name = &token.name;
            let is_printable = name.bytes().all(|byte| byte.is_ascii_graphic());
            if name.is_empty() || name.len() > NAME_BYTES_MAX || !is_printable {
                return Err(format!("`{}` is not a valid name", name.escape_debug()));
            }
            if tokens[..index].iter().any(|other| other.name == *name || other.hash == token.hash) {
                return Err(format!("`{name}` has a duplicate name or hash"));
            }
        }
        Ok(Self(tokens))
    }

    /// Returns the `[[tokens]]` entries that describe this list.
    pub(crate) fn to_file_tokens(&self) -> Vec<FileToken> {
        self.0.iter().map(|entry| entry.grant.to_file_token(&entry.name, entry.hash)).collect()
    }

    /// Returns whether the list is empty, which disables authentication.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that replacing this list by `new` grants nothing through an omission: an empty list
    /// admits every client, and a token that lists no key prefixes or couriers (links to remote
    /// clusters) may use all of them.
    pub(crate) fn check_reload(&self, new: &Self) -> Result<(), String> {
        if new.is_empty() && !self.is_empty() {
            return Err(
                "removing the last token would give every client the admin role; to remove \
                        the token, add another one (`holm token new`) and reload again"
                    .into(),
            );
        }

        let is_limited = |grant: &Grant| grant.prefixes().or(grant.couriers()).is_some();
        for TokenEntry { name, grant, hash } in &new.0 {
            let was_limited = self.0.iter().any(|old| old.hash == *hash && is_limited(&old.grant));
            // The admin role can't have limits, so a change to that role is explicit.
            if was_limited && !is_limited(grant) && grant.role() != TokenRole::Admin {
                return Err(format!(
                    "removing the prefixes or couriers of the token `{name}` would allow all of \
                     them; remove the whole entry, or replace it with a new token"
                ));
            }
        }
        Ok(())
    }

    /// Returns the permissions of `token`, or the admin role if no tokens are configured. The
    /// lookup takes the same time for known and unknown tokens.
    pub(crate) fn grant(&self, token: PresentedToken) -> Result<Grant, Denied> {
        Ok(self.find(token)?.map_or(Role::Admin.into(), |entry| entry.grant.clone()))
    }

    /// Returns the name of a token that was already accepted, so the lookup may take any time.
    pub(crate) fn name_of(&self, hash: &TokenHash) -> Option<&str> {
        self.0.iter().find(|entry| entry.hash == *hash).map(|entry| entry.name.as_str())
    }

    /// Returns the entry of `token`, or `None` if no tokens are configured.
    pub(crate) fn find(&self, token: PresentedToken) -> Result<Option<&TokenEntry>, Denied> {
        if self.is_empty() {
            return Ok(None);
        }

        // The loop never exits early, so that its duration reveals nothing about the token.
        let hash = token?;
        let mut matching = None;
        for accepted in &self.0 {
            if secure_cmp(accepted.hash.as_bytes(), hash.as_bytes()).is_ok() {
                matching = Some(accepted);
            }
        }
        matching.map(Some).ok_or(Denied::Unknown)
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

/// Derives an idempotency key that only the token in an `Authorization` header can use from the
/// client's `key`. The result is the same on every member.
pub(crate) fn private_idempotency_key(authorization: &[u8], key: &[u8]) -> String {
    let token = parse_bearer(authorization).unwrap_or_default();
    hex::encode_string(&digest::hash_parts(&[b"holm private key", token, key]))
}

/// Hashes the token in an `Authorization` header.
pub(crate) fn hash_bearer(authorization: Option<&[u8]>) -> PresentedToken {
    let header = authorization.ok_or(Denied::Missing)?;
    parse_bearer(header).map(TokenHash::from_token).ok_or(Denied::Unknown)
}

/// Extracts the token from a header value of the form `Bearer TOKEN`.
pub(crate) fn parse_bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known_token(name: &str, role: Role, token: &Token) -> KnownToken {
        KnownToken { name: name.into(), role, hash: token.hash() }
    }

    #[test]
    fn token_grants_access_up_to_its_role() {
        let [reader, writer, other] = [(); 3].map(|()| Token::generate().expect("entropy"));
        let tokens =
            vec![known_token("r", Role::Read, &reader), known_token("w", Role::Write, &writer)];
        let tokens = Tokens::new(tokens).expect("valid tokens");
        let admit = |token: &Token, role| {
            let authorization = format!("bearer {}", token.reveal());
            tokens
                .grant(hash_bearer(Some(authorization.as_bytes())))
                .map(|grant| grant.includes(role))
        };
        assert_eq!(admit(&reader, Role::Read), Ok(true));
        assert_eq!(admit(&writer, Role::Read), Ok(true));
        assert_eq!(admit(&writer, Role::Write), Ok(true));
        assert_eq!(admit(&reader, Role::Write), Ok(false));
        assert_eq!(admit(&writer, Role::Admin), Ok(false));
        assert_eq!(admit(&other, Role::Read), Err(Denied::Unknown));
        assert_eq!(tokens.grant(hash_bearer(None)), Err(Denied::Missing));
        assert_eq!(Tokens::default().grant(hash_bearer(None)), Ok(Role::Admin.into()));
        let digits = &reader.reveal()["holm-token-".len()..];
        let hash = reader.hash().to_string();
        for authorization in ["", "Bearer", "Bearer ", "Basic eDp5", reader.reveal(), digits, &hash]
        {
            assert_eq!(
                tokens.grant(hash_bearer(Some(authorization.as_bytes()))),
                Err(Denied::Unknown),
                "{authorization}"
            );
        }
        let hashed = format!("Bearer {hash}");
        let denied = tokens.grant(hash_bearer(Some(hashed.as_bytes())));
        assert_eq!(denied, Err(Denied::Unknown), "a hash is not accepted as a token");
    }

    #[test]
    fn header_spelling_does_not_change_the_hash() {
        let hash = |header: &str| hash_bearer(Some(header.as_bytes())).expect("a bearer token");
        assert_eq!(hash("Bearer a"), hash("bEARER   a"));
        assert_ne!(hash("Bearer a"), hash("Bearer b"));
    }

    #[test]
    fn invalid_token_list_is_rejected() {
        let [a, b] = [(); 2].map(|()| Token::generate().expect("entropy"));
        let duplicates = vec![known_token("a", Role::Read, &a), known_token("a", Role::Read, &b)];
        assert!(Tokens::new(duplicates).is_err());
        let duplicates = vec![known_token("a", Role::Read, &a), known_token("b", Role::Read, &a)];
        assert!(Tokens::new(duplicates).is_err());
        for name in ["", "a b", "ä"] {
            assert!(Tokens::new(vec![known_token(name, Role::Read, &a)]).is_err(), "{name}");
        }
        let many = vec![known_token("a", Role::Read, &a); TOKENS_MAX + 1];
        assert!(Tokens::new(many).expect_err("too many").contains("1024"));
    }
}
