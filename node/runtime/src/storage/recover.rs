//! Disaster recovery after the permanent loss of a majority of the voters.
//!
//! [`Recovery`] makes one stopped member the only voter. All entries in its log are kept, committed
//! or not. Entries that only the lost members had are gone, even if they were acknowledged. A
//! recovery also accepts the loss of entries to corruption.
//!
//! The recovery replaces the log with a snapshot at a much higher index and term, and
//! writes a report file into the data directory. The snapshot's configuration gives the cluster a
//! new epoch, a number that must match in every handshake, and assigns new incarnations to the
//! other members. A member that returns with its old storage is therefore refused. That member must
//! restart with empty storage and be readmitted ([`Readmit`](crate::members::Change)).

mod other_clusters;
mod survey;

use super::alarm::Alarm;
use super::member_files::MemberFiles;
use super::record_file::remove_if_present;
use crate::cluster::member_info::{
    MemberInfo, epoch_of, mark_witness, next_epoch, placeholder_incarnation,
};
use crate::config::environment::Environment;
use crate::config::{Config, VerifyLog};
use crate::state::replica::epoch_start::EpochStart;
use crate::storage::index_jump::first_entry_of_epoch;
use crate::storage::open::corruption::{Diagnosis, describe_loss, is_corruption};
use crate::storage::open::{
    OpenError, OpenedStorage, create_raft, is_storage_empty, open_or_create,
};
use crate::storage::{append_and_sync, save_epoch_start};
use holm_raft_core::{
    Boot, Configuration, Entry, EntryId, HardState, Index, LogStart, Member, MemberId, MemberRole,
    Metadata, SnapshotMeta, Term, bug,
};
use holm_transport::Epoch;
use holm_wal::{Batch, Disk, Error, Options, Salvage, Snapshot, Snapshots, Wal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use survey::{available, check_no_newer_log, is_quorum, reach_members};

/// A planned disaster recovery, which makes one stopped member the only voter of a cluster that has
/// permanently lost its quorum.
///
/// [`plan`](Self::plan) validates the recovery without changing the storage,
/// [`summary`](Self::summary) describes its effects, and [`execute`](Self::execute) performs it.
/// Entries that only the lost members had are lost, even if they were acknowledged.
pub struct Recovery {
    env: Environment,
    log: Log,
    /// The last entry that was durable, if it was lost to corruption.
    lost: Option<EntryId>,
    /// The highest term that the member knows.
    term: Term,
    /// The last entry of the old log. `state` is the state after that entry.
    end: LogStart,
    state: EpochStart,
    /// The configuration after the recovery.
    configuration: Configuration,
    me: MemberId,
    summary: RecoverySummary,
}

impl fmt::Debug for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recovery").field("summary", &self.summary).finish_non_exhaustive()
    }
}

/// A description of a planned recovery: the members that remain, and the point after which entries
/// are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoverySummary {
    /// The cluster's name.
    pub cluster: String,
    /// The id of the member that will be the only voter.
    pub member: u64,
    /// The index of the last entry in that member's log. Any later entries are lost.
    pub last: Index,
    /// The term of the last entry.
    pub term: u64,
    /// The ids of the voters before the recovery, in ascending order.
    pub voters: Vec<u64>,
    /// The ids of the other voters that were reachable.
    pub reached: Vec<u64>,
    /// The ids of the members that remain, and must restart with empty storage. Former voters among
    /// them vote again once they are readmitted and have caught up.
    pub waits_for: Vec<u64>,
    /// The ids of the members that are removed.
    pub drops: Vec<u64>,
}

