//! Seals sessions: `Sessions`, made by `Node::sessions`, and their `Sealer`.

use super::cookie::Cookie;
use super::error::{SealError, SessionError};
use super::open::{Opened, Opener};
use super::options::SessionOptions;
use super::ring::{Lookup, Ring};
use super::token::{self, Context, Inside, Sealed, TOKEN_BYTES_MAX};
use crate::StateMachine;
use crate::cluster::digest;
use crate::cluster::error::Error;
use crate::config::edges::Entropy;
use crate::node::Node;
use crate::state::system::epochs::{REVOKED_SUBJECTS_MAX, Reply, Subject};
use crate::state::system::wrapping::{NONCE_BYTES, draw};
use crate::state::system::{self, Shared, keys};
use orion::hazardous::aead::xchacha20poly1305::SecretKey;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Sessions that clients keep, sealed. Every member can open and replace them without a lookup.
/// Made by [`Node::sessions`].
pub struct Sessions<S: StateMachine> {
    node: Node<S>,
    sealing: Arc<Sealing>,
}

impl<S: StateMachine> Clone for Sessions<S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), sealing: Arc::clone(&self.sealing) }
    }
}

/// Identifies an opened session. Revoking it also revokes its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub(crate) key: u32,
    /// Metadata sealed with the state.
    pub inside: Inside,
}

/// State for sealing and opening.
pub struct Sealing {
    pub(crate) system: Arc<Shared>,
    pub(crate) ring: Ring,
    pub(crate) context: Context,
    /// How the token is written into a cookie.
    pub cookie: Cookie,
    /// Dummy key for unknown key numbers, so that refusing them takes as long.
    pub(crate) dummy_key: Arc<SecretKey>,
    life_s: u32,
    entropy: Arc<dyn Entropy>,
    pub(crate) refused: AtomicU64,
}

impl Sealing {
    /// The hash of a subject's name.
    pub fn subject(&self, subject: &[u8]) -> Subject {
        subject_of(self.system.name(), subject)
    }

    /// The subject with its current epoch, for a session that begins now.
    pub fn of(&self, subject: Subject) -> Sealed {
        let epoch = self.system.look(|state, _| state.epochs.of(subject));
        Sealed { subject: subject.0, epoch }
    }

    /// A session that begins now.
    pub fn begin(&self, subject: Option<Sealed>) -> Inside {
        Inside { issued: self.system.believed_now().0, life_s: self.life_s, subject }
    }

    /// How long a session lives, in seconds.
    pub fn life_s(&self) -> u64 {
        self.life_s.into()
    }

    /// How many seconds a session is still valid.
    pub fn left_s(&self, inside: &Inside) -> u64 {
        inside.expires().saturating_sub(self.system.believed_now().0).div_ceil(1000)
    }

    /// Whether a session was revoked since it was opened, as far as this member knows. If it has
    /// expired and belongs to a subject, it counts as revoked, because its revocation may have been
    /// forgotten.
    pub fn is_revoked(&self, Origin { key, inside }: &Origin) -> bool {
        let now = self.system.believed_now().0;
        let later = |sealed: Sealed| {
            inside.expires() <= now || self.of(Subject(sealed.subject)).epoch > sealed.epoch
        };
        inside.subject.is_some_and(later) || matches!(self.ring.find(*key), Lookup::Gone)
    }
}

fn subject_of(cluster: &str, subject: &[u8]) -> Subject {
    let hash = digest::of(&[b"holm subject", cluster.as_bytes(), subject]);
    Subject(hash[..8].try_into().expect("the hash has 32 bytes"))
}

/// Seals sessions. Clones share their state.
#[derive(Clone)]
pub struct Sealer(pub(crate) Arc<Sealing>);

impl Sealer {
    /// For `holm`'s session layer.
    #[doc(hidden)]
    #[must_use]
    pub fn sealing(&self) -> &Sealing {
        &self.0
    }
}

impl<S: StateMachine> Node<S> {
    /// Sessions with these options.
    ///
    /// The cluster makes its keys by the options of the latest call. On the first call the leader
    /// makes a key. The call returns once this member can use the active key. If it lacks that
    /// key's secret, it returns after [`Config::request_timeout`](crate::Config::request_timeout),
    /// and sealing fails for now.
    ///
    /// # Errors
    /// An option out of bounds, [`SessionError::NoSecret`], or any error of
    /// [`propose`](Self::propose).
    pub async fn sessions(&self, options: SessionOptions) -> Result<Sessions<S>, SessionError> {
        options.check()?;
        if self.system.secrets().is_none() {
            return Err(SessionError::NoSecret);
        }
        let policy = options.policy();
        if self.system.look(|state, _| state.keys.policy()) != Some(policy) {
            self.propose_system(&system::Command::Key(keys::Command::SetPolicy(policy))).await?;
        }
        let ring = Ring::new(Arc::clone(&self.system));
        let usable = |state: &system::State| {
            let (key, known) = state.keys.active()?;
            known.wrapped.as_ref().filter(|wrapped| ring.unwraps(key, wrapped)).map(|_| ())
        };
        if let Err(error) = self.until_system(usable).await
            && self.system.look(|state, _| state.keys.active().is_none())
        {
            return Err(error.into());
        }
        let dummy_key = SecretKey::try_from(&[0; 32][..]).expect("a length that ChaCha20 has");
        let sealing = Sealing {
            system: Arc::clone(&self.system),
            ring,
            // The cluster's id is final: the entry that added the key is applied here.
            context: Context::new(&options.purpose, &options.name, self.system.cluster()),
            cookie: Cookie::new(&options),
            dummy_key: Arc::new(dummy_key),
            life_s: u32::try_from(options.life.as_secs()).expect("its bound is checked"),
            entropy: Arc::clone(&self.entropy),
            refused: AtomicU64::new(0),
        };
        Ok(Sessions { node: self.clone(), sealing: Arc::new(sealing) })
    }

