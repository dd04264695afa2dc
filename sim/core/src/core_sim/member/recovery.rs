//! Starts a member: runs crash recovery, and has the checkers compare the recovered state with the
//! state that was durable. Each start may use different settings, as during a rolling configuration
//! change.
//!
//! A corrupt log is repaired from other members' entries, or salvaged as the node does. After a
//! salvage, the member must know which acknowledged entries it has lost.

use super::observed::ObservedRaft;
use super::running::{Running, RunningParts};
use super::{Member, StopReason, options, stale_history};
use crate::checkers::durable::{Crash, Opened, Tail};
use crate::checkers::log_model::LogModel;
use crate::checkers::protocol::Protocol;
use crate::checkers::{Checkers, Holds, durable, ensure};
use crate::common::corruption::corrupt_newest_segment;
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::restart_states::Found;
use crate::common::units::MILLISECOND;
use crate::core_sim::network;
use crate::core_sim::schedule::{Settings, Variation};
use holm_raft_core as raft;
use holm_raft_core::probe::{Probe, View};
use holm_raft_core::{Boot, Entry, EntryId, Index, Input, NodeId, Raft, Restored, Stored, Switch};
use holm_wal::{CommitHint, Error, Identity, Proof, Recovered, Salvage, Snapshot, Snapshots, Wal};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

/// The snapshot chunks that may be in flight to one follower.
const INFLIGHT_CHUNKS_MAX: u64 = 3;
/// The manual's stall limit: the election timeouts after which a write counts as stalled.
pub(in crate::core_sim) const STALLED_WRITE_TIMEOUTS: u64 = 4;
/// The highest drift bound that the settings allow.
const DRIFT_PERMILLE_MAX: u64 = 900;

// The random streams of a member's own settings. The last is offset by the node id.
const SETTINGS_STREAM: u64 = 12;
const PRIORITY_STREAM: u64 = 13;
const PROMISE_STREAMS: u64 = 100;

impl Member {
    /// Starts the member's process: recovers the log and the snapshots, checks the recovered state,
    /// and creates the Raft core. Returns the coverage labels of the states in which it found the
    /// files, such as "restart: torn tail".
    pub(in crate::core_sim) fn start(
        &mut self,
        settings: &Settings,
        seed: u64,
        checkers: &Checkers,
        protocol: &Rc<RefCell<Protocol>>,
    ) -> Result<Vec<&'static str>, StopReason> {
        self.boots += 1;
        self.own_settings.sample(settings, self.me.node, seed);
        let settings = &self.own_settings.settings.clone();
        let attached_disk = self.disk.attach();
        self.arm_power_cut();
        let is_simplified = settings.is_simplified();

        // A fast open trusts the footers of log segments, and would hide corruption until the
        // entries are read. Use it for half of the starts, and never on a disk that was corrupted.
        let is_fast_open = !is_simplified && !self.was_corrupted && seed.is_multiple_of(2);
        let open = || {
            let disk = Arc::clone(&attached_disk);
            let options = options(settings);
            if is_fast_open { Wal::open_fast(disk, options) } else { Wal::open(disk, options) }
        };

        let pending_jobs = self.jobs.lock().expect("the lock is not poisoned").len();
        let names = &attached_disk.list().unwrap_or_default();
        let (_, mut found_log) = open().map_err(|error| self.open_failed(error))?;
        let first = Opened::from(&found_log);

        // Copy the entries, which would otherwise keep their segment file mapped.
        for entry in &mut found_log.configurations {
            network::copy_data(entry);
        }
        // Discard the disk jobs that the first open submitted.
        self.jobs.lock().expect("the lock is not poisoned").truncate(pending_jobs);

        // Recovery must be idempotent, so a second open must find nothing to repair.
        let (wal, recovered) = open().map_err(|error| self.open_failed(error))?;
        durable::check_reopen(self.me, &first, &Opened::from(&recovered))?;