/// The error of a disaster recovery. Unless the variant states otherwise, the storage is unchanged.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// The storage cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The storage does not belong to a cluster.
    #[error("the storage of member {node} holds no cluster; use the storage of a surviving member")]
    Empty {
        /// The member's id.
        node: u64,
    },
    /// The storage belongs to the witness.
    #[error("member {node} is the witness, which has no data; use the storage of another member")]
    #[non_exhaustive]
    Witness {
        /// The member's id.
        node: u64,
    },
    /// A member to keep is not in the configuration.
    #[error("member {node} does not exist; there are {known}")]
    NoSuchMember {
        /// The unknown id.
        node: u64,
        /// The ids of the existing members.
        known: NodeIds,
    },
    /// The members to keep do not include the member that owns the storage.
    #[error(
        "member {node}, whose storage is being recovered, is not among the members to keep; \
         add it to the list"
    )]
    WithoutItself {
        /// The member's id.
        node: u64,
    },
    /// A quorum is still reachable, so no recovery is needed.
    #[error(
        "a majority of the voters {voters} is reachable: {there}; start this member, and \
         nothing is lost"
    )]
    Quorum {
        /// All voters.
        voters: NodeIds,
        /// The reachable voters, including this member.
        there: NodeIds,
    },
    /// A running member belongs to another cluster of this name, such as after its own recovery.
    #[error(
        "member {node} runs in another cluster of this name, as after a recovery or a restore; \
         if its data is outdated, stop it and try again; only if clients use that cluster, move \
         this member's data aside and readmit it there"
    )]
    #[non_exhaustive]
    OtherCluster {
        /// The id of the running member.
        node: u64,
    },
    /// A running data voter has a newer log, whose writes the recovery would discard.
    #[error(
        "member {node} has a newer log, whose writes this recovery would discard; recover from \
         that member instead or, if it has no disk, restore its local backup; to accept the loss, \
         stop it first"
    )]
    #[non_exhaustive]
    NewerLog {
        /// The id of the running member with the newest log.
        node: u64,
    },
    /// A data voter has connected without reporting its log in time. That log may be newer.
    #[error(
        "member {node} has connected but not responded, and may have a newer log; end any \
         recovery that runs there, wait longer, or stop that member and compare the two logs"
    )]
    #[non_exhaustive]
    NoResponse {
        /// The id of the member that has not responded.
        node: u64,
    },
    /// The proxy is unreachable or silent, or refuses this member. A quorum may run behind it.
    #[error(
        "member {node} may still run, but {problem}; repair the proxy or, if that member is lost, \
         add its host to no_proxy"
    )]
    #[non_exhaustive]
    Proxy {
        /// The id of a voter that could not be dialed.
        node: u64,
        /// The proxy's error.
        problem: String,
    },
    /// Writing to the storage failed. Run the recovery again.
    #[error("writing failed ({0}); run the recovery again")]
    Write(holm_wal::Error),
    /// Revisions and fencing tokens would reach 2⁵³, the limit of exact JSON numbers.
    #[error("the log index is too close to 2^53; copy the data into a new cluster")]
    IndexesExhausted,
}

holm_state::debug_with_message!(
    RecoverError: Empty, Witness, NoSuchMember, WithoutItself, Quorum, OtherCluster, NewerLog,
    NoResponse, Proxy, Write, IndexesExhausted;
    wrappers: Open
);

/// A list of member ids, displayed as `1, 2, 3`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIds(pub Vec<u64>);

impl fmt::Display for NodeIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let ids: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ids.join(", "))
    }
}

impl fmt::Display for RecoverySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, member, last, term, .. } = self;
        writeln!(
            f,
            "cluster {cluster}: member {member} continues as its only voter, from entry \
             {last} of term {term}."
        )?;
        writeln!(
            f,
            "Any entries that the other members acknowledged after that entry will be LOST. \
             Inspect every surviving member first, and recover from the one with the highest \
             term, and among those the highest entry."
        )?;

        let voters = NodeIds(self.voters.clone());
        let reached = NodeIds(self.reached.clone());
        writeln!(f, "Previous voters: {voters}. Other reachable voters: {reached}.")?;

        let kept = NodeIds(self.waits_for.clone());
        let removed = NodeIds(self.drops.clone());
        writeln!(f, "To rejoin with empty storage: {kept}. Removed: {removed}.")
    }
}

