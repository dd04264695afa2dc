//! A member's running process: all state that a crash loses. [`Running`] holds the Raft core, the
//! open log, the snapshots and the state machine, and processes the core's output as the node's
//! driver does. The checkers observe each step.

mod compaction;

use super::metadata::MetadataFile;
use super::observed::ObservedRaft;
use super::{ClientResponse, Effects, StopReason};
use crate::checkers::log_model::{LogModel, PrefixHash};
use crate::checkers::machine::StateMachineSafety;
use crate::checkers::replication::Committed;
use crate::checkers::{Checkers, ensure};
use crate::common::machine::Command;
use crate::common::random::Random;
use crate::core_sim::guest::{GuestApplied, GuestFactory, GuestState};
use crate::core_sim::schedule::{Settings, Variation};
use bytes::Bytes;
pub(in crate::core_sim) use compaction::{Compaction, SavedSnapshot};
use holm_raft_core::probe::Probe;
use holm_raft_core::{
    Body, Chunk, Configuration, Entry, EntryId, EntryKind, Index, Input, MemberId, Message, NodeId,
    Outbound, Output, Persist, RequestNumber, SnapshotId, SnapshotMeta, WriteNumber,
};
use holm_wal::{Batch, CommitHint, Disk, Error, JobCallback, Snapshot, Snapshots, SyncJob, Wal};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

/// The random stream for the choices of an adversarial driver.
const CHOICES_STREAM: u64 = 14;

// How often an adversarial driver makes each unusual choice.
const SPLIT_APPEND_ONE_IN: u64 = 4;
const INSTALL_CRASH_ONE_IN: u64 = 12;
const INSTALL_OVER_LOG_CRASH_ONE_IN: u64 = 2;
const DELETED_SNAPSHOT_ONE_IN: u64 = 100;
const CORRUPT_CHUNK_ONE_IN: u64 = 12;

/// A member's running process: the Raft core, with the storage and the state machine that it
/// drives.
pub(in crate::core_sim) struct Running {
    me: MemberId,
    /// A witness runs no state machine. Its `log_model` has the original commands, so that the
    /// checkers can compare its log with the other logs.
    is_witness: bool,
    pub(in crate::core_sim) raft: ObservedRaft,
    pub(in crate::core_sim) wal: Wal,
    disk: Arc<dyn Disk>,
    snapshots: Snapshots,
    metadata: Rc<RefCell<MetadataFile>>,
    snapshot_entries: u64,
    /// The number of most recent entries that are sent from memory instead of being read from the
    /// log.
    recent_entries: u64,
    /// Varies the snapshot encoding between members, so that equal states have different bytes.
    salt: u64,
    newest_snapshot: Option<Snapshot>,
    saving_snapshot: Option<(Snapshot, Compaction)>,
    /// The chunks of a leader's snapshot that wait to be stored.
    incoming_chunks: Vec<Chunk>,
    is_storing_chunks: bool,
    /// The snapshot that is being sent to each follower.
    sending: BTreeMap<NodeId, Snapshot>,
    completions: Arc<Mutex<Vec<Completion>>>,
    held_messages: VecDeque<(WriteNumber, Vec<Message>)>,
    acknowledged: WriteNumber,
    /// The last write that the sync in progress covers.
    syncing: WriteNumber,
    pub(in crate::core_sim) applied: Index,
    chain: PrefixHash,
    pub(in crate::core_sim) state: GuestState,
    guests: Option<Arc<dyn GuestFactory>>,
    /// Confirmed reads that wait until their read index is applied.
    reads: Vec<(Index, RequestNumber)>,
    /// The number of the latest write to the log.
    pub(in crate::core_sim) writes: u64,
    /// Whether a batch has contained both a term and entries since the power cut trigger last
    /// checked.
    pub(super) wrote_mixed: bool,
    /// The number of received messages that have truncated the log since the last write.
    pub(in crate::core_sim) truncations: u32,
    /// The applied index at which a snapshot last failed because the disk was full.
    snapshot_failed_at: Index,
    /// The commit hint, which saves the commit index for the next start. `None` for simplified
    /// runs.
    commit_hint: Option<CommitHint>,
    /// Makes the choices that the core's contract leaves to the driver, in an adversarial run.
    choices: Option<Random>,
    /// Whether the latest attempt to create files for a deferred write has failed.
    has_failed_reservation: bool,
    /// The number of such attempts in flight.
    reservations: u32,
    batches: u64,
    batches_synced: u64,
    /// The number of syncs that made at least one batch durable.
    pub(in crate::core_sim) syncs: u64,
}