        let (snapshots, newest, receiving) =
            Snapshots::open_checked(Arc::clone(&attached_disk)).map_err(|e| self.open_failed(e))?;
        let meta = newest.as_ref().map(|snapshot| snapshot.meta.clone());
        recovered.check_snapshot(meta.as_ref()).map_err(|e| self.open_failed(e))?;

        // The commit hint is the saved commit index. Version 2 schedules run without one.
        let commit_hint = (!is_simplified).then(|| CommitHint::for_wal(&wal)).transpose();
        let commit_hint = commit_hint.map_err(|error| self.open_failed(error))?;
        self.check_recovered(&wal, &recovered, first.tail, newest.as_ref(), checkers)?;

        let states = commit_hint.as_ref().map_or_else(Vec::new, |hint| {
            let found = Found {
                names,
                wal: &wal,
                log: &found_log,
                hint,
                snapshots: &snapshots,
                snapshot: meta.as_ref().map_or(EntryId::ZERO, |meta| meta.last),
                partial: receiving.as_ref(),
                database: None,
            };
            found.states().collect()
        });

        let log = recovered.restored(&wal).map_err(|e| self.open_failed(e))?;
        let restored = Restored { snapshot: meta, receiving, ..log };
        let raft = self.start_core(seed, restored, commit_hint.as_ref(), protocol)?;

