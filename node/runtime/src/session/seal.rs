//! [`Sessions`], the entry point for user sessions, and [`Sealer`], which creates session tokens.

use super::cookie::Cookie;
use super::error::{SealError, SessionError};
use super::key_cache::{KeyCache, Lookup};
use super::open::{Opened, Opener};
use super::options::SessionOptions;
use super::setup;
use super::token;
use super::token::{Context, Format, MILLIS_PER_SECOND, RANDOM_BYTES, TOKEN_BYTES_MAX};
use super::token::{SubjectStamp, TokenMetadata};
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::config::environment::Entropy;
use crate::handle::{Deadline, Effect, Handle, Node};
use crate::state::system;
use crate::state::system::SharedState;
use crate::state::system::epochs::{REVOKED_SUBJECTS_MAX, Reply, Subject};
use crate::state::system::wrapping::fill_random;
use holm_raft_core::bug;
use holm_state::codec::{self, Layout};
use holm_state::digest;
use holm_state::version::needed_version;
use orion::hazardous::aead::xchacha20poly1305::SecretKey;
use serde::Serialize;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use zeroize::Zeroizing;

/// User sessions that clients store as sealed (encrypted and authenticated) tokens. Any member can
/// open or replace a token without a network request. Created by [`Node::sessions`].
///
/// The state is encrypted with XChaCha20-Poly1305, and is not compressed, because its length would
/// then leak information. Every invalid token produces the same error, `Refused`. Refusing a token
/// takes the same work whether its key is revoked or its bytes were altered. The purpose, the
/// cookie's name and the cluster's id are authenticated as associated data, so a token is valid
/// only in that context.
pub struct Sessions<S: StateMachine> {
    node: Node<S>,
    shared: Arc<SessionShared>,
}

impl<S: StateMachine> fmt::Debug for Sessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").field("node", &self.node).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Clone for Sessions<S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), shared: Arc::clone(&self.shared) }
    }
}

/// The key number and metadata of the token that a session was opened from. Used to check whether
/// the session has been revoked since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenOrigin {
    pub(crate) key: u32,
    /// The token's metadata.
    pub metadata: TokenMetadata,
}

/// The state that the [`Sealer`] and the [`Opener`] of one kind of session share.
pub struct SessionShared {
    pub(crate) system: Arc<SharedState>,
    pub(crate) key_cache: KeyCache,
    options: SessionOptions,
    context: OnceLock<Context>,
    /// The cookie that carries the token.
    pub cookie: Cookie,
    /// Used to decrypt tokens with an unknown key number, so that refusing them takes as long as
    /// refusing an altered token.
    pub(crate) dummy_key: Arc<SecretKey>,
    lifetime_s: u32,
    /// The `STATE_VERSION` of this build.
    pub(super) supported_version: u32,
    entropy: Arc<dyn Entropy>,
    pub(crate) refused: AtomicU64,
    /// Whether the latest attempt of an opener to catch up has failed.
    pub(super) has_catch_up_failed: AtomicBool,
}

impl SessionShared {
    /// Returns what tokens are bound to. The cluster's id is final only once the state has a key.
    pub(crate) fn context(&self) -> Option<&Context> {
        let is_final = self.context.get().is_some()
            || self.system.with_state(|state, _| state.keys.last() > 0);
        let create =
            || Context::new(&self.options.purpose, &self.options.name, self.system.cluster());
        is_final.then(|| self.context.get_or_init(create))
    }

    /// Returns `version` if a token should name it, because it has added a field to `state`,
    /// and otherwise 0.
    fn version_to_name(&self, version: u32, state: &impl Serialize) -> u32 {
        let encode = |version| {
            let layout = Layout::new(version, self.supported_version);
            layout.run(|| postcard::to_stdvec(state).map(Zeroizing::new))
        };

        if encode(version) == encode(0) { 0 } else { version }
    }

    /// Hashes a subject's name, such as a user id.
    pub fn subject(&self, subject: &[u8]) -> Subject {
        hash_subject(self.system.name(), subject)
    }