/// The recovered components from which a `Running` is built.
pub(super) struct RunningParts {
    pub(super) me: MemberId,
    pub(super) is_witness: bool,
    pub(super) raft: ObservedRaft,
    pub(super) wal: Wal,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) snapshots: Snapshots,
    pub(super) metadata: Rc<RefCell<MetadataFile>>,
    pub(super) newest_snapshot: Option<Snapshot>,
    pub(super) guests: Option<Arc<dyn GuestFactory>>,
    pub(super) commit_hint: Option<CommitHint>,
}

/// The result of a completed disk job.
enum Completion {
    Sync(io::Result<()>),
    Reservation(io::Result<()>),
    Snapshot(io::Result<()>),
    Chunks(io::Result<()>),
    Metadata(io::Result<()>),
}

/// Converts an error of the log to the reason for which the process stops.
fn stop_reason(error: &Error) -> StopReason {
    match error {
        Error::Damaged { .. } => StopReason::CorruptAtRead(error.to_string()),
        _ => StopReason::from_disk_error(error),
    }
}

impl Running {
    /// Creates the process from its recovered components. Restores the built-in state machine and
    /// the guest, if any, from the newest snapshot.
    pub(super) fn new(
        parts: RunningParts,
        settings: &Settings,
        seed: u64,
        committed: &Committed,
    ) -> Result<Self, StopReason> {
        let RunningParts {
            me,
            is_witness,
            raft,
            wal,
            disk,
            snapshots,
            metadata,
            newest_snapshot,
            guests,
            commit_hint,
        } = parts;

        let applied =
            newest_snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        let state = match newest_snapshot.as_ref().filter(|_| !is_witness) {
            Some(snapshot) => GuestState::restore(guests.as_deref(), &snapshot.data)?,
            None => GuestState::initial(guests.as_deref())?,
        };

        Ok(Self {
            me,
            is_witness,
            raft,
            wal,
            disk,
            snapshots,
            metadata,
            snapshot_entries: settings.snapshot_entries,
            recent_entries: settings.recent_entries,
            // A different salt gives each member different snapshot bytes for the same state.
            salt: match settings.variation() {
                Variation::None => 0,
                Variation::SnapshotBytes => me.node.0,
                _ => 2 * me.node.0,
            },
            newest_snapshot,
            saving_snapshot: None,
            incoming_chunks: Vec::new(),
            is_storing_chunks: false,
            sending: BTreeMap::new(),
            completions: Arc::default(),
            held_messages: VecDeque::new(),
            acknowledged: WriteNumber(0),
            syncing: WriteNumber(0),
            applied,
            chain: committed.chain(applied).unwrap_or_default(),
            state,
            guests,
            reads: Vec::new(),
            writes: 0,
            wrote_mixed: false,
            truncations: 0,
            snapshot_failed_at: Index(0),
            commit_hint,
            choices: settings.is_adversarial().then(|| Random::new(seed, CHOICES_STREAM)),
            has_failed_reservation: false,
            reservations: 0,
            batches: 0,
            batches_synced: 0,
            syncs: 0,
        })
    }

    /// Decides whether the driver makes an unusual choice that the core must tolerate. The
    /// probability is `1 / one_in` in an adversarial run, and 0 in any other.
    fn deviates(&mut self, one_in: u64) -> bool {
        self.choices.as_mut().is_some_and(|random| random.one_in(one_in))
    }

    /// Ends the process between two steps of a snapshot's installation, with a probability of
    /// `1 / one_in` in an adversarial run.
    fn crash_point(&mut self, one_in: u64) -> Result<(), StopReason> {
        if self.deviates(one_in) { Err(StopReason::Disk("crash point".to_owned())) } else { Ok(()) }
    }

    /// Returns whether the run replays a version 2 schedule, with that version's simpler driver.
    /// Only that driver saves no commit index for the next start (the commit hint).
    pub(super) const fn is_simplified(&self) -> bool {
        self.commit_hint.is_none()
    }