        let parts = RunningParts {
            me: self.me,
            is_witness: self.is_witness,
            raft,
            wal,
            disk: attached_disk,
            snapshots,
            newest_snapshot: newest,
            metadata: Rc::clone(&self.metadata),
            guests: self.guests.clone(),
            commit_hint,
        };
        self.running = Some(Box::new(Running::new(parts, settings, seed, &checkers.committed)?));
        self.ticks = 0;
        self.clear_disk_faults();
        Ok(states)
    }

    /// Creates the Raft core from the recovered state, and reports its start to the checkers.
    fn start_core(
        &mut self,
        seed: u64,
        restored: Restored,
        commit_hint: Option<&CommitHint>,
        protocol: &Rc<RefCell<Protocol>>,
    ) -> Result<ObservedRaft, StopReason> {
        let config = self.config(&self.own_settings.settings, seed);
        let start = |stored| Raft::start(config.clone(), stored).expect("the settings are valid");

        let mut stored = Stored::new(restored, self.metadata.borrow().load());
        if let Some(commit_hint) = commit_hint {
            commit_hint.restore(&mut stored);
        }
        if std::mem::take(&mut self.metadata.borrow_mut().has_stale_history)
            && let Some(history) = stale_history::forge(&start(stored.clone()), seed)
        {
            stored.metadata.history = history;
        }
        let raft = start(stored);

        let keeps_alarm = !self.has_stored_alarm() || View(&raft).variables().is_withdrawn;
        ensure(keeps_alarm.into(), "an alarm outlives a restart", || {
            format!("member {} has forgotten its rollback or divergence", self.me.node)
        })?;

        let arrivals = Rc::clone(&self.arrivals);
        let mut raft = ObservedRaft { raft, protocol: Rc::clone(protocol), arrivals };
        raft.observe(Probe::Started { raft: &raft, is_witness: self.is_witness });

        if let Some(ticks) = self.own_settings.settings.election_spread() {
            raft.step(Input::SetElectionSpread(ticks));
        }
        if let Some(priority) = self.own_settings.priority {
            raft.step(Input::AdaptToLinks(Switch::On));
            raft.step(Input::SetPriority(priority));

            // Each start has its own idle interval, and a quarter of them have none.
            let timeouts = u32::try_from(seed % 4).expect("small value");
            raft.step(Input::SetIdleHeartbeat { ticks: timeouts * config.election_ticks });
        }
        Ok(raft)
    }

    /// Builds the Raft core's configuration from the simulator's settings.
    fn config(&self, settings: &Settings, seed: u64) -> raft::Config {
        let ticks = |value: u64| u32::try_from(value).expect("bounded by the settings");
        let count = |value: u64| usize::try_from(value).expect("bounded by the settings");

        raft::Config {
            election_ticks: ticks(settings.election_ticks),
            heartbeat_ticks: ticks(settings.heartbeat_ticks),
            append_entries_max: settings.append_entries_max,
            inflight_appends_max: count(settings.inflight_appends_max),
            snapshot_chunk_bytes: settings.snapshot_chunk_bytes,
            snapshot_inflight_bytes_max: settings.snapshot_chunk_bytes * INFLIGHT_CHUNKS_MAX,
            install_log_bytes_max: settings.install_log_bytes_max,
            pre_vote: if settings.pre_vote { Switch::On } else { Switch::Off },
            check_quorum: if settings.check_quorum { Switch::On } else { Switch::Off },
            stalled_write_ticks: ticks(settings.election_ticks * STALLED_WRITE_TIMEOUTS),
            tick_millis: settings.tick / MILLISECOND,
            clock_drift_permille: settings.drift,
            ..raft::Config::new(self.me, Boot(self.boots), seed)
        }
    }

    /// Compares the recovered log with the checkers' model of the log, then replaces the model with
    /// the recovered log. `tail` tells whether recovery found a torn write, and `newest` is the
    /// newest snapshot.
    fn check_recovered(
        &mut self,
        wal: &Wal,
        recovered: &Recovered,
        tail: Tail,
        newest: Option<&Snapshot>,
        checkers: &Checkers,
    ) -> Result<(), StopReason> {
        let start = recovered.start.id;
        let mut recovered_log = self.read_log_model(wal, recovered, checkers)?;

        // Log time must resume from the timestamp of the last entry.
        let time = recovered_log
            .entry(recovered.last.index)
            .map_or(recovered.start.time, |last| last.time);
        ensure((recovered.last_time == time).into(), "log time outlives a restart", || {
            format!(
                "member {} ends its log at log time {time} ms, but resumes from {} ms",
                self.me.node, recovered.last_time
            )
        })?;

        // A salvaged log may have lost acknowledged entries, and a corrupt log may end anywhere, so
        // each skips the corresponding check.
        if !self.is_salvaged {
            durable::check_recovery(self.me, &self.log_model, &recovered_log)?;
        }
        if !self.may_be_corrupt {
            let crash = if self.lost_power { Crash::PowerCut } else { Crash::Kill };
            durable::check_recovered_was_written(
                self.me,
                &self.log_model,
                &recovered_log,
                (crash, tail),
            )?;
        }

        // If a snapshot became durable before its entries did, the snapshot replaces the log.
        if let Some(last) = newest.map(|snapshot| snapshot.meta.last)
            && last.index > start.index
            && recovered_log.entry(last.index).is_none_or(|entry| entry.id != last)
        {
            let chain = checkers.committed.chain(last.index).unwrap_or_default();
            recovered_log.replace_with_snapshot(last, chain);
        }
        self.log_model = recovered_log;
        Ok(())
    }

    /// Reads the recovered log into a new model. A `chain` is the hash of a prefix of the log.
    fn read_log_model(
        &self,
        wal: &Wal,
        recovered: &Recovered,
        checkers: &Checkers,
    ) -> Result<LogModel, StopReason> {
        let start = recovered.start.id;
        let mut recovered_log = LogModel::default();
        // `lost` is the log's last entry before a corruption, and carries over to the new model.
        recovered_log.lost = self.log_model.lost;

        // Find the hash at the log's start in the old model or else in the committed history. After
        // a salvage (a rebuild of a corrupt log), use only the committed history.
        let own_chain = self.log_model.chain(start.index).filter(|_| !self.is_salvaged);
        let chain = own_chain.or_else(|| checkers.committed.chain(start.index));
        recovered_log.restore(start, chain.unwrap_or_default(), recovered.hard_state);

        // The model of a witness's log keeps the commands, to be comparable with the other logs.
        for index in (start.index.0 + 1..=recovered.last.index.0).map(Index) {
            let mut entry = wal.entry(index).map_err(|error| self.open_failed(error))?;
            network::copy_data(&mut entry);
            if self.is_witness {
                entry = checkers.matching.with_command(entry);
            }
            recovered_log.push(entry);
        }

        recovered_log.finish_restore();
        Ok(recovered_log)
    }

    /// Classifies an error from opening the log or a snapshot. Any error other than an I/O error is
    /// an invariant violation unless the disk was deliberately corrupted.
    fn open_failed(&self, error: Error) -> StopReason {
        let message = error.to_string();
        match error {
            Error::Io { .. } | Error::Full { .. } | Error::Sync { .. } => {
                StopReason::from_disk_error(&error)
            }
            _ if !self.may_be_corrupt => {
                let result = ensure(Holds::No, "log opens after a crash", || {
                    format!("member {} can't open its log: {message}", self.me.node)
                });
                StopReason::Violation(result.expect_err("the check was made to fail"))
            }
            Error::Damaged { .. }
            | Error::Missing { .. }
            | Error::Absent
            | Error::SnapshotMissing { .. } => StopReason::CorruptAtOpen(message),
            _ => StopReason::Lost(message),
        }
    }

    /// Discards a corrupt part of the log if this member's newest snapshot covers it, as the node
    /// does before it requests entries from other members. Returns whether anything was discarded.
    pub(in crate::core_sim) fn discard_corruption(
        &mut self,
        settings: &Settings,
        checkers: &Checkers,
    ) -> Result<bool, StopReason> {
        let disk = self.disk.attach();
        let opened = Snapshots::open_checked(Arc::clone(&disk));
        let (_, newest, _) = opened.map_err(|error| self.open_failed(error))?;
        let Some(newest) = newest else { return Ok(false) };

        let start = newest.meta.log_start();
        let me = self.me;
        let is_own_identity = |identity: Identity| identity.member == me;
        let discarded =
            Wal::discard_corrupt_segments(&disk, options(settings), start, is_own_identity);
        let discarded = match discarded {
            Err(Error::Missing { .. }) => false,
            discarded => discarded.map_err(|error| self.open_failed(error))?,
        };

        // Discard the disk jobs of the stopped process.
        self.jobs.lock().expect("the lock is not poisoned").clear();

        // Update the log model if that model lacks the snapshot's last entry.
        let last = self.log_model.entry(start.id.index).map(|entry| entry.id);
        if discarded && start.id.index > self.log_model.start.index && last != Some(start.id) {
            // Entries that conflict with the snapshot are discarded (Raft paper, §7).
            let chain = checkers.committed.chain(start.id.index).unwrap_or_default();
            self.log_model.restore(start.id, chain, self.log_model.hard_state);
            self.log_model.finish_restore();
        }
        Ok(discarded)
    }

    /// Repairs the first corrupt range of the log with entries from one of `offers`, the logs of
    /// the other running members. After too many failed attempts, the disk counts as lost.
    pub(in crate::core_sim) fn repair(
        &mut self,
        offers: &[RepairOffer<'_>],
    ) -> Result<(), StopReason> {
        let disk = self.disk.attach();
        let stop_reason = |error: Error| match error {
            Error::Io { .. } => StopReason::from_disk_error(&error),
            _ => StopReason::Lost(error.to_string()),
        };

        // `missing` is the index range of the entries that the corruption has destroyed.
        let Some(missing) =
            Wal::plan_repair(&*disk).map_err(stop_reason)?.map(|corruption| corruption.missing())
        else {
            return Err(StopReason::Lost(
                "the log does not reach back to an intact snapshot".to_owned(),
            ));
        };

        for offer in offers {
            // Skip an offer unless it has the entry before the range and reaches the range's end.
            let Some(before) = offer.id(missing.start().prev()) else { continue };
            let offered = offer.log.entries(*missing.start(), *missing.end());
            let mut entries: Vec<Entry> = offered.cloned().collect();
            if self.is_witness {
                entries = entries.into_iter().map(Entry::without_command).collect();
            }
            if entries.last().is_none_or(|entry| entry.id.index != *missing.end()) {
                continue;
            }

            // The log accepts the entries with one of two proofs: they match the remains of the
            // corrupt records (`Same`), or the leader reports them as committed.
            let mut proofs = vec![Proof::Same];
            if offer.committed.is_some_and(|committed| committed >= *missing.end()) {
                proofs.push(Proof::Committed { before });
            }

            for proof in proofs {
                let Some(repair) = Wal::plan_repair(&*disk).map_err(stop_reason)? else {
                    return Ok(());
                };
                if repair.fill(&entries, proof).is_ok() {
                    self.failed_repairs = 0;
                    return Ok(());
                }
            }
        }

        self.failed_repairs += 1;
        if self.failed_repairs > REPAIRS_MAX {
            return Err(StopReason::Lost("no member has the corrupt entries".to_owned()));
        }
        // `Disk` makes the member restart and try the repair again.
        Err(StopReason::Disk("no member has offered the corrupt entries yet".to_owned()))
    }
}

