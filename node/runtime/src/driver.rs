//! The driver: the task that connects the Raft core to the log, the transport and the state
//! machine.
//!
//! The Raft core performs no I/O. The driver runs an event loop around the core. Each iteration of
//! the loop waits for one input (a tick, a message from a peer, a client request, a finished disk
//! job or a report from the applier), then drains the other queued inputs so that they share one
//! log write. The driver then processes the core's `Output`: it appends to the log, sends messages,
//! starts an fsync in the background, passes committed entries to the applier, and responds to
//! callers.
//!
//! The driver wakes only for the ticks at which something is due; see `housekeeping`.
//!
//! Only this task calls `Raft::step` and `Raft::poll`, so the core needs no lock.
//!
//! `Driver` itself only dispatches: here, in the modules named `*_dispatch`, and in
//! `housekeeping`. Each folder is a part, whose one struct owns its state. A part takes the lower
//! ones that it uses as parameters: `report`, `lifecycle`, `peers`, `requests`, `machine`, `log`,
//! and last `context`, which holds the Raft core, the transport and the member's settings.

mod context;
mod control_dispatch;
mod group_dispatch;
mod housekeeping;
mod idle_ticks;
mod inbox;
mod lifecycle;
mod log;
mod machine;
pub(crate) mod open;
mod peers;
mod report;
mod request_dispatch;
pub(crate) mod requests;
mod tick_timer;

pub use crate::messages::control::CallError;
use crate::state::note;
pub(crate) use context::start_policy::{StartMode, StartPolicy, UnknownDatabase};
pub(crate) use housekeeping::interval_factor;
pub(crate) use requests::proposals::Proposal;
pub(crate) use requests::reads::ReadMode;
pub(crate) use requests::request::DriverRequest;
#[cfg(test)]
pub(crate) use requests::rpc::OUTGOING_CALLS_MAX;
pub use requests::rpc::{CallId, Cancellation, IncomingCall};
pub(crate) use requests::rpc::{INCOMING_CALLS_MAX, Service};

use crate::config::stop::Stop;
use crate::messages::control::Callers;
use crate::state::applier::Report;
use context::{Context, DiskEvent, trace};
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Body, Input, MemberId, Message, Outbound, Output, SnapshotMeta, bug};
use holm_transport::Inbound;
use housekeeping::Housekeeping;
use idle_ticks::next_tick;
use inbox::{Inbox, LoopInput};
use lifecycle::Startup;
use lifecycle::phases::InputKind;
use log::{Log, rollbacks};
use machine::Machine;
use peers::{Peers, witness};
use report::status::{Reporter, Sources};
use requests::Requests;
use tick_timer::TickTimer;
use tokio::time::Instant;

/// The maximum number of peer messages and client requests that one iteration of the event loop
/// handles.
const ITERATION_INPUTS_MAX: usize = 1024;

/// The event loop that runs one member, and the parts to which it dispatches.
struct Driver {
    cx: Context,
    inbox: Inbox,
    /// A buffer that is reused across iterations to avoid allocations. It is empty between them.
    output: Output,
    housekeeping: Housekeeping,

    log: Log,
    machine: Machine,
    requests: Requests,
    peers: Peers,
    startup: Startup,
    reporter: Reporter,
}

