//! How a member comes to belong to a cluster, and to serve.
//!
//! [`Lifecycle`] makes all decisions. [`Startup`] passes it the events, and performs its actions.

mod formation;
pub(crate) mod initial_version;
mod intent;
mod listening;
mod mark_watcher;
pub(crate) mod phases;
pub(crate) mod restoration;

use crate::cluster::members::{IncarnationNumber, StorageKind};
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::context::start_policy::{StartMode, StartPolicy};
use crate::driver::machine::Machine;
use crate::driver::peers::negotiation;
use crate::health::description::ClusterDescription;
use crate::health::diagnosis::NO_DATA_HINT;
use crate::messages::control::ControlMessage;
use crate::storage::known_cluster;
use crate::storage::member_files::{MemberFiles, Update};
use crate::storage::open::{OpenError, OpenedStorage, is_formed};
use formation::{Announcement, READY_TICKS, Setup};
use holm_raft_core::{Index, Input, MemberId, NodeId, bug};
use holm_transport::EpochMismatch;
use holm_wal::Snapshot;
use initial_version::InitialVersion;
use intent::{Instructions, Intent};
use mark_watcher::MarkWatcher;
use phases::{Action, Event, InputKind, Lifecycle, Observations, Phase, Uptime};
use restoration::Restoration;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the storage has recorded of a member's way into its cluster.
pub(crate) struct StoredProgress {
    /// Whether the storage belongs to a cluster, even if corruption has taken its configuration.
    is_formed: bool,
    has_joined: bool,
    is_marked: bool,
    known_cluster: Option<NodeId>,
    rescued: Option<String>,
    restoration: Restoration,
    initial_version: Option<InitialVersion>,
}

impl StoredProgress {
    pub(crate) fn new(
        storage: &OpenedStorage,
        files: &MemberFiles,
        restoration: Restoration,
        initial_version: Option<InitialVersion>,
    ) -> Result<Self, OpenError> {
        Ok(Self {
            is_formed: is_formed(storage)?,
            has_joined: files.has_joined,
            is_marked: files.is_marked,
            known_cluster: files.known_cluster,
            rescued: files.rescued.clone(),
            restoration,
            initial_version,
        })
    }
}

/// Connects the lifecycle to the Raft core, the network and the disk.
pub(crate) struct Startup {
    pub(crate) lifecycle: Lifecycle,
    restoration: Restoration,
    /// `None` once the state has its initial version.
    initial_version: Option<InitialVersion>,
    /// Whether the storage belonged to a cluster at the start, and so need not be added.
    is_member: bool,
    /// The member that the marker of an existing cluster names.
    known_cluster: Option<NodeId>,
    /// Whether the storage has the mark of a new cluster, or may get it unnoticed.
    may_have_mark: bool,
    mark_watcher: MarkWatcher,
    /// The peers for whose backups a restore waits.
    unstaged: BTreeSet<NodeId>,
}

impl Startup {
    pub(crate) fn new(cx: &Context, policy: StartPolicy, stored: StoredProgress) -> Self {
        let StoredProgress {
            is_formed,
            has_joined,
            mut is_marked,
            known_cluster,
            rescued,
            restoration,
            initial_version,
        } = stored;
        bug!(MarkOverlooked => is_marked = false);

        let mode = match policy.start_mode(cx.config.start) {
            StartMode::IfNew if needs_mark(cx) && !is_marked => StartMode::OnceMarked,
            mode => mode,
        };
        let instructions = Instructions {
            mode,
            // The cluster that has admitted this storage is no reason to stop.
            join_if_formed: policy.join_if_formed || has_joined,
            backup: restoration.backup(),
        };

        // An empty cluster would hide the loss of the data, of which this may be the last copy.
        let rescued = rescued.filter(|_| !is_formed && instructions.backup.is_none());
        let intent = if is_formed || rescued.is_some() {
            Intent::Join
        } else {
            Intent::new(instructions, &setup(cx), known_cluster)
        };

        let lifecycle = Lifecycle::new(intent, initial_version.is_some());
        let mut startup = Self {
            lifecycle,
            restoration,
            initial_version,
            is_member: has_joined || is_formed,
            known_cluster,
            may_have_mark: is_marked || needs_mark(cx) && !is_formed,
            mark_watcher: MarkWatcher::default(),
            unstaged: BTreeSet::new(),
        };
        startup.observe_core(cx);
        startup.log_start(cx, rescued.as_deref());
        startup
    }

