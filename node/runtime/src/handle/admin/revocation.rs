//! The revocation of access tokens, and the checks of a client's token for the requests that change
//! a cluster without a command.

#[cfg(test)]
mod tests;

use super::maintenance::{Request, explain};
use crate::cluster::capabilities::TOKEN_REVOCATION;
use crate::cluster::error::Error;
use crate::config::token::TokenHash;
use crate::handle::member::client::{client_token, revoked_error};
use crate::handle::{Deadline, Handle};
use crate::state::system::revoked_tokens;
use crate::state::system::{Command, Reply};
use std::collections::BTreeSet;

/// What the data members' files have under the name of a token.
#[derive(Debug, Default)]
pub struct NamedTokens {
    /// The hashes of the tokens.
    pub hashes: BTreeSet<TokenHash>,
    /// The members that did not report their tokens.
    pub unchecked: Vec<u64>,
}

impl Handle {
    /// Revokes `tokens` on all data members, and waits until this member has applied that.
    ///
    /// Dropping the future does not cancel the revocation.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](crate::Node::propose).
    pub async fn revoke_tokens(
        &self,
        tokens: BTreeSet<TokenHash>,
    ) -> Result<revoked_tokens::Reply, Error> {
        self.require(TOKEN_REVOCATION, &Deadline::new(self.default_timeout())).await?;

        match self.propose_system(&Command::RevokeTokens(tokens)).await?.reply {
            Reply::RevokeTokens(reply) => Ok(reply),
            other => unreachable!("unexpected reply to a revocation of tokens: {other:?}"),
        }
    }

    /// Finds the tokens with this `name`, or this hash, in the files of all data members, which may
    /// differ. The witness is not asked, because it is not trusted to name a token.
    ///
    /// # Errors
    /// As for [`members`](crate::Node::members).
    pub async fn find_tokens(&self, name: &str) -> Result<NamedTokens, Error> {
        let members = self.members().await?.without_witness().members;
        let ids = members.iter().map(|member| member.node).filter(|id| *id != self.id());
        let ids: Vec<u64> = ids.collect();

        // A member that hangs must leave time for the revocation itself.
        let timeout = self.default_timeout() / 4;
        let request = Request::TokenHashes(name.to_owned());
        let responses = self.call_members::<Option<Vec<TokenHash>>>(&ids, request, timeout).await;

        let mut tokens = NamedTokens::default();
        tokens.hashes.extend(self.token_hashes(name).unwrap_or_default());
        for (id, response) in ids.into_iter().zip(responses) {
            match response {
                Ok(Some(Some(hashes))) => tokens.hashes.extend(hashes),
                _ => tokens.unchecked.push(id),
            }
        }
        Ok(tokens)
    }

    /// Returns the hashes of this member's tokens with this `name` or hash, if it serves HTTP.
    pub(super) fn token_hashes(&self, name: &str) -> Option<Vec<TokenHash>> {
        let tokens = self.system.access_rules()?.tokens;
        let wanted = name.parse::<TokenHash>().ok();
        let selected = tokens.iter().filter_map(|token| {
            let hash: TokenHash = token.hash.parse().ok()?;
            (token.name == name || wanted == Some(hash)).then_some(hash)
        });
        Some(selected.collect())
    }

    /// Fails if the current task's token was revoked before the call. Returns `false` if no leader
    /// could tell. The leader is asked, because this member may be unable to apply entries.
    pub(super) async fn confirm_client_token(&self, deadline: &Deadline) -> Result<bool, Error> {
        let Some(token) = client_token() else { return Ok(true) };
        let Some(leader) = self.with_status(|status| status.leader) else { return Ok(false) };
        let attempt = self.attempt_within(deadline);

        let is_revoked = if leader == self.id() {
            self.read_revocation(token, &attempt).await
        } else {
            let request = Request::ReadRevocation(token);
            let response = self.call_member(leader, request, attempt.remaining()).await;

            // No token is revoked while a member does not support the request.
            response.ok().and_then(|response| response.unwrap_or(Some(false)))
        };

        if is_revoked == Some(true) { Err(revoked_error()) } else { Ok(is_revoked.is_some()) }
    }

    /// Reads linearizably whether `token` is revoked. Returns `None` if the read fails.
    pub(super) async fn read_revocation(
        &self,
        token: TokenHash,
        deadline: &Deadline,
    ) -> Option<bool> {
        self.catch_up_by(deadline).await.ok()?;
        Some(self.system.is_token_revoked(&token))
    }

    /// Fails if the member `to` knows that the current task's token is revoked. This needs no
    /// quorum. The error is a message for operators.
    pub(super) async fn confirm_client_token_with(&self, to: u64) -> Result<(), String> {
        let Some(token) = client_token() else { return Ok(()) };
        let request = Request::IsTokenRevoked(token);
        let response = self.call_member::<bool>(to, request, self.default_timeout()).await;

        // A member that does not support the request can't have applied a revocation.
        if response != Ok(None) && explain(response)? {
            return Err(revoked_error().to_string());
        }
        Ok(())
    }
}
