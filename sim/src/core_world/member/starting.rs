//! How a member starts: it recovers from a crash, and the checkers compare the result with what was
//! durable. Also repairs a damaged log from other members.

use super::running::{Running, RunningParts};
use super::{Member, Stop, options};
use crate::checkers::contact::Contact;
use crate::checkers::durable::{self, Crash, Opened, Tail};
use crate::checkers::shadow::Shadow;
use crate::checkers::{Checkers, Holds, ensure};
use crate::core_world::plan::Settings;
use crate::core_world::wire;
use holm_raft_core as raft;
use holm_raft_core::{Boot, Entry, EntryId, Index, Raft, Restored, Switch};
use holm_wal::{CommitNote, Error, Identity, Proof, Recovered, Snapshot, Snapshots, Wal};
use std::sync::Arc;

impl Member {
    /// Starts the member.
    pub(in crate::core_world) fn start(
        &mut self,
        settings: &Settings,
        seed: u64,
        checkers: &Checkers,
    ) -> Result<(), Stop> {
        self.boots += 1;
        self.own.draw(settings, self.me.node, seed);
        let settings = &self.own.settings.clone();
        let attached = self.disk.attach();
        self.limit_disk();
        let is_old = settings.is_version_2();
        // A footer hides damage until its entries are read.
        let fast = !is_old && !self.was_damaged && seed.is_multiple_of(2);
        let open = || {
            let (disk, options) = (Arc::clone(&attached), options(settings));
            if fast { Wal::open_fast(disk, options) } else { Wal::open(disk, options) }
        };
        let waiting = self.jobs.lock().expect("nobody panicked").len();
        let first = open().map(|(_, first)| Opened::from(&first));
        let first = first.map_err(|error| self.open_failed(error))?;
        // Jobs of the first attempt are void.
        self.jobs.lock().expect("nobody panicked").truncate(waiting);
        // Recovery must be idempotent: a second one has nothing to do.
        let (wal, recovered) = open().map_err(|error| self.open_failed(error))?;
        durable::recovers(self.me, &first, &Opened::from(&recovered))?;
        let (snapshots, newest, receiving) =
            Snapshots::open_checked(Arc::clone(&attached)).map_err(|e| self.open_failed(e))?;
        let meta = newest.as_ref().map(|snapshot| snapshot.meta.clone());
        recovered.check_snapshot(meta.as_ref()).map_err(|e| self.open_failed(e))?;
        let note = (!is_old).then(|| CommitNote::of(&wal)).transpose();
        let note = note.map_err(|error| self.open_failed(error))?;
        self.check_recovered(&wal, &recovered, first.tail, newest.as_ref(), checkers)?;
        let log = recovered.restored(&wal).map_err(|e| self.open_failed(e))?;
        let restored = Restored { snapshot: meta, receiving, ..log };
        let mut raft = Raft::new(self.config(settings, seed), restored).expect("good settings");
        self.own.record_promise(&mut raft);
        note.iter().for_each(|note| note.recall(&mut raft));
        let guests = self.guests.clone();
        let me = self.me;
        let parts = RunningParts { me, raft, wal, attached, snapshots, newest, guests, note };
        self.running = Some(Box::new(Running::new(parts, settings, &checkers.committed)?));
        (self.ticks, self.lost_power) = (0, false);
        self.contact = Contact::default();
        (self.must_salvage, self.is_salvaged) = (false, false);
        (self.doubtful, self.unrepaired, self.proven_after) = (false, 0, 0);
        Ok(())
    }

    fn config(&self, settings: &Settings, seed: u64) -> raft::Config {
        let ticks = |value: u64| u32::try_from(value).expect("bounded by the settings");
        let many = |value: u64| usize::try_from(value).expect("bounded by the settings");
        raft::Config {
            election_ticks: ticks(settings.election_ticks),
            heartbeat_ticks: ticks(settings.heartbeat_ticks),
            append_entries_max: settings.append_entries_max,
            inflight_appends_max: many(settings.inflight_appends_max),
            snapshot_chunk_bytes: settings.snapshot_chunk_bytes,
            snapshot_inflight_bytes_max: settings.snapshot_chunk_bytes * 3,
            install_log_bytes_max: settings.install_log_bytes_max,
            pre_vote: if settings.pre_vote == 1 { Switch::On } else { Switch::Off },
            stalled_write_ticks: ticks(settings.election_ticks * 6),
            tick_millis: settings.tick / 1_000,
            clock_drift_permille: settings.drift,
            ..raft::Config::new(self.me, Boot(self.boots), seed)
        }
    }