impl Recovery {
    /// Plans a recovery from the storage of a stopped member, without changing the storage.
    ///
    /// `members` are the ids of the members to keep, of which only this member will be a voter. The
    /// call first tries to reach a quorum for up to `timeout`, and fails if one is reachable. A
    /// witness whose log is ahead of all reachable data members does not count, because it would
    /// not vote for any of them. It also fails if it reaches a data voter that has a newer log or
    /// does not respond, or a member that has been recovered or restored separately.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub async fn plan(
        mut config: Config,
        env: Environment,
        members: &[u64],
        timeout: Duration,
    ) -> Result<Self, RecoverError> {
        let node = config.node;

        // Without the proxy, a quorum on other islands would seem lost.
        let env = env.with_proxy_of(&config);

        // Verify the whole log, even if the configuration asks for less. The recovery reads every
        // entry anyway, and corruption must be found first so that the plan can account for it.
        config.verify_log = VerifyLog::All;
        let survivor = Survivor::read(&config, &env)?.ok_or(RecoverError::Empty { node })?;
        let Survivor { me, configuration, term, end, state, lost, log } = survivor;

        // A witness's log has no commands, so no state can be recovered from it.
        if configuration.is_witness(me) || config.is_witness() {
            return Err(RecoverError::Witness { node });
        }
        check_members_to_keep(&configuration, members, node)?;

        // Check whether a quorum is still available. This member does not count towards it if
        // corruption or an alarm may keep it from helping to elect a leader.
        let failure = |error| OpenError::of_disk("reading", "the storage", error);
        let alarm = Alarm::load(&*env.disk).map_err(failure)?;
        let can_vote = lost.is_none() && !log.is_irreparable() && alarm.is_none();
        let last = end.id;
        let own_last = can_vote.then_some(last);
        let reached =
            reach_members(&mut config, &env, me, own_last, &configuration, timeout).await?;
        let voters = check_quorum_lost(&configuration, &available(&configuration, &reached))?;
        check_no_newer_log(&configuration, &reached, last)?;

        // A snapshot becomes durable before the log records its term. After a crash in between,
        // the last entry has a higher term than the stored one.
        let term = term.max(last.term);

        // The recovered cluster starts in a new epoch. Members of the old epoch are refused.
        let epoch = next_epoch(epoch_of(&configuration), env.entropy.draw());
        let recovered = recovered_configuration(&configuration, me, epoch, members);

        let summary = summarize(&config, &configuration, members, last, voters);
        Ok(Self { env, log, lost, term, end, state, configuration: recovered, me, summary })
    }

    /// Describes the effects of the recovery, including the entries that may be lost.
    #[must_use]
    pub const fn summary(&self) -> &RecoverySummary {
        &self.summary
    }

    /// Describes the entries that the member has lost to corruption, if any. The recovery accepts
    /// this loss.
    #[must_use]
    pub fn corruption(&self) -> Option<String> {
        let loss = match self.lost {
            Some(lost) => describe_loss(self.end.id, lost),
            None if self.log.is_irreparable() => {
                format!("Any entries after {} are lost", self.end.id.index)
            }
            None => return None,
        };
        Some(format!(
            "The log is corrupt. {loss}. If another member has them, even one that they added to \
             the cluster, start or replace this member instead of recovering from it.\n"
        ))
    }

    /// Performs the recovery, and returns the name of the report file in the data directory. On
    /// return, all changes are durable and the member can be started.
    ///
    /// Log indexes, terms, fencing tokens and revisions jump forward, as after a
    /// [`restore`](crate::restore).
    ///
    /// The recovery is atomic: if the future is dropped, the storage is either unchanged or
    /// recovered.
    ///
    /// # Errors
    /// [`RecoverError::Write`], [`RecoverError::IndexesExhausted`].
    pub async fn execute(self) -> Result<String, RecoverError> {
        // `id` is the last entry of the snapshot that replaces the log. Its term and index are
        // derived from the wall clock, so that they exceed those of the lost history.
        let id = first_entry_of_epoch(self.term, self.end.id.index, self.env.clock.wall_time());
        let id = id.ok_or(RecoverError::IndexesExhausted)?;

        let name = format!("recovery-{:016x}-{:016x}.txt", id.index.0, id.term.0);
        let report = format!("{}Written: snapshot {id}, by member {}.\n", self.summary, self.me);
        let report = self.corruption().unwrap_or_default() + &report;
        let disk = &*self.env.disk;
        write_report(disk, &name, report.as_bytes()).map_err(|source| {
            RecoverError::Write(holm_wal::Error::Io {
                doing: "writing",
                name: name.clone(),
                source,
            })
        })?;

        self.replace_log(id).await.map_err(RecoverError::Write)?;
        Ok(name)
    }

    /// Replaces the log with a snapshot that ends at `last` and holds the new configuration. Saving
    /// the snapshot is the commit point: after a crash, startup prefers the snapshot to the older
    /// log.
    async fn replace_log(self, last: EntryId) -> Result<(), holm_wal::Error> {
        let Self { env, log, me, end, state, configuration, .. } = self;
        let hard_state = Some(HardState { term: last.term, vote: Some(me) });
        let disk = &env.disk;

        let (snapshots, ..) = Snapshots::open_checked(Arc::clone(disk))?;
        let meta =
            SnapshotMeta { last, time: end.time, configuration, configuration_index: last.index };
        let compact = Some(meta.log_start());
        let is_store =
            MemberFiles::load(&**disk, me).is_ok_and(|files| files.is_store() == Some(true));
        let state = if is_store { state.of_store() } else { state };
        save_epoch_start(disk, &snapshots, meta, state).await?;

        // Opening a corrupt log cuts it off at the corruption, which may drop the newest
        // configuration entry. That must not happen before the snapshot is saved.
        let mut wal = log.open(disk)?;
        append_and_sync(disk, &mut wal, &Batch { hard_state, compact, ..Batch::default() }).await?;

        // Remove older snapshots, which would bring back the old epoch if the new one became
        // corrupt.
        snapshots.remove_older()?;

        // Alarms are the files that mark the storage as rolled back or diverged. They no longer
        // apply, because the operator has chosen this member's history.
        let doing = "removing the alarms of";
        let name = "the storage".into();
        Alarm::clear(&**disk).map_err(|source| holm_wal::Error::Io { doing, name, source })
    }
}