impl Driver {
    /// Runs the event loop until the node is shut down, its last handle is dropped, or an error
    /// occurs. Then stops the applier and the transport, and returns the reason for the stop.
    async fn run(mut self) -> Stop {
        let stop = match self.run_event_loop().await {
            Ok(never) => match never {},
            Err(stop) => stop,
        };
        let stop = self.machine.rescue(&self.cx, &self.log.writer, stop).await;

        match &stop {
            Stop::Shutdown => tracing::debug!(node = self.cx.config.node, "stopped"),
            Stop::Removed(reason) => {
                tracing::warn!(node = self.cx.config.node, "stopped: {reason}");
            }
            Stop::Disk(reason) | Stop::Refused(reason) | Stop::Fault(reason) => {
                tracing::error!(node = self.cx.config.node, "stopped: {reason}");
            }
        }

        // Save the commit index to disk for the next start (the commit hint), despite the rate
        // limit.
        self.log.writer.reset_hint_rate_limit();
        self.log.writer.write_commit_hint(&self.cx, self.machine.applier.committed());
        let is_shutdown = matches!(stop, Stop::Shutdown);
        if is_shutdown {
            self.log.writer.close(&self.cx, self.machine.applier.committed());
        }
        self.publish_status(Some(&stop));

        // Stopping the applier drops the response channels, which wakes the waiting callers.
        self.inbox.discard_reports();
        let Machine { applier, mut stamps, .. } = self.machine;
        let needs_stamp = is_shutdown && stamps.needs_last_stamp(&applier);
        if let Some(hashed) =
            machine::wait_at_stop(&self.cx, applier.stop(needs_stamp)).await.flatten()
        {
            stamps.store_last(&self.cx, hashed, &mut self.log.writer);
        }
        self.peers.fetcher.stop().await;
        machine::wait_at_stop(&self.cx, self.cx.system.views.stop()).await;
        self.cx.transport.shutdown().await;
        stop
    }

    /// Runs the event loop. Each iteration waits for an input, handles all queued inputs, and then
    /// processes the core's output. Returns only when the member has to stop.
    async fn run_event_loop(&mut self) -> Result<std::convert::Infallible, Stop> {
        self.replay_to_stamp().await?;
        let mut timer = TickTimer::new(self.cx.config.tick);

        // The recovered state may already require work, before any input arrives.
        self.machine.snapshot_if_due(&self.cx, &self.log.writer)?;
        self.process_output()?;
        trace::iteration(&self.cx, self.machine.applier.applied());

        loop {
            // While a group of proposals is growing, let other tasks run, so that they can join it.
            if self.requests.open.is_yielding() {
                tokio::task::yield_now().await;
            }

            let pause = self.prepare_pause();
            timer.set_deadline(self.ticks_until_deadline(), Instant::now());
            let first_input = tokio::select! {
                biased;
                () = next_tick(&mut timer, pause) => LoopInput::Tick,
                input = self.inbox.recv() => input,
                // While a group is growing, this always-ready branch keeps the loop from blocking.
                () = async {}, if self.requests.open.is_yielding() => LoopInput::Yielded,
            };

            // The ticks that have passed must not count as time after the input.
            let started_at = Instant::now();
            self.pass_idle_ticks(timer.take_idle_ticks(started_at));
            self.requests.open.is_tick = matches!(first_input, LoopInput::Tick);
            if self.requests.open.is_tick {
                timer.on_deadline(started_at);
            }

            self.handle_input(first_input)?;
            let drained = self.drain_inputs()?;
            self.start_due_proposals();
            self.process_output()?;

            self.cx.metrics.record_iteration(started_at, 1 + drained);
            trace::iteration(&self.cx, self.machine.applier.applied());
        }
    }

    /// Replays the log up to the stamp of another executable, if there is one. No other input is
    /// handled meanwhile, so a refused build has written nothing, and told its peers nothing.
    async fn replay_to_stamp(&mut self) -> Result<(), Stop> {
        let Some(end) = self.machine.stamps.awaited_replay else { return Ok(()) };
        self.machine.applier.on_committed(end);
        self.apply_committed()?;

        while self.machine.stamps.awaited_replay.is_some() {
            let report = self.inbox.recv_report().await;
            self.handle_input(LoopInput::Report(report))?;
        }
        Ok(())
    }

    /// Handles the inputs that are already queued, so that they share one log write and one fsync.
    /// Returns the number of inputs handled.
    fn drain_inputs(&mut self) -> Result<usize, Stop> {
        let inputs_max = limit::value(Limit::IterationInputs, ITERATION_INPUTS_MAX);

        // The components that start this work bound its amount, so it needs no budget.
        let mut internal_inputs = 0;
        while let Some(input) = self.inbox.try_recv_internal() {
            self.handle_input(input)?;
            internal_inputs += 1;
        }

        // Peers and callers can refill their queues without end, which would postpone the write.
        let mut budget = inputs_max;
        while budget > 0
            && let Some(input) = self.inbox.try_recv_external()
        {
            self.handle_input(input)?;
            budget -= 1;
        }

        limit::is_hit(Limit::IterationInputs, budget == 0);
        Ok(internal_inputs + inputs_max - budget)
    }