    /// Returns whether an iteration would do anything. Always true for simplified runs (version 2
    /// schedules), which skip no iteration.
    pub(super) fn has_work(&self) -> bool {
        self.is_simplified()
            || self.raft.has_output()
            || self.reservations > 0
            || self.wal.is_disk_full()
            || !self.completions.lock().expect("the lock is not poisoned").is_empty()
    }

    /// Runs one iteration: handles completed disk jobs, processes the core's output until none is
    /// left, starts a sync, and takes a snapshot if one is due.
    pub(super) fn run_iteration(
        &mut self,
        log_model: &mut LogModel,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        if !self.has_work() {
            // Entries that wait for the retry of a refused write cause no output.
            self.record_unwritten(log_model, checkers);
            return Ok(());
        }

        let completions =
            std::mem::take(&mut *self.completions.lock().expect("the lock is not poisoned"));
        for completion in completions {
            self.handle_completion(completion, log_model, effects)?;
        }
        self.wal.check().map_err(|error| stop_reason(&error))?;

        loop {
            self.release_durable(effects);
            if !self.raft.has_output() {
                break;
            }

            let output = self.raft.poll();
            if output.is_empty() {
                break;
            }
            self.process_output(output, log_model, effects, checkers)?;
        }

        // Simplified runs (version 2 schedules) start a sync only in `process_output`.
        if !self.is_simplified() {
            self.sync();
        }

        self.record_unwritten(log_model, checkers);
        self.snapshot_if_due(checkers)
    }

    /// Tells the log model which entries the core holds only in memory, because the log has no
    /// space.
    fn record_unwritten(&self, log_model: &mut LogModel, checkers: &Checkers) {
        let last = self.raft.status_summary().last.index;
        if log_model.has_unwritten_entries() || self.raft.unwritten(last).is_some() {
            let is_unwritten = |index: &Index| self.raft.unwritten(*index).is_some();
            let first = (1..=last.0).rev().map(Index).take_while(is_unwritten).last();

            // Without an unwritten entry, `u64::MAX` makes the range empty.
            let waiting = (first.map_or(u64::MAX, |first| first.0)..=last.0).map(Index);
            let entries = waiting.filter_map(|index| self.raft.unwritten(index).cloned());
            log_model.set_unwritten_entries(entries.map(|entry| self.original(entry, checkers)));
        }
    }

    /// Returns an entry of this member's log as its leader created it. A witness stores entries
    /// without their commands, so the checkers supply the command.
    fn original(&self, entry: Entry, checkers: &Checkers) -> Entry {
        if self.is_witness { checkers.matching.with_command(entry) } else { entry }
    }

    /// Processes one `Output` of the core: appends to the log, stores snapshot chunks, sends
    /// messages, applies committed entries, and responds to clients.
    fn process_output(
        &mut self,
        output: Output,
        log_model: &mut LogModel,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        if let Some(metadata) = output.metadata {
            self.metadata.borrow_mut().queue(metadata);
            self.write_metadata();
        }
        effects.control.extend(output.control);

        if let Some(persist) = output.persist {
            self.persist(persist, log_model, effects, checkers)?;
        }
        self.store_chunks(output.chunks);

        for outbound in output.send {
            let message = self.build_message(outbound, log_model)?;
            self.send(message, effects, checkers);
        }

        if let Some(range) = output.committed {
            for index in range.start().0..=range.end().0 {
                self.apply(Index(index), log_model, effects, checkers)?;
            }
        }

        for (number, outcome) in output.proposals {
            effects.responses.push((number, ClientResponse::Proposed(outcome)));
        }
        for (number, index) in output.reads {
            match index {
                Some(index) => self.reads.push((index, number)),
                None => effects.responses.push((number, ClientResponse::Refused)),
            }
        }
        effects.changes.extend(output.changes.into_iter().map(|(_, changed)| changed));
        self.release_reads(effects);

        self.sync();
        Ok(())
    }

    /// Starts writing the queued metadata. The job only takes the time of a write, and stalls with
    /// the disk.
    fn write_metadata(&self) {
        if self.metadata.borrow_mut().begin_write() {
            self.disk.run(Box::new(|| Ok(())), self.completion_callback(Completion::Metadata));
        }
    }