fn node_ids(configuration: &Configuration) -> impl Iterator<Item = u64> {
    configuration.members().map(|(member, _)| member.id.node.0)
}

/// Checks that all `kept` ids are in the configuration, and include `node`, the surviving member.
fn check_members_to_keep(
    configuration: &Configuration,
    kept: &[u64],
    node: u64,
) -> Result<(), RecoverError> {
    for &id in kept {
        if !node_ids(configuration).any(|known| known == id) {
            let known = NodeIds(node_ids(configuration).collect());
            return Err(RecoverError::NoSuchMember { node: id, known });
        }
    }

    if !kept.contains(&node) {
        return Err(RecoverError::WithoutItself { node });
    }
    Ok(())
}

/// The ids of the voters before a recovery.
struct Voters {
    all: Vec<u64>,
    /// The voters that could help to elect a leader.
    available: Vec<u64>,
}

/// Fails if the `available` members form a quorum, because the cluster can then continue without
/// losing entries. Otherwise returns the voters' ids.
fn check_quorum_lost(
    configuration: &Configuration,
    available: &BTreeSet<MemberId>,
) -> Result<Voters, RecoverError> {
    let is_voter = |id: &&MemberId| configuration.is_voter(**id);
    let voters = Voters {
        all: configuration.voters().map(|member| member.id.node.0).collect(),
        available: available.iter().filter(is_voter).map(|id| id.node.0).collect(),
    };

    if is_quorum(configuration, available) {
        return Err(RecoverError::Quorum {
            voters: NodeIds(voters.all),
            there: NodeIds(voters.available),
        });
    }
    Ok(voters)
}

