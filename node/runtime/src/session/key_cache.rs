//! `KeyCache`, which decrypts (unwraps) the session keys in the system state and caches them.
//! Plaintext keys exist only in memory.

use crate::state::system::SharedState;
use crate::state::system::keys::WrappedKey;
use crate::state::system::wrapping::KeyWrapper;
use holm_raft_core::bug;
use holm_transport::KeyRing;
use orion::hazardous::aead::xchacha20poly1305::SecretKey;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// This member's cache of plaintext session keys. Each key is unwrapped on first use.
pub(crate) struct KeyCache {
    system: Arc<SharedState>,
    unwrapped: RwLock<BTreeMap<u32, Unwrapped>>,
}

struct Unwrapped {
    /// The encrypted form that `key` was unwrapped from.
    wrapped: WrappedKey,
    key: Arc<SecretKey>,
}

/// The result of [`KeyCache::find`].
pub(crate) enum Lookup {
    /// The key and its permitted use.
    Key(Arc<SecretKey>, KeyUse),
    /// The key was revoked, its grace period has ended, or this member lacks the secret to unwrap
    /// the key.
    Unusable,
    /// The key's number is higher than that of any key that this member has applied.
    NotYetAdded,
}

/// The operations that a session key may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// The key is active, and both seals and opens tokens.
    SealAndOpen,
    /// The key is retiring, and only opens tokens.
    OpenOnly,
}

impl KeyCache {
    pub(crate) fn new(system: Arc<SharedState>) -> Self {
        Self { system, unwrapped: RwLock::default() }
    }

    /// Returns whether this member has the secret that unwraps (decrypts) the session key with the
    /// number `key`. Does not lock the system state, so the caller may hold that lock.
    pub(crate) fn can_unwrap(&self, key: u32, wrapped: &WrappedKey) -> bool {
        let secrets = self.system.secrets();
        secrets.is_some_and(|ring| self.wrapping(&ring).unwrap(key, wrapped).is_some())
    }

    fn wrapping<'a>(&self, ring: &'a KeyRing) -> KeyWrapper<'a> {
        KeyWrapper { cluster: self.system.cluster(), ring }
    }

    /// Returns the number and the plaintext of the active key, if this member can use that key.
    pub(crate) fn active(&self) -> Option<(u32, Arc<SecretKey>)> {
        let key = self.system.with_state(|state, _| state.keys.active().map(|(key, _)| key))?;
        bug!(RetiringKeyStillSeals => if let Lookup::Key(plaintext, _) = self.find(key - 1) {
            return Some((key - 1, plaintext));
        });
        match self.find(key) {
            Lookup::Key(plaintext, _) => Some((key, plaintext)),
            Lookup::Unusable | Lookup::NotYetAdded => None,
        }
    }

    /// Looks up the session key with the number `key` in the replicated state, where keys are
    /// stored wrapped (encrypted). Unwraps the key if it is not cached.
    pub(crate) fn find(&self, key: u32) -> Lookup {
        // An estimate of the log time (the leader's clock), in which keys expire.
        let now = self.system.now();

        // The closure returns `Err` with the final result, or `Ok` with a key to unwrap after the
        // state is unlocked.
        let needs_unwrap = self.system.with_state(|state, _| {
            let Some(stored) = state.keys.key(key) else {
                let is_newer = state.keys.is_newer(key);
                return Err(if is_newer { Lookup::NotYetAdded } else { Lookup::Unusable });
            };
            if stored.expires.is_some_and(|expires| now.0 >= expires) {
                return Err(Lookup::Unusable);
            }

            // A revoked key has no key material, and only the active key has no expiry.
            let wrapped = stored.wrapped.as_ref().ok_or(Lookup::Unusable)?;
            let key_use =
                if stored.expires.is_none() { KeyUse::SealAndOpen } else { KeyUse::OpenOnly };

            let unwrapped = self.unwrapped.read().unwrap_or_else(PoisonError::into_inner);
            match unwrapped.get(&key) {
                // The cached plaintext is used only if the stored key has not been re-encrypted
                // since.
                Some(cached) if cached.wrapped == *wrapped => {
                    Err(Lookup::Key(Arc::clone(&cached.key), key_use))
                }
                _ => Ok((wrapped.clone(), key_use)),
            }
        });

        match needs_unwrap {
            Err(lookup) => lookup,
            Ok((wrapped, key_use)) => self.unwrap_and_cache(key, wrapped, key_use),
        }
    }

    /// Unwraps (decrypts) a session key and adds it to the cache. Evicts cached keys that are older
    /// than all keys in the replicated state.
    fn unwrap_and_cache(&self, mut key: u32, wrapped: WrappedKey, key_use: KeyUse) -> Lookup {
        let Some(ring) = self.system.secrets() else { return Lookup::Unusable };
        bug!(KeyUnwrappedAsFirst => key = 1);
        let Some(bytes) = self.wrapping(&ring).unwrap(key, &wrapped) else {
            return Lookup::Unusable;
        };
        let secret =
            SecretKey::try_from(&bytes[..]).expect("a session key is a valid ChaCha20 key");
        let secret = Arc::new(secret);

        // Read the system state before locking the cache, because `find` takes the locks in that
        // order.
        let oldest = self.system.with_state(|state, _| state.keys.all().map(|(key, _)| key).min());
        let mut unwrapped = self.unwrapped.write().unwrap_or_else(PoisonError::into_inner);
        unwrapped.retain(|key, _| Some(*key) >= oldest);
        unwrapped.insert(key, Unwrapped { wrapped, key: Arc::clone(&secret) });
        Lookup::Key(secret, key_use)
    }
}