    /// Sends a message that need not wait for the disk. A witness gets entries without commands.
    fn send(&mut self, mut message: Message, effects: &mut Effects, checkers: &mut Checkers) {
        if self.raft.configuration().is_witness(message.to)
            && let Body::Append { entries, .. } = &mut message.body
        {
            for entry in entries {
                checkers.matching.remove_command(entry);
            }
        }
        self.raft.observe(Probe::Sent(&message));

        // The real driver splits an append that exceeds a frame, so sometimes split this one.
        if let Body::Append { prev, entries, commit } = &mut message.body
            && entries.len() > 1
            && self.deviates(SPLIT_APPEND_ONE_IN)
        {
            let head: Vec<_> = entries.drain(..entries.len() / 2).collect();
            let prev = std::mem::replace(prev, head[head.len() - 1].id);
            let body = Body::Append { prev, entries: head, commit: *commit };
            effects.messages.push(Message { body, ..message });
        }
        effects.messages.push(message);
    }

    /// Responds to the confirmed reads whose read index has been applied.
    fn release_reads(&mut self, effects: &mut Effects) {
        let applied = self.applied;
        self.reads.retain(|(index, number)| {
            let is_pending = *index > applied;
            if !is_pending {
                effects.responses.push((*number, ClientResponse::Read { index: *index }));
            }
            is_pending
        });
    }

    /// Starts a sync of the log, if one is needed and none is in progress. Also saves the commit
    /// hint (the commit index for the next start), as the production driver does.
    fn sync(&mut self) {
        let Some(mut job) = self.wal.begin_sync().map(SyncJob::into_job) else { return };

        self.syncing = WriteNumber(self.writes);
        self.raft.observe(Probe::SyncStarted(self.me));

        // Write the hint in the same disk job, before the sync. The hint names the last applied
        // entry, which is known to be committed.
        if let Some(commit_hint) = &self.commit_hint
            && let Some(term) = self.wal.term(self.applied)
            && let Some(write) = commit_hint.job(EntryId::new(term, self.applied))
        {
            job = Box::new(move || write().and_then(|()| job()));
        }

        self.disk.run(job, self.completion_callback(Completion::Sync));
    }

    /// Runs the checkers on one write of the Raft core, and appends the write to the log and to the
    /// log model. The write's messages (`persist.then`) are held until the write is durable.
    ///
    /// If the disk is full, returns the write to the core. In a simplified run (a version 2
    /// schedule), a full disk stops the process instead.
    fn persist(
        &mut self,
        mut persist: Persist,
        log_model: &mut LogModel,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        let truncations = std::mem::take(&mut self.truncations);
        if persist.truncate.is_some() && truncations > 1 {
            effects.coverage_events.push("two truncations in a write");
        }

        if let Some(meta) = persist.snapshot.take() {
            self.install(&meta, log_model, effects, checkers)?;
            let start = meta.last.index;
            log_model.unwritten_start = checkers.committed.chain(start).map(|chain| (start, chain));
        }

        if self.should_defer(&persist) {
            effects.coverage_events.push("write deferred");
            let job = self.wal.reserve_job(&Batch::from(&persist));
            self.disk.run(job, self.completion_callback(Completion::Reservation));
            self.reservations += 1;

            self.truncations += truncations;
            self.raft.step(Input::Deferred(persist));
            return Ok(());
        }

        let appended = self.wal.append(&Batch::from(&persist));
        let is_refused = matches!(appended, Err(Error::Full { .. })) && !self.is_simplified();
        if !is_refused {
            self.raft.observe(Probe::Written(self.me, &persist));
        }

        // The model of a witness's log keeps the commands, to be comparable with the other logs.
        if self.is_witness && !is_refused {
            let entries = persist.entries.into_iter();
            persist.entries = entries.map(|entry| self.original(entry, checkers)).collect();
        }

        // If a snapshot replaces the log, the model needs the hash of the entries that it covers.
        let chain_at = |id: EntryId| checkers.committed.chain(id.index).unwrap_or_default();
        let number = match appended {
            Ok(number) => number,
            Err(_) if is_refused => {
                effects.coverage_events.push("write refused by a full disk");
                // The truncations are still pending, because the write was refused.
                self.truncations += truncations;
                self.raft.step(Input::Full(persist));
                return Ok(());
            }
            Err(error) => {
                log_model.record_failed_write(&persist, chain_at);
                return Err(stop_reason(&error));
            }
        };

        assert_eq!(number, persist.number, "the core and the log count the same writes");
        self.writes = number.0;
        self.has_failed_reservation &= persist.entries.is_empty();
        self.wrote_mixed |= persist.hard_state.is_some() && !persist.entries.is_empty();
        self.batches += u64::from(!persist.entries.is_empty() || persist.hard_state.is_some());

        log_model.unwritten_start = None;
        log_model.write(&persist, chain_at);
        self.held_messages.push_back((number, persist.then));
        Ok(())
    }

