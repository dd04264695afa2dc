//! [`AccessRules`]: who may use a member's HTTP API. The server enforces the rules. The runtime
//! only summarizes them in the status, and passes them to members that join.

use crate::config::settings::FileToken;
use crate::health::access::AccessSummary;
use holm_state::digest::digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The access rules of one member. The default admits every client.
///
/// The join protocol carries the postcard encoding, so a new field needs a new request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessRules {
    /// The accepted tokens, with normalized prefixes and couriers.
    pub tokens: Vec<FileToken>,
    /// The certificates in `tls_client_ca`, as DER.
    pub client_cas: BTreeSet<Vec<u8>>,
    /// Whether the member serves HTTPS.
    pub has_tls: bool,
}

impl AccessRules {
    /// Summarizes the rules. The names and the order of the tokens grant nothing, so they don't
    /// affect the digest.
    #[must_use]
    pub fn summary(&self) -> AccessSummary {
        let mut tokens = self.tokens.clone();
        tokens.sort_by(|one, other| one.hash.cmp(&other.hash));
        for token in &mut tokens {
            token.name.clear();
        }

        let encoded = postcard::to_stdvec(&(&tokens, &self.client_cas));
        let encoded = encoded.expect("strings and bytes are always serializable");
        AccessSummary {
            tokens: tokens.len() as u64,
            client_certificates: !self.client_cas.is_empty(),
            tls: self.has_tls,
            digest: format!("{:032x}", u128::from_be_bytes(digest(&encoded))),
        }
    }
}

/// The cluster's rules, as a data member reports them to a member that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReportedRules {
    /// The responding member's rules.
    pub rules: AccessRules,
    /// If `rules` has no authentication, the disconnected data members, which may have it. The
    /// field is part of the join protocol, and only `holm join` of 0.1.6 reads it.
    pub unchecked: Vec<u64>,
}

/// The rules in effect, which the HTTP server updates and the runtime reads. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SharedAccessRules(Arc<Mutex<Current>>);

#[derive(Debug, Default)]
struct Current {
    rules: AccessRules,
    /// A cache, because the driver's task responds to the requests for the status.
    summary: Option<AccessSummary>,
}

impl SharedAccessRules {
    /// Changes the rules.
    pub fn update(&self, change: impl FnOnce(&mut AccessRules)) {
        let mut current = self.lock();
        change(&mut current.rules);
        current.summary = None;
    }

    /// Returns a copy of the rules.
    #[must_use]
    pub fn get(&self) -> AccessRules {
        self.lock().rules.clone()
    }

    pub(crate) fn summary(&self) -> AccessSummary {
        let Current { rules, summary } = &mut *self.lock();
        summary.get_or_insert_with(|| rules.summary()).clone()
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::TokenRole;

    fn token(hash: &str) -> FileToken {
        let role = TokenRole::Write;
        FileToken { name: "n".into(), role, prefixes: None, couriers: None, hash: hash.into() }
    }

    #[test]
    fn digest_changes_only_with_permissions() {
        let changes_digest = |change: fn(&mut AccessRules)| {
            let shared = SharedAccessRules::default();
            shared.update(|rules| rules.tokens = vec![token("a"), token("b")]);
            let before = shared.summary().digest;
            shared.update(change);
            shared.summary().digest != before
        };

        assert!(!changes_digest(|rules| rules.tokens.reverse()));
        assert!(!changes_digest(|rules| rules.tokens[0].name.push('x')));
        assert!(changes_digest(|rules| rules.tokens[0].hash.push('x')));
        assert!(changes_digest(|rules| rules.tokens[0].role = TokenRole::Read));
        assert!(changes_digest(|rules| rules.tokens[0].prefixes = Some(vec!["a".into()])));
        assert!(changes_digest(|rules| rules.client_cas = [vec![1]].into()));
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let rules =
            AccessRules { tokens: vec![token("h")], client_cas: [vec![7]].into(), has_tls: true };
        let golden = [1, 1, b'n', 1, 0, 0, 1, b'h', 1, 1, 7, 1];
        assert_eq!(postcard::to_stdvec(&rules).unwrap(), golden);
    }
}
