//! Everything that is lost with the power: `Running` has a core, its log, its snapshots and its
//! state, and the turn that carries out what the core asks for. The checkers see each step.

mod snapshots;

use super::{Answer, Effects, Stop};
use crate::checkers::committed::Committed;
use crate::checkers::machine::StateMachineSafety;
use crate::checkers::shadow::{Chain, Shadow};
use crate::checkers::{Checkers, answers, configuration, durable, ensure};
use crate::core_world::guest::{GuestApplied, GuestFactory, GuestState};
use crate::core_world::machine::Command;
use crate::core_world::plan::Settings;
use holm::Position;
use holm_raft_core::{
    Body, Chunk, Configuration, Entry, EntryId, EntryKind, Event, Index, MemberId, Message, NodeId,
    Outbound, Persist, Raft, Ready, RequestNumber, WriteNumber,
};
use holm_wal::{Batch, CommitNote, Disk, Done, Error, Snapshot, Snapshots, SyncJob, Wal};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};

/// A core and its surroundings.
pub(in crate::core_world) struct Running {
    me: MemberId,
    pub(in crate::core_world) raft: Raft,
    pub(in crate::core_world) wal: Wal,
    attached: Arc<dyn Disk>,
    snapshots: Snapshots,
    snapshot_entries: u64,
    /// The number of latest entries that are sent from memory.
    recent_entries: u64,
    /// Varies the encoding of equal states.
    salt: u64,
    newest: Option<Snapshot>,
    saving: Option<Snapshot>,
    /// Pieces of a leader's snapshot that wait to be stored.
    arriving: Vec<Chunk>,
    storing: bool,
    /// The snapshot that each follower is being sent.
    sending: BTreeMap<NodeId, Snapshot>,
    finished: Arc<Mutex<Vec<Finished>>>,
    held: VecDeque<(WriteNumber, Vec<Message>)>,
    acknowledged: WriteNumber,
    /// The last write that the current sync covers.
    syncing: WriteNumber,
    pub(in crate::core_world) applied: Index,
    chain: Chain,
    pub(in crate::core_world) state: GuestState,
    guests: Option<Arc<dyn GuestFactory>>,
    /// Reads that wait until an index is applied.
    reads: Vec<(Index, RequestNumber)>,
    /// The number of writes, and of those that were not empty.
    pub(in crate::core_world) writes: u64,
    /// Whether a batch had a term and entries, since this was last read.
    pub(super) wrote_mixed: bool,
    /// How many messages have dropped entries since the last write.
    pub(in crate::core_world) truncations: u32,
    /// The applied index when a snapshot did not fit on the disk.
    no_room_at: Index,
    /// The commit index, saved for the next start. Not in schedules of version 2.
    note: Option<CommitNote>,
    batches: u64,
    batches_synced: u64,
    /// The number of syncs that made something durable.
    pub(in crate::core_world) syncs: u64,
}

/// The parts of a `Running`.
pub(super) struct RunningParts {
    pub(super) me: MemberId,
    pub(super) raft: Raft,
    pub(super) wal: Wal,
    pub(super) attached: Arc<dyn Disk>,
    pub(super) snapshots: Snapshots,
    pub(super) newest: Option<Snapshot>,
    pub(super) guests: Option<Arc<dyn GuestFactory>>,
    pub(super) note: Option<CommitNote>,
}

/// A completed disk job.
enum Finished {
    Sync(io::Result<()>),
    Snapshot(io::Result<()>),
    Chunks(io::Result<()>),
}

/// A failed disk ends the process, which is then restarted.
fn failed(error: &Error) -> Stop {
    match error {
        Error::Damaged { .. } => Stop::Rotten(error.to_string()),
        _ => Stop::of_disk(error),
    }
}

