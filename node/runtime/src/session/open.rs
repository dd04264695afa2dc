//! Opens sessions: `Opener` checks and decrypts the tokens that clients present.

use super::error::Refused;
use super::ring::{Lookup, Use};
use super::seal::{Origin, Sealing};
use super::token::Token;
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::config::measures::Presented;
use crate::node::Node;
use crate::node::reading::Consistency;
use crate::state::system::epochs::Subject;
use holm_raft_core::bug;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Opens sessions. Clones share their state.
pub struct Opener<S: StateMachine> {
    node: Node<S>,
    sealing: Arc<Sealing>,
    catch_ups: Arc<CatchUps>,
}

/// Catch-ups with the leader, for tokens that this member can't verify yet. One runs at a time and
/// serves all tokens that arrived before it began. So no caller waits for more than two, even if
/// others present tokens with invented keys.
#[derive(Default)]
struct CatchUps {
    begun: AtomicU64,
    last: tokio::sync::Mutex<CatchUp>,
}

/// The last question that ended.
#[derive(Default)]
struct CatchUp {
    number: u64,
    answered: bool,
}

impl<S: StateMachine> Clone for Opener<S> {
    fn clone(&self) -> Self {
        let catch_ups = Arc::clone(&self.catch_ups);
        Self { node: self.node.clone(), sealing: Arc::clone(&self.sealing), catch_ups }
    }
}

/// An opened session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened<T> {
    /// The sealed state.
    pub state: T,
    /// How long it is still valid, in milliseconds of log time.
    pub left_ms: u64,
    #[doc(hidden)]
    pub origin: Origin,
    key_use: Use,
}

impl<T> Opened<T> {
    /// Whether its key was replaced. If so, seal the session again before the key's grace ends
    /// ([`Sealer::reseal`](super::Sealer::reseal)).
    #[must_use]
    pub const fn is_to_be_resealed(&self) -> bool {
        matches!(self.key_use, Use::Opens)
    }
}

/// Why a token was not opened.
enum NotOpened {
    /// This member can't judge it yet: it knows less than the member that sealed the token, or less
    /// than before it restarted.
    Behind,
    Invalid,
}

impl<S: StateMachine> Opener<S> {
    pub(crate) fn new(node: Node<S>, sealing: Arc<Sealing>) -> Self {
        Self { node, sealing, catch_ups: Arc::default() }
    }

    /// Opens a token sealed by any member, using the locally applied state.
    ///
    /// It asks the leader first only if this member may be behind: it does not know the token's
    /// key, or a revocation from before the token was sealed, or it has restarted and not yet
    /// applied its whole log again. So a token that it once refused as revoked is never opened
    /// again.
    ///
    /// # Errors
    /// [`Refused`], whatever is wrong.
    pub async fn open<T: DeserializeOwned>(&self, token: &str) -> Result<Opened<T>, Refused> {
        match self.attempt(token) {
            Ok(opened) => return Ok(opened),
            Err(NotOpened::Invalid) => return Err(self.refuse()),
            Err(NotOpened::Behind) => bug!(UnknownKeyRefused => return Err(self.refuse())),
        }
        let arrived = self.catch_ups.begun.load(Ordering::Acquire);
        let mut last = self.catch_ups.last.lock().await;
        if last.number <= arrived {
            // No catch-up has both begun and ended since this token arrived.
            let number = self.catch_ups.begun.fetch_add(1, Ordering::AcqRel) + 1;
            let answered = self.catch_up().await.is_ok();
            *last = CatchUp { number, answered };
        }
        let answered = last.answered;
        drop(last);
        if !answered {
            return Err(self.refuse());
        }
        self.attempt(token).map_err(|_| self.refuse())
    }

    /// Opens a token after a linearizable read, so a session revoked before the call is refused.
    /// This costs a round trip to a majority.
    ///
    /// # Errors
    /// [`Refused`], whatever is wrong, even if no leader with a majority answered.
    pub async fn open_linearizable<T: DeserializeOwned>(
        &self,
        token: &str,
    ) -> Result<Opened<T>, Refused> {
        self.catch_up().await.map_err(|_| self.refuse())?;
        self.attempt(token).map_err(|_| self.refuse())
    }

    /// Opens a token using the locally applied state. Refuses it where [`open`](Self::open) would
    /// ask the leader.
    ///
    /// # Errors
    /// [`Refused`], whatever is wrong.
    pub fn open_here<T: DeserializeOwned>(&self, token: &str) -> Result<Opened<T>, Refused> {
        self.attempt(token).map_err(|_| self.refuse())
    }

    fn attempt<T: DeserializeOwned>(&self, token: &str) -> Result<Opened<T>, NotOpened> {
        let sealing = &*self.sealing;
        let token = Token::read(token).ok_or(NotOpened::Invalid)?;
        if sealing.system.is_behind_itself() {
            return Err(NotOpened::Behind);
        }
        let number = token.key;
        let (key, key_use) = match sealing.ring.find(number) {
            Lookup::Key(key, key_use) => (key, Some(key_use)),
            Lookup::NotYetAdded => return Err(NotOpened::Behind),
            // Decrypt all the same, so that refusing an unknown key takes as long as refusing an
            // altered token.
            Lookup::Gone => (Arc::clone(&sealing.dummy_key), None),
        };
        let opened: Option<(_, T)> = token.open(&key, &sealing.context);
        let (Some((inside, state)), Some(key_use)) = (opened, key_use) else {
            return Err(NotOpened::Invalid);
        };
        let now = sealing.system.believed_now().0;
        let left_ms = inside.expires().saturating_sub(now);
        let subject = inside.subject.map(|sealed| (Subject(sealed.subject), sealed.epoch));
        let (current, applied) = subject.map_or((0, 0), |(subject, _)| {
            sealing.system.look(|state, last| (state.epochs.of(subject), last.index.0))
        });
        let epoch = subject.map_or(0, |(_, epoch)| epoch);
        // The epoch is a log index that this member has not applied yet.
        if epoch > applied {
            return Err(NotOpened::Behind);
        }
        if left_ms == 0 || epoch < current {
            return Err(NotOpened::Invalid);
        }
        Ok(Opened { state, left_ms, origin: Origin { key: number, inside }, key_use })
    }

    /// Waits until everything that was committed before the call is applied here.
    async fn catch_up(&self) -> Result<(), Error> {
        self.node.read_system(Consistency::Linearizable, |_, _| ()).await.map(|_| ())
    }

    /// How often the leader was asked.
    #[cfg(test)]
    pub(super) fn asked(&self) -> u64 {
        self.catch_ups.begun.load(Ordering::Acquire)
    }

    fn refuse(&self) -> Refused {
        self.sealing.refused.fetch_add(1, Ordering::Relaxed);
        self.node.measures.refused(Presented::Session);
        Refused
    }
}