    /// Says what a member without a cluster waits for. `rescued` is the backup of its lost files.
    fn log_start(&self, cx: &Context, rescued: Option<&str>) {
        let node = cx.config.node;
        let incarnation = IncarnationNumber(cx.me.incarnation.0);
        match self.lifecycle.phase() {
            // The backup may be the last copy of the data, so an operator must decide.
            Phase::Joining if let Some(name) = rescued => tracing::warn!(
                node,
                "this member has lost its files, and forms no empty cluster; replace it through a \
                 member that has data, restore the backup {name} from its data directory, or \
                 delete that file"
            ),

            // The cluster has admitted this storage, and will call it without an operator's help.
            Phase::Unmarked | Phase::Joining | Phase::Listening | Phase::Forming
                if self.is_member =>
            {
                tracing::info!(node, %incarnation, "waiting for this member's cluster")
            }

            // Empty storage without the mark may be a lost disk.
            Phase::Unmarked => tracing::warn!(
                node,
                %incarnation,
                "this member has no data and is not marked as new, so it forms no cluster; if \
                 other members have data, run `holm members replace {node}`; {NO_DATA_HINT}"
            ),

            // The other waits belong to an ordinary first start, so they are no warnings.
            Phase::Joining => tracing::info!(
                node,
                %incarnation,
                "waiting to be added to the cluster; this member has joined none, and was not told \
                 to form one (with --bootstrap-if-empty, or `form_if_new` in a program)"
            ),
            Phase::Listening | Phase::Forming => {
                tracing::info!(node, "waiting for all members to start, to form the cluster")
            }
            Phase::Installing | Phase::AwaitingVersion | Phase::Serving => {}
        }
    }

    /// Returns how long a starting member listens before it forms a cluster alone, if it does.
    pub(crate) fn sole_founder_delay(&self, cx: &Context) -> Option<Duration> {
        let listens_alone =
            self.lifecycle.phase() == Phase::Listening && cx.config.topology.members.len() == 1;
        listens_alone.then_some(Duration::from_millis(listening::LISTEN_MS))
    }

    /// Notices the first configuration, which may also come from a leader.
    pub(crate) fn observe_core(&mut self, cx: &Context) {
        if !self.lifecycle.phase().has_cluster() && cx.has_cluster() {
            self.lifecycle.on_configured();
        }
    }

    /// Continues any wait for the initial version, and returns whether there was one.
    pub(crate) fn advance_version(&mut self, cx: &mut Context, machine: &Machine) -> bool {
        let Some(wait) = &mut self.initial_version else { return false };
        if wait.advance(cx, &machine.applier) {
            self.initial_version = None;
            self.lifecycle.on_version_reached();
        }
        true
    }

    /// Returns the first snapshot of a restored cluster when it has become durable.
    pub(crate) fn poll_restore(&mut self, machine: &mut Machine) -> Result<Option<Snapshot>, Stop> {
        self.restoration.poll(&mut machine.snapshots)
    }