    /// Dispatches one input to its handler. An error stops the member.
    fn handle_input(&mut self, input: LoopInput) -> Result<(), Stop> {
        if let LoopInput::Inbound(inbound) = &input {
            trace::inbox(&self.cx, inbound);
        }
        if input.is_change() {
            self.cx.schedule.on_change();
        }
        self.record_activity(&input);

        match input {
            LoopInput::Tick => self.tick(),
            LoopInput::Yielded => Ok(()),
            LoopInput::Request(request) => self.on_request(request),
            LoopInput::Disk(event) => self.on_disk_event(event),
            LoopInput::Report(Some(report)) => self.on_report(report),
            LoopInput::Report(None) => Err(self.machine.applier.stop_reason()),
            LoopInput::HandlesDropped => Err(Stop::Shutdown),
            LoopInput::Inbound(Inbound::Message(message)) => self.on_message(message),
            // A note is a control message, which is not part of the Raft protocol.
            LoopInput::Inbound(Inbound::Note { from, note }) => self.on_control_message(from, note),
            LoopInput::Inbound(Inbound::Up { peer }) => {
                self.on_connect(peer);
                Ok(())
            }
            LoopInput::Inbound(Inbound::Down { peer }) => {
                self.on_disconnect(peer);
                Ok(())
            }
        }
    }

    /// Tells the components and the Raft core that `peer` has connected.
    fn on_connect(&mut self, peer: MemberId) {
        tracing::debug!(node = self.cx.config.node, %peer, "connected");
        self.housekeeping.on_link_changed(&self.cx);

        self.machine.stamps.on_link_changed(peer.node);
        self.peers.on_connect(&mut self.cx, peer.node);
        self.cx.raft.step(Input::Connected(peer));
    }

    /// Tells the components and the Raft core that the connection to `peer` is lost.
    fn on_disconnect(&mut self, peer: MemberId) {
        tracing::debug!(node = self.cx.config.node, %peer, "disconnected");
        self.housekeeping.on_link_changed(&self.cx);
        self.peers.links.on_disconnect(&mut self.cx, peer.node);
        self.requests.on_disconnect(&self.cx, peer);
        self.machine.stamps.on_link_changed(peer.node);

        self.cx.read_clock();
        self.cx.raft.step(Input::Disconnected(peer));
        self.cx.capabilities.on_disconnect(peer.node);
    }

    /// Passes a peer's Raft message to the core, unless this member must not act on it.
    fn on_message(&mut self, message: Message) -> Result<(), Stop> {
        // A witness is not trusted, and may only send responses. The core checks this too, but
        // knows only the witness of its own log, which may be outdated.
        if !message.body.is_allowed_from_witness()
            && self.peers.refuse_if_witness(&self.cx, message.from)
        {
            return Ok(());
        }

        // A peer with another state machine or an old release must not take part in this log.
        if !self.machine.identity.admits(&self.cx, message.from) {
            return Ok(());
        }

        if !self.startup.lifecycle.handles(InputKind::RaftMessage) {
            return Ok(());
        }

        // If this member is a witness, it stops rather than store commands or state.
        witness::check_for_data(&self.cx, &message.body)?;

        // A new member drops log entries until it has stored the proofs of its membership. The
        // leader retransmits the entries.
        if self.startup.lifecycle.may_join()
            && self.peers.access.should_defer_replication(&self.cx, &message)
        {
            return Ok(());
        }

        // The initial state version must precede all commands in the log.
        if self.defers_proposals()
            && let Body::Propose { data, .. } = &message.body
        {
            let command_bytes = data.len();
            self.requests.deferred.push_proposal(message, command_bytes);
            return Ok(());
        }

        // These messages can make this member timestamp a log entry, as the leader or on becoming
        // the leader. The core needs the current time for that.
        if let Body::Propose { .. } | Body::Voted(_) | Body::TimeoutNow = message.body {
            bug!(ForwardedProposalBackdated => self.pass_to_core(message); return Ok(()));
            self.cx.read_clock();
        }

        self.pass_to_core(message);
        Ok(())
    }

