//! Replays a data directory through a state machine in memory, which yields the state at any
//! retained index. The replay uses the same replica as a member, so it has the member's results.

mod error;
mod log;
mod summary;

pub use error::ReplayError;
pub use log::RetainedLog;
pub use summary::EntrySummary;

use super::backup::rotation::{self, Rotated};
use super::backup::{Backup, BackupWriter};
use super::member_files::MemberFiles;
use crate::cluster::error::Error;
use crate::config::environment::Environment;
use crate::messages::identity::{MachineName, Mismatch};
use crate::state::envelope::Envelope;
use crate::state::note::EntryNote;
use crate::state::replica::frozen::{Encoded, uncompressed_bytes};
use crate::state::replica::{Replica, ReplicaError};
use crate::state::reply::{ProposalOutput, ProposalResult, RequestError};
use crate::state::system::SharedState;
use holm_raft_core::{
    Configuration, Entry, EntryId, EntryKind, Index, LogTime, MemberId, SnapshotMeta, bug,
};
use holm_state::machine::{STORE_NAME, StateMachine};
use holm_transport::Epoch;
use std::fmt;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A larger backup is encoded twice, so that it need not fit into memory beside the state.
const BUFFERED_BYTES_MAX: u64 = 32 << 20;

/// Applies the history in a member's data directory to `state`, and passes each command to `visit`.
///
/// `state` is the initial state that the member is opened with. The replay starts from the oldest
/// retained state, and ends after the entry `last`, or else after the last entry that the member
/// knows to be committed. If `visit` breaks, it ends with that command, even within a batch.
/// Expiries and upgrades of the state version occur as they did on the
/// member. `visit` gets only what reaches [`StateMachine::apply`], and so no retries.
///
/// The function takes no lock and writes nothing, so the member may be running. It blocks.
///
/// `visit` can find the command that broke an invariant. If the state before that command is
/// invalid too, the cause is older than the history, or is an expiry or an upgrade.
///
/// This example finds such a command, and saves the state before it as a backup:
///
/// ```
/// # mod holm {
/// #     pub use holm_runtime::{Index, StateMachine};
/// #     pub mod backup { pub use holm_runtime::replay; }
/// # }
/// use holm::{Index, StateMachine, backup::replay};
/// use std::error::Error;
/// use std::fmt::Debug;
/// use std::ops::ControlFlow::{Break, Continue};
///
/// fn save_last_good<S>(data_dir: &str, is_valid: fn(&S) -> bool) -> Result<(), Box<dyn Error>>
/// where
///     S: StateMachine<Command: Debug> + Default,
/// {
///     let mut mistake = None;
///     replay(data_dir, S::default(), None, |step| {
///         if is_valid(step.state) {
///             return Continue(());
///         }
///         println!("invalid after entry {}: {:?}", step.index, step.command);
///         mistake = Some((step.index, step.offset));
///         Break(())
///     })?;
///
///     // End with the previous entry, or with the previous command of a shared one.
///     let (index, offset) = mistake.ok_or("the invariant always holds")?;
///     let last = if offset == 0 { Index(index.0 - 1) } else { index };
///     let before = replay(data_dir, S::default(), Some(last), |step| {
///         if step.index == index && step.offset + 1 == offset { Break(()) } else { Continue(()) }
///     })?;
///     if !is_valid(before.state()) {
///         return Err("the state was invalid before that command".into());
///     }
///     Ok(std::fs::write("good.backup", before.backup()?.file())?)
/// }
/// # fn main() {}
/// ```
///
/// # Rehearsing a new build
///
/// Before you deploy a build, let it replay a copy of a real data directory, and compare the output
/// with that of the deployed build. The replay fails if the build can't decode the oldest snapshot
/// or a command. [`Replay::upgrade`] runs the build's own migration, which is not in the log yet,
/// and [`Replay::backup`] fails if the build can't encode the result.
///
/// ```
/// # mod holm {
/// #     pub use holm_runtime::StateMachine;
/// #     pub mod backup { pub use holm_runtime::{ReplayError, replay}; }
/// # }
/// use holm::StateMachine;
/// use holm::backup::{ReplayError, replay};
/// use std::fmt::Debug;
/// use std::ops::ControlFlow::Continue;
///
/// fn rehearse<S: StateMachine<Reply: Debug> + Default>(copy: &str) -> Result<(), ReplayError> {
///     let mut end = replay(copy, S::default(), None, |step| {
///         println!("{} {:?}", step.index, step.reply);
///         Continue(())
///     })?;
///     end.upgrade()?;
///     end.backup().map(drop)
/// }
/// # fn main() {}
/// ```
///
/// # Errors
/// See [`ReplayError`]. A state in a database is refused, because a replay would have to change it.
pub fn replay<S: StateMachine>(
    data_dir: impl AsRef<Path>,
    state: S,
    last: Option<Index>,
    mut visit: impl FnMut(ReplayStep<'_, S>) -> ControlFlow<()>,
) -> Result<Replay<S>, ReplayError> {
    let mut log = RetainedLog::open(data_dir.as_ref())?;
    let last = last.unwrap_or(*log.range().end());
    log.check_index(last)?;
    for warning in log.warnings() {
        tracing::warn!("{warning}");
    }

    let start = log.start();
    let mut replay = Replay::start(&mut log, state, start)?;
    for entry in log.entries(replay.index(), last) {
        let entry = entry?;
        let index = entry.id.index;
        let time = Duration::from_millis(entry.time.0);
        let note = EntryNote::of(&entry.data);

        let mut flow = ControlFlow::Continue(());
        let mut offset = 0;
        replay.apply(&entry, |replica, encoded, reply| {
            // `apply` has consumed the command, which need not be `Clone`.
            if let Ok(command) = replica.decode_command(encoded, index) {
                let note = note.as_ref();
                let state = &replica.state;
                flow = visit(ReplayStep { index, offset, time, note, command, reply, state });
            }
            offset += 1;
            flow
        })?;
        if flow.is_break() {
            break;
        }
    }
    Ok(replay)
}

/// A command that a [`replay`] has just applied.
#[non_exhaustive]
pub struct ReplayStep<'a, S: StateMachine> {
    /// The index of the command's entry, which the commands of a batch share.
    pub index: Index,
    /// The number of earlier commands in that entry.
    pub offset: usize,
    /// The log time of that entry.
    pub time: Duration,
    /// The date and the author of that entry. `None` if it was written before all members ran
    /// 0.2.0.
    pub note: Option<&'a EntryNote>,
    /// The command.
    pub command: S::Command,
    /// The reply to the command.
    pub reply: &'a S::Reply,
    /// The state after the command.
    pub state: &'a S,
}

