//! Keeps other state machines out of the log, and checks a new database before its first entry.
//!
//! A member is *established* once it has applied the cluster's log, and then records its identity.
//! Until then it accepts Raft messages only from peers whose identity it has compared with its own.
//! A program that was started by mistake therefore gets no votes, and finds no leader to write to.
//!
//! # New databases
//!
//! The log applies to the *initial state*, which is the contents of a new database. Each member
//! records a hash of that state and the state machine's name in the file `state-machine`, and sends
//! both with its capabilities. A cluster forms only if no founder's database is larger than
//! another's.
//!
//! A later database without receipts gets no entry until it has been compared with the member's
//! record, or else with the leader's:
//!
//! - A database with the same hash applies the log.
//! - If the database is smaller, the member keeps a copy of it, and fetches a peer's database.
//! - If the database is larger, the member refuses to run.
//! - The comparison is inconclusive if the database has the same size or another `STATE_VERSION`,
//!   or if there is no record. The member keeps a copy, and fetches a peer's database.

use super::applier_handle::{ApplierHandle, Hold};
use super::initial_state::{StoredCopy, UncheckedState, log_difference, write_error};
use crate::config::Config;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::context::start_policy::UnknownDatabase;
use crate::messages::identity::{Comparison, Contents, Identity, MachineName, Mismatch};
use crate::state::applier::AnyReplica;
use crate::state::replica::ReplicaError;
use crate::state::replica::frozen::uncompressed_bytes;
use crate::storage::identity::{FILE, claim};
use crate::storage::member_files::Update;
use crate::storage::record_file;
use bytes::Bytes;
use holm_raft_core::{Index, MemberId, NodeId, Raft};
use holm_wal::{Disk, Error, Snapshot};
use std::sync::Arc;

/// The index of the first entry that a leader appends. The entry at index 1 needs no leader.
const FIRST_LEADER_INDEX: Index = Index(2);

/// The size of the types that fit into the smallest control message, beside the capabilities.
const SENT_TYPES_BYTES_MAX: usize = 56 << 10;

const UNEXPLAINED: &str = "the database has data that the cluster's log does not explain, and is \
    unchanged; to replicate it, import it into a new cluster (`holm::backup::import`), and \
    otherwise move it aside, or use `NodeBuilder::replace_unknown_database`";

/// Decides whether another program may take over the storage of an unestablished member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum History {
    Empty,
    /// The log has only the first configuration, which any program may have accepted.
    Formed,
    /// The log has entries of the recorded program, or a witness, which would elect any program.
    Bound,
}

impl History {
    /// Determines whether the log ties the storage to one state machine (`Bound`). The entry at
    /// index 1 is only the first configuration, and does so only in a cluster with a witness, which
    /// would vote for any program.
    pub(crate) fn of(raft: &Raft) -> Self {
        match (raft.status_summary().last.index.0, raft.configuration().witness()) {
            (0, _) => Self::Empty,
            (1, None) => Self::Formed,
            _ => Self::Bound,
        }
    }
}

pub(crate) struct IdentityCheck {
    pub(crate) own: Identity,
    /// The state machine as the peers get to know it.
    sent_machine: MachineName,
    /// The contents of a new database, until they are compared with the cluster's initial state.
    unchecked: Option<Contents>,
    /// The same for a state in memory.
    unchecked_memory: Option<UncheckedState>,
    policy: UnknownDatabase,
    /// Whether `own` differs from the record on disk.
    needs_save: bool,
    has_recorded_founder: bool,
    /// The initial state in the record on disk, which a restart trusts once the database is in use.
    recorded_initial: Option<Contents>,
    has_corrected_record: bool,
    /// Whether the storage had neither a record of this program nor any history at the start.
    is_unclaimed: bool,
}

