//! [`Grant`], the permissions of one token: its role, and optionally the key prefixes or couriers
//! to which the token is limited.

use super::{Role, TokenHash};
use holm_runtime::config::settings::FileToken;
pub use holm_runtime::config::settings::TokenRole;
use std::sync::Arc;

/// The maximum number of prefixes, or of couriers, of one token.
const NAMES_MAX: usize = 256;
/// The maximum length of a prefix, which is the maximum length of a key.
const PREFIX_BYTES_MAX: usize = 1024;

/// The permissions of a token.
///
/// Invariants: `prefixes` occurs only with the roles `read` and `write`, and `couriers` only with
/// the role `courier`. Both lists are sorted and not empty, and no prefix starts with another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    role: TokenRole,
    prefixes: Option<Arc<[String]>>,
    couriers: Option<Arc<[String]>>,
}

/// The reason why a role and its limits do not form a [`Grant`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidGrant {
    /// What is wrong with the role or its limits.
    pub problem: String,
    /// The suggested fix.
    pub hint: &'static str,
}

impl Grant {
    /// Validates and normalizes a token's limits: the key `prefixes` and the `couriers` (links to
    /// remote clusters) that it may use. `None` means no limit. An empty list is an error, because
    /// it could mean either everything or nothing.
    pub fn new(
        role: TokenRole,
        mut prefixes: Option<Vec<String>>,
        mut couriers: Option<Vec<String>>,
    ) -> Result<Self, InvalidGrant> {
        if let Some(prefixes) = &mut prefixes {
            check_prefixes(role, prefixes)?;

            // `allows_name` does a binary search, which needs sorted and disjoint prefixes.
            prefixes.sort_unstable();
            prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
        }

        if let Some(couriers) = &mut couriers {
            check_couriers(role, couriers)?;
            couriers.sort_unstable();
            couriers.dedup();
        }

        Ok(Self { role, prefixes: prefixes.map(Arc::from), couriers: couriers.map(Arc::from) })
    }

    /// Returns the `[[tokens]]` entry that gives these permissions to a token.
    pub fn to_file_token(&self, name: &str, hash: TokenHash) -> FileToken {
        FileToken {
            name: name.into(),
            role: self.role,
            prefixes: self.prefixes().map(Vec::from),
            couriers: self.couriers().map(Vec::from),
            hash: hash.to_string(),
        }
    }

    pub(crate) const fn role(&self) -> TokenRole {
        self.role
    }

    /// Returns the sorted, disjoint prefixes to which the token is limited, if any.
    pub fn prefixes(&self) -> Option<&[String]> {
        self.prefixes.as_deref()
    }

    /// Returns the couriers to which the token is limited, if any.
    pub fn couriers(&self) -> Option<&[String]> {
        self.couriers.as_deref()
    }

    /// Returns whether the grant is more than a plain [`Role`], and so unknown to older versions.
    pub(crate) fn is_restricted(&self) -> bool {
        self.role == TokenRole::Courier || self.prefixes.is_some()
    }

    /// Returns whether the token may use the key, counter or claim `name`, and therefore also every
    /// name that starts with `name`.
    pub(crate) fn allows_name(&self, name: &str) -> bool {
        self.prefixes().is_none_or(|prefixes| {
            // The prefixes are disjoint, so only the last one that sorts before `name` can match.
            let end = prefixes.partition_point(|prefix| prefix.as_str() <= name);
            prefixes[..end].last().is_some_and(|prefix| name.starts_with(prefix))
        })
    }

    /// Returns whether the token's list of couriers, if any, includes `name`.
    pub(crate) fn allows_courier(&self, name: &str) -> bool {
        self.couriers().is_none_or(|couriers| couriers.iter().any(|courier| courier == name))
    }

    /// Returns sorted, disjoint prefixes that cover exactly the allowed names under `prefix`.
    pub(crate) fn prefixes_within(&self, prefix: &str) -> Vec<String> {
        if self.allows_name(prefix) {
            return vec![prefix.to_owned()];
        }

        let own_prefixes = self.prefixes().unwrap_or_default().iter();
        own_prefixes.filter(|own| own.starts_with(prefix)).cloned().collect()
    }
}