    /// Whether to wait for a job that creates the write's files, as the real driver does. Otherwise
    /// the log creates them, or reports why it can't.
    fn should_defer(&self, persist: &Persist) -> bool {
        !self.is_simplified()
            && !self.has_failed_reservation
            && !self.wal.has_capacity_for(&Batch::from(persist))
    }

    /// Releases the messages whose writes have become durable, and reports the durable write number
    /// to the core.
    fn release_durable(&mut self, effects: &mut Effects) {
        let durable = self.wal.durable();
        if durable <= self.acknowledged {
            return;
        }

        self.acknowledged = durable;
        while self.held_messages.front().is_some_and(|(write, _)| *write <= durable) {
            for message in self.held_messages.pop_front().into_iter().flat_map(|(_, then)| then) {
                self.raft.observe(Probe::Sent(&message));
                effects.messages.push(message);
            }
        }

        self.raft.step(Input::Persisted(durable));
    }

    /// Builds the message for `outbound`, reading the log entries or the snapshot chunk that it
    /// refers to.
    fn build_message(
        &mut self,
        outbound: Outbound,
        log_model: &LogModel,
    ) -> Result<Message, StopReason> {
        let (to, term, body) = match outbound {
            Outbound::Message(message) => return Ok(message),
            Outbound::Entries { to, term, prev, last, commit } => {
                let entries = self.entries(prev.index.next(), last.index, log_model)?;
                let last_read = entries.last().map_or(prev, |entry| entry.id);
                ensure((last_read == last).into(), "entries match their ids", || {
                    format!(
                        "member {} must send entries up to {last}, but its log has {last_read}",
                        self.me.node
                    )
                })?;
                (to, term, Body::Append { prev, entries, commit })
            }
            Outbound::Snapshot { to, term, snapshot, offset, bytes_max } => {
                let chunk = self.chunk(to, snapshot, offset, bytes_max);
                (to, term, Body::Snapshot(chunk.into()))
            }
        };

        Ok(Message { from: self.me, to, term, body })
    }

    /// Returns the entries `from..=to` for replication. As in the production driver, recent entries
    /// come from memory, and older ones are read from the log.
    fn entries(
        &self,
        from: Index,
        to: Index,
        log_model: &LogModel,
    ) -> Result<Vec<Entry>, StopReason> {
        // On a full disk, the newest entries exist only in the Raft core's memory.
        if self.raft.unwritten(to).is_some() {
            let entry =
                |index| self.raft.unwritten(index).or_else(|| log_model.entry(index)).cloned();
            return Ok((from.0..=to.0).map(Index).filter_map(entry).collect());
        }

        let is_recent = from.0 + self.recent_entries > log_model.last().index.0;
        if is_recent || from > to {
            return Ok(log_model.entries(from, to).cloned().collect());
        }

        // `u64::MAX`: no limit on the size of the entries.
        self.wal.entries(from..=to, u64::MAX).map_err(|error| stop_reason(&error))
    }