impl Running {
    pub(super) fn new(
        parts: RunningParts,
        settings: &Settings,
        committed: &Committed,
    ) -> Result<Self, Stop> {
        let RunningParts { me, raft, wal, attached, snapshots, newest, guests, note } = parts;
        let applied = newest.as_ref().map_or(Index(0), |snapshot| snapshot.meta.last.index);
        let state = match &newest {
            Some(snapshot) => GuestState::thaw(guests.as_deref(), &snapshot.data)?,
            None => GuestState::first(guests.as_deref())?,
        };
        Ok(Self {
            me,
            raft,
            wal,
            attached,
            snapshots,
            snapshot_entries: settings.snapshot_entries,
            recent_entries: settings.recent_entries,
            salt: settings.frozen_apart * me.node.0,
            newest,
            saving: None,
            arriving: Vec::new(),
            storing: false,
            sending: BTreeMap::new(),
            finished: Arc::default(),
            held: VecDeque::new(),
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
            no_room_at: Index(0),
            note,
            batches: 0,
            batches_synced: 0,
            syncs: 0,
        })
    }

    /// Whether it runs a schedule of version 2. Only those have no commit note.
    pub(super) const fn is_version_2(&self) -> bool {
        self.note.is_none()
    }

    pub(super) fn has_work(&self) -> bool {
        self.is_version_2()
            || self.raft.has_ready()
            || self.wal.waits_for_room()
            || !self.finished.lock().expect("nobody panicked").is_empty()
    }

    pub(super) fn act(
        &mut self,
        shadow: &mut Shadow,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), Stop> {
        if !self.has_work() {
            return Ok(());
        }
        let finished = std::mem::take(&mut *self.finished.lock().expect("nobody panicked"));
        for finished in finished {
            self.finish(finished, shadow)?;
        }
        self.wal.check().map_err(|error| failed(&error))?;
        loop {
            self.acknowledge(shadow, effects)?;
            let ready = self.raft.has_ready().then(|| self.raft.ready());
            let Some(ready) = ready.filter(|ready| !ready.is_empty()) else { break };
            self.turn(ready, shadow, effects, checkers)?;
        }
        if !self.is_version_2() {
            self.sync();
        }
        let last = self.raft.glance().last.index;
        if shadow.waits_for_room() || self.raft.unwritten(last).is_some() {
            let waits = |index: &Index| self.raft.unwritten(*index).is_some();
            let first = (1..=last.0).rev().map(Index).take_while(waits).last();
            let waiting = (first.map_or(u64::MAX, |first| first.0)..=last.0).map(Index);
            shadow.wait_for_room(waiting.filter_map(|index| self.raft.unwritten(index).cloned()));
        }
        self.take_snapshot(checkers)
    }

    fn turn(
        &mut self,
        ready: Ready,
        shadow: &mut Shadow,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), Stop> {
        if let Some(persist) = ready.persist {
            self.persist(persist, shadow, effects, checkers)?;
        }
        self.store(ready.chunks);
        for outbound in ready.send {
            let message = self.fill(outbound, shadow)?;
            answers::leaves(&message, shadow)?;
            effects.messages.push(message);
        }
        if let Some(range) = ready.committed {
            for index in range.start().0..=range.end().0 {
                self.apply(Index(index), shadow, effects, checkers)?;
            }
        }
        let fates = ready.proposals.into_iter();
        effects.answers.extend(fates.map(|(number, fate)| (number, Answer::Proposed(fate))));
        for (number, index) in ready.reads {
            match index {
                Some(index) => {
                    effects.confirmed.push(number);
                    self.reads.push((index, number));
                }
                None => effects.answers.push((number, Answer::Refused)),
            }
        }
        effects.changes.extend(ready.changes.into_iter().map(|(_, changed)| changed));
        let applied = self.applied;
        self.reads.retain(|(index, number)| {
            let waits = *index > applied;
            if !waits {
                effects.answers.push((*number, Answer::Read { index: *index }));
            }
            waits
        });
        self.sync();
        Ok(())
    }