/// Describes a recovery from a log that ends at `last`. Of the members of the `previous`
/// configuration, only those in `kept` remain.
fn summarize(
    config: &Config,
    previous: &Configuration,
    kept: &[u64],
    last: EntryId,
    voters: Voters,
) -> RecoverySummary {
    let node = config.node;
    let others = || node_ids(previous).filter(move |id| *id != node);

    RecoverySummary {
        cluster: config.cluster.clone(),
        member: node,
        last: last.index,
        term: last.term.0,
        voters: voters.all,
        // `reached` are the other voters that were reachable, `waits_for` the kept members that
        // must rejoin with empty storage, and `drops` the members that are removed.
        reached: voters.available.into_iter().filter(|id| *id != node).collect(),
        waits_for: others().filter(|id| kept.contains(id)).collect(),
        drops: others().filter(|id| !kept.contains(id)).collect(),
    }
}

/// Writes the recovery report, replacing that of an earlier attempt.
fn write_report(disk: &dyn Disk, name: &str, report: &[u8]) -> io::Result<()> {
    remove_if_present(disk, name)?;

    let file = disk.create(name, report.len() as u64)?;
    file.write(0, &[report])?;
    file.sync()?;
    disk.sync_directory()
}

/// Builds the configuration after a recovery, which keeps only the nodes in `members` and stamps
/// them with the cluster's new `epoch`. The member `me` is the only voter. The other kept members
/// get a placeholder as incarnation, so that their old storage is refused. Former voters are
/// promoted once they are readmitted and have caught up.
fn recovered_configuration(
    configuration: &Configuration,
    me: MemberId,
    epoch: Epoch,
    members: &[u64],
) -> Configuration {
    let voters = returning_voters(configuration, members);
    let kept = configuration.members().filter(|(member, _)| members.contains(&member.id.node.0));

    mark_witness(Configuration::with_roles(kept.map(|(member, _)| {
        let node = member.id.node;
        let info = MemberInfo::decode(&member.info).unwrap_or_default();
        let info = MemberInfo { epoch: epoch.0, ..info }.encode();
        if node == me.node {
            return (Member { id: me, info }, MemberRole::Voter);
        }

        bug!(RecoveryKeepsIncarnations =>
            return (Member { id: member.id, info }, MemberRole::Learner));
        let placeholder = MemberId::new(node, placeholder_incarnation(epoch));
        let role = if voters.contains(&node.0) { MemberRole::Joining } else { MemberRole::Learner };
        (Member { id: placeholder, info }, role)
    })))
}

/// Returns those of the `kept` members that should vote after a recovery.
fn returning_voters(configuration: &Configuration, kept: &[u64]) -> Vec<u64> {
    let mut on_disk = Vec::new();
    let mut diskless = Vec::new();
    let mut drops_voter = false;

    let will_vote = |role: MemberRole| role.is_new_voter() || role == MemberRole::Joining;
    for (member, _) in configuration.members().filter(|(_, role)| will_vote(*role)) {
        let node = member.id.node.0;
        let info = MemberInfo::decode(&member.info).unwrap_or_default();
        if !kept.contains(&node) {
            drops_voter = true;
        } else if info.stores_writes() {
            on_disk.push(node);
        } else {
            diskless.push(node);
        }
    }

    // Among fewer voters, the witness and the members in memory could become a quorum.
    if drops_voter && diskless.len() >= on_disk.len() {
        return on_disk;
    }
    [on_disk, diskless].concat()
}

/// The contents of the surviving member's storage.
struct Survivor {
    me: MemberId,
    /// The newest configuration, committed or not.
    configuration: Configuration,
    term: Term,
    /// The last intact entry, committed or not. `state` is the state after that entry.
    end: LogStart,
    state: EpochStart,
    /// The last entry that was durable, if it was lost to corruption.
    lost: Option<EntryId>,
    log: Log,
}

/// The surviving member's log, which has not been modified yet.
enum Log {
    Open(Box<Wal>),
    Corrupt(Box<Salvage>, Options),
}

