//! The driver: one task that joins the core, the log, the transport and the state machine.
//!
//! It waits for something to happen, takes everything that waits (one *turn*), asks the core once
//! what to do, and does it: writes the log, sends messages, starts a sync in the background,
//! applies what is committed, answers callers. Only this task calls `Raft::handle` and
//! `Raft::ready_into`.

mod applying;
mod batching;
mod clock_marks;
mod disk;
mod formation;
mod health;
mod membership;
mod notes;
pub(crate) mod open;
mod outbound;
mod peer_access;
mod removal_check;
mod repair;
mod requests;
mod rollbacks;
pub(crate) mod room;
mod rpc;
mod shutdown;
mod snapshots;
mod tail;
mod task;
mod trace;
mod view;

pub(crate) use applying::Applying;
pub(crate) use batching::Batching;
pub(crate) use clock_marks::ClockMarks;
pub(crate) use disk::CommitNotes;
pub(crate) use formation::Formation;
pub(crate) use health::Health;
pub(crate) use membership::PendingChanges;
pub(crate) use peer_access::PeerAccess;
pub use removal_check::RemovalCheck;
pub(crate) use removal_check::stranger;
pub(crate) use requests::{Confirm, DriverRequest, Proposal, Waiting};
pub(crate) use rollbacks::Rollbacks;
#[cfg(test)]
pub(crate) use rpc::CALLS_WAITING_MAX;
pub(crate) use rpc::{CALLS_ASKED_MAX, Rpc};
pub use rpc::{CallId, Ended, IncomingCall};
pub use shutdown::Shutdown;
pub(crate) use snapshots::SnapshotTraffic;
pub(crate) use tail::Tail;
pub(crate) use trace::Traced;

use crate::cluster::member_info::{epoch_of, public_epoch};
use crate::cluster::members::IncarnationNumber;
pub use crate::cluster::note::CallFailed;
use crate::cluster::note::Overview;
use crate::cluster::placement::Placement;
use crate::cluster::status::{Role, Status};
use crate::config::Config;
use crate::config::edges::Edges;
use crate::config::measures::Measures;
use crate::config::stop::Stop;
use crate::state::applier::Report;
use crate::storage::promise::PromiseRecord;

use disk::{AfterSync, DiskEvent};
use holm_raft_core::{Body, Boot, Event, MemberId, NodeId, Raft, Ready, WriteNumber};
use holm_transport::{Inbound, Transport};
use holm_wal::Wal;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// The most inputs that one turn takes before it acts on them.
const TURN_INPUTS_MAX: usize = 1024;

pub(crate) struct Driver {
    pub(crate) config: Config,
    pub(crate) edges: Edges,
    pub(crate) me: MemberId,
    /// Identifies this start in the commands that are proposed here.
    pub(crate) boot: Boot,
    pub(crate) raft: Raft,
    /// Empty between turns: only its memory is used again.
    pub(crate) ready: Ready,
    pub(crate) wal: Wal,
    /// Notes for the next start how much of the log is committed.
    pub(crate) committed: CommitNotes,
    pub(crate) promise: PromiseRecord,
    /// The newest entries of the log, in memory.
    pub(crate) tail: Tail,
    pub(crate) snapshots: SnapshotTraffic,
    pub(crate) applying: Applying,
    /// When this member proposes something by itself.
    pub(crate) clock_marks: ClockMarks,
    pub(crate) transport: Transport,
    pub(crate) inbound: mpsc::Receiver<Inbound>,
    pub(crate) requests: mpsc::Receiver<DriverRequest>,
    /// At most one job of each kind is in flight, so this holds at most four events.
    pub(crate) disk_events: (mpsc::UnboundedSender<DiskEvent>, mpsc::UnboundedReceiver<DiskEvent>),
    /// Messages that wait until a write is durable.
    pub(crate) held: VecDeque<AfterSync>,
    pub(crate) acknowledged: WriteNumber,
    pub(crate) health: Health,
    pub(crate) waiting: Waiting,
    pub(crate) batching: Batching,
    /// Calls between members.
    pub(crate) rpc: Rpc,
    pub(crate) formation: Formation,
    /// Membership changes that are not answered yet.
    pub(crate) membership: PendingChanges,
    /// The latest overview of another leader, and who that is.
    pub(crate) overview: (NodeId, Overview),
    /// Finds members that have lost what they had acknowledged.
    pub(crate) rollbacks: Rollbacks,
    /// Which members may connect.
    pub(crate) access: PeerAccess,
    /// Whether this member was removed while it was down.
    pub(crate) removal_check: RemovalCheck,
    /// Which member each key belongs to, by the newest committed configuration.
    pub(crate) placement: watch::Sender<Placement>,
    pub(crate) status: watch::Sender<Status>,
    /// Wakes callers that wait for a leader.
    pub(crate) led: Arc<Notify>,
    /// Counts and times its work, for the metrics.
    pub(crate) measures: Arc<Measures>,
    pub(crate) ticks: u64,
    /// What was traced last.
    pub(crate) traced: Traced,
    /// Set once the member is to stop.
    pub(crate) shutdown: Option<Shutdown>,
}