impl IdentityCheck {
    /// Checks at startup that `replica`, which is not open yet, runs the state machine that the
    /// storage has `recorded`. `history` tells whether the log depends on that state machine, and
    /// `policy` what happens to a new database with data that the cluster never had.
    ///
    /// Also returns the reason, if any, why the replica's database must not get entries yet.
    pub(crate) fn open(
        replica: &mut dyn AnyReplica,
        disk: &Arc<dyn Disk>,
        mut recorded: Option<Identity>,
        history: History,
        mut copy: StoredCopy<'_>,
        snapshot: Option<&Snapshot>,
        policy: UnknownDatabase,
    ) -> Result<(Self, Option<Hold>), ReplicaError> {
        let mut own = replica.identify(disk)?;

        // Another program's record may be discarded only while the log does not depend on it.
        if let Some(other) = &recorded
            && let Err(mismatch) = other.admit(&own.machine)
        {
            if other.is_established || history == History::Bound {
                return Err(ReplicaError::Mismatch(describe_refusal(mismatch, other, &own)));
            }
            recorded = None;

            // After a crash, that program must not find this one's copy beside its own record.
            record_file::remove(&**disk, FILE).map_err(|error| write_error(FILE, &error))?;
        }
        let is_unclaimed = recorded.is_none() && history != History::Bound;
        if is_unclaimed {
            copy.discard()?;
        }

        // A member that has applied the cluster's log (is established) keeps its recorded initial
        // state, whatever the database contains now.
        let given = own.initial;
        let initial = recorded.as_ref().and_then(|recorded| recorded.initial);
        let mut needs_save = false;
        own.former_types = recorded.iter().flat_map(|it| it.types_beyond(&own.machine)).collect();
        if let Some(Identity { machine, is_established: true, .. }) = recorded {
            // A build may have another name or other types, so the record may need an update.
            needs_save = machine != own.machine;
            own.initial = initial;
            own.is_established = true;
        } else if own.machine.is_database && given.is_none() {
            // The process has ended between the database's first entry and the next record.
            own.initial = initial;
        }

        let types = own.machine.types.clone().map(|types| types.within(SENT_TYPES_BYTES_MAX));
        let mut check = Self {
            sent_machine: MachineName { types, ..own.machine.clone() },
            own,
            unchecked: None,
            unchecked_memory: None,
            policy,
            needs_save,
            has_recorded_founder: false,
            recorded_initial: initial,
            has_corrected_record: false,
            is_unclaimed,
        };
        let Some(contents) = given else { return Ok((check, None)) };
        let hold = if check.own.machine.is_database {
            check.check_against_record(replica, disk, contents, initial, snapshot)?
        } else {
            check.check_memory(replica, &copy, contents, initial, history, snapshot)?
        };
        Ok((check, hold))
    }

    /// Like [`check_against_record`](Self::check_against_record), for the `given` state in memory.
    fn check_memory(
        &mut self,
        replica: &mut dyn AnyReplica,
        copy: &StoredCopy<'_>,
        given: Contents,
        initial: Option<Contents>,
        history: History,
        snapshot: Option<&Snapshot>,
    ) -> Result<Option<Hold>, ReplicaError> {
        // Releases before 0.1.5 have recorded no hash.
        self.needs_save |= self.own.is_established && initial.is_none();
        if snapshot.is_some_and(|snapshot| uncompressed_bytes(&snapshot.data) > 0) {
            let stored = copy.state.as_ref().map(|state| state.contents);
            self.own.initial = initial.or(stored).or(Some(given));
            return Ok(None);
        }

        let known = initial.filter(|initial| *initial != Contents::UNHASHABLE);
        let expected = known.map(|initial| initial.hash);
        let (contents, lacks_copy) = copy.reconcile(replica, given, expected)?;
        if expected.is_some_and(|expected| expected != contents.hash) {
            log_difference();
            self.own.initial = known;
            return Ok(Some(Hold::Lost));
        }
        self.own.initial = Some(contents);

        let has_only_matching_entries = history == History::Bound && initial.is_none();
        if self.own.is_established || snapshot.is_some() || has_only_matching_entries {
            return Ok(None);
        }

        // A restart compares the state again if the record has any hash.
        let needs_record = lacks_copy && initial.is_none();
        self.unchecked_memory = Some(UncheckedState::new(contents.hash, needs_record));
        Ok(Some(Hold::Unchecked))
    }

