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
    /// The entry of another executable's stamp, until the replay has reached that state.
    pub(crate) awaited_replay: Option<Index>,
    divergence: Divergence,
    executable: u32,
    /// A database is not rebuilt from the log, so its stamps are only for the peers.
    is_stored: bool,
    /// The newest stamp that this process has stored.
    stored: Option<Stamp>,
    problem: Option<StateProblem>,
    /// Whether the state has diverged, and no majority has confirmed it since. Its stamps must then
    /// refuse no build, or a faulty one could not be rolled back.
    is_disputed: bool,
    /// The newest stamp that was sent on each connection.
    sent: BTreeMap<NodeId, Stamp>,
    has_logged_error: bool,
}

impl Stamps {
    /// Has the applier, which has received no entry yet, compare its replay with the stored stamp.
    pub(crate) fn new(cx: &Context, applier: &ApplierHandle, setup: StampSetup) -> Self {
        let is_stored = applier.state_kind() == StateKind::Memory;
        let first = setup.executable.map(|_| applier.read_floor().max(Index(1)));
        let mut stamps = Self {
            stamper: Stamper::new(first),
            awaited_replay: None,
            divergence: Divergence::default(),
            executable: setup.executable.unwrap_or_default(),
            is_stored,
            stored: None,
            problem: None,
            is_disputed: false,
            sent: BTreeMap::new(),
            has_logged_error: false,
        };

        let stored = setup.stored.filter(|_| is_stored && first.is_some());
        stamps.is_disputed =
            stored.is_some_and(|it| it.is_contradicted && it.executable == stamps.executable);

        if let Some(stamp) = stored.filter(|stamp| !stamp.is_contradicted)
            && !stamps.is_excused(cx, &stamp, setup.recorded_types.as_ref())
            && applier.will_replay(cx, Index(stamp.index))
        {
            let may_refuse = stamp.executable != stamps.executable;
            stamps.awaited_replay = may_refuse.then_some(Index(stamp.index));
            if may_refuse && stamp.index < applier.read_floor().0 {
                let node = cx.config.node;
                let index = stamp.index;
                tracing::warn!(node, "this build's replay can be checked only up to entry {index}");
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
        }

        if let Some(stamp) = self.divergence.newest() {
            let voters = voters(cx);
            self.problem = self.divergence.problem(cx.me.node, &voters);
            self.is_disputed &= !self.divergence.is_confirmed(cx.me.node, &voters);
            self.is_disputed |= self.problem.is_some();
            self.store(stamp, log);
        }

        self.stamper.needs_test = self.divergence.needs_test();
        if let Some(request) = self.stamper.start_in_pause(cx, applier.sent()) {
            applier.stamp(request);
        }

        let is_coming = self.stamper.is_running() || self.stamper.ms_until_due(cx).is_some();
        log.expect_stamp(self.is_stored && is_coming);
        self.send_newest(cx);
    }

    /// Passes `stamp` to the log, unless that has it already.
    fn store(&mut self, stamp: Stamp, log: &mut LogWriter) {
        let stamp = Stamp { is_contradicted: self.is_disputed, ..stamp };
        if self.is_stored && self.stored.replace(stamp) != Some(stamp) {
            log.add_stamp(&stamp);
        }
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

        // A learner's stamps decide nothing, but the voters must know when to test theirs.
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

    pub(super) fn problem(&self) -> Option<StateProblem> {
        self.problem.clone()
    }

    /// Whether a member that stops now should stamp the entries that it has applied.
    pub(crate) fn needs_last_stamp(&self, applier: &ApplierHandle) -> bool {
        let is_new = self.stored.is_none_or(|stored| applier.sent().0 > stored.index);
        self.is_stored && self.stamper.stamps(applier.sent()) && is_new
    }

    /// Durably stores the stamp of a member that has stopped.
    pub(crate) fn store_last(&mut self, cx: &Context, hashed: Hashed, log: &mut LogWriter) {
        if let Some(stamp) = self.complete(cx, hashed) {
            self.store(stamp, log);
            log.close(cx, Index(stamp.index));
        }
    }
}

fn voters(cx: &Context) -> BTreeSet<NodeId> {
    cx.raft.configuration().voters().map(|voter| voter.id.node).collect()
}
