//! The cluster of one run: its log, its members, the steps that act on them, and the checks.

use super::Restarted;
use super::build::{AnyBuild, AnyClients, Start};
use super::directory::{Contents, Directory};
use crate::check::machine::{EXPIRIES_MAX, next_expiry};
use crate::checkers::{Check, Violation, describe, ensure};
use crate::common::active_member;
use crate::common::random::Random;
use holm_runtime::state::replica::harness::{
    AnyHarness, Payload, Replies, SnapshotAt, interrupted_snapshot, restored_snapshot,
};
use holm_runtime::{Applied, Index, Position};
use holm_state::hash::StateHash;
use holm_state::stamp::{Agreement, StateDigest};
use holm_wal::MemoryDisk;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CLIENTS: u64 = 3;
const BATCH_ENTRIES_MAX: u64 = 4;
/// The distance by which a restore moves the log's index.
const RESTORE_JUMP: u64 = 1_000;
/// The random stream for the choices within a step.
const STEP_STREAM: u64 = 41;
/// Each entry advances log time by less than this.
const ENTRY_GAP_MILLIS: u64 = 20;
/// A step that passes time advances it by less than this.
const IDLE_GAP_MILLIS: u64 = 2_000;
/// A retry repeats one of this many latest commands that have an idempotency key.
const RETRY_CANDIDATES: usize = 8;
/// One in this many commands has no idempotency key.
const UNKEYED_ONE_IN: u64 = 4;

/// One step of a run. Its choices come from its own seed, so removing other steps keeps them.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) kind: StepKind,
    pub(super) seed: u64,
}

#[derive(Clone, Copy)]
pub(super) enum StepKind {
    Propose,
    Retry,
    PassTime,
    ReachExpiries,
    Checkpoint,
    Restart,
    Kill,
    PowerCut,
    Transfer,
    Restore,
    SwitchBuild,
    RaiseVersion,
    UpgradeAll,
    Compare,
}

impl StepKind {
    /// The kinds that are drawn at random, each as often as it is listed.
    #[rustfmt::skip]
    pub(super) const RANDOM: &[Self] = &[
        Self::Propose, Self::Propose, Self::Propose, Self::Propose, Self::Propose, Self::Propose,
        Self::Retry, Self::Retry, Self::PassTime, Self::Checkpoint, Self::Checkpoint,
        Self::Kill, Self::Kill, Self::PowerCut, Self::PowerCut, Self::Transfer, Self::Transfer,
        Self::Restore, Self::SwitchBuild, Self::SwitchBuild, Self::RaiseVersion, Self::Compare,
        Self::Restart,
    ];
}

struct Member {
    id: u64,
    incarnation: u64,
    build: usize,
    /// `None` only during a restart. Dropped before the directory.
    replica: Option<Box<dyn AnyHarness>>,
    directory: Directory,
    /// The directory after the latest `sync`.
    synced: Contents,
    disk: Arc<MemoryDisk>,
    snapshot: Option<SnapshotAt>,
    applied: Position,
}

impl Member {
    fn replica(&mut self) -> &mut dyn AnyHarness {
        self.replica.as_deref_mut().expect("the member is running")
    }

    /// Makes this the member that a panic names.
    fn enter(&self) -> active_member::Scope {
        active_member::enter(usize::try_from(self.id - 1).expect("small value"))
    }

    /// Calls `step` on the member's state machine. An error would stop a real member, and is
    /// therefore a violation.
    fn run<T>(
        &mut self,
        step: impl FnOnce(&mut dyn AnyHarness) -> Result<T, String>,
    ) -> Result<T, Violation> {
        let _scope = self.enter();
        step(self.replica()).map_err(|error| stopped(self.id, &error))
    }

    /// Checks the member's `own` stamp against that of the `other` build, as a real member would.
    fn compare_stamps(&mut self, mut own: StateDigest, other: StateDigest) -> Check {
        if own.compare(&other) == Agreement::Untested {
            own = self.run(|replica| replica.stamp(true))?;
        }

        let is_same = own.compare_with_earlier(&other) != Agreement::Different;
        ensure(is_same.into(), "equal states", || {
            format!(
                "member {}: this build computes another state at entry {} than the other one; keep \
                 the old behaviour below a new `STATE_VERSION`",
                self.id, self.applied.index
            )
        })
    }