/// What the driver waits for.
enum Input {
    Tick,
    /// Other tasks have run, and brought nothing new.
    Yielded,
    Request(DriverRequest),
    Inbound(Inbound),
    Disk(DiskEvent),
    /// From the state's task. `None`: the task has panicked, or the runtime is shutting down.
    Report(Option<Report>),
    /// The last handle to the node was dropped.
    Abandoned,
}

impl Driver {
    /// Runs until the node is shut down, its last handle is dropped, or something fails; returns
    /// the reason.
    pub(crate) async fn run(mut self) -> Stop {
        let stop = match self.turns().await {
            Ok(never) => match never {},
            Err(stop) => stop,
        };
        match &stop {
            Stop::Shutdown => tracing::info!(node = self.config.node, "stopped"),
            Stop::Removed(why) => tracing::warn!(node = self.config.node, why, "stopped"),
            Stop::Disk(why) | Stop::Refused(why) | Stop::Fault(why) => {
                tracing::error!(node = self.config.node, why, "stopped");
            }
        }
        self.committed.allow_more();
        self.note_commit();
        self.publish(Some(&stop));
        // Dropping their channels tells the callers.
        self.applying.stop().await;
        self.transport.shutdown().await;
        stop
    }

    async fn turns(&mut self) -> Result<std::convert::Infallible, Stop> {
        let mut ticker = tokio::time::interval_at(Instant::now(), self.config.tick);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        self.act().await?;
        self.trace_turn();
        loop {
            if self.batching.is_yielding() {
                tokio::task::yield_now().await;
            }
            let first = tokio::select! {
                biased;
                _ = ticker.tick() => Input::Tick,
                Some(event) = self.disk_events.1.recv() => Input::Disk(event),
                report = self.applying.reports.recv() => Input::Report(report),
                Some(inbound) = self.inbound.recv() => Input::Inbound(inbound),
                request = self.requests.recv() => request.map_or(Input::Abandoned, Input::Request),
                () = async {}, if self.batching.is_yielding() => Input::Yielded,
            };
            let begun = Instant::now();
            self.take(first)?;
            let others = self.take_waiting()?;
            self.propose_batch();
            self.act().await?;
            self.measures.turned(begun, 1 + others);
            self.trace_turn();
        }
    }

    /// Takes all inputs that wait already, so that one write and one sync serve them all; returns
    /// how many.
    fn take_waiting(&mut self) -> Result<usize, Stop> {
        let (mut room, mut own) = (TURN_INPUTS_MAX, 0);
        while let Ok(event) = self.disk_events.1.try_recv() {
            self.take(Input::Disk(event))?;
            own += 1;
        }
        while let Ok(report) = self.applying.reports.try_recv() {
            self.take(Input::Report(Some(report)))?;
            own += 1;
        }
        while room > 0
            && let Ok(inbound) = self.inbound.try_recv()
        {
            self.take(Input::Inbound(inbound))?;
            room -= 1;
        }
        while room > 0
            && let Ok(request) = self.requests.try_recv()
        {
            self.take(Input::Request(request))?;
            room -= 1;
        }
        Ok(own + TURN_INPUTS_MAX - room)
    }

    fn take(&mut self, input: Input) -> Result<(), Stop> {
        match input {
            Input::Tick => self.tick(),
            Input::Yielded => Ok(()),
            Input::Request(request) => self.on_request(request),
            Input::Disk(event) => self.disk_event(event),
            Input::Report(Some(report)) => self.on_report(report),
            Input::Report(None) => Err(self.applying.ended()),
            Input::Abandoned => Err(Stop::Shutdown),
            Input::Inbound(Inbound::Message(message)) if self.defers_log(&message) => Ok(()),
            Input::Inbound(Inbound::Message(message)) => {
                if let Body::Propose { .. } | Body::Voted(_) | Body::TimeoutNow = message.body {
                    self.read_clock();
                }
                self.on_message(message);
                Ok(())
            }
            Input::Inbound(Inbound::Note { from, note }) => self.on_note(from, note),
            Input::Inbound(Inbound::Up { peer }) => {
                tracing::debug!(node = self.config.node, %peer, "connected");
                self.send_members(peer.node);
                self.check_rollback(peer);
                Ok(())
            }
            Input::Inbound(Inbound::Down { peer }) => {
                tracing::debug!(node = self.config.node, %peer, "disconnected");
                self.break_calls(peer.node);
                self.stop_rollback_check(peer);
                Ok(())
            }
        }
    }