    /// Compares the `contents` of a new database with `initial`, the cluster's initial state as the
    /// storage has recorded it. Returns the reason, if any, why the database must not get entries.
    fn check_against_record(
        &mut self,
        replica: &mut dyn AnyReplica,
        disk: &Arc<dyn Disk>,
        contents: Contents,
        initial: Option<Contents>,
        snapshot: Option<&Snapshot>,
    ) -> Result<Option<Hold>, ReplicaError> {
        let comparison = contents.compare(initial);
        let hold = self.hold_for(comparison).map_err(ReplicaError::Mismatch)?;

        // If the storage is inconclusive, `check_initial_state` compares with the leader later.
        let is_decided =
            hold.is_some() || (self.own.is_established && comparison == Comparison::Same);
        if !is_decided && snapshot.is_none() {
            self.own.initial = Some(contents);
            self.own.is_established = false;
            self.unchecked = Some(contents);
            return Ok(Some(Hold::Unchecked));
        }

        // Save a copy of the contents, which may be replaced and may exist nowhere else.
        if comparison != Comparison::Same {
            replica.preserve(disk, contents)?;
        }

        // Loading a snapshot replaces the database or reveals its loss, so no hold is needed. The
        // exception is a recovery before the first snapshot, which writes one without a state.
        let has_state = snapshot.is_some_and(|snapshot| uncompressed_bytes(&snapshot.data) > 0);
        if hold.is_some() || (has_state && contents.size > 0) {
            // The log was never applied to these contents, so they are not its initial state.
            self.own.initial = initial;
        }
        Ok(hold.filter(|_| !has_state))
    }

    /// Records the state machine of a new storage, before its log gets a command.
    pub(crate) fn claim_storage(
        &self,
        config: &Config,
        disk: &dyn Disk,
        me: MemberId,
    ) -> Result<(), Error> {
        if !self.is_unclaimed || config.is_witness() {
            return Ok(());
        }

        let identity = Identity { machine: self.own.machine.clone(), ..Identity::default() };
        let failure = |source| Error::Io { doing: "writing", name: FILE.into(), source };
        claim(disk, me, &identity).map_err(failure)
    }

    /// Decides from its comparison with the cluster's initial state whether a new database is used
    /// (`None`), is replaced by another member's (`Hold::Lost`), or is refused. `Unexplained` means
    /// that the database has data that the cluster never had, and `Smaller` that it lacks data.
    fn hold_for(&self, comparison: Comparison) -> Result<Option<Hold>, String> {
        match (comparison, self.policy) {
            (Comparison::Same | Comparison::Unknown, _) => Ok(None),
            (Comparison::Unexplained, UnknownDatabase::Refuse) => Err(UNEXPLAINED.into()),
            (Comparison::Unexplained | Comparison::Smaller, _) => Ok(Some(Hold::Lost)),
        }
    }

    /// Completes the response to a query for the capabilities. A witness has no identity.
    pub(crate) fn append_to(&self, cx: &Context, response: &[u8]) -> Bytes {
        if cx.is_witness {
            return [response, &[u8::from(false)]].concat().into();
        }

        let machine = self.sent_machine.clone();
        let identity = Identity { machine, former_types: Vec::new(), ..self.own };
        [response, &[u8::from(true)], &identity.encode()].concat().into()
    }

    /// Whether the Raft core may see a message from `peer`, which retransmits what is dropped. A
    /// peer with another state machine or too old a release is refused. Until this member has
    /// applied the cluster's log (is established), the peer must first have responded to the query
    /// that would reveal that. A witness has no state machine to compare.
    pub(crate) fn admits(&self, cx: &Context, peer: MemberId) -> bool {
        let is_checked = self.own.is_established
            || cx.capabilities.of_peer(peer.node).is_some()
            || cx.is_witness
            || cx.raft.configuration().is_witness(peer);
        is_checked
            && !cx.capabilities.is_refused(peer.node)
            && self.unchecked_memory.as_ref().is_none_or(|state| state.admits(cx, peer.node))
    }