    /// Pairs a subject (a user) with its revocation epoch, the log index of the last revocation of
    /// its sessions. A new token stores the pair, so that a later revocation can be detected.
    pub fn stamp_subject(&self, subject: Subject) -> SubjectStamp {
        let epoch = self.system.with_state(|state, _| state.epochs.epoch_of(subject));
        SubjectStamp { subject: subject.0, epoch }
    }

    /// Returns the metadata for a token that is issued now.
    pub fn new_metadata(&self, subject: Option<SubjectStamp>) -> TokenMetadata {
        // An isolated member can't know whether log time has passed. It dates the token early, and
        // adds the rest of its own measurement to the lifetime.
        let issued = self.system.capped_now().0;
        let isolation_s = self.system.now().0.saturating_sub(issued) / MILLIS_PER_SECOND;
        let mut lifetime_s = self.lifetime_s() + isolation_s;

        // The cluster forgets a subject's revocation after the grace period.
        if subject.is_some() {
            let grace_ms = self.system.with_state(|state, _| state.keys.longest_grace_ms());
            lifetime_s = lifetime_s.min(grace_ms / MILLIS_PER_SECOND);
        }
        let lifetime_s = lifetime_s.try_into().unwrap_or(u32::MAX);

        // Until a member is cut off, a new token may continue a session that was revoked elsewhere.
        // Only later tokens are certain to come from a login.
        let mut is_login = self.is_cut_off();
        bug!(RefreshedSessionOutlastsIsolation => is_login = true);
        let provenance = if is_login {
            self.system.new_cut_off_provenance()
        } else {
            self.system.new_provenance()
        };
        TokenMetadata { issued, lifetime_s, subject, provenance }
    }

    /// Whether this member has had no contact for longer than the isolation limit.
    pub(super) fn is_cut_off(&self) -> bool {
        let limit = self.options.isolation_limit;
        limit < Duration::MAX && self.system.is_cut_off(limit)
    }

    /// Whether this member must refuse a token until it has contact again.
    pub(super) fn is_suspended(&self, metadata: &TokenMetadata) -> bool {
        bug!(CutOffMemberRefusesLogins => return self.is_cut_off());
        self.is_cut_off() && !self.system.is_from_this_isolation(metadata.provenance)
    }

    /// Returns the log time by which a token expires on this member.
    pub(super) fn now_for(&self, metadata: &TokenMetadata) -> u64 {
        self.system.now_for_token(metadata.provenance, metadata.issued).0
    }

    /// Returns the lifetime of a new token, in seconds.
    pub fn lifetime_s(&self) -> u64 {
        self.lifetime_s.into()
    }

    /// Returns the remaining lifetime of a token, in seconds.
    pub fn remaining_s(&self, metadata: &TokenMetadata) -> u64 {
        metadata.expires().saturating_sub(self.now_for(metadata)).div_ceil(MILLIS_PER_SECOND)
    }

    /// Returns whether a session token's key, or the sessions of the token's subject (its user),
    /// have been revoked according to this member's applied state. An expired token with a subject
    /// counts as revoked, because the cluster may already have discarded the record of a
    /// revocation. So does a token that this member refuses because it is cut off.
    pub fn is_revoked(&self, TokenOrigin { key, metadata }: &TokenOrigin) -> bool {
        let now = self.system.now().0;
        let is_subject_revoked = |stamp: SubjectStamp| {
            metadata.expires() <= now
                || self.stamp_subject(Subject(stamp.subject)).epoch > stamp.epoch
        };
        metadata.subject.is_some_and(is_subject_revoked)
            || matches!(self.key_cache.find(*key), Lookup::Unusable)
            || self.is_suspended(metadata)
    }
}

/// Hashes the cluster's name and a subject (such as a user id) to the 8 bytes that tokens and
/// revocations store.
fn hash_subject(cluster: &str, subject: &[u8]) -> Subject {
    let hash = digest::hash_parts(&[b"holm subject", cluster.as_bytes(), subject]);
    Subject(hash[..8].try_into().expect("the hash has 32 bytes"))
}