    /// Ends the process, and leaves `contents` in the directory.
    fn crash(&mut self, contents: &Contents) {
        self.replica = None;
        self.directory.replace(contents);
    }

    /// Ends the process. Whatever the database does when it is closed is undone.
    fn kill(&mut self) {
        self.crash(&self.directory.copy());
    }

    /// Empties the directory and Holm's storage.
    fn wipe(&mut self) {
        self.crash(&Contents::default());
        self.synced = Contents::default();
        self.disk = Arc::new(MemoryDisk::new());
        self.incarnation += 1;
        self.snapshot = None;
    }
}

/// What a member's state was at some index.
struct Observed {
    member: u64,
    build: usize,
    hash: StateHash,
    stamp: StateDigest,
    due: Option<Duration>,
}

/// Reports an error that stops a member, with a hint at its usual cause.
fn stopped(member: u64, error: &str) -> Violation {
    let hint = if error.starts_with("the command at") {
        ". Does `required_version` declare each new command?"
    } else if error.starts_with("the snapshot can't") {
        ". Is each new field marked with `Since`?"
    } else {
        ""
    };
    Violation::found("no member stops", format!("member {member}: {error}{hint}"))
}

pub(super) struct Cluster<'a> {
    builds: &'a [&'a dyn AnyBuild],
    /// The clients of each build.
    clients: Vec<Box<dyn AnyClients + 'a>>,
    members: Vec<Member>,
    log: Vec<(Position, Payload)>,
    last: Position,
    version: u32,
    /// The hash and a copy of the state in memory that the cluster began with.
    initial: Option<(u64, bytes::Bytes)>,
    /// The first result of the command at each index, and the member that produced it.
    replies: BTreeMap<Index, (u64, Applied<Replies>)>,
    /// The states that members had at each index.
    states: BTreeMap<Index, Vec<Observed>>,
    random: Random,
    history: &'a mut Vec<String>,
    pub(super) counts: Restarted,
}

