//! Session keys for operators: `Keys` lists, rotates and revokes them.

use super::error::SessionError;
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::node::Node;
use crate::node::reading::Consistency;
use crate::state::system::{self, keys};
use holm_transport::SecretId;
use serde::{Deserialize, Serialize};

/// The keys that sessions are sealed with; made by [`Node::session_keys`].
pub struct Keys<S: StateMachine> {
    node: Node<S>,
}

/// Facts about a key, without the key itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// Its number, which is never used twice.
    pub key: u32,
    /// Whether it seals and opens.
    pub state: KeyState,
    /// The index of the entry that added it.
    pub index: u64,
    /// When that was, in milliseconds of log time.
    pub created_ms: u64,
    /// When it is forgotten, in milliseconds of log time. `None` while it is active.
    pub until_ms: Option<u64>,
    /// The id of the secret that it is wrapped under. `None` if it is revoked.
    pub secret: Option<String>,
}

/// Whether a key seals and opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyState {
    /// It seals and opens.
    Active,
    /// It was replaced, and opens until its grace ends.
    Retiring,
    /// It opens nothing.
    Revoked,
}

impl<S: StateMachine> Node<S> {
    /// The keys that sessions are sealed with, for operators.
    #[must_use]
    pub fn session_keys(&self) -> Keys<S> {
        Keys { node: self.clone() }
    }
}

impl<S: StateMachine> Keys<S> {
    /// All keys, oldest first, from a linearizable read. Empty until sessions are first used.
    ///
    /// # Errors
    /// As for [`Node::read`].
    pub async fn list(&self) -> Result<Vec<KeyInfo>, SessionError> {
        let list = |state: &system::State, _| state.keys.all().map(info).collect();
        Ok(self.node.read_system(Consistency::Linearizable, list).await?.value)
    }

    /// Replaces the active key. Sessions sealed with older keys still open until the keys' grace
    /// ends. Returns the new key's number once it is applied here.
    ///
    /// # Errors
    /// [`SessionError::NoSecret`] if this member has no secret to wrap keys under, or as for
    /// [`Node::propose`].
    pub async fn rotate(&self) -> Result<u32, SessionError> {
        self.rotate_after(self.last().await?).await
    }

    /// The number of the newest key; 0 before the first.
    #[doc(hidden)]
    pub async fn last(&self) -> Result<u32, Error> {
        let last = |state: &system::State, _| state.keys.last();
        Ok(self.node.read_system(Consistency::Linearizable, last).await?.value)
    }

    /// Like [`rotate`](Self::rotate), but does nothing if there already is a newer key than this.
    #[doc(hidden)]
    pub async fn rotate_after(&self, key: u32) -> Result<u32, SessionError> {
        if self.node.system.secrets().is_none() {
            return Err(SessionError::NoSecret);
        }
        if !self.node.system.look(|state, _| state.keys.policy().is_some()) {
            let policy = super::SessionOptions::new("session").policy();
            self.propose(keys::Command::SetPolicy(policy)).await?;
        }
        self.propose(keys::Command::Rotate { key }).await?;
        let newer = |state: &system::State| {
            state.keys.active().map(|(active, _)| active).filter(|active| *active > key)
        };
        Ok(self.node.until_system(newer).await?)
    }

    /// Revokes a key: each member refuses sessions sealed with it once it has applied the
    /// revocation. The active key is replaced first.
    ///
    /// # Errors
    /// [`SessionError::UnknownKey`], or as for [`rotate`](Self::rotate).
    pub async fn revoke(&self, key: u32) -> Result<(), SessionError> {
        let active = |state: &system::State, _| state.keys.active().map(|(active, _)| active);
        let active = self.node.read_system(Consistency::Linearizable, active).await?.value;
        if active == Some(key) {
            self.rotate().await?;
        }
        match self.propose(keys::Command::Revoke { key }).await? {
            keys::Reply::Done => Ok(()),
            keys::Reply::Unknown => Err(SessionError::UnknownKey { key }),
        }
    }

    async fn propose(&self, command: keys::Command) -> Result<keys::Reply, SessionError> {
        match self.node.propose_system(&system::Command::Key(command)).await?.reply {
            system::Reply::Key(reply) => Ok(reply),
            other => unreachable!("a key's command is not answered by {other:?}"),
        }
    }
}

fn info((key, known): (u32, &keys::RingKey)) -> KeyInfo {
    let state = match (&known.wrapped, known.expires) {
        (None, _) => KeyState::Revoked,
        (Some(_), None) => KeyState::Active,
        (Some(_), Some(_)) => KeyState::Retiring,
    };
    KeyInfo {
        key,
        state,
        index: known.index,
        created_ms: known.time,
        until_ms: known.expires,
        secret: known.wrapped.as_ref().map(|wrapped| SecretId(wrapped.secret).to_string()),
    }
}
