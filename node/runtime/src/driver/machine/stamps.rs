//! Stores this member's stamps for the next restart, and exchanges them with the peers. A *stamp*
//! is a hash of the application's state at one entry. The built-in store has none.

use super::applier_handle::{ApplierHandle, StateKind};
use super::divergence::Divergence;
use super::stamper::Stamper;
use crate::cluster::capabilities::STAMPS;
use crate::cluster::problem::StateProblem;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::messages::control::ControlMessage;
use crate::messages::stamp::Stamp;
use crate::state::replica::stamps::{Hashed, ReplayCheck};
use holm_raft_core::{Index, NodeId, bug};
use holm_state::types::Types;
use std::collections::{BTreeMap, BTreeSet};

/// What a starting member knows for its stamps.
pub(crate) struct StampSetup {
    /// The id of this executable, or `None` for the witness and the built-in store.
    pub(crate) executable: Option<u32>,
    /// The newest stamp of the previous run, if the log or the snapshot has its entry.
    pub(crate) stored: Option<Stamp>,
    /// The types of the previous run.
    pub(crate) recorded_types: Option<Types>,
}

pub(crate) struct Stamps {
    pub(crate) stamper: Stamper,
    divergence: Divergence,
    executable: u32,
    /// A database is not rebuilt from the log, so its stamps are only for the peers.
    is_stored: bool,
    /// The entry of the newest stored stamp.
    stored_index: Index,
    /// The newest stamp that was sent on each connection.
    sent: BTreeMap<NodeId, Stamp>,
    has_logged_error: bool,
}

impl Stamps {
    /// Has the applier, which has received no entry yet, compare its replay with the stored stamp.
    pub(crate) fn new(cx: &Context, applier: &mut ApplierHandle, setup: StampSetup) -> Self {
        let is_stored = applier.state_kind() == StateKind::Memory;
        let first = setup.executable.map(|_| applier.read_floor().max(Index(1)));
        let mut stamps = Self {
            stamper: Stamper::new(first),
            divergence: Divergence::default(),
            executable: setup.executable.unwrap_or_default(),
            is_stored,
            stored_index: Index(0),
            sent: BTreeMap::new(),
            has_logged_error: false,
        };

        let stored = setup.stored.filter(|_| is_stored && first.is_some());
        if let Some(stamp) = stored
            && !stamps.is_excused(cx, &stamp, setup.recorded_types.as_ref())
            && applier.will_replay(Index(stamp.index))
        {
            let may_refuse = stamp.executable != stamps.executable;
            if may_refuse && stamp.index < applier.read_floor().0 {
                let node = cx.config.node;
                tracing::info!(node, "the replay is checked only up to entry {}", stamp.index);
            }

            let on_hashed = stamps.stamper.await_result(cx);
            applier.check_replay(ReplayCheck { stamp, may_refuse, on_hashed });
        }
        stamps
    }

    /// Whether this build accepts the executable of `stamp`, or that one's `types` accept this one.
    fn is_excused(&self, cx: &Context, stamp: &Stamp, types: Option<&Types>) -> bool {
        let own = cx.capabilities.machine.types.as_ref();
        own.is_some_and(|own| own.accepts(stamp.executable))
            || types.is_some_and(|types| types.accepts(self.executable))
    }

    /// Collects a finished stamp, starts one that is due, and sends the newest to the peers.
    pub(crate) fn advance(&mut self, cx: &Context, applier: &ApplierHandle, log: &mut LogWriter) {
        if let Some(hashed) = self.stamper.take_result()
            && let Some(stamp) = self.complete(cx, hashed)
        {
            self.divergence.add_own(stamp, &voters(cx));
            if self.is_stored {
                self.stored_index = Index(stamp.index);
                log.add_stamp(&stamp);
            }
        }

        self.stamper.needs_test = self.divergence.needs_test();
        if let Some(request) = self.stamper.start_in_pause(cx, applier.sent()) {
            applier.stamp(request);
        }

        let is_coming = self.stamper.is_running() || self.stamper.ms_until_due(cx).is_some();
        log.expect_stamp(self.is_stored && is_coming);
        self.send_newest(cx);
    }

    /// Turns a hash into a stamp. Logs the first failure.
    fn complete(&mut self, cx: &Context, hashed: Hashed) -> Option<Stamp> {
        let Hashed { index, digest, is_contradicted, .. } = hashed;
        if let Err(error) = &digest
            && !std::mem::replace(&mut self.has_logged_error, true)
        {
            let node = cx.config.node;
            tracing::warn!(node, "a divergence would go unnoticed, as hashing fails: {error}");
        }

        let executable = self.executable;
        Some(Stamp { index: index.0, digest: digest.ok()?, executable, is_contradicted })
    }

    fn send_newest(&mut self, cx: &Context) {
        let Some(stamp) = self.divergence.newest() else { return };

        // A learner's stamps count for nobody, but the voters must know when to test theirs.
        let is_voter = |node| cx.raft.configuration().voters().any(|it| it.id.node == node);
        let is_own_needed = is_voter(cx.me.node);

        // Only peers with a state machine have stated an identity.
        for (node, _) in cx.capabilities.identities() {
            let is_needed = is_own_needed || (self.stamper.needs_test && is_voter(node));
            let is_understood = cx.capabilities.of_peer(node).is_some_and(|it| it.includes(STAMPS));
            if is_needed && is_understood && self.sent.insert(node, stamp) != Some(stamp) {
                cx.send_control(node, &ControlMessage::Stamp(stamp));
            }
        }
    }

    pub(crate) fn on_stamp(&mut self, cx: &Context, from: NodeId, stamp: Stamp) {
        bug!(PeerStampsIgnored => return);
        if cx.capabilities.is_refused(from) {
            return;
        }

        let types = cx.capabilities.identity(from).and_then(|peer| peer.machine.types.as_ref());
        let is_excused = self.is_excused(cx, &stamp, types);
        self.divergence.add_of_peer(from, stamp, is_excused, &voters(cx));
    }

    /// Handles the start or the end of a connection, across which the peer may have restarted.
    pub(crate) fn on_link_changed(&mut self, peer: NodeId) {
        self.sent.remove(&peer);
        self.divergence.forget(peer);
    }

    pub(super) fn problem(&self, cx: &Context) -> Option<StateProblem> {
        self.divergence.newest()?;
        self.divergence.problem(cx.me.node, &voters(cx))
    }

    /// Whether a member that stops now should stamp the entries that it has applied.
    pub(crate) fn needs_last_stamp(&self, applier: &ApplierHandle) -> bool {
        self.is_stored && self.stamper.stamps(applier.sent()) && applier.sent() > self.stored_index
    }

    /// Durably stores the stamp of a member that has stopped.
    pub(crate) fn store_last(&mut self, cx: &Context, hashed: Hashed, log: &mut LogWriter) {
        if let Some(stamp) = self.complete(cx, hashed) {
            log.add_stamp(&stamp);
            log.close(cx, Index(stamp.index));
        }
    }
}

fn voters(cx: &Context) -> BTreeSet<NodeId> {
    cx.raft.configuration().voters().map(|voter| voter.id.node).collect()
}
