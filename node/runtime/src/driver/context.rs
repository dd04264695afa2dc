//! The state and the services that all components of the driver share: the member's identity and
//! settings, the Raft core, the transport, and the graceful shutdown.

pub(crate) mod capability_table;
pub(crate) mod file_queue;
pub(crate) mod schedule;
pub(crate) mod start_policy;
pub(crate) mod trace;
pub(crate) mod voter_health;

use crate::cluster::capabilities::NOTES;
use crate::cluster::error::Error;
use crate::cluster::member_info::epoch_of;
use crate::cluster::members::StorageKind;
use crate::cluster::problem::StateProblem;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::metrics::MetricsRecorder;
use crate::config::security::Security;
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::health::report::{SharedReport, StateReport};
use crate::messages::control::ControlMessage;
use crate::state::envelope::{self, Dedup, Envelope};
use crate::state::note::NoteWriter;
use crate::state::system::{Command, SharedState};
use crate::storage::export::Export;
use crate::storage::member_files;
use bytes::Bytes;
use capability_table::CapabilityTable;
use file_queue::FileQueue;
use holm_raft_core::{
    Announcement, Body, Boot, Configuration, EntryId, Index, Input, MemberId, Message, NodeId,
    Outbound, Raft, RequestNumber, bug, quorum,
};
use holm_transport::{KeyPair, KeyRing, Reachability, Transport};
use holm_wal::{Job, JobCallback};
use schedule::Schedule;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The number of round trips to allow for a request that involves a quorum.
const ROUND_TRIPS_PER_EXCHANGE: u64 = 4;
/// The number of syncs to allow for such a request. A write waits for the sync in progress, and its
/// own takes three if it begins a segment.
const SYNCS_PER_EXCHANGE: u64 = 4;
/// The limit up to which slow disks prolong the time for such a request, in milliseconds.
const EXCHANGE_MS_MAX: u64 = 10_000;
/// The time to allow for a graceful shutdown, in configured election timeouts.
const SHUTDOWN_TIMEOUTS: u64 = 2;
/// The steps of a successor that a write may wait for: its election, and its first commit.
const SUCCESSOR_EXCHANGES: u64 = 2;

/// The completion of a background disk job.
pub(crate) enum DiskEvent {
    Synced(io::Result<()>),
    HintSynced(io::Result<()>),
    /// The files for a write of the log were created.
    Reserved(io::Result<()>),
    SnapshotSaved(io::Result<()>),
    SnapshotVerified(io::Result<()>),
    ChunksStored(io::Result<()>),
    /// A job or a query that reports through its own channel has ended.
    TaskEnded,
    Exported(Result<Export, String>),
    ExportVerified(io::Result<()>),
    /// A full snapshot that ends at this entry has arrived from another member.
    Fetched(EntryId, Vec<Bytes>),
}

/// The shared state that the driver lends to each of its components.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) env: Environment,
    pub(crate) me: MemberId,
    /// Whether this member runs as a witness.
    pub(crate) is_witness: bool,
    /// The random id of this process lifetime. Each proposal carries the boot id, so that the
    /// member recognizes its own commands when they are applied.
    pub(crate) boot_id: Boot,
    pub(crate) raft: Raft,
    pub(crate) transport: Transport,
    /// The part of the system state that the applier shares with the driver and the handles.
    pub(crate) system: Arc<SharedState>,
    pub(crate) metrics: Arc<MetricsRecorder>,
    pub(crate) report: SharedReport,
    /// The limit that the disk's space sets on a segment, and on the log between two snapshots.
    pub(crate) log_share_bytes: u64,
    pub(crate) files: FileQueue,
    pub(crate) schedule: Schedule,
    pub(crate) capabilities: CapabilityTable,
    pub(crate) problem: Option<StateProblem>,
    /// Whether the member has another initial state, and still waits for a copy of the cluster's.
    pub(crate) awaits_state: bool,
    /// Whether the member needs the leader's snapshot, which does not fit on its disk.
    pub(crate) lacks_space: bool,
    pub(crate) disk_events: mpsc::UnboundedSender<DiskEvent>,
    last_request_number: u64,
    /// The graceful shutdown in progress, if any.
    shutdown: Option<Shutdown>,
}

/// The parts from which a `Context` is built at startup.
pub(crate) struct ContextParts {
    pub(crate) capabilities: CapabilityTable,
    pub(crate) config: Config,
    pub(crate) env: Environment,
    pub(crate) me: MemberId,
    pub(crate) boot_id: Boot,
    pub(crate) raft: Raft,
    pub(crate) transport: Transport,
    pub(crate) system: Arc<SharedState>,
    pub(crate) metrics: Arc<MetricsRecorder>,
}