impl<S: StateMachine> fmt::Debug for ReplayStep<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplayStep").field("index", &self.index).finish_non_exhaustive()
    }
}

/// The replicated state at the index where a [`replay`] has ended, or that of a
/// [backup](Self::of_backup).
pub struct Replay<S> {
    replica: Replica<S>,
    /// The last applied entry, and the members at that entry.
    meta: SnapshotMeta,
    cluster: String,
    machine: MachineName,
    source: MemberId,
}

impl<S> fmt::Debug for Replay<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replay").field("index", &self.meta.last.index).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Replay<S> {
    /// The index of the last applied entry.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.meta.last.index
    }

    /// The state after that entry.
    #[must_use]
    pub const fn state(&self) -> &S {
        &self.replica.state
    }

    /// Migrates this state to the build's [`STATE_VERSION`](StateMachine::STATE_VERSION), as the
    /// cluster will once all members run the build. A replay itself runs only the upgrades in the
    /// log. A later [`backup`](Self::backup) needs a build with that version.
    ///
    /// # Errors
    /// [`ReplayError::State`] if the upgrade fails.
    pub fn upgrade(&mut self) -> Result<(), ReplayError> {
        let result = self.replica.upgrade_to_build(self.index(), self.meta.time);
        result.map_err(ReplayError::of_replica)
    }

    /// Returns a backup of this state, which [`restore`](crate::restore) accepts like any other.
    ///
    /// # Errors
    /// [`ReplayError::State`] if the state can't be encoded and decoded again.
    pub fn backup(&self) -> Result<Backup, ReplayError> {
        let data = self.encode(u64::MAX)?.into_bytes();
        let machine = self.machine.clone().in_backups();
        Ok(Backup::encode(self.cluster.clone(), machine, self.source, self.meta.clone(), &data))
    }

    /// Like [`backup`](Self::backup), but streams the file.
    #[doc(hidden)]
    pub fn write_backup(&self, writer: &mut dyn Write) -> io::Result<()> {
        let (file, data) = self.prepare_backup().map_err(io::Error::other)?;
        file.write(writer, |writer| data.write(writer))
    }

    /// Like [`Node::rotate_backups`](crate::Node::rotate_backups), for this state. The
    /// sizes are those of the member's [`DiskSpace`](crate::health::disk_space::DiskSpace).
    #[doc(hidden)]
    pub fn rotate_backups(
        &self,
        directory: &Path,
        state_bytes: u64,
        used_bytes: u64,
    ) -> Result<Rotated, Error> {
        let disk = rotation::open(directory)?;
        let changed = self.replica.last_change().max(self.meta.configuration_index);
        let prepare = || self.prepare_backup().map_err(|error| Error::Encode(error.to_string()));
        let reserved_bytes = rotation::reserve_for(state_bytes, used_bytes);
        rotation::rotate(&disk, self.source, changed, reserved_bytes, prepare)
    }

    fn prepare_backup(&self) -> Result<(BackupWriter, Encoded), ReplayError> {
        let data = self.encode(BUFFERED_BYTES_MAX)?;
        let machine = self.machine.clone().in_backups();
        let Self { cluster, source, meta, .. } = self;
        Ok((BackupWriter::new(cluster, machine.as_ref(), *source, meta, data.len()), data))
    }

    fn encode(&self, buffered_bytes_max: u64) -> Result<Encoded, ReplayError> {
        self.replica.freeze_for_backup().encode(buffered_bytes_max).map_err(ReplayError::of_replica)
    }

    /// The log time of the last applied entry.
    #[doc(hidden)]
    #[must_use]
    pub const fn time(&self) -> LogTime {
        self.meta.time
    }

    /// Returns the state at `index`, by the shortest replay.
    #[doc(hidden)]
    pub fn rewind(mut log: RetainedLog, state: S, index: Index) -> Result<Self, ReplayError> {
        log.check_index(index)?;

        let mut replay = Self::start(&mut log, state, index)?;
        for entry in log.entries(replay.index(), index) {
            replay.apply(&entry?, |_, _, _| ControlFlow::Continue(()))?;
        }
        Ok(replay)
    }

    /// Loads the state in a backup, for example to look up what a mistake has deleted. `state` is
    /// the initial state that a member is opened with. The function blocks.
    ///
    /// # Errors
    /// [`ReplayError::Storage`] for a database or the backup of another state machine, and
    /// [`ReplayError::State`] if this build would misread the backup.
    pub fn of_backup(backup: &Backup, state: S) -> Result<Self, ReplayError> {
        let header = backup.header();
        let mut replay = Self::new(state, header.machine(), header.cluster(), header.source())?;
        replay.restore(header.meta(), backup.data())?;
        Ok(replay)
    }

    /// Loads the newest stored state up to `index`. Frees the snapshots of `log`.
    #[doc(hidden)]
    pub fn start(log: &mut RetainedLog, state: S, index: Index) -> Result<Self, ReplayError> {
        let recorded = log.files.identity.as_ref().map(|identity| &identity.machine);
        let mut replay = Self::new(state, recorded, &log.cluster, log.member())?;

        let mut snapshots = std::mem::take(&mut log.snapshots);
        #[allow(unused_mut, reason = "an injected bug modifies it")]
        let mut count = snapshots.partition_point(|snapshot| snapshot.meta.last.index <= index);
        bug!(RewindFromLaterSnapshot => count = snapshots.len());
        snapshots.truncate(count);
        let snapshot = snapshots.pop();
        drop(snapshots);

        // A recovery before the first snapshot writes one that has only commands.
        if snapshot.as_ref().is_none_or(|snapshot| uncompressed_bytes(&snapshot.data) == 0) {
            replay.adopt_initial_state(&log.files)?;
        }
        if let Some(snapshot) = snapshot {
            replay.restore(&snapshot.meta, &snapshot.data)?;
        }
        Ok(replay)
    }

    /// Wraps `state`, unless it is a database, or not the state machine that the data has recorded.
    fn new(
        state: S,
        recorded: Option<&MachineName>,
        cluster: &str,
        source: MemberId,
    ) -> Result<Self, ReplayError> {
        // The replicated state depends neither on the clock nor on the epoch.
        let system = SharedState::new(Environment::in_memory().clock, cluster, Epoch(0));
        let mut replica = Replica::new(state, Arc::new(system));
        let machine = replica.machine_name();

        if machine.is_database || recorded.is_some_and(|recorded| recorded.is_database) {
            let problem = "the state is in a database, of which Holm keeps no earlier version that \
                           the log could be applied to; restore a backup instead";
            return Err(ReplayError::Storage(problem.into()));
        }
        if let Some(recorded) = recorded {
            machine.check(recorded).map_err(|mismatch| match mismatch {
                Mismatch::Name => ReplayError::Storage(format!(
                    "the data belongs to {recorded}, not to {machine}; call `holm::backup::replay` \
                     in the program that wrote it"
                )),
                Mismatch::Types(edits) => {
                    ReplayError::State(format!("this build would misread the data: {edits}"))
                }
            })?;
        }

        let meta = SnapshotMeta {
            last: EntryId::ZERO,
            time: LogTime(0),
            configuration: Configuration::default(),
            configuration_index: Index(0),
        };
        Ok(Self { replica, meta, cluster: cluster.into(), machine, source })
    }

    /// Uses the member's copy of its initial state, and checks that the log applies to the result.
    fn adopt_initial_state(&mut self, files: &MemberFiles) -> Result<(), ReplayError> {
        if !files.has_initial_record() {
            let problem = "the member has not recorded the state to which its log applies; start \
                           it once with this release, or use another member's data directory";
            return Err(ReplayError::Storage(problem.into()));
        }

        let mut hash = self.replica.hash_initial().hash;
        if let Some(stored) = files.initial_state.as_ref().filter(|copy| copy.contents.hash != hash)
        {
            self.replica.replace_initial(&stored.snapshot).map_err(ReplayError::of_replica)?;
            hash = stored.contents.hash;
        }

        if files.identity.as_ref().is_none_or(|identity| identity.accepts_initial(hash)) {
            return Ok(());
        }
        let problem = "the log begins with another initial state than the given one, and the member \
                       has no copy of it; use another member's data directory";
        Err(ReplayError::Storage(problem.into()))
    }

    fn restore(&mut self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), ReplayError> {
        let result = self.replica.restore(data, meta.last.index, meta.time);
        result.map_err(ReplayError::of_replica)?;
        self.meta = meta.clone();

        // Another program's state may begin like a store, but does not end like one.
        match self.replica.leftover_error.take().filter(|_| self.machine.name == STORE_NAME) {
            Some(error) => Err(ReplayError::of_replica(error)),
            None => Ok(()),
        }
    }

    /// Applies the next entry. Returns the encoded replies to its commands, or else a fixed name
    /// for the reason why they were not applied.
    #[doc(hidden)]
    pub fn step(
        &mut self,
        entry: &Entry,
    ) -> Result<Result<Vec<Vec<u8>>, &'static str>, ReplayError> {
        let mut replies = Vec::new();
        let result = self.apply(entry, |_, _, reply| {
            replies.push(postcard::to_stdvec(reply).unwrap_or_default());
            ControlFlow::Continue(())
        })?;

        Ok(match result {
            Some(Ok(ProposalOutput::Extension(applied))) if applied.index == entry.id.index => {
                Ok(vec![applied.reply])
            }
            Some(Ok(ProposalOutput::System(applied))) if applied.reply.is_rejection() => {
                Err("refused")
            }
            None | Some(Ok(ProposalOutput::System(_) | ProposalOutput::Opened(_))) => Ok(replies),
            Some(Ok(_)) if !replies.is_empty() => Ok(replies),
            Some(Ok(_) | Err(RequestError::ReplyLost)) => Err("retry"),
            Some(Err(RequestError::Fenced)) => Err("fenced"),
            Some(Err(_)) => Err("refused"),
        })
    }

    /// Applies the next entry, and returns its result if it is a command.
    fn apply(
        &mut self,
        entry: &Entry,
        observe: impl FnMut(&mut Replica<S>, &[u8], &S::Reply) -> ControlFlow<()>,
    ) -> Result<Option<ProposalResult<S::Reply>>, ReplayError> {
        let index = entry.id.index;
        let unknown_format = || {
            ReplayError::of_replica(ReplicaError::Command {
                index,
                reason: "unknown format".into(),
            })
        };
        self.meta.last = entry.id;
        self.meta.time = entry.time;

        match entry.kind {
            EntryKind::Noop => Ok(None),
            EntryKind::Configuration => {
                let configuration = Configuration::decode(entry.data.clone());
                self.meta.configuration = configuration.map_err(|_| unknown_format())?;
                self.meta.configuration_index = index;
                Ok(None)
            }
            EntryKind::Command => {
                let envelope = Envelope::decode(entry.data.clone()).ok_or_else(unknown_format)?;
                let result = self.replica.apply_observed(&envelope, index, entry.time, observe);
                result.map(Some).map_err(ReplayError::of_replica)
            }
        }
    }
}
