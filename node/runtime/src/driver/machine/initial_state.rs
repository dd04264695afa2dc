//! Applies the log only to the initial state that the cluster began with, for a state in memory.
//!
//! A member keeps a copy of the state that it first opened with, and a later build starts from that
//! copy. A new member compares its hash with the cluster's. If they differ, it fetches the current
//! state from a peer, like a member that has lost its database.

use super::applier_handle::{ApplierHandle, Hold};
use crate::driver::context::Context;
use crate::messages::identity::{Contents, Identity};
use crate::state::applier::AnyReplica;
use crate::state::replica::ReplicaError;
use crate::storage::identity;
use crate::storage::initial_state::{FILE, InitialState};
use crate::storage::member_files::Update;
use holm_raft_core::{MemberId, NodeId, bug};
use holm_wal::Disk;
use std::io;

/// The member's copy of its initial state, and the place of that copy.
pub(crate) struct StoredCopy<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) me: MemberId,
    pub(crate) state: Option<InitialState>,
}

impl StoredCopy<'_> {
    /// Removes a copy on which the log does not depend.
    pub(super) fn discard(&mut self) -> Result<(), ReplicaError> {
        match self.state.take() {
            Some(_) => InitialState::remove(self.disk).map_err(|error| write_error(FILE, &error)),
            None => Ok(()),
        }
    }

    /// Gives `replica` the stored state in place of the `given` one, or else stores that, unless it
    /// differs from the `expected` one. Returns the state that the replica then has, and whether a
    /// full disk has prevented its copy.
    pub(super) fn reconcile(
        &self,
        replica: &mut dyn AnyReplica,
        given: Contents,
        expected: Option<u64>,
    ) -> Result<(Contents, bool), ReplicaError> {
        let Some(stored) = &self.state else {
            let is_expected = expected.is_none_or(|expected| expected == given.hash);
            return Ok((given, is_expected && !self.save(replica, given)?));
        };
        bug!(EditedInitialStateUsed => return Ok((stored.contents, false)));

        if stored.contents.hash != given.hash {
            replica.replace_initial(&stored.snapshot)?;
        }
        Ok((stored.contents, false))
    }

    /// Returns `false` if the disk is full.
    fn save(&self, replica: &dyn AnyReplica, contents: Contents) -> Result<bool, ReplicaError> {
        let state = InitialState { contents, snapshot: replica.copy_initial()? };
        state.save(self.disk, self.me).map_err(|error| write_error(FILE, &error))
    }
}

pub(super) fn write_error(file: &str, error: &io::Error) -> ReplicaError {
    ReplicaError::Mismatch(format!("the file `{file}` can't be written: {error}; check the disk"))
}

/// An initial state that has yet to be compared with the cluster's.
pub(super) struct UncheckedState {
    hash: u64,
    /// Whether the storage has neither a copy nor a hash, so that a restart might bring another
    /// state unnoticed.
    needs_record: bool,
    /// The cluster's initial state as recorded, once a peer has differed. It is `UNHASHABLE` while
    /// the copy is missing, or only peers differ that have not applied the log.
    recorded: Option<Contents>,
}

impl UncheckedState {
    pub(super) const fn new(hash: u64, needs_record: bool) -> Self {
        Self { hash, needs_record, recorded: None }
    }

    /// Whether the member may take entries from `peer`. A restart trusts a log with entries, so
    /// that it needs no peer, unless the storage has recorded a possible difference.
    pub(super) fn admits(&self, cx: &Context, peer: NodeId) -> bool {
        let differs = cx.capabilities.identity(peer).is_some_and(|peer| self.differs_from(peer));
        !(differs || self.needs_record) || self.is_difference_saved(cx)
    }

    /// Compares the state with the cluster's once a leader is known, and lets the applier use it or
    /// wait for a copy. Returns whether the decision is made.
    pub(super) fn decide(
        &mut self,
        cx: &Context,
        own: &mut Identity,
        applier: &mut ApplierHandle,
    ) -> bool {
        let peers = || cx.capabilities.matching_identities();
        let established = peers().find(|peer| peer.is_established && peer.initial.is_some());

        // After a restart, a witness may elect this member while no peer can be asked.
        let record = match established.filter(|peer| self.differs_from(peer)) {
            Some(peer) => peer.initial,
            None if self.recorded.is_some() => self.recorded,
            None => (self.needs_record || peers().any(|peer| self.differs_from(peer)))
                .then_some(Contents::UNHASHABLE),
        };
        if record != self.recorded {
            self.recorded = record;
            cx.files.save(Update::Identity(Identity { initial: record, ..own.clone() }));
        }

        let Some(leader) = cx.raft.leader() else { return false };
        let is_leader_known = cx.is_leader() || cx.capabilities.of_peer(leader.node).is_some();
        if !is_leader_known {
            return false;
        }

        // The first leader of a new cluster defines the initial state. A recorded one still counts
        // if the peer that stated it has disconnected.
        let reference = established.or(cx.capabilities.identity(leader.node));
        let stated = reference.filter(|peer| self.differs_from(peer)).and_then(|peer| peer.initial);
        match stated.or(self.recorded.filter(|recorded| *recorded != Contents::UNHASHABLE)) {
            Some(_) if !self.is_difference_saved(cx) => return false,
            Some(initial) => {
                log_difference();
                own.initial = Some(initial);
                applier.set_hold(Some(Hold::Lost));
            }
            None => applier.set_hold(None),
        }
        true
    }

    /// A peer that states no hash could not supply a copy either.
    fn differs_from(&self, peer: &Identity) -> bool {
        bug!(InitialStateNotCompared => return false);
        peer.initial.is_some_and(|initial| initial.hash != self.hash)
    }

    fn is_difference_saved(&self, cx: &Context) -> bool {
        self.recorded.is_some() && cx.files.is_saved(identity::FILE)
    }
}

pub(super) fn log_difference() {
    tracing::info!("the cluster began with another initial state; fetching its current state");
}