    /// Passes a peer's Raft message to the core. Every such message enters the core here.
    fn pass_to_core(&mut self, mut message: Message) {
        let from = message.from;
        let kind = message.body.name();
        trace::received(&message);

        if let Body::Propose { data, .. } = &mut message.body
            && !self.cx.may_append_notes()
        {
            note::skip(data);
        }

        let invalid_before = self.cx.raft.dropped().impossible;
        self.cx.raft.step(Input::Message(message));
        self.startup.observe_core(&self.cx);

        // The core drops and counts a message that no correct member can have sent. One cause is a
        // member that runs on an older copy of its disk.
        if self.cx.raft.dropped().impossible > invalid_before {
            self.log.rollbacks.log_invalid_message(&self.cx, from, kind);
        }
    }

    /// Processes the Raft core's output until the core has no more: writes the log, sends
    /// messages, applies committed entries, and resolves proposals and reads.
    fn process_output(&mut self) -> Result<(), Stop> {
        self.prepare_state()?;

        let mut output = std::mem::take(&mut self.output);
        loop {
            // The previous pass may have confirmed the reads for which the open group was waiting.
            self.start_due_reads();

            let has_work = self.cx.raft.poll(&mut output);
            if let Some(metadata) = output.metadata.take() {
                self.log.save_metadata(&self.cx, metadata);
            }
            self.log.rollbacks.advance(&self.cx)?;
            self.cx.files.advance(&self.cx)?;
            if !has_work {
                break;
            }

            // Ticks and heartbeats cause writes and commits too.
            if output.persist.is_some() || output.committed.is_some() {
                self.cx.schedule.on_change();
            }

            // A restore replaces this core, and its successor would take the responses for its own.
            if !self.startup.lifecycle.handles(InputKind::RaftMessage) {
                output.control.clear();
            }

            // A new leader's report goes ahead of its first entry, which saves a round trip.
            for (to, report) in output.control.drain(..) {
                rollbacks::send_report(&self.cx, to.node, report);
            }

            // The snapshot comes first, because the log write drops the entries that it covers.
            if let Some(mut persist) = output.persist.take() {
                if let Some(meta) = persist.snapshot.take() {
                    self.install_snapshot(&meta)?;
                }
                self.log.writer.append(&mut self.cx, persist)?;
            }
            self.machine.snapshots.store_chunks(&self.cx, std::mem::take(&mut output.chunks));

            for outbound in output.send.drain(..) {
                self.send_outbound(outbound)?;
            }
            self.requests.forwarder.flush(&mut self.cx);

            if let Some(range) = output.committed.take() {
                self.machine.applier.on_committed(*range.end());
                self.apply_committed()?;
            }
            self.machine.confirmations.on_reads(&self.cx, &output.reads);
            self.requests.deliver(&self.cx, &self.machine.applier, &mut output);

            self.log.writer.start_sync(&self.cx, self.machine.applier.committed());
            // This call may give the core more output, which the next iteration processes.
            self.log.writer.release_durable_writes(&mut self.cx);
        }
        self.output = output;
        self.housekeeping.observe_core(&mut self.cx);

        if !self.requests.expects_entries(&self.machine.applier) {
            self.announce_commits();
        }

        self.observe_disk_space();
        self.requests.membership.resolve_changes(&self.cx);
        self.machine.snapshot_if_due(&self.cx, &self.log.writer)?;
        self.publish_leader_change();

        // During a graceful shutdown, stop once no caller waits for a response.
        let has_proposals = self.requests.has_proposals();
        self.cx.check_shutdown(!has_proposals && self.machine.applier.waiting_callers() == 0)
    }