/// The number of failed repair attempts after which the disk counts as lost.
const REPAIRS_MAX: u32 = 10;

/// The log that a running member offers for repairing another member's log.
pub(in crate::core_sim) struct RepairOffer<'a> {
    pub(in crate::core_sim) log: &'a LogModel,
    /// The member's commit index, if the member is the leader.
    pub(in crate::core_sim) committed: Option<Index>,
}

impl RepairOffer<'_> {
    /// Returns the id of the entry at `index`, which may be the entry just before the log's start.
    fn id(&self, index: Index) -> Option<EntryId> {
        if index == self.log.start.index {
            return Some(self.log.start);
        }
        self.log.entry(index).map(|entry| entry.id)
    }
}

/// The settings of a member's current process.
#[derive(Default)]
pub(in crate::core_sim) struct MemberSettings {
    pub(in crate::core_sim) settings: Settings,
    /// The member's priority, if the member adapts to its links.
    pub(in crate::core_sim) priority: Option<u8>,
}

impl MemberSettings {
    /// Samples the settings for one start of the member. The election timeout and the drift bound
    /// only grow, because the plan's values are the minimum that the network and the clocks
    /// require.
    pub(super) fn sample(&mut self, plan: &Settings, node: NodeId, seed: u64) {
        // A value that is listed twice is twice as likely.
        const PRIORITIES: [u8; 4] = [0, 50, 50, 90];
        const TIMEOUT_FACTORS: [u64; 4] = [1, 1, 2, 4];
        const EXTRA_DRIFTS_PERMILLE: [u64; 3] = [0, 0, 100];
        const LIMIT_FACTORS: [u64; 3] = [1, 1, 3];

        self.settings = plan.clone();

        // One member in six keeps the plan's settings, and does not adapt to its links.
        let is_left_out = Random::new(plan.seed, PROMISE_STREAMS + node.0).one_in(6);
        let is_varied =
            plan.variation() >= Variation::Settings && (plan.is_wide_area() || !is_left_out);
        self.priority = (is_varied && plan.variation() >= Variation::Adaptive)
            .then(|| Random::new(seed, PRIORITY_STREAM).pick(&PRIORITIES));
        if !is_varied {
            return;
        }

        let settings = &mut self.settings;
        let mut random = Random::new(seed, SETTINGS_STREAM);

        // Without pre-vote, a member with a stale log and a short timeout would keep raising the
        // term before any other member campaigns.
        if plan.pre_vote {
            let factor = random.pick(&TIMEOUT_FACTORS);
            settings.election_ticks *= factor;
            settings.election_ticks_max = plan.election_ticks_max.map(|ticks| ticks * factor);
        }
        settings.heartbeat_ticks =
            random.between(plan.heartbeat_ticks.div_ceil(2), plan.heartbeat_ticks);
        settings.drift = (plan.drift + random.pick(&EXTRA_DRIFTS_PERMILLE)).min(DRIFT_PERMILLE_MAX);

        for value in [
            &mut settings.append_entries_max,
            &mut settings.inflight_appends_max,
            &mut settings.install_log_bytes_max,
            &mut settings.snapshot_entries,
            &mut settings.snapshot_chunk_bytes,
        ] {
            *value *= random.pick(&LIMIT_FACTORS);
        }
    }
}