    /// If this forming member has a new database, saves a summary of that database's
    /// contents, and returns `true` until the summary is durable. After a restart, the member may
    /// be elected before it can compare its database with a peer's.
    pub(crate) fn delays_formation(&mut self, cx: &Context) -> bool {
        let is_founder = self.unchecked.is_some();

        if is_founder && !self.has_recorded_founder {
            self.has_recorded_founder = true;
            self.recorded_initial = self.own.initial;
            cx.files.save(Update::Identity(self.own.clone()));
        }
        is_founder && !cx.files.is_saved(FILE)
    }

    /// Whether `peer` would start a new cluster with the same data as this member. A witness would
    /// elect either of two programs, so it also rules out another state machine.
    pub(crate) fn may_form_with(&self, cx: &Context, peer: NodeId) -> bool {
        // With a witness, any two data members are compared. Without one, only a member with a new
        // database (`unchecked`) has something to compare.
        let witness = cx.config.topology.witness();
        let needs_check = match witness {
            Some(witness) => witness.id != peer.0 && !cx.is_witness,
            None => self.unchecked.is_some(),
        };
        if !needs_check || cx.has_cluster() {
            return true;
        }

        if cx.capabilities.mismatch(peer).is_some() {
            return witness.is_none();
        }

        // The peer's initial data is known only once the peer has stated its capabilities.
        let initial = cx.capabilities.identity(peer).and_then(|identity| identity.initial);
        let comparison = self.unchecked.map(|contents| contents.compare(initial));
        cx.capabilities.of_peer(peer).is_some()
            && !matches!(comparison, Some(Comparison::Smaller | Comparison::Unexplained))
    }

    /// Compares a new state with the data that the cluster started with, as soon as a leader is
    /// known. The state is then used, replaced, or refused with an error. Returns `true` only
    /// from the call that makes this decision.
    pub(crate) fn check_initial_state(
        &mut self,
        cx: &Context,
        is_forming: bool,
        applier: &mut ApplierHandle,
    ) -> Result<bool, Stop> {
        if self.unchecked_memory.take_if(|state| state.decide(cx, &mut self.own, applier)).is_some()
        {
            return Ok(true);
        }
        let Some(contents) = self.unchecked else { return Ok(false) };

        // An established peer has applied the cluster's log, so it knows the initial state.
        let peers = || cx.capabilities.matching_identities();
        let established = peers().find(|peer| peer.is_established);

        // Refuse to start a cluster with data that a peer lacks. The first leader checks again,
        // because its database may have been exchanged between the formation and its election.
        let is_first_leader = cx.is_leader() && established.is_none();
        let lacks_data =
            |peer: &Identity| contents.compare(peer.initial) == Comparison::Unexplained;
        if (is_forming || is_first_leader) && peers().any(lacks_data) {
            return Err(Stop::Refused(UNEXPLAINED.into()));
        }

        let reference = match cx.raft.leader() {
            // The first leader of a new cluster defines the initial state.
            _ if cx.is_leader() => established.or(Some(&self.own)),
            Some(leader) if cx.capabilities.of_peer(leader.node).is_some() => {
                cx.capabilities.identity(leader.node).or(established)
            }
            _ => return Ok(false),
        };

        // A leader that has lost its record states nothing until it has learned from a peer.
        let stated = || agreed_initial_state(peers());
        let initial = reference.and_then(|identity| identity.initial.or_else(stated));
        let comparison = contents.compare(initial);
        let hold = match comparison {
            // If the comparison is inconclusive, fetch another member's database. Without a
            // reference, no peer has one to supply.
            Comparison::Unknown if reference.is_some() => Some(Hold::Lost),
            _ => self.hold_for(comparison).map_err(Stop::Refused)?,
        };

        self.own.initial = initial;
        if self.is_correcting_record(cx) {
            return Ok(false);
        }
        applier.set_hold(hold);

        // Save a copy of contents that may exist nowhere else.
        if comparison != Comparison::Same {
            applier.preserve(contents);
        }

        self.unchecked = None;
        Ok(true)
    }