    /// Revokes all sessions of this subject: "log out everywhere". Each member refuses them once it
    /// has applied the revocation. Dropping the future does not undo it.
    ///
    /// # Errors
    /// [`SessionError::SubjectsFull`], or any error of [`propose`](Self::propose).
    pub async fn revoke_sessions(&self, subject: &[u8]) -> Result<(), SessionError> {
        let command = system::Command::Revoke(subject_of(self.system.name(), subject));
        match self.propose_system(&command).await?.reply {
            system::Reply::Revoke(Reply::Revoked) => Ok(()),
            system::Reply::Revoke(Reply::Full) => {
                Err(SessionError::SubjectsFull { limit: REVOKED_SUBJECTS_MAX })
            }
            other => unreachable!("a revocation is not answered by {other:?}"),
        }
    }

    /// Waits until `look` finds something in the system state of this member.
    pub(crate) async fn until_system<R>(
        &self,
        look: impl Fn(&system::State) -> Option<R>,
    ) -> Result<R, Error> {
        let wait = crate::node::Wait::new(self.request_timeout());
        let found = wait.within(self.system.until(|state, _| look(state))).await;
        found.ok_or_else(|| wait.unavailable())
    }
}

impl<S: StateMachine> Sessions<S> {
    /// Seals sessions.
    #[must_use]
    pub fn sealer(&self) -> Sealer {
        Sealer(Arc::clone(&self.sealing))
    }

    /// Opens sessions.
    #[must_use]
    pub fn opener(&self) -> Opener<S> {
        Opener::new(self.node.clone(), Arc::clone(&self.sealing))
    }

    #[cfg(test)]
    pub(crate) fn sealing(&self) -> &Sealing {
        &self.sealing
    }

    /// The cookie's name with its prefix.
    #[must_use]
    pub fn cookie_name(&self) -> &str {
        &self.sealing.cookie.name
    }

    /// How many tokens were refused on this member.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.sealing.refused.load(Ordering::Relaxed)
    }
}

impl Sealer {
    /// The most bytes of a token, with its cookie's name and attributes.
    pub const TOKEN_BYTES_MAX: usize = TOKEN_BYTES_MAX;

    /// Seals a session without a subject. It is valid until it expires or its key is revoked.
    ///
    /// # Errors
    /// [`SealError`] says why it can't be sealed.
    pub fn seal<T: Serialize>(&self, state: &T) -> Result<String, SealError> {
        self.seal_with(self.0.begin(None), state)
    }

    /// Seals a subject's session, which can also be revoked by [`Node::revoke_sessions`].
    ///
    /// # Errors
    /// [`SealError`] says why it can't be sealed.
    pub fn seal_for<T: Serialize>(&self, subject: &[u8], state: &T) -> Result<String, SealError> {
        let subject = self.0.of(self.0.subject(subject));
        self.seal_with(self.0.begin(Some(subject)), state)
    }

    /// Seals an opened session again, with its present state and the active key. It expires at the
    /// same time as before, and a revocation of the old token also revokes the new one, even if
    /// this member does not know of it yet.
    ///
    /// # Errors
    /// [`SealError::Revoked`], or why it can't be sealed.
    pub fn reseal<T: Serialize>(&self, opened: &Opened<T>) -> Result<String, SealError> {
        if self.0.is_revoked(&opened.origin) {
            return Err(SealError::Revoked);
        }
        self.seal_with(opened.origin.inside, &opened.state)
    }

    #[doc(hidden)]
    pub fn seal_with<T: Serialize>(&self, inside: Inside, state: &T) -> Result<String, SealError> {
        let sealing = &*self.0;
        let (number, key) = sealing.ring.active().ok_or(SealError::NoKey)?;
        let mut nonce = [0; NONCE_BYTES];
        draw(&*sealing.entropy, &mut nonce);
        let text = token::seal((number, &*key), &sealing.context, inside, state, nonce)
            .map_err(|error| SealError::Encode(error.to_string()))?;
        let bytes = text.len() + sealing.cookie.overhead();
        if bytes > TOKEN_BYTES_MAX {
            return Err(SealError::TooLarge { bytes, limit: TOKEN_BYTES_MAX });
        }
        Ok(text)
    }
}