impl Survivor {
    /// Reads the storage of a stopped member. Returns `None` if the storage does not belong to a
    /// cluster.
    fn read(config: &Config, env: &Environment) -> Result<Option<Self>, OpenError> {
        config.check().map_err(OpenError::Config)?;
        if is_storage_empty(config, env)? {
            return Ok(None);
        }

        let mut survivor = match open_or_create(config, env) {
            Err(OpenError::Log(error)) if is_corruption(&error) => {
                Self::from_corrupt(config, Diagnosis::analyze(config, env, error)?)?
            }
            storage => Self::from_intact(config, storage?)?,
        };

        if survivor.configuration.is_empty() {
            return Ok(None);
        }

        let files = MemberFiles::load(&*env.disk, survivor.me)?;
        if !survivor.state.has_base() && files.has_other_initial_state() {
            let problem = "a peer began with another initial state than this member, which has no \
                           copy of the cluster's state yet; recover from another member, or delete \
                           the file `initial-state`, recover again, and start the cluster's first \
                           build";
            return Err(OpenError::State(problem.into()));
        }

        // The other members may run a build with another initial state. A base of a later
        // version would skip the upgrades in the log.
        if let Some(initial) = files.initial_state
            && initial.contents.version == 0
        {
            survivor.state.set_missing_base(initial.snapshot);
        }
        Ok(Some(survivor))
    }

    /// Collects the configuration, term and final state from storage that opened without
    /// corruption.
    fn from_intact(config: &Config, storage: OpenedStorage) -> Result<Self, OpenError> {
        let me = storage.wal.identity().member;
        let lost = storage.lost_entries().map(|(_, lost)| lost);
        // This Raft core only reveals the configuration and never runs, so its boot id and seed are
        // arbitrary.
        let raft = create_raft(config, me, Boot(0), 0, &storage, Metadata::default())?;
        let configuration = raft.configuration().clone();

        let OpenedStorage { wal, snapshot, .. } = storage;
        let start = snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);
        let mut entries = Vec::new();
        // After a crash during a snapshot installation, the log may not connect to the snapshot.
        // Its entries are then ignored.
        if wal.term(start.index) == Some(start.term) {
            // `u64::MAX` puts no limit on the number of bytes.
            entries = wal.entries(start.index.next()..=wal.last().index, u64::MAX)?;
        }

        let (end, state) = final_state(snapshot, entries);
        let term = wal.hard_state().term;
        let log = Log::Open(Box::new(wal));
        Ok(Self { me, configuration, term, end, state, lost, log })
    }

    /// Collects the configuration, term and final state from the salvageable part of corrupt
    /// storage. A vote that the corruption hides is harmless, because it belongs to the old epoch.
    fn from_corrupt(config: &Config, diagnosis: Diagnosis) -> Result<Self, OpenError> {
        let Diagnosis { error, salvage, snapshot, configuration } = diagnosis;
        let Some(salvage) = salvage else { return Err(error.into()) };
        bug!(RecoveryRefusesHiddenVote => if salvage.is_irreparable() { return Err(error.into()) });

        let (end, state) = final_state(snapshot, salvage.entries()?);
        let me = salvage.identity().member;
        let term = salvage.hard_state().term;
        let lost = salvage.lost();

        let options = Options { segment_bytes: config.segment_bytes };
        let log = Log::Corrupt(Box::new(salvage), options);
        Ok(Self { me, configuration, term, end, state, lost, log })
    }
}

impl Log {
    /// Whether corruption may hide a vote or the last entries, so that the member can't start.
    fn is_irreparable(&self) -> bool {
        matches!(self, Self::Corrupt(salvage, _) if salvage.is_irreparable())
    }

    /// Opens the log for writing. A corrupt log is salvaged first.
    fn open(self, disk: &Arc<dyn Disk>) -> Result<Wal, Error> {
        match self {
            Self::Open(log) => Ok(*log),
            Self::Corrupt(salvage, options) => {
                salvage.apply()?;
                let (wal, _) = Wal::open(Arc::clone(disk), options)?;
                Ok(wal)
            }
        }
    }
}