    /// Tells the core the time, and returns it. The last tick is too old for a proposal's log time,
    /// and for the start of a leadership: the previous leader may have counted that interval too.
    fn read_clock(&mut self) -> u64 {
        let now = self.edges.clock.now();
        self.raft.handle(Event::Clock { now });
        now
    }

    fn tick(&mut self) -> Result<(), Stop> {
        self.ticks += 1;
        self.batching.ticked();
        self.committed.allow_more();
        self.wal.check().map_err(|error| log_failed(&error))?;
        let now = self.edges.clock.now();
        self.hold_back_snapshots();
        self.raft.handle(Event::Tick { now });
        self.promise.tick(&self.edges.disk, &self.raft);
        if self.ticks.is_multiple_of(64) {
            self.forget_abandoned(now);
            self.forget_calls(now);
            self.forget_sent_snapshots();
        }
        if self.wal.waits_for_room() {
            self.start_sync();
        }
        self.propose_mark(now);
        self.form()?;
        self.check_disk(now);
        self.tell_overview()?;
        self.check_rollbacks();
        self.follow_configuration()?;
        self.check_removal()?;
        self.readmit_memory_members();
        self.publish(None);
        Ok(())
    }

    /// Does what the core asks, until it asks for nothing more.
    async fn act(&mut self) -> Result<(), Stop> {
        self.learn_epoch();
        let mut ready = std::mem::take(&mut self.ready);
        loop {
            self.raft.ready_into(&mut ready);
            if ready.is_empty() {
                break;
            }
            if let Some(persist) = ready.persist.take() {
                self.persist(persist).await?;
            }
            self.store_chunks(std::mem::take(&mut ready.chunks));
            for outbound in ready.send.drain(..) {
                self.send(outbound)?;
            }
            if let Some(range) = ready.committed.take() {
                self.on_committed(*range.end())?;
            }
            for (number, fate) in ready.proposals.drain(..) {
                self.on_fate(number, fate);
            }
            for (number, changed) in ready.changes.drain(..) {
                self.on_change(number, changed);
            }
            for (number, index) in ready.reads.drain(..) {
                self.on_read_index(number, index);
            }
            self.start_sync();
            self.acknowledge();
        }
        self.ready = ready;
        self.send_commits();
        if !self.raft.is_full() && !self.wal.waits_for_room() {
            self.has_room();
        }
        self.settle_changes();
        self.take_snapshot()?;
        self.publish_change();
        self.may_stop()
    }

    /// Publishes a change of the leader at once, since callers wait for it.
    fn publish_change(&mut self) {
        let leader = self.raft.leader().map(|leader| leader.node.0);
        let formed = !self.raft.configuration().is_empty();
        let known = |known: &Status| known.leader == leader && known.formed == formed;
        if !known(&self.status.borrow()) {
            self.publish(None);
        }
    }

    pub(crate) fn publish(&self, stop: Option<&Stop>) {
        let core = self.raft.status();
        let formed = !self.raft.configuration().is_empty();
        let role = match (stop, formed) {
            (Some(_), _) => "stopped",
            _ if self.raft.has_diverged() => Role::Diverged.name(),
            _ if self.raft.is_repairing() => Role::Repairing.name(),
            (None, false) => self.formation.name(),
            (None, true) => core.role,
        };
        if role != self.status.borrow().role && formed {
            self.log_role(role, &core);
        }
        let last = core.last.index.0;
        let leader = core.leader.map(|leader| leader.node.0);
        if let Some(leader) = leader
            && self.status.borrow().leader != Some(leader)
        {
            self.measures.leader_changed();
            tracing::info!(node = self.config.node, term = core.term.0, "member {leader} leads");
        }
        self.measures.dropped(core.dropped);
        let status = Status {
            cluster: self.config.cluster.clone(),
            node: self.config.node,
            incarnation: IncarnationNumber(self.me.incarnation.0),
            formed,
            role: role.into(),
            term: core.term.0,
            leader,
            commit: core.committed.0,
            applied: self.applying.applied.0,
            last,
            members: self.member_statuses(&core),
            links: self.links(),
            refused: self.refused(),
            secrets: self.secrets(),
            snapshot: self.snapshots.index(),
            log_bytes: self.wal.bytes(),
            disk: self.health.status(),
            proposals: self.waiting.proposals_seen,
            elections: core.elections,
            messages_dropped: core.dropped.total(),
            epoch: formed
                .then(|| format!("{:016x}", public_epoch(epoch_of(self.raft.configuration())))),
            stopped: stop.map(ToString::to_string),
        };
        let mut led_anew = false;
        self.status.send_if_modified(|known| {
            led_anew = (known.leader, known.formed) != (status.leader, status.formed);
            let changed = *known != status;
            *known = status;
            changed
        });
        if led_anew {
            self.led.notify_waiters();
        }
    }
}

/// After an error of the log the member can't keep its promises, so it stops.
pub(crate) fn log_failed(error: &holm_wal::Error) -> Stop {
    Stop::Disk(error.to_string())
}