    /// Continues the formation, or cleans up after it. `mismatches` are the recent handshakes that
    /// have shown a cluster.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        machine: &mut Machine,
        mismatches: &BTreeMap<NodeId, EpochMismatch>,
    ) -> Result<(), Stop> {
        self.log_unstaged_peers(cx);
        if self.lifecycle.phase().has_cluster() {
            self.restoration.remove_file(cx);
            self.remove_markers(cx);
        }
        if !self.lifecycle.handles(InputKind::Formation) {
            return Ok(());
        }

        for (&from, &mismatch) in mismatches {
            let event = if mismatch == EpochMismatch::FormedPeer {
                Event::FormedPeer
            } else {
                Event::Call(from)
            };
            self.step(cx, machine, event)?;
        }

        if self.lifecycle.phase() == Phase::Unmarked && self.mark_watcher.poll(cx) {
            tracing::info!(node = cx.config.node, "marked as new; waiting for all other members");
            self.step(cx, machine, Event::Marked)?;
        }

        cx.schedule.wake_at(cx.ticks().next_multiple_of(READY_TICKS) + 1);
        let observations = Observations {
            has_handshake: cx.transport.has_inbound_handshake(),
            is_saving: machine.identity.delays_formation(cx) || negotiation::delays_formation(cx),
            has_marker: self.known_cluster.is_some() && cx.files.is_saved(known_cluster::FILE),
        };
        self.step(cx, machine, Event::Tick(observations))
    }

    /// Removes the markers of empty storage, once the log is durable. Without its mark, a member
    /// that crashed before could not complete the formation.
    fn remove_markers(&mut self, cx: &Context) {
        let has_markers = self.may_have_mark || self.known_cluster.is_some();
        if !has_markers || cx.raft.status().durable == Index(0) {
            return;
        }

        if self.known_cluster.take().is_some() {
            cx.files.save(Update::KnownCluster(None));
        }
        if std::mem::take(&mut self.may_have_mark) {
            cx.files.save(Update::RemoveMark);
        }
    }

    /// Handles a control message of the formation.
    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context,
        machine: &Machine,
        from: MemberId,
        message: ControlMessage,
    ) -> Result<(), Stop> {
        // A peer's state machine and initial data must be acceptable, and its state version known.
        let is_acceptable = machine.identity.may_form_with(cx, from.node)
            && negotiation::may_form_with(cx, from.node);
        let announced =
            |storage, backup| Event::Announced(Announcement { member: from, storage, backup });

        let event = match message {
            ControlMessage::FormedWithoutYou => Event::FormedWithoutUs(from.node),
            _ if !is_acceptable => return Ok(()),
            ControlMessage::Ready(storage) => announced(storage, None),
            ControlMessage::Staged(fingerprint) => announced(StorageKind::Disk, Some(fingerprint)),
            ControlMessage::Formed(configuration) => Event::Formed(configuration),
            ControlMessage::Restored(origin) => Event::Restored(from.node, *origin),
            _ => unreachable!("only the messages of a formation are dispatched here"),
        };

        if let Event::Announced(announcement) = event {
            self.respond(cx, announcement);
        }
        self.step(cx, machine, event)
    }

    /// Notes the query of a cluster, unless the sender may have just formed it with this member.
    pub(crate) fn on_description(
        &mut self,
        cx: &mut Context,
        machine: &Machine,
        from: NodeId,
        cluster: &ClusterDescription,
    ) -> Result<(), Stop> {
        let is_listed = cx.config.topology.member(from.0).is_some();
        if is_listed && cluster.members.contains(&cx.config.node) {
            return Ok(());
        }
        self.step(cx, machine, Event::Call(from))
    }

    /// Tells a late founder about the cluster, once that is durable on this member.
    fn respond(&self, cx: &Context, announcement: Announcement) {
        if !self.lifecycle.phase().has_cluster() || cx.raft.status().durable == Index(0) {
            return;
        }

        let configuration = cx.raft.configuration();
        let (index, oldest) = cx.raft.configuration_at(Index(1));
        let first = (index == Index(1)).then_some(oldest);
        if let Some(response) =
            formation::respond(announcement, configuration, first, self.restoration.origin())
        {
            cx.send_control(announcement.member.node, &response);
        }
    }

    fn step(&mut self, cx: &mut Context, machine: &Machine, event: Event) -> Result<(), Stop> {
        let previous = self.lifecycle.phase();
        let now = Uptime { ticks: cx.ticks(), millis: cx.uptime_ms() };
        let action = self
            .lifecycle
            .step(&setup(cx), now, event)
            .inspect_err(|_| self.log_known_cluster(cx))?;

        if previous != Phase::Joining && self.lifecycle.phase() == Phase::Joining {
            if !self.is_member {
                let node = cx.config.node;
                let incarnation = IncarnationNumber(cx.me.incarnation.0);
                self.log_known_cluster(cx);
                tracing::info!(node, %incarnation, "the cluster exists; waiting to be added to it");
            }
            self.restoration.abandon(cx);

            // The mark may come from a copy of the first files, and the cluster may not call again.
            if self.may_have_mark {
                cx.files.save(Update::RemoveMark);
            }
        }

        action.map_or(Ok(()), |action| self.perform(cx, machine, action))
    }

    fn perform(&mut self, cx: &mut Context, machine: &Machine, action: Action) -> Result<(), Stop> {
        let node = cx.config.node;
        match action {
            Action::Announce(announcement) => {
                for peer in cx.config.topology.members.iter().filter(|peer| peer.id != node) {
                    cx.send_control(NodeId(peer.id), &announcement.message());
                }
            }
            Action::Form(configuration) => {
                if setup(cx).founder() == Some(cx.me.node) {
                    let members = configuration.members().len();
                    tracing::info!(node, members, "forming the cluster");
                }
                cx.raft.step(Input::Form(configuration));
                self.observe_core(cx);
            }

            Action::Restore(founders) => {
                let origin = self.restoration.choose_origin(cx, founders)?;
                self.restoration.install(cx, &machine.snapshots, origin);
            }
            Action::Install(origin) => self.restoration.install(cx, &machine.snapshots, origin),

            Action::RecordCaller(_) if self.known_cluster.is_some() => {}
            Action::RecordCaller(caller) => {
                self.known_cluster = Some(caller);
                cx.files.save(Update::KnownCluster(Some(caller)));
            }
        }
        Ok(())
    }

    fn log_known_cluster(&self, cx: &Context) {
        let Some(caller) = self.known_cluster else { return };
        tracing::warn!(
            node = cx.config.node,
            "not forming a second cluster, even after a restart: member {caller} has called from \
             one with this name; list the current members in the topology file, restart this \
             member, and readmit it. If that cluster is gone, restore a backup of it"
        );
    }

    /// Says once that a restore waits for a peer's backup.
    fn log_unstaged_peers(&mut self, cx: &Context) {
        let node = cx.config.node;
        let logged = std::mem::take(&mut self.unstaged);

        // A peer that has announced nothing may still be listening.
        for (peer, has_announced) in self.lifecycle.awaited_peers(&setup(cx)) {
            if has_announced && self.unstaged.insert(peer) && !logged.contains(&peer) {
                let hint = "stage it there, and restart that member";
                tracing::warn!(node, "member {peer} has not staged the backup; {hint}");
            }
        }
    }
}

/// Whether the member forms an empty cluster only with the mark. A witness can't form one without
/// data members, and a member in memory loses its storage at every restart.
fn needs_mark(cx: &Context) -> bool {
    bug!(FormsWithoutMark => return false);
    cx.config.directory.is_some() && !cx.is_witness && cx.storage_kind() == StorageKind::Disk
}

fn setup(cx: &Context) -> Setup<'_> {
    Setup {
        cluster: &cx.config.cluster,
        me: cx.me,
        storage: cx.storage_kind(),
        topology: &cx.config.topology,
        allow_memory_majority: cx.config.allow_memory_majority,
    }
}