/// Seals session state into tokens. Created by [`Sessions::sealer`]. Clones share their state.
#[derive(Clone)]
pub struct Sealer(pub(crate) Arc<SessionShared>);

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").finish_non_exhaustive()
    }
}

impl Sealer {
    /// Exposes the shared state to the axum session layer in the `holm` crate.
    #[doc(hidden)]
    #[must_use]
    pub fn shared(&self) -> &SessionShared {
        &self.0
    }
}

impl Handle {
    pub(super) fn has_leader(&self) -> bool {
        self.with_status(|status| status.leader.is_some())
    }

    /// Implements [`Node::revoke_sessions`].
    pub async fn revoke_sessions(&self, subject: &[u8]) -> Result<(), SessionError> {
        let command = system::Command::Revoke(hash_subject(self.system.name(), subject));
        match self.propose_system(&command).await?.reply {
            system::Reply::Revoke(Reply::Revoked) => Ok(()),
            system::Reply::Revoke(Reply::Full) => {
                Err(SessionError::SubjectsFull { limit: REVOKED_SUBJECTS_MAX })
            }
            other => unreachable!("unexpected reply to a revocation: {other:?}"),
        }
    }

    /// Waits until `select` returns `Some` for this member's system state (Holm's own replicated
    /// data, such as session keys). Fails after the request timeout. If `effect` says that the
    /// caller may already have changed the state, the error reports an unknown outcome.
    pub(crate) async fn wait_for_system_state<R>(
        &self,
        effect: Effect,
        select: impl Fn(&system::State) -> Option<R>,
    ) -> Result<R, Error> {
        let deadline = Deadline::new(self.default_timeout());
        let found = deadline.run(self.system.wait_for(|state, _| select(state))).await;
        found.ok_or_else(|| deadline.final_error(effect, deadline.unavailable()))
    }
}

impl<S: StateMachine> Sessions<S> {
    /// Implements [`Node::sessions`].
    pub(crate) async fn new(node: &Handle, options: SessionOptions) -> Result<Self, SessionError> {
        options.check()?;
        if node.system.secrets().is_none() {
            return Err(SessionError::NoSecret);
        }

        let key_cache = KeyCache::new(Arc::clone(&node.system));
        setup::run(node, options.policy(), &key_cache).await?;

        // Tokens with an unknown key are decrypted with this key, so that all refusals take equally
        // long.
        let dummy_key = SecretKey::try_from(&[0; 32][..]).expect("a ChaCha20 key has 32 bytes");
        let shared = SessionShared {
            system: Arc::clone(&node.system),
            key_cache,
            context: OnceLock::new(),
            cookie: Cookie::new(&options),
            dummy_key: Arc::new(dummy_key),
            lifetime_s: u32::try_from(options.life.as_secs()).expect("the lifetime was validated"),
            entropy: Arc::clone(&node.entropy),
            supported_version: node.supported_state_version(),
            refused: AtomicU64::new(0),
            has_catch_up_failed: AtomicBool::new(false),
            options,
        };

        // A member that has just started is cut off until its first confirmation, which is near if
        // there is a leader. If it fails, the next call of `open` tries again.
        if shared.is_cut_off() && node.has_leader() {
            let _ = node.catch_up().await;
        }
        Ok(Self { node: node.clone().into_node(), shared: Arc::new(shared) })
    }

    /// Returns a [`Sealer`], which creates tokens.
    #[must_use]
    pub fn sealer(&self) -> Sealer {
        Sealer(Arc::clone(&self.shared))
    }

    /// Returns an [`Opener`], which validates tokens.
    #[must_use]
    pub fn opener(&self) -> Opener<S> {
        Opener::new(self.node.clone(), Arc::clone(&self.shared))
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &SessionShared {
        &self.shared
    }

    /// Returns the cookie's name, including its prefix.
    #[must_use]
    pub fn cookie_name(&self) -> &str {
        &self.shared.cookie.name
    }

    /// Returns the number of tokens that this member has refused.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.shared.refused.load(Ordering::Relaxed)
    }
}

impl Sealer {
    /// The maximum size of a token together with its cookie's name and attributes, in bytes.
    pub const TOKEN_BYTES_MAX: usize = TOKEN_BYTES_MAX;