/// Checks that a token with `role` can be limited to these key prefixes.
fn check_prefixes(role: TokenRole, prefixes: &[String]) -> Result<(), InvalidGrant> {
    let (problem, hint) = if !matches!(role, TokenRole::Read | TokenRole::Write) {
        let problem = format!("the role {role} can't be limited to prefixes");
        (problem, "use the role read or write, or remove the prefixes")
    } else if prefixes.is_empty() || prefixes.iter().any(String::is_empty) {
        let problem = "a prefix or the list of prefixes is empty".to_owned();
        (problem, "name a prefix such as app/, or omit the prefixes to allow all keys")
    } else if prefixes.len() > NAMES_MAX {
        (format!("there are more than {NAMES_MAX} prefixes"), "use fewer, shorter prefixes")
    } else if prefixes.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX) {
        (format!("a prefix is longer than {PREFIX_BYTES_MAX} bytes"), "no key is that long")
    } else if let Some(pattern) = prefixes.iter().find(|prefix| prefix.ends_with('*')) {
        let problem = format!("`{}` is a pattern, not a prefix", pattern.escape_debug());
        (problem, "remove the *")
    } else {
        return Ok(());
    };
    Err(InvalidGrant { problem, hint })
}

/// Checks that a token with `role` can be limited to these couriers (links to remote clusters).
fn check_couriers(role: TokenRole, couriers: &[String]) -> Result<(), InvalidGrant> {
    let (problem, hint) = if role != TokenRole::Courier {
        let problem = format!("the role {role} can't be limited to couriers");
        (problem, "use the role courier, or remove the couriers")
    } else if !(1..=NAMES_MAX).contains(&couriers.len()) || couriers.iter().any(String::is_empty) {
        let problem = format!("expected the names of 1 to {NAMES_MAX} couriers");
        (problem, "use the names from `holm courier list`, or omit them to allow all couriers")
    } else {
        return Ok(());
    };
    Err(InvalidGrant { problem, hint })
}

impl From<Role> for Grant {
    fn from(role: Role) -> Self {
        let role = match role {
            Role::Read => TokenRole::Read,
            Role::Write => TokenRole::Write,
            Role::Admin => TokenRole::Admin,
        };
        Self { role, prefixes: None, couriers: None }
    }
}

impl Grant {
    /// Returns whether the role includes the role `required`. `Courier` includes no other role.
    pub(crate) fn includes(&self, required: Role) -> bool {
        match self.role {
            TokenRole::Read => required == Role::Read,
            TokenRole::Write => required <= Role::Write,
            TokenRole::Admin => true,
            TokenRole::Courier => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: &[&str]) -> Option<Vec<String>> {
        Some(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn overlapping_prefixes_are_merged() {
        let prefixes = list(&["c/d/", "a/b", "ä", "a/", "c/a/", "a/"]);
        let grant = Grant::new(TokenRole::Read, prefixes, None).expect("valid");
        assert_eq!(grant.prefixes_within(""), ["a/", "c/a/", "c/d/", "ä"]);
        assert_eq!(grant.prefixes_within("c"), ["c/a/", "c/d/"]);
        assert_eq!(grant.prefixes_within("a/x"), ["a/x"]);
        assert!(grant.prefixes_within("c/b").is_empty());
        for name in ["a/", "a/c", "c/d/e", "äb"] {
            assert!(grant.allows_name(name), "{name}");
        }
        for name in ["", "a", "a0", "A/b", "/a/", "c/b/", "c/d", "a\u{308}"] {
            assert!(!grant.allows_name(name), "{name}");
        }
    }

    #[test]
    fn contradictory_limits_are_rejected() {
        let long = "k".repeat(PREFIX_BYTES_MAX + 1);
        for (role, prefixes, couriers, expected) in [
            (TokenRole::Admin, list(&["a/"]), None, "admin can't be limited to prefixes"),
            (TokenRole::Courier, list(&["a/"]), None, "courier can't be limited to prefixes"),
            (TokenRole::Read, list(&[]), None, "is empty"),
            (TokenRole::Write, list(&["a/", ""]), None, "is empty"),
            (TokenRole::Write, list(&["a/*"]), None, "is a pattern"),
            (TokenRole::Write, list(&[&long]), None, "longer than 1024"),
            (TokenRole::Write, list(&["a"; NAMES_MAX + 1]), None, "more than 256"),
            (TokenRole::Admin, None, list(&["plant"]), "admin can't be limited to couriers"),
            (TokenRole::Courier, None, list(&[]), "1 to 256 couriers"),
        ] {
            let error = Grant::new(role, prefixes, couriers).expect_err(expected);
            assert!(error.problem.contains(expected), "{error:?}");
        }
    }
}
