//! The access token of the client for which a task works.
//!
//! The token belongs to the task and not to a handle, so that it covers every proposal of a
//! request, whichever handle makes it.

use crate::cluster::error::Error;
use crate::config::token::TokenHash;
use crate::handle::Handle;

tokio::task_local! {
    static CLIENT_TOKEN: Option<TokenHash>;
}

/// Runs `request` for the client with this `token`. Once the token is revoked, the request's
/// proposals fail with [`Error::Rejected`], even on a member that has yet to learn of that.
///
/// A task that `request` spawns does not inherit the token.
pub fn with_client_token<F: Future>(
    token: Option<TokenHash>,
    request: F,
) -> impl Future<Output = F::Output> {
    CLIENT_TOKEN.scope(token, request)
}

/// Returns the token that [`with_client_token`] has given to the current task.
pub fn client_token() -> Option<TokenHash> {
    CLIENT_TOKEN.try_with(|token| *token).ok().flatten()
}

impl Handle {
    /// Fails if this member knows that the current task's token is revoked. Returns the number of
    /// revocations that the check has covered.
    pub(crate) fn check_client_token(&self) -> Result<u32, Error> {
        // The count is read first, so that it includes no revocation that the check misses.
        let revocations = self.system.revoked_token_count();
        if client_token().is_some_and(|token| self.system.is_token_revoked(&token)) {
            return Err(revoked_error());
        }
        Ok(revocations)
    }
}

pub(crate) fn revoked_error() -> Error {
    Error::Rejected { code: "unauthorized".into(), reason: "the token is revoked".into() }
}