    /// Applies the committed entry at `index` to the built-in state machine and to the
    /// application's (the guest), if any. Runs the checkers for applied entries.
    fn apply(
        &mut self,
        index: Index,
        log_model: &LogModel,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        ensure((index == self.applied.next()).into(), "applied in order", || {
            format!("member {} gets entry {index} after entry {}", self.me.node, self.applied)
        })?;

        let entry = self.wal.entry(index).map_err(|error| stop_reason(&error))?;
        let entry = self.original(entry, checkers);
        self.applied = index;
        self.chain = self.chain.extended_by(&entry);

        let term = self.raft.status_summary().term;
        checkers.committed.record_commit((index, index), term, log_model)?;
        StateMachineSafety::check_applied(self.me, index, self.chain, &checkers.committed)?;
        if self.is_witness {
            return Ok(());
        }

        checkers.exactly_once.record_applied(&entry);
        // A command's padding identifies the client's attempt. With a guest, the guest's command
        // replaces the padding.
        if entry.kind == EntryKind::Command
            && self.guests.is_none()
            && let Some(attempt) = Command::attempt(&entry.data)
        {
            checkers.exactly_once.record_entry(attempt, entry.id)?;
        }

        // Only the first member to apply a configuration reports it.
        if index > checkers.fresh_reads.required_index() && entry.kind == EntryKind::Configuration {
            let configuration = Configuration::decode(entry.data.clone())
                .expect("the core encoded this configuration");
            effects.configurations.push((index, configuration));
        }
        checkers.fresh_reads.record_applied(index);

        if let Some((command, applied)) = self.state.apply(&entry)? {
            if let Some((reply, state)) = applied.guest {
                checkers.machine.check_user_apply(self.me, index, &reply, &state)?;
                effects.guests.push(GuestApplied {
                    client: command.client,
                    index,
                    time: entry.time,
                    command: entry.data.slice(Command::BYTES..),
                    reply,
                });
            }
            effects.applied.push((command, applied.reply));
        }
        Ok(())
    }

    /// Handles the result of a completed disk job: a log sync, stored snapshot chunks, or a saved
    /// snapshot. A sync or snapshot that failed on a full disk is retried later. In a simplified
    /// run (a version 2 schedule), that failure stops the process instead.
    fn handle_completion(
        &mut self,
        completion: Completion,
        log_model: &mut LogModel,
        effects: &mut Effects,
    ) -> Result<(), StopReason> {
        let disk_error = |error: io::Error| StopReason::Disk(error.to_string());
        match completion {
            Completion::Sync(result) => {
                let synced = result.is_ok();
                match self.wal.finish_sync(result) {
                    // The disk is full, but no data is lost. The next iteration retries the sync.
                    Err(Error::Full { .. }) if !self.is_simplified() => return Ok(()),
                    synced => synced.map_err(|error| stop_reason(&error))?,
                };

                if synced {
                    // Count only syncs that made a new batch durable.
                    self.syncs += u64::from(self.batches > self.batches_synced);
                    self.batches_synced = self.batches;
                    log_model.acknowledge(self.syncing);
                    self.raft.observe(Probe::Synced(self.me));
                }
            }
            Completion::Reservation(result) => {
                self.has_failed_reservation = result.is_err();
                self.reservations -= 1;
                self.raft.step(Input::Writable);
            }
            Completion::Metadata(result) => {
                result.map_err(disk_error)?;
                self.metadata.borrow_mut().finish_write();
                self.raft.step(Input::MetadataSaved);
                self.write_metadata();
            }
            Completion::Chunks(result) => {
                result.map_err(disk_error)?;
                self.on_chunks_stored();
            }
            Completion::Snapshot(Err(error))
                if error.kind() == io::ErrorKind::StorageFull && !self.is_simplified() =>
            {
                self.saving_snapshot = None;
                self.snapshot_failed_at = self.applied;
            }
            Completion::Snapshot(result) => {
                result.map_err(disk_error)?;
                effects.saved_snapshot = self.on_snapshot_saved();
            }
        }
        Ok(())
    }

    /// Returns the completion callback for a disk job. The callback queues the job's result,
    /// wrapped by `kind`, for the next iteration.
    fn completion_callback(&self, kind: fn(io::Result<()>) -> Completion) -> JobCallback {
        let completions = Arc::clone(&self.completions);
        Box::new(move |result| {
            completions.lock().expect("the lock is not poisoned").push(kind(result))
        })
    }
}