    /// Starts a sync, if one is needed and none is in progress. Also saves the commit note, as the
    /// node's driver does.
    fn sync(&mut self) {
        let job = match &self.note {
            Some(note) => note.begin_sync(&mut self.wal),
            None => self.wal.begin_sync().map(SyncJob::into_job),
        };
        let Some(mut job) = job else { return };
        self.syncing = WriteNumber(self.writes);
        if let Some(note) = &self.note
            && let Some(term) = self.wal.term(self.applied)
            && let Some(write) = note.job(EntryId::new(term, self.applied))
        {
            job = Box::new(move || write().and_then(|()| job()));
        }
        self.attached.run(job, self.done(Finished::Sync));
    }

    fn persist(
        &mut self,
        mut persist: Persist,
        shadow: &mut Shadow,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), Stop> {
        let truncations = std::mem::take(&mut self.truncations);
        if persist.truncate.is_some() && truncations > 1 {
            effects.reached.push("two truncations in a write");
        }
        if let Some(meta) = persist.snapshot.take() {
            self.install(&meta, shadow, effects, checkers)?;
        }
        let glance = self.raft.glance();
        checkers.committed.writes(&persist, shadow)?;
        for message in &persist.then {
            checkers.up_to_date.will_say(message, shadow)?;
        }
        if glance.role == "leader" && persist.hard_state.is_none() {
            checkers.matching.leader_writes(&persist)?;
            let changes = |entry: &&Entry| entry.kind == EntryKind::Configuration;
            for entry in persist.entries.iter().filter(changes) {
                let before = self.raft.configuration_at(entry.id.index.prev());
                configuration::appends(&glance, shadow, before, entry)?;
                checkers.rounds.replaces((self.me, glance.term), before.1);
            }
        }
        let batch = Batch::from(&persist);
        let known = |id: EntryId| checkers.committed.chain(id.index).unwrap_or_default();
        let number = match self.wal.append(&batch) {
            Ok(number) => number,
            Err(Error::Full { .. }) if !self.is_version_2() => {
                effects.reached.push("write refused by a full disk");
                // They are still to be written.
                self.truncations += truncations;
                self.raft.handle(Event::Full(persist));
                return Ok(());
            }
            Err(error) => {
                shadow.attempt(&persist, known);
                return Err(failed(&error));
            }
        };
        assert_eq!(number, persist.number, "the core and the log count the same writes");
        self.writes = number.0;
        self.wrote_mixed |= persist.hard_state.is_some() && !persist.entries.is_empty();
        self.batches += u64::from(!persist.entries.is_empty() || persist.hard_state.is_some());
        shadow.write(&persist, known);
        checkers.matching.written(&persist, shadow)?;
        self.held.push_back((number, persist.then));
        Ok(())
    }

    fn acknowledge(&mut self, shadow: &Shadow, effects: &mut Effects) -> Result<(), Stop> {
        let durable = self.wal.durable();
        if durable <= self.acknowledged {
            return Ok(());
        }
        self.acknowledged = durable;
        while self.held.front().is_some_and(|(write, _)| *write <= durable) {
            for message in self.held.pop_front().into_iter().flat_map(|(_, then)| then) {
                answers::leaves(&message, shadow)?;
                effects.messages.push(message);
            }
        }
        self.raft.handle(Event::Persisted(durable));
        Ok(())
    }

    fn fill(&mut self, outbound: Outbound, shadow: &Shadow) -> Result<Message, Stop> {
        let (to, term, body) = match outbound {
            Outbound::Message(message) => return Ok(message),
            Outbound::Entries { to, term, prev, last, commit } => {
                let entries = self.entries(prev.index.next(), last.index, shadow)?;
                let found = entries.last().map_or(prev, |entry| entry.id);
                ensure((found == last).into(), "entries as named", || {
                    format!("{} must send entries up to {last}, but its log has {found}", self.me)
                })?;
                (to, term, Body::Append { prev, entries, commit })
            }
            Outbound::Snapshot { to, term, snapshot, offset, bytes_max } => {
                let chunk = self.chunk(to.node, snapshot, offset, bytes_max);
                (to, term, Body::Snapshot(chunk.into()))
            }
        };
        Ok(Message { from: self.me, to, term, body })
    }