/// Returns the id and time of the last entry, and the state after it, given a snapshot and the
/// entries that follow the snapshot. The state (`EpochStart`) holds the snapshot's data and the
/// entries, from which the recovered cluster starts.
fn final_state(snapshot: Option<Snapshot>, mut entries: Vec<Entry>) -> (LogStart, EpochStart) {
    let base = snapshot.as_ref().map(|snapshot| (&snapshot.meta, &snapshot.data));
    let start = base.map_or_else(LogStart::default, |(meta, _)| meta.log_start());
    let end = entries.last().map_or(start, |entry| LogStart { id: entry.id, time: entry.time });
    bug!(RecoveryDropsLastEntry => entries.pop(););
    (end, EpochStart::new(base, entries))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::StorageKind;
    use holm_raft_core::Incarnation;
    use holm_raft_core::NodeId;
    use std::collections::BTreeSet;

    fn id(node: u64) -> MemberId {
        MemberId::new(NodeId(node), Incarnation(node * 10))
    }

    fn member(node: u64) -> Member {
        Member { id: id(node), info: MemberInfo::default().encode() }
    }

    #[test]
    fn quorum_counts_only_configured_voters() {
        let three = Configuration::new([1, 2, 3].map(member));
        assert!(!is_quorum(&three, &BTreeSet::from([id(1)])));
        assert!(is_quorum(&three, &BTreeSet::from([id(1), id(3)])));
        let wiped = MemberId::new(NodeId(3), Incarnation(7));
        assert!(!is_quorum(&three, &BTreeSet::from([id(1), wiped])));
        let learner = |node| (member(node), MemberRole::Learner);
        let voter = |node| (member(node), MemberRole::Voter);
        let with_learner = Configuration::with_roles([voter(1), voter(2), learner(3)]);
        assert!(!is_quorum(&with_learner, &BTreeSet::from([id(1), id(3)])));
        let incoming = |node| (member(node), MemberRole::Incoming);
        let outgoing = |node| (member(node), MemberRole::Outgoing);
        let joint = Configuration::with_roles([
            voter(1),
            outgoing(2),
            outgoing(3),
            incoming(4),
            incoming(5),
        ]);
        assert!(!is_quorum(&joint, &BTreeSet::from([id(1), id(4), id(5)])));
        assert!(is_quorum(&joint, &BTreeSet::from([id(1), id(2), id(5)])));
    }

    #[test]
    fn recovered_config_has_single_voter() {
        let five = Configuration::new([1, 2, 3, 4, 5].map(member));
        let next = recovered_configuration(&five, id(2), Epoch(5), &[2, 3]);
        assert_eq!(epoch_of(&next), Epoch(5));
        assert!(next.is_voter(id(2)));
        assert_eq!(next.members().len(), 2);
        assert_eq!(next.role(id(3)), None);
        let placeholder = MemberId::new(NodeId(3), Incarnation(5));
        assert_eq!(next.role(placeholder), Some(MemberRole::Joining));
    }

    #[test]
    fn returning_voters_exclude_learners_and_new_diskless_quorum() {
        let in_memory = |node| Member {
            info: MemberInfo { storage: StorageKind::Memory, ..MemberInfo::default() }.encode(),
            ..member(node)
        };
        let configuration = Configuration::with_roles([
            (member(1), MemberRole::Voter),
            (member(2), MemberRole::Voter),
            (member(3), MemberRole::Joining),
            (member(4), MemberRole::Learner),
            (in_memory(5), MemberRole::Voter),
            (in_memory(6), MemberRole::Voter),
        ]);

        assert_eq!(returning_voters(&configuration, &[1, 2, 3, 4, 5, 6]), [1, 2, 3, 5, 6]);
        assert_eq!(returning_voters(&configuration, &[1, 2, 5]), [1, 2, 5]);
        assert_eq!(returning_voters(&configuration, &[1, 5, 6]), [1]);
    }
}