const CHECKER: &str = "salvage reports lost entries";

impl Member {
    /// Returns whether no power cut is planned. Only then may the simulator corrupt the newest log
    /// segment. Recovery detects the lost entries through the commit hint, a file that records how
    /// far the log is durable, and that file may be outdated after a power cut.
    pub(in crate::core_sim) const fn has_no_planned_power_cut(&self) -> bool {
        self.power_cuts.is_none()
    }

    /// Corrupts the newest log segment of this member, which must be stopped.
    pub(in crate::core_sim) fn corrupt_log(&mut self, random: &mut Random) {
        corrupt_newest_segment(&self.disk, random);
        self.may_be_corrupt = true;
        self.was_corrupted = true;
        self.must_salvage = true;
    }

    /// Plans the salvage of the corrupt log: a rebuild from the parts that are still readable.
    /// Returns `None` if the log cannot be salvaged, which is an invariant violation if only its
    /// newest segment was corrupted. Simplified runs (version 2 schedules) never salvage.
    pub(in crate::core_sim) fn plan_salvage(
        &self,
        settings: &Settings,
    ) -> Result<Option<Salvage>, StopReason> {
        if settings.is_simplified() {
            return Ok(None);
        }

        let disk = self.disk.attach();
        let result = Snapshots::open_checked(Arc::clone(&disk)).and_then(|(_, newest, _)| {
            Salvage::plan(
                &disk,
                options(settings),
                newest.map(|snapshot| snapshot.meta.log_start()),
            )
        });

        match result {
            Ok(salvage) => Ok(Some(salvage)),
            Err(error @ Error::Io { .. }) => Err(StopReason::from_disk_error(&error)),
            Err(error) => {
                let message =
                    || format!("member {} can't repair the end of its log: {error}", self.me.node);
                ensure(
                    Excuse::Irreparable.applies_if(!self.must_salvage).into(),
                    CHECKER,
                    message,
                )?;
                Ok(None)
            }
        }
    }