/// Wakes the driver when it is dropped, so that no component has to poll a background task.
pub(crate) struct WakeOnDrop(mpsc::UnboundedSender<DiskEvent>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        // The send fails only if the driver has stopped.
        let _ = self.0.send(DiskEvent::TaskEnded);
    }
}

/// A graceful shutdown that waits for the leadership transfer and for pending requests.
struct Shutdown {
    stop: Stop,
    /// The tick at which the member stops even if it is still waiting.
    deadline: u64,
    /// The last index before the clock entry that this member has proposed for its stop, if any.
    clock_entry_after: Option<Index>,
}

/// The purpose for which a member uses its cluster secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecretsUse {
    /// Links are encrypted, so the secrets authenticate handshakes and protect session keys.
    Links,
    /// Links are insecure, so the secrets only protect session keys.
    SessionKeys,
}

impl Context {
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.leader() == Some(self.me)
    }

    /// Whether the member has formed or joined a cluster, which gives its core a configuration.
    pub(crate) fn has_cluster(&self) -> bool {
        !self.raft.configuration().is_empty()
    }

    /// The number of ticks since startup.
    pub(crate) const fn ticks(&self) -> u64 {
        self.schedule.ticks()
    }

    /// Creates the context, and the channel on which background disk jobs report their completion.
    pub(crate) fn new(parts: ContextParts) -> (Self, mpsc::UnboundedReceiver<DiskEvent>) {
        let ContextParts {
            capabilities,
            config,
            env,
            me,
            boot_id,
            raft,
            transport,
            system,
            metrics,
        } = parts;
        let (disk_events, receiver) = mpsc::unbounded_channel();

        let report = SharedReport::default();
        report.write().state = (!config.is_witness()).then(StateReport::default);

        let context = Self {
            log_share_bytes: u64::MAX,
            report,
            is_witness: config.is_witness(),
            schedule: Schedule::new(config.tick),
            config,
            env,
            me,
            boot_id,
            raft,
            transport,
            system,
            metrics,
            capabilities,
            problem: None,
            awaits_state: false,
            lacks_space: false,
            files: FileQueue::default(),
            disk_events,
            last_request_number: 0,
            shutdown: None,
        };
        (context, receiver)
    }

    /// Returns a new number for a proposal, read or membership change that is submitted to the
    /// core.
    pub(crate) const fn next_request_number(&mut self) -> RequestNumber {
        self.last_request_number += 1;
        RequestNumber(self.last_request_number)
    }

    /// Proposes an idempotent system command, for whose reply no caller waits.
    pub(crate) fn propose_system(&mut self, command: &Command) -> RequestNumber {
        let number = self.next_request_number();
        let body = envelope::Body::System(command.encode());
        let revocations = self.system.revoked_token_count();
        let dedup = Dedup::Idempotent;
        let boot = self.boot_id;
        let data = Envelope { boot, number, revocations, has_note: false, dedup, body }.encode();
        self.raft.step(Input::Propose { number, data });
        number
    }

    /// Whether this member, as the leader, may append entries with notes. Only the leader decides
    /// that, because a follower's configuration may lack a member of 0.1.6 that has joined since.
    pub(crate) fn may_append_notes(&self) -> bool {
        self.system.in_use().includes(NOTES)
            || self.capabilities.have_all_confirmed(NOTES, self.me, self.raft.configuration())
    }

    /// Returns the writer for the notes of new commands, if the leader can handle those. It removes
    /// the note of a forwarded command that it may not append.
    pub(crate) fn note_writer(&self) -> Option<NoteWriter> {
        let leader = self.raft.leader()?;
        let may_write = if leader == self.me {
            self.may_append_notes()
        } else {
            self.capabilities.of_peer(leader.node).is_some_and(|build| build.includes(NOTES))
        };

        let wall_time = || self.env.clock.wall_time();
        bug!(NoteNamesLeader => if may_write {
            return Some(NoteWriter::new(leader.node.0, wall_time()));
        });
        may_write.then(|| NoteWriter::new(self.me.node.0, wall_time()))
    }

    /// Returns the newest configuration in the log, committed or not, with its log index.
    pub(crate) fn newest_configuration(&self) -> (Index, &Configuration) {
        self.raft.configuration_at(Index(u64::MAX))
    }

    /// Returns the newest committed configuration in the log, with its log index.
    pub(crate) fn committed_configuration(&self) -> (Index, &Configuration) {
        self.raft.configuration_at(self.raft.status_summary().committed)
    }

    /// Returns the duration of the ticks since startup, which excludes pauses of the process.
    pub(crate) fn uptime_ms(&self) -> u64 {
        const MICROS_PER_MILLI: u128 = 1_000;

        let micros = self.config.tick.as_micros().saturating_mul(self.ticks().into());
        u64::try_from(micros / MICROS_PER_MILLI).unwrap_or(u64::MAX)
    }

    /// Returns the election timeout in effect, in milliseconds.
    pub(crate) fn election_timeout_ms(&self) -> u64 {
        millis(self.config.tick) * u64::from(self.raft.effective_election_ticks())
    }

    /// Returns the time in milliseconds to allow for a request that involves a quorum: four round
    /// trips, but at most the election timeout in effect, and four syncs.
    pub(crate) fn exchange_ms(&self) -> u64 {
        let round_trip_ms = self.raft.quorum_round_trip_millis();
        let links_ms =
            round_trip_ms.saturating_mul(ROUND_TRIPS_PER_EXCHANGE).min(self.election_timeout_ms());
        (links_ms + self.exchange_syncs_ms()).min(EXCHANGE_MS_MAX).max(links_ms)
    }

    /// Returns the time in milliseconds that a request may spend on the disks of a quorum, or on
    /// that of this member, which applies only durable entries.
    fn exchange_syncs_ms(&self) -> u64 {
        bug!(RequestsIgnoreDisks => return 0);
        let majority = quorum::majority(self.raft.configuration().voters().count());
        let quorum_sync_ms = self.voter_sync_times_ms().into_iter().take(majority).max();
        self.time_for_syncs_ms(quorum_sync_ms.unwrap_or(0).max(self.raft.sync_millis()))
    }

    /// Returns the time in milliseconds that a leadership transfer to any voter may spend on disks.
    pub(crate) fn transfer_syncs_ms(&self) -> u64 {
        bug!(TransferWaitIgnoresDisks => return 0);
        self.time_for_syncs_ms(self.voter_sync_times_ms().pop().unwrap_or(0))
    }

    /// Returns the known sync times of the data voters whose disks work, in ascending order. A
    /// commit waits for those voters before it relies on the witness.
    fn voter_sync_times_ms(&self) -> Vec<u64> {
        let sync_ms = |node| {
            if node == self.me.node {
                return Some(self.raft.sync_millis());
            }
            self.raft.announcement_of(node)?.sync_millis
        };

        let voters = self.raft.configuration().data_voters();
        let working = voters.filter(|node| self.raft.can_store(*node));
        let mut times: Vec<u64> = working.filter_map(sync_ms).collect();
        times.sort_unstable();
        times
    }

    /// Returns the time to allow for the syncs of one request, if each takes `sync_ms`.
    fn time_for_syncs_ms(&self, sync_ms: u64) -> u64 {
        // Syncs are measured in ticks, and even the fastest one may span a tick.
        if sync_ms <= millis(self.config.tick) {
            return 0;
        }
        sync_ms.saturating_mul(SYNCS_PER_EXCHANGE).min(EXCHANGE_MS_MAX)
    }

    /// Returns the [time for an exchange](Self::exchange_ms) in ticks, but at least `ticks_min`.
    pub(crate) fn exchange_ticks(&self, ticks_min: u64) -> u64 {
        self.exchange_ms().div_ceil(millis(self.config.tick)).max(ticks_min)
    }

    /// Whether a problem keeps the state machine from applying new entries. An outvoted member
    /// applies them, and its handle refuses only what concerns the application's state.
    pub(crate) fn is_state_blocked(&self) -> bool {
        !self.is_outvoted() && self.problem.as_ref().is_some_and(StateProblem::blocks_requests)
    }

    /// Whether the member's only problem is that a majority has another state.
    pub(crate) const fn is_outvoted(&self) -> bool {
        matches!(self.problem, Some(StateProblem::Diverged { .. }))
    }

    /// Whether a graceful shutdown is in progress.
    pub(crate) const fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Returns what this member announces to its peers: the core's timeouts and priority, and
    /// whether the member is healthy enough to lead and to follow.
    pub(crate) fn announcement(&self) -> Announcement {
        let mut announcement = self.raft.announcement();
        announcement.can_lead &= !self.is_stopping()
            && self.problem.is_none()
            && !self.awaits_state
            && !self.lacks_space;
        announcement.can_follow = self.can_follow();

        // The core knows only of a full log. Peers must count on no quorum with this disk either.
        if self.lacks_space {
            announcement.sync_millis = Some(u64::MAX);
            announcement.quorum_sync_millis = Some(u64::MAX);
        }
        announcement
    }

    /// Whether this member is healthy enough for a quorum to rely on it.
    pub(crate) fn can_follow(&self) -> bool {
        self.raft.can_store(self.me.node)
            && !self.is_stopping()
            && !self.is_state_blocked()
            && !self.awaits_state
            && !self.lacks_space
    }

    /// Reads the clock, passes the time to the Raft core, and returns the time in milliseconds.
    ///
    /// The core otherwise learns the time only on ticks, which is too coarse for the timestamps of
    /// log entries. A proposal would get a stale timestamp. A new leader would count from its last
    /// tick, and so count again an interval that the previous leader may already have counted.
    pub(crate) fn read_clock(&mut self) -> u64 {
        let now = self.env.clock.now();
        self.raft.step(Input::Clock { now });
        now
    }

    /// Sends a Raft message. If the transport refuses a forwarded proposal or read, reports that to
    /// the Raft core.
    pub(crate) fn send_message(&mut self, message: Message) {
        trace::sent(&message);
        let to = message.to;
        let request = forwarded_request(&message);

        if let Err(error) = self.transport.send(message) {
            tracing::trace!(node = self.config.node, %to, lost = %error, "message lost");
            self.report_unsent(request);
        }
    }

    /// Drops what the Raft core wants to send, and reports a forwarded proposal or read as unsent.
    pub(crate) fn withhold(&mut self, outbound: &Outbound) {
        if let Outbound::Message(message) = outbound {
            self.report_unsent(forwarded_request(message));
        }
    }

    /// A request that never left this member can safely be retried at once.
    fn report_unsent(&mut self, request: Option<RequestNumber>) {
        if let Some(number) = request {
            self.raft.step(Input::Unsent { number });
        }
    }

    /// Sends a control message on a best-effort basis. If a message is lost, its sender repeats it
    /// or times out. A witness omits the messages that the other members would refuse.
    pub(crate) fn send_control(&self, to: NodeId, message: &ControlMessage) {
        if self.is_witness && !message.is_allowed_from_witness() {
            return;
        }
        let _ = self.transport.send_control(to, message.encode());
    }

    /// Returns a callback that wraps the result of a disk job in `event` and sends it to the
    /// driver.
    pub(crate) fn disk_callback(&self, event: fn(io::Result<()>) -> DiskEvent) -> JobCallback {
        let events = self.disk_events.clone();
        Box::new(move |result| {
            // The send fails only if the driver has stopped.
            let _ = events.send(event(result));
        })
    }

    /// Returns a value for a background task to drop once it has sent its result.
    pub(crate) fn wake_on_drop(&self) -> WakeOnDrop {
        WakeOnDrop(self.disk_events.clone())
    }

    /// Starts a disk job, and returns the channel for its result. Housekeeping follows its end.
    pub(crate) fn run_disk_job(&self, job: Job) -> oneshot::Receiver<io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let wake = self.wake_on_drop();
        let report = move |result| {
            // The send fails only if the driver has stopped.
            let _ = sender.send(result);
            drop(wake);
        };

        self.env.disk.run(job, Box::new(report));
        receiver
    }

    /// Drops a value on a disk thread, because unmapping a large file is slow.
    pub(crate) fn drop_in_background(&self, value: impl Send + 'static) {
        let job = move || {
            drop(value);
            Ok(())
        };
        self.env.disk.run(Box::new(job), Box::new(drop));
    }

    /// This member's key pair, or `None` if links are insecure.
    pub(crate) const fn key_pair(&self) -> Option<&KeyPair> {
        self.config.security.key_pair()
    }

    /// Whether this member stores its log on disk or only in memory.
    pub(crate) fn storage_kind(&self) -> StorageKind {
        self.env.disk.lasts().into()
    }

    /// Whether commands and state may be sent to `member`.
    pub(crate) fn may_receive_data(&self, member: MemberId) -> bool {
        bug!(WitnessReceivesCommands => return true);
        !self.raft.configuration().is_witness(member)
    }

    /// Returns the best target for a leadership transfer among the connected voters.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let connected = self.connected_nodes();
        self.raft.best_successor(|node| connected.contains(&node))
    }

    /// Passes the cluster's epoch, which identifies the cluster's history, to the shared system
    /// state as soon as this member has its first configuration. The driver calls this method
    /// before it applies entries, so that no reader sees applied state without an epoch.
    pub(crate) fn publish_first_epoch(&self) {
        let system = &self.system;
        // `history` is `None` until the epoch has been set.
        if system.history().is_none() {
            system.set_epoch(epoch_of(self.raft.configuration()));
        }
    }

    /// Replaces the cluster secrets, and returns what they are used for. The secrets protect the
    /// keys of user sessions (`system`). With encrypted links (`Security::Sealed`), a peer must
    /// from now on also know one of the new secrets to connect. Fails if this member uses no
    /// secrets.
    pub(crate) fn change_secrets(&mut self, new_ring: KeyRing) -> Result<SecretsUse, Error> {
        if matches!(self.config.security, Security::Insecure) && self.system.secrets().is_some() {
            // Insecure links use no secrets, but session keys are still protected by them.
            self.system.set_secrets(new_ring);
            return Ok(SecretsUse::SessionKeys);
        }

        let Security::Sealed { ring, .. } = &mut self.config.security else {
            return Err(Error::Insecure);
        };
        ring.clone_from(&new_ring);
        self.system.set_secrets(new_ring.clone());
        self.transport.set_key_ring(new_ring).map_err(|_| Error::Insecure)?;
        Ok(SecretsUse::Links)
    }

    /// Starts a graceful shutdown, and a leadership transfer if this member is the leader. The
    /// member stops once the transfer has completed and all callers have a response, or after two
    /// configured election timeouts or the time for an exchange, whichever is longer, plus the
    /// successor's syncs. Within that time, it also waits for an entry after `clock_entry_after`.
    pub(crate) fn begin_shutdown(&mut self, stop: Stop, clock_entry_after: Option<Index>) {
        if self.shutdown.is_some() {
            return;
        }

        let ticks_min = u64::from(self.config.election_ticks) * SHUTDOWN_TIMEOUTS;
        let successor_ms = SUCCESSOR_EXCHANGES * self.exchange_syncs_ms();
        let successor_ticks = successor_ms.div_ceil(millis(self.config.tick));
        let timeout_ticks = self.exchange_ticks(ticks_min) + successor_ticks;
        let deadline = self.ticks() + timeout_ticks;
        self.shutdown = Some(Shutdown { stop, deadline, clock_entry_after });

        if self.is_leader()
            && let Some(to) = self.best_successor()
        {
            tracing::info!(
                node = self.config.node,
                "transferring leadership to member {to} before stopping"
            );
            self.raft.step(Input::Transfer { to });
        }
    }

    /// Returns the stop reason as an error once a graceful shutdown has nothing left to wait for or
    /// has reached its deadline. `is_drained` states that no local caller waits for a response.
    pub(crate) fn check_shutdown(&self, is_drained: bool) -> Result<(), Stop> {
        let Some(shutdown) = &self.shutdown else { return Ok(()) };
        let awaits_transfer = self.is_leader() && self.best_successor().is_some();
        let awaits_entry = shutdown.clock_entry_after.is_some_and(|index| self.awaits_entry(index));
        let awaits_file = !self.files.is_saved(member_files::ISOLATION);

        let is_waiting = awaits_transfer || awaits_entry || awaits_file || !is_drained;
        if is_waiting && !self.schedule.has_reached(shutdown.deadline) {
            return Ok(());
        }
        Err(shutdown.stop.clone())
    }

    /// Whether an entry after `index` can still become more likely to outlast this process.
    fn awaits_entry(&self, index: Index) -> bool {
        let status = self.raft.status();
        let connected = self.connected_nodes();
        if !self.is_leader() {
            let has_leader = status.leader.is_some_and(|leader| connected.contains(&leader.node));
            return has_leader && status.durable <= index;
        }

        // The next leader need not have an entry that is not committed.
        let configuration = self.raft.configuration();
        let followers = configuration.data_voters().filter(|node| connected.contains(node)).count();
        let can_commit = followers + 1 >= quorum::majority(configuration.voters().count());
        status.durable <= index || (can_commit && status.committed <= index)
    }

    /// The ids of the peers that are currently connected, directly or through relays.
    pub(crate) fn connected_nodes(&self) -> BTreeSet<NodeId> {
        let peers = self.transport.peers().into_iter();
        peers.filter(|peer| peer.reached != Reachability::Not).map(|peer| peer.node).collect()
    }
}

/// Returns the number of the proposal or read that `message` forwards to the leader.
const fn forwarded_request(message: &Message) -> Option<RequestNumber> {
    match message.body {
        Body::Propose { number, .. } | Body::Read { number, .. } => Some(number),
        _ => None,
    }
}