    /// Compares the recovered log with the model, and makes it the model's new state.
    fn check_recovered(
        &mut self,
        wal: &Wal,
        recovered: &Recovered,
        tail: Tail,
        newest: Option<&Snapshot>,
        checkers: &Checkers,
    ) -> Result<(), Stop> {
        let start = recovered.start.id;
        let mut found = Shadow::default();
        found.lost = self.shadow.lost;
        let own = self.shadow.chain(start.index).filter(|_| !self.is_salvaged);
        let chain = own.or_else(|| checkers.committed.chain(start.index));
        let chain = chain.unwrap_or_default();
        found.restore(start, chain, recovered.hard_state);
        for index in (start.index.0 + 1..=recovered.last.index.0).map(Index) {
            let mut entry = wal.entry(index).map_err(|error| self.open_failed(error))?;
            wire::copy_data(&mut entry);
            found.push(entry);
        }
        found.restored();
        let time = found.entry(recovered.last.index).map_or(recovered.start.time, |last| last.time);
        ensure((recovered.last_time == time).into(), "log time outlives a restart", || {
            format!(
                "{} ends its log at {time:?}, and goes on from {:?}",
                self.me, recovered.last_time
            )
        })?;
        if !self.is_salvaged {
            durable::finds(self.me, &self.shadow, &found)?;
        }
        if !self.doubtful {
            let crash = if self.lost_power { Crash::PowerCut } else { Crash::Kill };
            durable::was_written(self.me, &self.shadow, &found, (crash, tail))?;
        }
        // A snapshot that became durable before its entries replaces them.
        if let Some(last) = newest.map(|snapshot| snapshot.meta.last)
            && last.index > start.index
            && found.entry(last.index).is_none_or(|entry| entry.id != last)
        {
            let chain = checkers.committed.chain(last.index).unwrap_or_default();
            found.replace(last, chain);
        }
        self.shadow = found;
        Ok(())
    }

    /// Classifies an error from opening a log or a snapshot.
    fn open_failed(&self, error: Error) -> Stop {
        let says = error.to_string();
        match error {
            Error::Io { .. } | Error::Full { .. } | Error::Sync { .. } => Stop::of_disk(&error),
            _ if !self.doubtful => {
                let broken = ensure(Holds::No, "what a crash leaves can be opened", || {
                    format!("{}: {says}", self.me)
                });
                Stop::Broken(broken.expect_err("it does not hold"))
            }
            Error::Damaged { .. }
            | Error::Missing { .. }
            | Error::Absent
            | Error::SnapshotMissing { .. } => Stop::Damaged(says),
            _ => Stop::Lost(says),
        }
    }

    /// Drops a damaged part of the log that this member's newest snapshot covers, as the node does
    /// before it asks others; returns whether it did.
    pub(in crate::core_world) fn give_up_damage(
        &mut self,
        settings: &Settings,
        checkers: &Checkers,
    ) -> Result<bool, Stop> {
        let disk = self.disk.attach();
        let opened = Snapshots::open_checked(Arc::clone(&disk));
        let (_, newest, _) = opened.map_err(|error| self.open_failed(error))?;
        let Some(newest) = newest else { return Ok(false) };
        let start = newest.meta.log_start();
        let me = self.me;
        let is_mine = |identity: Identity| identity.member == me;
        let given_up = Wal::give_up_damage(&disk, options(settings), start, is_mine);
        let given_up = match given_up {
            Err(Error::Missing { .. }) => false,
            given_up => given_up.map_err(|error| self.open_failed(error))?,
        };
        // Jobs of the old process are void.
        self.jobs.lock().expect("nobody panicked").clear();
        let last = self.shadow.entry(start.id.index).map(|entry| entry.id);
        if given_up && start.id.index > self.shadow.start.index && last != Some(start.id) {
            // Entries that conflict with the snapshot are dropped (§7).
            let chain = checkers.committed.chain(start.id.index).unwrap_or_default();
            self.shadow.restore(start.id, chain, self.shadow.hard_state);
            self.shadow.restored();
        }
        Ok(given_up)
    }

    /// Repairs the first damaged part with entries from other members: each running one offers
    /// them, the entry before them, and its leader's commit index.
    pub(in crate::core_world) fn repair(&mut self, offers: &[Offer<'_>]) -> Result<(), Stop> {
        let disk = self.disk.attach();
        let damage = |error: Error| match error {
            Error::Io { .. } => Stop::of_disk(&error),
            _ => Stop::Lost(error.to_string()),
        };
        let Some(missing) = Wal::damage(&*disk).map_err(damage)?.map(|damage| damage.missing())
        else {
            return Err(Stop::Lost("the log does not reach back to an intact snapshot".to_owned()));
        };
        for offer in offers {
            let Some(before) = offer.id(missing.start().prev()) else { continue };
            let held = offer.log.entries(*missing.start(), *missing.end());
            let entries: Vec<Entry> = held.cloned().collect();
            if entries.last().is_none_or(|entry| entry.id.index != *missing.end()) {
                continue;
            }
            let mut proofs = vec![Proof::Same];
            if offer.committed.is_some_and(|committed| committed >= *missing.end()) {
                proofs.push(Proof::Committed { before });
            }
            for proof in proofs {
                let Some(repair) = Wal::damage(&*disk).map_err(damage)? else { return Ok(()) };
                if repair.fill(&entries, proof).is_ok() {
                    self.unrepaired = 0;
                    return Ok(());
                }
            }
        }
        self.unrepaired += 1;
        if self.unrepaired > REPAIRS_MAX {
            return Err(Stop::Lost("nobody has the damaged entries".to_owned()));
        }
        Err(Stop::Disk("nobody has offered the damaged entries yet".to_owned()))
    }
}

/// After this many rounds in which no member had the missing entries, the disk counts as lost.
const REPAIRS_MAX: u32 = 10;

/// A member's offer to repair another log.
pub(in crate::core_world) struct Offer<'a> {
    pub(in crate::core_world) log: &'a Shadow,
    /// The current leader's commit index.
    pub(in crate::core_world) committed: Option<Index>,
}

impl Offer<'_> {
    fn id(&self, index: Index) -> Option<EntryId> {
        if index == self.log.start.index {
            return Some(self.log.start);
        }
        self.log.entry(index).map(|entry| entry.id)
    }
}