    /// Rebuilds the corrupt log from its readable parts, as planned in `salvage`. Checks that the
    /// member keeps its term and vote, and still knows the id of the last entry that it
    /// acknowledged.
    pub(in crate::core_sim) fn salvage(&mut self, salvage: Salvage) -> Result<(), StopReason> {
        // The last entry that the member knows of: the last lost entry or, without a loss, the last
        // kept entry.
        let last = salvage.lost().unwrap_or(salvage.kept());
        let hard_state = salvage.hard_state();
        let acked = self.log_model.acked;
        let knows_acked_state = hard_state == acked.hard_state && last >= acked.last;

        // Skip the check if an earlier salvage has already changed the log, or if a write was in
        // flight, which may or may not have become durable.
        ensure(
            (knows_acked_state || self.is_salvaged || !self.log_model.is_durable()).into(),
            CHECKER,
            || {
                format!(
                    "member {} had entries up to {} with {} on disk, but its salvaged log knows \
                     only of {last} with {hard_state}",
                    self.me.node, acked.last, acked.hard_state
                )
            },
        )?;

        self.log_model.lost = salvage.lost().unwrap_or(EntryId::ZERO);
        self.is_salvaged = true;
        salvage.apply().map_err(|error| {
            // A failed sync may discard the file `committed`, which records the log's progress.
            // The next salvage is then allowed to fail.
            self.must_salvage &= !matches!(&error, Error::Io { name, .. } if name == "committed");
            StopReason::from_disk_error(&error)
        })
    }
}