impl<'a> Cluster<'a> {
    /// Opens `count` new members with the first build. `history` receives a line for each event.
    pub(super) fn open(
        builds: &'a [&'a dyn AnyBuild],
        count: u64,
        history: &'a mut Vec<String>,
    ) -> Result<Self, Violation> {
        let member = |id| Member {
            id,
            incarnation: 1,
            build: 0,
            replica: None,
            directory: Directory::new(),
            synced: Contents::default(),
            disk: Arc::new(MemoryDisk::new()),
            snapshot: None,
            applied: Position::default(),
        };

        if let [old, new] = builds
            && let Err(edits) = new.types().check(&old.types())
        {
            return Err(stopped(1, &format!("this build would misread the stored data: {edits}")));
        }

        let mut cluster = Self {
            builds,
            clients: builds.iter().map(|build| build.clients()).collect(),
            members: (1..=count).map(member).collect(),
            log: Vec::new(),
            last: Position::default(),
            version: 0,
            initial: None,
            replies: BTreeMap::new(),
            states: BTreeMap::new(),
            // A placeholder: each step reseeds the generator.
            random: Random::new(0, 0),
            history,
            counts: Restarted::default(),
        };

        for member in 0..cluster.members.len() {
            cluster.start(member)?;
        }
        Ok(cluster)
    }

    /// Executes one step, on a random member unless it concerns the whole cluster.
    pub(super) fn execute(&mut self, step: Step) -> Check {
        self.random = Random::new(step.seed, STEP_STREAM);
        let member = self.pick(self.members.len());

        match step.kind {
            StepKind::Propose => self.propose(member),
            StepKind::Retry => self.retry(member),
            StepKind::PassTime => {
                self.last.time += Duration::from_millis(self.random.below(IDLE_GAP_MILLIS));
                self.append(Payload::AdvanceClock, "a clock entry");
                Ok(())
            }
            StepKind::ReachExpiries => self.reach_expiries(member),
            StepKind::Checkpoint => self.checkpoint(member),
            StepKind::Restart => {
                self.note(member, "closes its database and restarts");
                self.members[member].replica = None;
                self.restart(member)
            }
            StepKind::Kill => self.kill(member),
            StepKind::PowerCut => {
                self.note(member, "loses power, and its unsynced commits");
                let synced = self.members[member].synced.clone();
                self.members[member].crash(&synced);
                self.restart(member)
            }
            StepKind::Transfer => self.transfer(member),
            StepKind::Restore => self.restore(member),
            StepKind::SwitchBuild => {
                self.switch_build(member, (self.members[member].build + 1) % self.builds.len())
            }
            StepKind::UpgradeAll => {
                for member in 0..self.members.len() {
                    self.switch_build(member, self.builds.len() - 1)?;
                }
                Ok(())
            }
            StepKind::RaiseVersion => {
                self.raise_version();
                Ok(())
            }
            StepKind::Compare => {
                for member in 0..self.members.len() {
                    self.catch_up(member)?;
                }
                Ok(())
            }
        }
    }

    /// Raises the cluster's state version to the highest one that all members' builds support.
    fn raise_version(&mut self) {
        let versions = self.members.iter().map(|member| self.builds[member.build].version());
        if let Some(version) = versions.min().filter(|version| *version > self.version) {
            self.version = version;
            self.append(Payload::RaiseVersion(version), &format!("version {version}"));
        }
    }

    /// Returns a random index below `count`.
    fn pick(&mut self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).expect("below a usize")
    }

    fn note(&mut self, member: usize, event: &str) {
        self.history.push(format!("member {} {event}", self.members[member].id));
    }

    /// Appends an entry to the agreed log, and returns its index and log time.
    fn append(&mut self, payload: Payload, description: &str) -> Position {
        self.last.index = self.last.index.next();
        self.last.time += Duration::from_millis(self.random.below(ENTRY_GAP_MILLIS));

        self.history.push(format!("entry {}: {description}", self.last.index));
        self.log.push((self.last, payload));
        self.last
    }

    fn update_clients(&mut self) {
        for clients in &mut self.clients {
            clients.set_version(self.version);
        }
    }

    /// Lets the cluster idle until everything in the state of `member` has expired.
    fn reach_expiries(&mut self, member: usize) -> Check {
        for _ in 0..EXPIRIES_MAX {
            self.catch_up(member)?;
            let due = self.members[member].run(|replica| replica.due())?;
            let Some(time) = next_expiry(due, self.last.time) else { break };

            self.last.time = time;
            self.append(
                Payload::AdvanceClock,
                &format!("a clock entry for the expiry at {time:?}"),
            );
        }
        Ok(())
    }

    /// Proposes a command for each of some clients through `member`, and checks the replies.
    fn propose(&mut self, member: usize) -> Check {
        self.update_clients();
        let build = self.members[member].build;
        let mut requests = Vec::new();
        for client in 1..=self.random.between(1, CLIENTS) {
            let (command, version) = self.clients[build].next(client, &mut self.random)?;
            // Skip a command that needs a later version: an old build could not apply it.
            if version <= self.version {
                self.counts.commands += 1;
                self.counts.new_commands += u64::from(version > self.builds[0].version());
                requests.push((client, command));
            }
        }

        // The clients are concurrent, so a `Batcher` may put their commands into one entry.
        let commands_per_entry = if self.random.one_in(2) { 1 } else { requests.len().max(1) };
        let mut entries = Vec::new();
        for requests in requests.chunks(commands_per_entry) {
            let commands: Vec<_> = requests.iter().map(|(_, command)| command.clone()).collect();
            let descriptions: Vec<_> = commands
                .iter()
                .map(|command| self.clients[build].describe_command(command))
                .collect();

            // Most entries have an idempotency key, so that they can be retried. The log's last
            // index is a unique one.
            let key = (!self.random.one_in(UNKEYED_ONE_IN)).then_some(self.last.index.0);
            let at = self.append(Payload::Commands(commands, key), &descriptions.join(", then "));
            entries.push((at, requests));
        }

        self.catch_up(member)?;
        for (at, requests) in entries {
            let (_, Applied { reply: replies, .. }) = self.replies[&at.index].clone();
            for ((client, command), reply) in requests.iter().zip(&replies) {
                self.check_reply(member, *client, command, reply, at)?;
            }
        }
        Ok(())
    }

    /// Lets the reference model and the client check the reply to a command that `member` has
    /// applied at the log position `at`.
    fn check_reply(
        &mut self,
        member: usize,
        client: u64,
        command: &[u8],
        reply: &[u8],
        at: Position,
    ) -> Check {
        // Only the newest build's model is used.
        let newest = self.clients.last_mut().expect("there is a build");
        if let Some(expected) = newest.model_reply(command, at)? {
            ensure((expected == *reply).into(), "model", || {
                let reply = newest.describe_reply(reply);
                let expected = newest.describe_reply(&expected);
                format!("entry {} has the reply {reply}, but the model's is {expected}", at.index)
            })?;
        }

        let Member { id, build, .. } = self.members[member];
        let state = self.members[member].replica().state();
        let result = self.clients[build].check(client, command, reply, state);
        result.map_err(|violation| {
            violation.with_context(format!("member {id} replied to entry {}", at.index))
        })
    }

    /// Proposes an earlier command again with its idempotency key.
    fn retry(&mut self, member: usize) -> Check {
        let is_keyed =
            |(_, payload): &&(_, Payload)| matches!(payload, Payload::Commands(_, Some(_)));
        let keyed: Vec<_> =
            self.log.iter().rev().filter(is_keyed).take(RETRY_CANDIDATES).cloned().collect();
        let Some((first, payload)) = keyed.get(self.pick(keyed.len().max(1))) else {
            return Ok(());
        };

        // The retry must get the reply of the first attempt.
        let at = self.append(payload.clone(), &format!("a retry of entry {}", first.index));
        self.update_clients();
        let (replier, mut applied) = self.replies[&first.index].clone();
        let newest = self.clients.last().expect("there is a build");
        applied.reply =
            applied.reply.into_iter().map(|reply| newest.upgrade_reply(reply)).collect();
        self.replies.insert(at.index, (replier, applied));
        self.counts.commands += 1;
        self.catch_up(member)
    }

    /// Returns the entries that `member` has not applied.
    fn missing(&self, member: usize) -> Vec<(Position, Payload)> {
        let applied = self.members[member].applied.index;
        self.log.iter().filter(|(at, _)| at.index > applied).cloned().collect()
    }

    /// Applies the rest of the log on `member`, and compares its state with the others.
    fn catch_up(&mut self, member: usize) -> Check {
        let entries = self.missing(member);
        if let Some((first, _)) = entries.first() {
            self.note(member, &format!("applies entries {} to {}", first.index, self.last.index));
        }

        // Members use different batch sizes, on which their states must not depend.
        let batch_entries = self.random.between(1, BATCH_ENTRIES_MAX);
        for batch in entries.chunks(usize::try_from(batch_entries).expect("small value")) {
            self.apply(member, batch)?;
            let member = &mut self.members[member];
            let (last, _) = batch[batch.len() - 1];
            member.run(|replica| replica.end_batch(last))?;
            member.applied = last;

            let _scope = member.enter();
            let result = self.builds[member.build].check_invariant(member.replica().state());
            let context = || format!("member {} has applied entry {}", member.id, last.index);
            result.map_err(|violation| violation.with_context(context()))?;
        }

        self.compare(member)
    }

    /// Applies entries on `member` without committing its transaction. Each reply must equal the
    /// first one that any member gave for that entry.
    fn apply(&mut self, member: usize, entries: &[(Position, Payload)]) -> Check {
        let member = &mut self.members[member];
        for (at, payload) in entries {
            let Some(result) = member.run(|replica| replica.apply(*at, payload))? else { continue };

            let (other, first) =
                self.replies.entry(at.index).or_insert((member.id, result.clone()));
            ensure((*first == result).into(), "exactly once", || {
                let clients = &self.clients[member.build];
                let describe = |replies: &Replies| {
                    let replies = replies.iter().map(|reply| clients.describe_reply(reply));
                    replies.collect::<Vec<_>>().join(", then ")
                };
                let now = describe(&result.reply);
                let before = describe(&first.reply);
                format!(
                    "member {} replies {now} to entry {}, but member {other} first replied {before}",
                    member.id, at.index
                )
            })?;
        }
        Ok(())
    }

    /// Checks that the state hash and the next expiry (`due`) of `member` equal all those seen at
    /// the same index. Of another build, only the stamp counts.
    fn compare(&mut self, member: usize) -> Check {
        let member = &mut self.members[member];
        let id = member.id;
        let index = member.applied.index;
        let hash = member.run(|replica| replica.hash())?;
        let due = member.run(|replica| replica.due())?;

        let states = self.states.entry(index).or_default();
        for other in states.iter().filter(|other| other.hash.has_same_build(&hash)) {
            ensure((other.hash.unordered() == hash.unordered()).into(), "equal states", || {
                let edit = if other.build == member.build {
                    ""
                } else {
                    "`apply` was edited without a new `STATE_VERSION`, "
                };
                format!(
                    "after entry {index}, the state of member {id} differs from the one that \
                     member {} had. Usual causes: {edit}`load` keeps old data, a view sees later \
                     commits, `hash_state` includes receipts, or `on_upgrade` omits a new field",
                    other.member
                )
            })?;

            ensure((other.due == due).into(), "due", || {
                let deadline = |due: Option<Duration>| {
                    describe::or_else(due.map(|due| format!("{due:?}")), "no deadline")
                };
                let due = deadline(due);
                let other_due = deadline(other.due);
                format!(
                    "after entry {index}, `due` returns {due} on member {id}, but returned \
                     {other_due} on member {}. Is a cached value stale after a restart or a \
                     snapshot?",
                    other.member
                )
            })?;
        }

        let (build, stamp) = (member.build, member.run(|replica| replica.stamp(false))?);
        let of_other_build = states.iter().find(|other| other.build != build).map(|it| it.stamp);
        states.push(Observed { member: id, build, hash, stamp, due });

        // The ids in `ACCEPTED_CHANGES` name real executables, so any new one counts here.
        let is_accepted = self
            .builds
            .iter()
            .any(|other| other.accepted_changes() != self.builds[build].accepted_changes());
        match of_other_build {
            Some(other) if !is_accepted => member.compare_stamps(stamp, other),
            _ => Ok(()),
        }
    }

    /// Lets `member` sync and take a snapshot, which a later power cut keeps.
    fn checkpoint(&mut self, member: usize) -> Check {
        if self.members[member].applied.index == Index(0) {
            return Ok(());
        }

        self.note(member, "syncs, takes a snapshot and compacts its log");
        let member = &mut self.members[member];
        let previous = member.snapshot.as_ref().map_or(Index(0), |(_, at)| at.index);
        let bytes = member.run(|replica| replica.checkpoint(previous))?;
        member.snapshot = Some((bytes, member.applied));
        member.synced = member.directory.copy();
        Ok(())
    }

    /// Kills `member`, in the middle of a transaction if it has entries to apply.
    fn kill(&mut self, member: usize) -> Check {
        let entries = self.missing(member);
        self.note(
            member,
            if entries.is_empty() { "is killed" } else { "is killed during a batch" },
        );

        self.apply(member, &entries)?;
        self.members[member].kill();
        self.restart(member)
    }

    /// Restarts `member` with another build, unless that is too old for the cluster's version.
    fn switch_build(&mut self, member: usize, build: usize) -> Check {
        if build == self.members[member].build || self.builds[build].version() < self.version {
            return Ok(());
        }

        self.note(member, ["restarts with the old build", "restarts with the new build"][build]);
        self.members[member].replica = None;
        self.members[member].build = build;
        self.restart(member)
    }

    /// Opens `member` from its directory and its snapshot. Returns its database's last index.
    fn start(&mut self, member: usize) -> Result<Index, Violation> {
        let member = &mut self.members[member];
        let _scope = member.enter();

        let start = Start {
            directory: member.directory.path(),
            identity: (member.id, member.incarnation),
            disk: member.disk.clone(),
            snapshot: member.snapshot.as_ref(),
        };
        let opened = self.builds[member.build].open(start);
        let (mut replica, stored) = opened.map_err(|error| stopped(member.id, &error))?;
        if member.snapshot.is_none() && self.builds.len() > 1 {
            replica.share_initial(&mut self.initial).map_err(|error| stopped(member.id, &error))?;
        }

        member.applied = member.snapshot.as_ref().map_or_else(Position::default, |(_, at)| *at);
        member.replica = Some(replica);
        Ok(stored)
    }

    /// Starts a stopped member again, and lets it catch up.
    fn restart(&mut self, member: usize) -> Check {
        let applied = self.members[member].applied.index;
        let stored = self.start(member)?;

        self.counts.restarts += 1;
        if Index(0) < stored {
            self.counts.lost_commits += u64::from(stored < applied);
            self.note(member, &format!("finds that its database ends at entry {stored}"));
        }

        self.catch_up(member)
    }

    /// Returns a snapshot of `source`. Further commands are applied between taking the
    /// point-in-time view and serializing it, to expose a view that sees later changes.
    fn export(&mut self, source: usize) -> Result<SnapshotAt, Violation> {
        self.catch_up(source)?;
        let at = self.last;
        let id = self.members[source].id;
        self.note(source, &format!("takes a view after entry {}", at.index));
        let save = self.members[source].run(|replica| Ok(replica.export()))?;

        self.propose(source)?;
        let _scope = self.members[source].enter();
        Ok((save().map_err(|error| stopped(id, &error))?, at))
    }

    /// Sends a snapshot from another member to `member`, which may be wiped first, and may crash
    /// while it loads the snapshot.
    fn transfer(&mut self, member: usize) -> Check {
        // A new entry ensures that the snapshot is ahead of `member`.
        self.append(Payload::AdvanceClock, "a clock entry");
        let distance = 1 + self.pick(self.members.len() - 1);
        let source = (member + distance) % self.members.len();
        let snapshot = self.export(source)?;

        if self.random.one_in(2) {
            self.note(member, "is wiped");
            self.members[member].wipe();
            self.start(member)?;
        }

        self.counts.snapshots += 1;
        self.members[member].snapshot = Some(snapshot.clone());

        // A snapshot that becomes unreadable part of the way simulates a crash during the load.
        let (bytes, at) = &snapshot;
        let readable_percent = self.pick(100);
        let interrupted = interrupted_snapshot(bytes, readable_percent);
        if let Some(bytes) = interrupted.filter(|_| self.random.one_in(2)) {
            self.note(member, "is killed while it loads that view");
            // The load fails by design.
            let _ = self.members[member].replica().install(&(bytes, *at));
            self.members[member].kill();
            return self.restart(member);
        }

        self.note(member, "loads that view");
        self.members[member].run(|replica| replica.install(&snapshot))?;
        self.members[member].applied = *at;
        self.compare(member)
    }

    /// Replaces all members with new ones that start from a backup of `source`.
    fn restore(&mut self, source: usize) -> Check {
        // A restore starts a new recovery epoch, which may change the state in ways that the
        // workload's reference model cannot know.
        if self.clients.iter().any(|clients| clients.has_model()) {
            return Ok(());
        }

        self.append(Payload::AdvanceClock, "a clock entry");
        self.catch_up(source)?;
        let bytes = self.members[source].run(|replica| {
            let save = replica.export();
            save()
        })?;
        let backup = (bytes, self.last);
        self.note(source, "takes a backup, from which all members are restored");

        // As after a real restore, the log continues well beyond the backup's index.
        self.last.index.0 += RESTORE_JUMP;
        for member in 0..self.members.len() {
            self.members[member].wipe();
            self.members[member].snapshot =
                Some((restored_snapshot(&backup, self.last), self.last));
            self.counts.snapshots += 1;
            self.start(member)?;
            self.compare(member)?;
        }
        Ok(())
    }
}