    /// Seals (encrypts and authenticates) `state` into a token that belongs to no particular user.
    /// The token is valid until it expires or its key is revoked.
    ///
    /// # Errors
    /// [`SealError`] if no key is available, or the state is too large, cannot be encoded, or omits
    /// a field through `skip_serializing_if`. `T` has no decoder that could check more. A state
    /// with serde's `tag`, or a variant that follows one with `skip`, is sealed but never opens.
    pub fn seal<T: Serialize>(&self, state: &T) -> Result<String, SealError> {
        self.seal_whole(self.0.new_metadata(None), state)
    }

    /// Seals `state` into a token for `subject`, such as a user id. [`Node::revoke_sessions`]
    /// revokes all tokens of a subject. The token starts a new session, as after a login. To
    /// continue a session, use [`reseal`](Self::reseal), whose token stays subject to revocations.
    ///
    /// # Errors
    /// As for [`seal`](Self::seal).
    pub fn seal_for<T: Serialize>(&self, subject: &[u8], state: &T) -> Result<String, SealError> {
        let subject = self.0.stamp_subject(self.0.subject(subject));
        bug!(SealedEpochInsteadOfState =>
            return self.seal_whole(self.0.new_metadata(Some(subject)), &subject.epoch));
        self.seal_whole(self.0.new_metadata(Some(subject)), state)
    }

    /// Seals the current state of an opened session into a new token, with the active key. The new
    /// token expires at the same time as the old token. A revocation of the sessions of the old
    /// token's subject (its user) also applies to the new token, even if this member has not
    /// applied the revocation yet.
    ///
    /// # Errors
    /// [`SealError::Revoked`], or as for [`seal`](Self::seal).
    pub fn reseal<T: Serialize>(&self, opened: &Opened<T>) -> Result<String, SealError> {
        if self.0.is_revoked(&opened.origin) {
            return Err(SealError::Revoked);
        }
        bug!(ResealExtendsSession => return self.seal(&opened.state));
        self.seal_whole(opened.origin.metadata, &opened.state)
    }

    /// Seals `state` unless it omits a field. `T` need not have a decoder that could check more.
    fn seal_whole<T: Serialize>(
        &self,
        metadata: TokenMetadata,
        state: &T,
    ) -> Result<String, SealError> {
        codec::check_nothing_omitted(state).map_err(SealError::Encode)?;
        self.seal_with(metadata, state)
    }

    /// Seals `state` and `metadata` with the active key, and checks that the token fits into a
    /// cookie.
    #[doc(hidden)]
    pub fn seal_with<T: Serialize>(
        &self,
        metadata: TokenMetadata,
        state: &T,
    ) -> Result<String, SealError> {
        let shared = &*self.0;
        let (number, key) = shared.key_cache.active().ok_or(SealError::NoKey)?;
        let context = shared.context().ok_or(SealError::NoKey)?;

        let mut random = [0; RANDOM_BYTES];
        fill_random(&*shared.entropy, &mut random);
        let nonce = token::nonce(&key, random, metadata.provenance);

        // Every member should be able to open the token. It is no part of the state, so its fields
        // need not wait for an upgrade, which a program may never request.
        let common_version = shared.system.common_version.load(Ordering::Relaxed);
        let version = shared.system.version().max(common_version);

        // A field that is set must not be dropped, so older builds refuse such a token instead.
        let version = needed_version(state, version).min(shared.supported_version);
        let state_version = shared.version_to_name(version, state);
        let has_names = !shared.system.has_older_release.load(Ordering::Relaxed);
        let format = Format { state_version, has_names };

        let text = Layout::new(state_version, shared.supported_version)
            .run(|| token::seal(number, &key, context, metadata, state, format, nonce))
            .map_err(SealError::Encode)?;

        let bytes = text.len() + shared.cookie.overhead();
        if bytes > TOKEN_BYTES_MAX {
            return Err(SealError::TooLarge { bytes, limit: TOKEN_BYTES_MAX });
        }
        Ok(text)
    }
}
