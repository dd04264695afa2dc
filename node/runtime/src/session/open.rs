//! [`Opener`], which decrypts and validates the session tokens that clients present.

use super::error::Refused;
use super::key_cache::{KeyUse, Lookup};
use super::seal::{SessionShared, TokenOrigin};
use super::token::{SubjectStamp, Token, TokenMetadata};
use crate::StateMachine;
use crate::config::metrics::CredentialKind;
use crate::driver::DriverRequest;
use crate::handle::Node;
use crate::state::system::epochs::Subject;
use crate::state::system::expired_tokens::DatedToken;
use holm_raft_core::bug;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

/// For this long after its start, a member that is cut off expects to find a leader.
const FIRST_ELECTION_MS: u64 = 10_000;

/// Decrypts and validates session tokens. Created by [`Sessions::opener`](super::Sessions::opener).
/// Clones share their state.
///
/// A member that has had no contact to a quorum for the
/// [`isolation_limit`](super::SessionOptions::isolation_limit) is *cut off*. It may have missed a
/// revocation, so it opens only the tokens that it has issued since, until it has contact again.
///
/// A member's estimate of the log time can go back during a catch-up, after a restart, or at the
/// end of an outage. A token that the member has refused as expired stays refused nevertheless. The
/// member saves a refusal within about a second. Until its log has passed their expiry, it
/// remembers all tokens from before it was cut off from the leader, and up to 1,024 others.
pub struct Opener<S: StateMachine> {
    node: Node<S>,
    shared: Arc<SessionShared>,
    catch_ups: Arc<CatchUps>,
}

impl<S: StateMachine> fmt::Debug for Opener<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opener").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Batches the linearizable reads (catch-ups) that this member performs when it cannot validate a
/// token from its local state. One catch-up runs at a time and serves all tokens that arrived
/// before it started. A caller therefore waits for at most two catch-ups, even if other clients
/// send tokens with forged key numbers.
#[derive(Default)]
struct CatchUps {
    /// The number of catch-ups that have started.
    started: AtomicU64,
    last: tokio::sync::Mutex<CatchUp>,
}

/// The most recently finished catch-up.
#[derive(Default)]
struct CatchUp {
    number: u64,
    succeeded: bool,
}

impl<S: StateMachine> Clone for Opener<S> {
    fn clone(&self) -> Self {
        let catch_ups = Arc::clone(&self.catch_ups);
        Self { node: self.node.clone(), shared: Arc::clone(&self.shared), catch_ups }
    }
}

/// A session that was decrypted from a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened<T> {
    /// The application's session state.
    pub state: T,
    /// The remaining lifetime of the session, in milliseconds of log time.
    pub left_ms: u64,
    #[doc(hidden)]
    pub origin: TokenOrigin,
    key_use: KeyUse,
}

impl<T> Opened<T> {
    /// Returns whether the token's key has been replaced. If so, call
    /// [`Sealer::reseal`](super::Sealer::reseal) before the key's grace period ends.
    #[must_use]
    pub const fn needs_reseal(&self) -> bool {
        matches!(self.key_use, KeyUse::OpenOnly)
    }
}

/// The reason why a token could not be opened from the local state.
enum OpenFailure {
    /// This member cannot validate the token yet, because its state is older than that of the
    /// member that sealed the token, or older than its own state before a restart.
    Behind,
    /// The token may have been revoked while this member had no contact.
    CutOff,
    Invalid,
}

impl<S: StateMachine> Opener<S> {
    pub(crate) fn new(node: Node<S>, shared: Arc<SessionShared>) -> Self {
        Self { node, shared, catch_ups: Arc::default() }
    }

    /// Opens a token that any member has sealed, normally from the local state alone.
    ///
    /// A token opens only as the type that was sealed: the names of the types, fields and variants
    /// in its state must be the same, in the same positions.
    ///
    /// The method first catches up with the leader only if this member may be behind: if the member
    /// does not know the token's key, has not applied a revocation that preceded the token, or has
    /// restarted with an unconfirmed revocation of the token in its log. Because of the last case,
    /// a restart cannot make this member accept a token that it has already refused as revoked.
    /// A member that is cut off tries that once, if it knows a leader or has just started.
    ///
    /// # Errors
    /// [`Refused`] for every kind of failure.
    pub async fn open<T: Serialize + DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Opened<T>, Refused> {
        self.open_if_decidable(token).await?.ok_or(Refused)
    }

    /// Like [`open`](Self::open), but returns `None` if this member needs contact to a quorum to
    /// decide. Treat the client as not logged in then, but let it keep the token.
    ///
    /// # Errors
    /// [`Refused`] if the token is invalid.
    pub async fn open_if_decidable<T: Serialize + DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Option<Opened<T>>, Refused> {
        let may_catch_up = match self.try_open(token) {
            Ok(opened) => return Ok(Some(opened)),
            Err(OpenFailure::Invalid) => return Err(self.count_refusal()),
            Err(OpenFailure::Behind) => {
                bug!(UnknownKeyRefused => return Err(self.count_refusal()));
                true
            }
            Err(OpenFailure::CutOff) => self.expects_contact(),
        };

        if !(may_catch_up && self.catch_up().await) {
            self.count_refusal();
            return Ok(None);
        }
        self.try_open(token).map(Some).map_err(|_| self.count_refusal())
    }