    /// Tells the peers whether a snapshot lacks space, and notices the end of a full disk.
    fn observe_disk_space(&mut self) {
        let lacks_space = self.machine.snapshots.lacks_space(&self.cx);
        if self.cx.lacks_space != lacks_space {
            self.cx.lacks_space = lacks_space;
            self.peers.links.report(&self.cx);
        }

        let is_log_full = self.cx.raft.is_full() || self.log.writer.wal().is_disk_full();
        if !is_log_full && !lacks_space {
            self.log.writer.on_disk_space_available(&self.cx);
        }
    }

    /// Settles what the state needs before its first entry: the epoch, the initial state and the
    /// initial version.
    fn prepare_state(&mut self) -> Result<(), Stop> {
        // The state machine's readers must know the cluster's epoch before any entry is applied.
        self.cx.publish_first_epoch();
        self.startup.observe_core(&self.cx);

        // A new state gets no entries until it was compared with the cluster's initial state.
        let is_forming = self.startup.lifecycle.phase().is_bootstrapping();
        let Machine { identity, applier, .. } = &mut self.machine;
        let is_compared = identity.check_initial_state(&self.cx, is_forming, applier)?;

        // The leader must not promote a member without the state, which may replace all others.
        let awaits_state = applier.has_other_initial_state();
        if self.cx.awaits_state != awaits_state {
            self.cx.awaits_state = awaits_state;
            self.peers.links.report(&self.cx);
        }

        if is_compared {
            self.apply_committed()?;
        }
        if self.startup.advance_version(&mut self.cx, &self.machine) {
            self.release_deferred_requests()?;
        }
        Ok(())
    }

    /// Tells the followers the commit index, and saves it for a restart (the commit hint), as far
    /// as the next write or heartbeat would do so too late.
    fn announce_commits(&mut self) {
        self.requests.commit_notifications.send_due(&mut self.cx);

        // After a crash, callers must not read an older state than they have seen. An fsync in
        // flight is usually followed by another, which writes the hint too.
        if self.peers.links.callers(&self.cx) == Callers::Possible
            && !self.log.writer.wal().is_syncing()
        {
            self.log.writer.write_commit_hint(&self.cx, self.machine.applier.committed());
        }
    }

    /// Sends the committed entries to the applier, followed by the reads that waited for them.
    fn apply_committed(&mut self) -> Result<(), Stop> {
        self.machine.applier.apply_committed(
            &self.cx,
            &mut self.log.writer,
            &mut self.requests.proposals,
            &mut self.machine.stamps.stamper,
        )?;
        self.requests.reads.release(&self.cx, &self.machine.applier);
        Ok(())
    }

    /// Publishes the status immediately if the leader has changed or the cluster was just formed,
    /// because callers may be waiting for a leader.
    fn publish_leader_change(&mut self) {
        if self.reporter.is_leader_stale(&self.cx) {
            self.publish_status(None);
        }
    }

    /// Sends a message, a range of entries or a snapshot chunk, as the Raft core has requested.
    fn send_outbound(&mut self, outbound: Outbound) -> Result<(), Stop> {
        // Send nothing that the peer's build may be too old to apply.
        if !peers::negotiation::allows(&self.cx, &outbound) {
            self.cx.withhold(&outbound);
            return Ok(());
        }

        match outbound {
            Outbound::Message(message) => {
                self.requests.send_message(&mut self.cx, message, self.machine.applier.committed())
            }
            Outbound::Entries { to, term, prev, last, commit } => {
                self.requests.commit_notifications.on_commit_sent(to.node, commit);
                return self.log.writer.send_entries(&mut self.cx, to, term, prev, last, commit);
            }
            Outbound::Snapshot { to, term, snapshot, offset, bytes_max } => {
                self.machine.snapshots.send_chunk(
                    &mut self.cx,
                    to,
                    term,
                    snapshot,
                    offset,
                    bytes_max,
                );
            }
        }
        Ok(())
    }