    /// Reads entries to send: recent ones from memory, as the node's driver does, older ones from
    /// the log.
    fn entries(&self, from: Index, to: Index, shadow: &Shadow) -> Result<Vec<Entry>, Stop> {
        if self.raft.unwritten(to).is_some() {
            let entry = |index| self.raft.unwritten(index).or_else(|| shadow.entry(index)).cloned();
            return Ok((from.0..=to.0).map(Index).filter_map(entry).collect());
        }
        if from.0 + self.recent_entries > shadow.last().index.0 || from > to {
            return Ok(shadow.entries(from, to).cloned().collect());
        }
        self.wal.entries(from..=to, u64::MAX).map_err(|error| failed(&error))
    }

    fn apply(
        &mut self,
        index: Index,
        shadow: &Shadow,
        effects: &mut Effects,
        checkers: &mut Checkers,
    ) -> Result<(), Stop> {
        ensure((index == self.applied.next()).into(), "applied in order", || {
            format!("{} has applied {}, and then gets {index}", self.me, self.applied)
        })?;
        durable::applies(self.me, index, shadow)?;
        let entry = self.wal.entry(index).map_err(|error| failed(&error))?;
        self.applied = index;
        self.chain = self.chain.then(&entry);
        let term = self.raft.glance().term;
        checkers.committed.commits((index, index), term, shadow)?;
        StateMachineSafety::applied(self.me, index, self.chain, &checkers.committed)?;
        checkers.exactly_once.applied(&entry);
        if entry.kind == EntryKind::Command
            && self.guests.is_none()
            && let Some(attempt) = Command::attempt(&entry.data)
        {
            checkers.exactly_once.finds(attempt, entry.id)?;
        }
        if index > checkers.fresh_reads.now() && entry.kind == EntryKind::Configuration {
            let configuration = Configuration::decode(entry.data.clone()).expect("written here");
            effects.configurations.push((index, configuration));
        }
        checkers.fresh_reads.applied(index);
        if let Some((command, applied)) = self.state.apply(&entry)? {
            if let Some((reply, state)) = applied.guest {
                checkers.machine.guest(self.me, index, &reply, &state)?;
                let (client, at) = (command.client, Position::of(index, entry.time));
                let command = entry.data.slice(Command::BYTES..);
                effects.guests.push(GuestApplied { client, at, command, reply });
            }
            effects.applied.push((command, applied.reply));
        }
        Ok(())
    }

    fn finish(&mut self, finished: Finished, shadow: &mut Shadow) -> Result<(), Stop> {
        let disk = |error: io::Error| Stop::Disk(error.to_string());
        match finished {
            Finished::Sync(result) => {
                let synced = result.is_ok();
                match self.wal.finish_sync(result) {
                    // Nothing is lost. The next turn tries again.
                    Err(Error::Full { .. }) if !self.is_version_2() => return Ok(()),
                    synced => synced.map_err(|error| failed(&error))?,
                };
                if synced {
                    self.syncs += u64::from(self.batches > self.batches_synced);
                    self.batches_synced = self.batches;
                    shadow.acknowledge(self.syncing);
                }
            }
            Finished::Chunks(result) => {
                result.map_err(disk)?;
                self.stored();
            }
            Finished::Snapshot(Err(error))
                if error.kind() == io::ErrorKind::StorageFull && !self.is_version_2() =>
            {
                (self.saving, self.no_room_at) = (None, self.applied);
            }
            Finished::Snapshot(result) => {
                result.map_err(disk)?;
                self.saved();
            }
        }
        Ok(())
    }

    fn done(&self, kind: fn(io::Result<()>) -> Finished) -> Done {
        let finished = Arc::clone(&self.finished);
        Box::new(move |result| finished.lock().expect("nobody panicked").push(kind(result)))
    }
}