    /// Replaces a record that states another initial state than the cluster's, and returns `true`
    /// until that is durable. A record that is right or states none needs no space on the disk.
    fn is_correcting_record(&mut self, cx: &Context) -> bool {
        if self.recorded_initial.is_some() && self.recorded_initial != self.own.initial {
            self.recorded_initial = self.own.initial;
            self.has_corrected_record = true;
            cx.files.save(Update::Identity(self.own.clone()));
        }
        self.has_corrected_record && !cx.files.is_saved(FILE)
    }

    /// Keeps a copy of a database that the leader's snapshot replaces before it could be compared.
    pub(crate) fn before_install(&mut self, applier: &ApplierHandle) {
        self.unchecked_memory = None;
        if let Some(contents) = self.unchecked.take() {
            applier.preserve(contents);
        }
    }

    /// Learns the cluster's initial state from a peer, if a crash at the database's first entry has
    /// lost it. As a leader, this member could otherwise not tell new databases from foreign ones.
    fn adopt_initial_state(&mut self, cx: &Context) {
        let Identity { machine, initial: None, is_established: true, .. } = &self.own else {
            return;
        };
        if !machine.is_database {
            return;
        }

        self.own.initial = agreed_initial_state(cx.capabilities.matching_identities());
        self.needs_save |= self.own.initial.is_some();
    }

    /// Records the identity once the member is established (has applied the cluster's log), or
    /// stops a member of another program.
    pub(crate) fn advance(&mut self, cx: &Context, applier: &ApplierHandle) -> Result<(), Stop> {
        if !self.own.is_established && !cx.is_witness {
            check_against_cluster(cx)?;

            let has_applied_log = applier.applied() >= applier.read_floor().max(FIRST_LEADER_INDEX);
            if cx.raft.leader().is_some() && has_applied_log {
                self.own.is_established = true;
                self.needs_save = true;
            }
        }

        self.adopt_initial_state(cx);
        if std::mem::take(&mut self.needs_save) {
            cx.files.save(Update::Identity(self.own.clone()));
        }
        Ok(())
    }
}

/// Explains why the build `own` may not use a storage that has `recorded` another identity.
fn describe_refusal(mismatch: Mismatch, recorded: &Identity, own: &Identity) -> String {
    match mismatch {
        Mismatch::Name => format!(
            "this storage belongs to {}, but the program runs {}; start the cluster's own program, \
             or delete the file `{FILE}` if the two are compatible",
            recorded.machine, own.machine
        ),
        Mismatch::Types(edits) => format!("this build would misread the stored data: {edits}"),
    }
}

/// Stops a new member if an established peer runs another state machine.
fn check_against_cluster(cx: &Context) -> Result<(), Stop> {
    for (node, peer) in cx.capabilities.identities().filter(|(_, peer)| peer.is_established) {
        let reason = match cx.capabilities.mismatch(node) {
            None => continue,
            Some(Mismatch::Name) => format!(
                "the cluster runs {}, according to member {node}, but this program runs {}; start \
                 the cluster's own program",
                peer.machine, cx.capabilities.machine
            ),
            Some(Mismatch::Types(edits)) => {
                format!("this build would misread the data of member {node}: {edits}")
            }
        };
        return Err(Stop::Refused(reason));
    }
    Ok(())
}

/// Returns the initial state that the established `peers` state, unless they disagree. Peers that
/// have not responded yet don't count, because waiting for a lost member would never end.
fn agreed_initial_state<'a>(peers: impl Iterator<Item = &'a Identity>) -> Option<Contents> {
    let mut stated = peers.filter(|peer| peer.is_established).filter_map(|peer| peer.initial);
    stated.next().filter(|first| stated.all(|other| other == *first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_state_needs_agreement_of_established_peers() {
        let peer = |hash, is_established| Identity {
            initial: Some(Contents::in_memory(hash, 0)),
            is_established,
            ..Identity::default()
        };

        let agreeing = [peer(2, false), peer(1, true), Identity::default(), peer(1, true)];
        assert_eq!(agreed_initial_state(agreeing.iter()), agreeing[1].initial);
        assert_eq!(agreed_initial_state([peer(1, true), peer(2, true)].iter()), None);
    }
}
