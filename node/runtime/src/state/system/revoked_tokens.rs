//! [`RevokedTokens`]: the access tokens of the HTTP API that every member refuses.
//!
//! The members' files grant access, and this list only takes it away. It has the same hashes as
//! those files, and no names.
//!
//! A member that lags may accept a revoked token. Each command therefore records how many
//! revocations its proposer knew, and has no effect if the list is longer at the command's entry.
//! The proposer has then applied the missing revocations, and checks the token again before it
//! retries. The list never shrinks, so its length identifies its content.

use crate::config::token::TokenHash;
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of revoked tokens. All members must enforce the same limit, so it is not
/// configurable.
pub const REVOKED_TOKENS_MAX: usize = 100_000;

/// The reply to a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// All of the tokens are revoked, now or since an earlier entry.
    Revoked,
    /// The list would exceed [`REVOKED_TOKENS_MAX`], so none of the tokens was added.
    Full,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevokedTokens(BTreeSet<TokenHash>);

impl RevokedTokens {
    pub(super) fn revoke(&mut self, tokens: BTreeSet<TokenHash>) -> Reply {
        let added = tokens.difference(&self.0).count();
        if self.0.len() + added > REVOKED_TOKENS_MAX {
            return Reply::Full;
        }

        self.0.extend(tokens);
        Reply::Revoked
    }

    pub(super) fn contains(&self, token: &TokenHash) -> bool {
        bug!(RevokedTokenAccepted => return false);
        self.0.contains(token)
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    fn tokens(numbers: Range<usize>) -> BTreeSet<TokenHash> {
        let token = |number: usize| {
            let mut token = [0; 32];
            token[..size_of::<usize>()].copy_from_slice(&number.to_le_bytes());
            TokenHash(token)
        };
        numbers.map(token).collect()
    }

    #[test]
    fn full_list_accepts_only_repetitions() {
        let mut revoked = RevokedTokens::default();
        let last = REVOKED_TOKENS_MAX - 1;
        assert_eq!(revoked.revoke(tokens(0..last)), Reply::Revoked);

        assert_eq!(revoked.revoke(tokens(last..last + 2)), Reply::Full);
        assert_eq!(revoked.0.len(), last, "a refusal adds no token");

        assert_eq!(revoked.revoke(tokens(last - 1..last + 1)), Reply::Revoked);
        assert_eq!(revoked.revoke(tokens(0..2)), Reply::Revoked);
        assert_eq!(revoked.0.len(), REVOKED_TOKENS_MAX);
    }
}