    /// Whether a catch-up is worth the wait. If it is not, each request would wait for its timeout.
    /// The driver's own confirmations end an isolation in any case.
    fn expects_contact(&self) -> bool {
        let is_starting = self.shared.system.uptime_ms() < FIRST_ELECTION_MS;
        let has_failed = self.shared.has_catch_up_failed.load(Ordering::Relaxed);
        (is_starting || self.node.handle.has_leader()) && !has_failed
    }

    /// Waits until this member has applied all entries that were committed before the call. Returns
    /// whether that has succeeded.
    async fn catch_up(&self) -> bool {
        // Concurrent callers share a catch-up (a linearizable read), but only one that started
        // after the caller's token arrived is recent enough.
        let started_before_arrival = self.catch_ups.started.load(Ordering::Acquire);
        let mut last = self.catch_ups.last.lock().await;
        if last.number <= started_before_arrival {
            // No catch-up has both started and finished since this token arrived, so run one.
            let number = self.catch_ups.started.fetch_add(1, Ordering::AcqRel) + 1;
            let succeeded = self.node.handle.catch_up().await.is_ok();
            self.shared.has_catch_up_failed.store(!succeeded, Ordering::Relaxed);
            *last = CatchUp { number, succeeded };
        }
        last.succeeded
    }

    /// Opens a token after a linearizable read, so that every session revoked before the call is
    /// refused. Costs a round trip to a quorum.
    ///
    /// # Errors
    /// [`Refused`] for every kind of failure, including the lack of a quorum.
    pub async fn open_linearizable<T: Serialize + DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Opened<T>, Refused> {
        self.node.handle.catch_up().await.map_err(|_| self.count_refusal())?;
        self.try_open(token).map_err(|_| self.count_refusal())
    }

    /// Opens a token from the local state alone. Refuses the token in the cases where
    /// [`open`](Self::open) would catch up with the leader.
    ///
    /// # Errors
    /// [`Refused`] for every kind of failure.
    pub fn open_local<T: Serialize + DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Opened<T>, Refused> {
        self.try_open(token).map_err(|_| self.count_refusal())
    }

    /// Decrypts a session token, and checks against the local state that the token has neither
    /// expired nor been revoked.
    fn try_open<T: Serialize + DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Opened<T>, OpenFailure> {
        let shared = &*self.shared;
        let token = Token::parse(token).ok_or(OpenFailure::Invalid)?;

        // Until the log is replayed, even the keys may be outdated.
        if shared.system.may_have_revoked(token.key, None) {
            return Err(OpenFailure::Behind);
        }
        let context = shared.context().ok_or(OpenFailure::Behind)?;

        let id = token.id();
        let number = token.key;
        let (key, key_use) = match shared.key_cache.find(number) {
            Lookup::Key(key, key_use) => (key, Some(key_use)),
            Lookup::NotYetAdded => return Err(OpenFailure::Behind),
            // Decrypt with a dummy key, so that an unknown key takes as long to refuse as an
            // altered token.
            Lookup::Unusable => (Arc::clone(&shared.dummy_key), None),
        };
        let provenance = token.provenance(&key);
        let (metadata, state) =
            token.open(&key, context, shared.supported_version).ok_or(OpenFailure::Invalid)?;
        let metadata = TokenMetadata { provenance, ..metadata };
        let mut key_use = key_use.ok_or(OpenFailure::Invalid)?;

        if let Some(stamp) = metadata.subject {
            if shared.system.may_have_revoked(number, Some(Subject(stamp.subject))) {
                return Err(OpenFailure::Behind);
            }
            self.check_not_revoked(stamp)?;
        }

        if shared.is_suspended(&metadata) {
            return Err(OpenFailure::CutOff);
        }

        let dated = DatedToken { issued: metadata.issued, expires: metadata.expires(), id };
        let Some(left_ms) = shared.system.check_expiry(dated, shared.now_for(&metadata)) else {
            // The driver saves the refusal, but that of a test cluster may sleep for a minute.
            if shared.system.has_unsaved_expiry() {
                let wake_up = DriverRequest::RefreshStatus(oneshot::channel().0);
                let _ = self.node.handle.send_request(wake_up);
            }
            return Err(OpenFailure::Invalid);
        };
        bug!(RetiringKeyNeedsNoReseal => key_use = KeyUse::SealAndOpen);
        Ok(Opened { state, left_ms, origin: TokenOrigin { key: number, metadata }, key_use })
    }

    /// Checks that the sessions of a token's subject (its user) were not revoked after the token
    /// was issued. `stamp` has the subject's epoch at that time: the log index of the subject's
    /// last revocation.
    fn check_not_revoked(&self, stamp: SubjectStamp) -> Result<(), OpenFailure> {
        self.shared.system.with_state(|state, applied| {
            let current_epoch = state.epochs.epoch_of(Subject(stamp.subject));
            if stamp.epoch > applied.index.0 {
                // The token was issued after a revocation that this member has not applied yet.
                Err(OpenFailure::Behind)
            } else if stamp.epoch < current_epoch {
                Err(OpenFailure::Invalid)
            } else {
                Ok(())
            }
        })
    }

    /// Returns the number of catch-ups that have started.
    #[cfg(test)]
    pub(super) fn catch_up_count(&self) -> u64 {
        self.catch_ups.started.load(Ordering::Acquire)
    }

    fn count_refusal(&self) -> Refused {
        self.shared.refused.fetch_add(1, Ordering::Relaxed);
        self.node.handle.metrics.record_refusal(CredentialKind::Session);
        Refused
    }
}