impl Running {
    /// Restores the built-in state machine and the application's (the guest), if any, from the
    /// snapshot received from the leader. Runs the checkers on the restored state.
    fn install(
        &mut self,
        meta: &SnapshotMeta,
        log_model: &LogModel,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), StopReason> {
        // Count a rare case: the snapshot arrives while a longer log has unsynced writes.
        if log_model.last().index > meta.last.index && !log_model.is_durable() {
            effects.coverage_events.push("snapshot over a longer write");
        }

        self.crash_point(INSTALL_CRASH_ONE_IN)?;

        // Run the job that completes the received snapshot at once, without a simulated delay.
        let result = (self.snapshots.finish_job(meta.last))();
        result.map_err(|error| StopReason::Disk(error.to_string()))?;

        // A crash here leaves the new snapshot beside the old log. Crash more often if the two
        // overlap, so that recovery meets a conflict between them.
        let overlaps_log = log_model.last().index >= meta.last.index;
        let one_in =
            if overlaps_log { INSTALL_OVER_LOG_CRASH_ONE_IN } else { INSTALL_CRASH_ONE_IN };
        self.crash_point(one_in)?;

        let snapshot = self.snapshots.take_received().expect("the job has completed the snapshot");
        assert_eq!(snapshot.meta, *meta, "the core installed this snapshot");
        self.applied = snapshot.meta.last.index;
        self.chain = checkers.committed.chain(self.applied).unwrap_or_default();
        checkers.machine.installed += 1;

        if !self.is_witness {
            self.state = GuestState::restore(self.guests.as_deref(), &snapshot.data)?;
            checkers.machine.check_state(self.me, self.applied, &self.state.machine)?;
            if let Some(guest_snapshot) = self.state.guest_snapshot()? {
                checkers.machine.check_user_restore(self.me, self.applied, &guest_snapshot)?;
            }
        }

        self.newest_snapshot = Some(snapshot);
        Ok(())
    }

    /// Returns the chunk at `offset` of the snapshot that is being sent to the follower `to`. If
    /// the requested snapshot is no longer available, returns the first chunk of the newest
    /// snapshot. A witness's snapshot has no data.
    fn chunk(
        &mut self,
        to: MemberId,
        snapshot: Option<SnapshotId>,
        offset: u64,
        bytes_max: u64,
    ) -> Chunk {
        // Sometimes act as if the snapshot had been deleted during the transfer.
        if self.deviates(DELETED_SNAPSHOT_ONE_IN) {
            self.sending.remove(&to.node);
        }

        let current = self.sending.get(&to.node).filter(|current| Some(current.id()) == snapshot);
        let (source, offset) = match current.cloned() {
            Some(current) => (current, offset),
            None => {
                let mut newest =
                    self.newest_snapshot.clone().expect("a compacted log has a snapshot");
                if self.raft.configuration().is_witness(to) {
                    newest = Snapshot::new(newest.meta, Bytes::new());
                }
                let offset = if Some(newest.id()) == snapshot { offset } else { 0 };
                (newest, offset)
            }
        };

        let chunk = source.chunk(offset, bytes_max);
        self.sending.insert(to.node, source);
        chunk
    }

    /// Queues chunks of the leader's snapshot, and starts a disk job to store them unless one is in
    /// progress.
    fn store_chunks(&mut self, mut chunks: Vec<Chunk>) {
        // Sometimes corrupt the first chunk, so that the snapshot fails its checksum.
        if let Some(first) = chunks.first_mut()
            && first.offset == 0
            && self.deviates(CORRUPT_CHUNK_ONE_IN)
        {
            first.data = first.data.iter().map(|byte| !byte).collect();
        }

        self.incoming_chunks.extend(chunks);
        if !self.is_storing_chunks && !self.incoming_chunks.is_empty() {
            self.is_storing_chunks = true;
            let job = self.snapshots.store_job(std::mem::take(&mut self.incoming_chunks));
            self.disk.run(job, self.completion_callback(Completion::Chunks));
        }
    }

    /// Reports the stored snapshot bytes to the core, and starts storing any chunks that arrived
    /// meanwhile.
    fn on_chunks_stored(&mut self) {
        self.is_storing_chunks = false;
        if let Some((snapshot, stored)) = self.snapshots.transfer_progress() {
            self.raft.step(Input::Stored { snapshot, stored });
        }
        self.store_chunks(Vec::new());
    }
}
