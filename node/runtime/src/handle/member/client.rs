//! The client for which a task works: its access token, and its name for the notes of entries.
//!
//! The client belongs to the task and not to a handle, so that it covers every proposal of a
//! request, whichever handle makes it.

use crate::cluster::error::Error;
use crate::config::token::TokenHash;
use crate::handle::{Handle, check_size};
use crate::state::note::AUTHOR_BYTES_MAX;
use std::sync::Arc;

struct Client {
    token: Option<TokenHash>,
    name: Option<Arc<str>>,
}

tokio::task_local! {
    static CLIENT: Client;
}

/// Runs `request` for the client with this `token` and `name`. Once the token is revoked, the
/// request's proposals fail with [`Error::Rejected`], even on a member that has yet to learn of
/// that.
///
/// A task that `request` spawns does not inherit the client.
pub fn with_client<F: Future>(
    token: Option<TokenHash>,
    name: Option<Arc<str>>,
    request: F,
) -> impl Future<Output = F::Output> {
    CLIENT.scope(Client { token, name }, request)
}

/// Returns the token that [`with_client`] has given to the current task.
pub fn client_token() -> Option<TokenHash> {
    CLIENT.try_with(|client| client.token).ok().flatten()
}

impl Handle {
    /// Implements [`Node::with_author`](crate::Node::with_author).
    pub(crate) fn with_author(&self, author: &str) -> Self {
        Self { author: Some(author.into()), ..self.clone() }
    }

    /// Returns the author of a proposal: that of this handle, or else the current task's client.
    pub(crate) fn author(&self) -> Result<Option<Arc<str>>, Error> {
        let client = || CLIENT.try_with(|client| client.name.clone()).ok().flatten();
        let author = self.author.clone().or_else(client);
        check_size("author", author.as_deref().map_or(0, str::len), AUTHOR_BYTES_MAX)?;
        Ok(author)
    }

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