    /// Handles a report from the applier, the task that runs the state machine: progress, a copy of
    /// the state for a snapshot (`Frozen`) or of the database for a follower (`Exported`), or a
    /// fatal error.
    fn on_report(&mut self, report: Report) -> Result<(), Stop> {
        match report {
            Report::Applied { to, bytes, receipt_bytes } => {
                self.machine.applier.record_applied(to, bytes, receipt_bytes);
                self.apply_committed()
            }

            Report::Frozen(state) => {
                self.machine.snapshots.save(&self.cx, state);
                Ok(())
            }
            Report::Exported(view) => {
                let exporter =
                    self.machine.snapshots.exporter.as_ref().expect("an export was started");
                exporter.save(&self.cx, view);
                Ok(())
            }

            Report::ReceiptMissing => {
                let node = self.cx.config.node;
                tracing::warn!(node, "the database depends on a snapshot that is now corrupt");
                self.machine.applier.on_receipt_missing();
                Ok(())
            }
            Report::ReplayChecked => {
                self.machine.stamps.awaited_replay = None;
                Ok(())
            }
            Report::Failed(error) => Err(error.into()),
        }
    }

    /// Handles the completion of a background job: an fsync, or a job that saves, verifies or
    /// receives a snapshot. An export is a snapshot of the whole database for another member.
    fn on_disk_event(&mut self, event: DiskEvent) -> Result<(), Stop> {
        match event {
            DiskEvent::Synced(result) => {
                self.log.writer.on_synced(&mut self.cx, self.machine.applier.committed(), result)?
            }
            DiskEvent::HintSynced(result) => self.log.writer.on_hint_synced(result)?,
            DiskEvent::Reserved(result) => self.log.writer.on_reserved(&mut self.cx, result)?,
            DiskEvent::SnapshotSaved(result) => {
                self.machine.snapshots.on_saved(
                    &mut self.cx,
                    &self.log.writer,
                    &mut self.machine.applier,
                    result,
                )?;

                // A fetched snapshot has replaced a lost database, so its entries are skipped.
                if let Some((last, _)) = self.machine.snapshots.fetched
                    && !self.machine.applier.is_database_lost()
                {
                    self.cx.system.on_committed(last);
                    self.requests.proposals.fail_covered_by_snapshot(last);
                }
            }
            DiskEvent::SnapshotVerified(result) => {
                self.machine.snapshots.on_verified(&self.cx, result)
            }
            DiskEvent::Exported(result) => {
                for offer in self.machine.snapshots.on_exported(&self.cx, result) {
                    self.send_outbound(offer)?;
                }
            }
            DiskEvent::ExportVerified(result) => {
                self.machine.snapshots.on_export_verified(&self.cx, result)
            }
            // The housekeeping that follows collects the result.
            DiskEvent::TaskEnded => {}
            DiskEvent::Fetched(last, parts) => self.machine.snapshots.fetched = Some((last, parts)),
            DiskEvent::ChunksStored(result) => self.machine.snapshots.on_chunks_stored(
                &mut self.cx,
                &mut self.log.writer,
                result,
            )?,
        }
        Ok(())
    }

    /// Replaces the state machine's state with the leader's snapshot, once all of its chunks are on
    /// disk. Local proposals that the snapshot may contain fail with an unknown outcome. Reads that
    /// waited for an index within the snapshot proceed.
    fn install_snapshot(&mut self, meta: &SnapshotMeta) -> Result<(), Stop> {
        let snapshot = self.machine.snapshots.adopt_received(&self.cx, meta);
        let last = snapshot.meta.last;

        self.log.writer.clear_cache();
        self.cx.system.on_committed(last);
        self.machine.restore(snapshot);

        self.requests.proposals.fail_covered_by_snapshot(last);
        self.requests.reads.release(&self.cx, &self.machine.applier);

        // A snapshot that contains a whole database is replaced at once by one without it, which
        // saves disk space.
        self.machine.snapshot_if_due(&self.cx, &self.log.writer)
    }

    /// Collects the status of all components and publishes it to the node's handles. `stop` is the
    /// reason for the stop if the member has stopped.
    fn publish_status(&mut self, stop: Option<&Stop>) {
        // The description of the cluster must name the same leader as the status.
        if self.reporter.is_leader_stale(&self.cx) {
            self.peers.split.publish(&self.cx);
        }

        let Self { cx, log, machine, requests, peers, startup, reporter, .. } = self;
        reporter.publish(cx, Sources { log, machine, requests, peers, startup }, stop);
    }
}
