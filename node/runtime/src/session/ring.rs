//! `Ring` unwraps session keys and caches them. Plain keys exist only in memory.

use crate::state::system::Shared;
use crate::state::system::keys::Wrapped;
use crate::state::system::wrapping::Wrapping;
use holm_transport::KeyRing;
use orion::hazardous::aead::xchacha20poly1305::SecretKey;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// The session keys of this member, each unwrapped when it is first used.
pub(crate) struct Ring {
    system: Arc<Shared>,
    unwrapped: RwLock<BTreeMap<u32, Unwrapped>>,
}

struct Unwrapped {
    /// The key in wrapped form.
    wrapped: Wrapped,
    key: Arc<SecretKey>,
}

/// The result of [`Ring::find`].
pub(crate) enum Lookup {
    /// The key and its permitted use.
    Key(Arc<SecretKey>, Use),
    /// The key was revoked, its grace has ended, or this member does not have its secret.
    Gone,
    /// No such key was added yet, as far as this member knows.
    NotYetAdded,
}

/// A key's permitted use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// It is active: it seals and opens.
    Seals,
    /// It is retiring: it only opens.
    Opens,
}

impl Ring {
    pub(crate) fn new(system: Arc<Shared>) -> Self {
        Self { system, unwrapped: RwLock::default() }
    }

    /// Whether a key can be unwrapped here. This does not lock the system state.
    pub(crate) fn unwraps(&self, key: u32, wrapped: &Wrapped) -> bool {
        let secrets = self.system.secrets();
        secrets.is_some_and(|ring| self.wrapping(&ring).unwrap(key, wrapped).is_some())
    }

    fn wrapping<'a>(&self, ring: &'a KeyRing) -> Wrapping<'a> {
        Wrapping { cluster: self.system.cluster(), ring }
    }

    /// The key that seals.
    pub(crate) fn active(&self) -> Option<(u32, Arc<SecretKey>)> {
        let key = self.system.look(|state, _| state.keys.active().map(|(key, _)| key))?;
        match self.find(key) {
            Lookup::Key(bytes, _) => Some((key, bytes)),
            Lookup::Gone | Lookup::NotYetAdded => None,
        }
    }

    pub(crate) fn find(&self, key: u32) -> Lookup {
        let now = self.system.believed_now();
        let looked = self.system.look(|state, _| {
            let Some(known) = state.keys.key(key) else {
                let is_newer = state.keys.is_newer(key);
                return Err(if is_newer { Lookup::NotYetAdded } else { Lookup::Gone });
            };
            if known.expires.is_some_and(|expires| now.0 >= expires) {
                return Err(Lookup::Gone);
            }
            let wrapped = known.wrapped.as_ref().ok_or(Lookup::Gone)?;
            let key_use = if known.expires.is_none() { Use::Seals } else { Use::Opens };
            let unwrapped = self.unwrapped.read().unwrap_or_else(PoisonError::into_inner);
            match unwrapped.get(&key) {
                Some(at_hand) if at_hand.wrapped == *wrapped => {
                    Err(Lookup::Key(Arc::clone(&at_hand.key), key_use))
                }
                _ => Ok((wrapped.clone(), key_use)),
            }
        });
        match looked {
            Err(found) => found,
            Ok((wrapped, key_use)) => self.unwrap(key, wrapped, key_use),
        }
    }

    fn unwrap(&self, key: u32, wrapped: Wrapped, key_use: Use) -> Lookup {
        let Some(ring) = self.system.secrets() else { return Lookup::Gone };
        let Some(bytes) = self.wrapping(&ring).unwrap(key, &wrapped) else { return Lookup::Gone };
        let secret = SecretKey::try_from(&bytes[..]).expect("a length that ChaCha20 has");
        let secret = Arc::new(secret);
        // Read the state before locking `unwrapped`: `find` takes these locks in that order.
        let oldest = self.system.look(|state, _| state.keys.all().map(|(key, _)| key).min());
        let mut unwrapped = self.unwrapped.write().unwrap_or_else(PoisonError::into_inner);
        unwrapped.retain(|key, _| Some(*key) >= oldest);
        unwrapped.insert(key, Unwrapped { wrapped, key: Arc::clone(&secret) });
        Lookup::Key(secret, key_use)
    }
}
