//! [`Keys`], the API for listing, rotating and revoking session keys.

use super::error::SessionError;
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::read::Consistency;
use crate::handle::{Deadline, Effect, Handle, Node, Untyped};
use crate::state::system;
use crate::state::system::keys;
use holm_raft_core::limit::{self, Limit};
use holm_transport::SecretId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Manages the keys that session tokens are sealed with. Created by [`Node::session_keys`].
pub struct Keys<S: StateMachine> {
    node: Node<S>,
}

impl<S: StateMachine> Clone for Keys<S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone() }
    }
}

impl<S: StateMachine> fmt::Debug for Keys<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The metadata of a session key, without the key material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// The key's number. Numbers are never reused.
    pub key: u32,
    /// Whether the key is active, retiring or revoked.
    pub state: KeyState,
    /// The log index of the entry that added the key.
    pub index: u64,
    /// The log time at which the key was added, in milliseconds.
    pub created_ms: u64,
    /// The log time at which the key is discarded, in milliseconds. `None` while the key is active.
    pub until_ms: Option<u64>,
    /// The id of the secret that the key is encrypted with. `None` if the key is revoked.
    pub secret: Option<String>,
}

/// The life cycle state of a session key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyState {
    /// The key seals new tokens and opens existing ones.
    Active,
    /// The key was replaced. It still opens existing tokens until its grace period ends.
    Retiring,
    /// Tokens that were sealed with the key are refused.
    Revoked,
}

impl Handle {
    /// Like [`Node::session_keys`].
    pub fn session_keys(&self) -> Keys<Untyped> {
        Keys::new(self)
    }
}

impl<S: StateMachine> Keys<S> {
    pub(crate) fn new(node: &Handle) -> Self {
        Self { node: node.clone().into_node() }
    }

    /// Lists all session keys, oldest first, with a linearizable read. The list is empty until
    /// sessions are first used.
    ///
    /// # Errors
    /// As for [`Node::read`].
    pub async fn list(&self) -> Result<Vec<KeyInfo>, SessionError> {
        let list = |state: &system::State, _| {
            state.keys.all().map(|(key, stored)| key_info(key, stored)).collect()
        };
        Ok(self.node.handle.read_system(Consistency::Linearizable, list).await?.value)
    }

    /// Replaces the active key with a new key. Tokens that were sealed with older keys remain valid
    /// until the grace period of those keys ends. Returns the new key's number once this member has
    /// applied the rotation.
    ///
    /// # Errors
    /// [`SessionError::NoSecret`] if this member has no secret to encrypt keys with, or as for
    /// [`Node::propose`].
    pub async fn rotate(&self) -> Result<u32, SessionError> {
        let deadline = Deadline::new(self.node.handle.default_timeout());
        let newest = self.newest_number().await?;
        write_by(deadline, self.rotate_after(newest)).await
    }

    /// Returns the number of the newest key, or 0 if there is none.
    #[doc(hidden)]
    pub async fn newest_number(&self) -> Result<u32, Error> {
        let read_newest = |state: &system::State, _| state.keys.last();
        Ok(self.node.handle.read_system(Consistency::Linearizable, read_newest).await?.value)
    }

    /// Like [`rotate`](Self::rotate), but idempotent: has no effect if a session key with a higher
    /// number than `key` already exists. Sets the default rotation policy first if the cluster has
    /// no policy yet.
    #[doc(hidden)]
    pub async fn rotate_after(&self, key: u32) -> Result<u32, SessionError> {
        if self.node.handle.system.secrets().is_none() {
            return Err(SessionError::NoSecret);
        }

        if !self.node.handle.system.with_state(|state, _| state.keys.policy().is_some()) {
            // The cookie name is a placeholder: only the default rotation policy is used.
            let policy = super::SessionOptions::new("session").policy();
            self.propose(keys::Command::SetPolicy(policy)).await?;
        }

        // The leader could add no key until an old one expires, which may take days.
        let is_full =
            self.node.handle.system.with_state(|state, _| {
                state.keys.last() == key && state.keys.next_number().is_none()
            });
        if limit::is_hit(Limit::SessionKeys, is_full) {
            return Err(Error::Busy { limit: Limit::SessionKeys.name() }.into());
        }

        // This command only requests the rotation. The leader then proposes the new key.
        self.propose(keys::Command::Rotate { key }).await?;
        let newer_active_key = |state: &system::State| {
            state.keys.active().map(|(active, _)| active).filter(|active| *active > key)
        };
        Ok(self.node.handle.wait_for_system_state(Effect::Possible, newer_active_key).await?)
    }

    /// Revokes a key. Each member refuses tokens that were sealed with the key as soon as that
    /// member has applied the revocation. If `key` is the active key, the keys are rotated first.
    ///
    /// # Errors
    /// [`SessionError::UnknownKey`], or as for [`rotate`](Self::rotate).
    pub async fn revoke(&self, key: u32) -> Result<(), SessionError> {
        let deadline = Deadline::new(self.node.handle.default_timeout());
        let read_active = |state: &system::State, _| state.keys.active().map(|(active, _)| active);
        let active =
            self.node.handle.read_system(Consistency::Linearizable, read_active).await?.value;

        // After a rotation, an error must not tell the caller that nothing was changed.
        let mut effect = Effect::None;
        if active == Some(key) {
            write_by(deadline, self.rotate()).await?;
            effect = Effect::Possible;
        }

        let result = write_by(deadline, self.propose(keys::Command::Revoke { key })).await;
        match result.map_err(|error| deadline.final_error(effect, error))? {
            keys::Reply::Done => Ok(()),
            keys::Reply::Unknown => Err(SessionError::UnknownKey { key }),
        }
    }

    /// Proposes a command for the session keys, and returns its reply.
    async fn propose(&self, command: keys::Command) -> Result<keys::Reply, Error> {
        match self.node.handle.propose_system(&system::Command::Key(command)).await?.reply {
            system::Reply::Key(reply) => Ok(reply),
            other => unreachable!("unexpected reply to a session key command: {other:?}"),
        }
    }
}

/// Limits the steps that may take effect to the rest of their call's timeout.
async fn write_by<T, E: From<Error>>(
    deadline: Deadline,
    steps: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    deadline.run(steps).await.unwrap_or_else(|| Err(deadline.unknown().into()))
}

/// Builds the public metadata of a stored session key.
fn key_info(key: u32, stored: &keys::RingKey) -> KeyInfo {
    // Revocation removes the encrypted key (`wrapped`), and replacement sets an expiry.
    let state = match (&stored.wrapped, stored.expires) {
        (None, _) => KeyState::Revoked,
        (Some(_), None) => KeyState::Active,
        (Some(_), Some(_)) => KeyState::Retiring,
    };

    KeyInfo {
        key,
        state,
        index: stored.index,
        created_ms: stored.time,
        until_ms: stored.expires,
        // `wrapped.secret` is only the id of the cluster secret that encrypts the key.
        secret: stored.wrapped.as_ref().map(|wrapped| SecretId(wrapped.secret).to_string()),
    }
}
