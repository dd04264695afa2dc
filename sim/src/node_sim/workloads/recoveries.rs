//! The disaster recovery workload: the storage of a running or crashed member is copied at an
//! arbitrary time, and recovered as a separate cluster. Some copies are what a power cut would
//! leave, and some are corrupted.
//!
//! Invariants:
//! - The recovery keeps every intact entry, committed or not, and then behaves like a restore.
//! - The survivor is the only voter. The other listed members need new storage.
//! - A recovery is durable when it returns, and can be repeated if a power cut interrupts it.

use super::backups::{Failure, open_epoch};
use crate::common::corruption::{corrupt_newest_segment, hide_records};
use crate::common::disk_image::{copy_files, restore_files};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::conditions::{is_witness, uses_store};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, cluster, configurations};
use crate::node_sim::world::any_node::{AnyNode, with_node};
use crate::node_sim::world::calls;
use crate::node_sim::world::database::Files;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::single_member::{WallClock, restore_env};
use bytes::Bytes;
use holm_raft_core::EntryId;
use holm_runtime::{
    Config, Environment, OpenError, RecoverError, Recovery, RecoverySummary, StateProblem,
};
use holm_wal::{Disk, Error, Options, Salvage, SimDisk, Snapshots, Wal};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "a recovery keeps the survivor's log";
const MEMBERS: &str = "a recovery leaves one voter";

/// The bound on the disk operations of a recovery before the power fails.
const OPERATIONS_BEFORE_CUT_MAX: u64 = 60;

/// A copy of a member's storage.
pub(super) struct Survivor {
    pub(super) config: Config,
    pub(super) files: Vec<(String, Bytes)>,
    pub(super) database: Files,
    pub(super) is_corrupt: bool,
    /// Whether the file `committed` is current. After a restore or a power cut, it may be too old.
    has_synced: bool,
}

impl Survivor {
    /// Copies a member's storage. Returns `None` if the member has no readable disk with data, or
    /// if its database is lost or does not belong to its log.
    pub(super) fn copy(member: &Member) -> Option<Self> {
        Self::read(member, &member.disk(), member.database().copy())
    }

    /// Like [`copy`](Self::copy), for what a power cut with this `seed` would leave.
    pub(super) fn after_power_cut(member: &Member, seed: u64) -> Option<Self> {
        let disk = member.disk().after_power_cut(seed);
        let survivor = Self::read(member, &disk, member.database().after_power_cut())?;
        Some(Self { has_synced: false, ..survivor })
    }

    fn read(member: &Member, disk: &SimDisk, database: Files) -> Option<Self> {
        let files =
            copy_files(disk).ok().filter(|files| !files.is_empty() && !is_witness(member.node))?;

        // The operator may have started the store by mistake, and that storage is not this
        // program's.
        let names_store = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("holm-store");
        if !uses_store()
            && files.iter().any(|(name, bytes)| name == "state-machine" && names_store(bytes))
        {
            return None;
        }

        if Excuse::NoRecentDatabase.applies_if(
            member.source.get().is_some()
                || database.contents().register.is_unexplained()
                || member.state_problem() == Some(StateProblem::DatabaseLost),
        ) {
            return None;
        }

        Some(Self {
            config: member.joining_config(),
            files,
            database,
            is_corrupt: member.is_suspect(),
            has_synced: cluster::has_synced(member.node),
        })
    }

    fn to_disk(&self, seed: u64) -> Result<SimDisk, Failure> {
        let disk = SimDisk::new(seed, SimDisk::inline_runner());
        restore_files(&disk, &self.files)?;
        Ok(disk)
    }

    pub(super) fn has_intact_snapshot(&self) -> bool {
        self.to_disk(0).is_ok_and(|disk| has_snapshot(&disk))
    }

    /// Returns the last entry of the log, or that of a snapshot that has superseded the log.
    fn last_entry(&self) -> Result<EntryId, Failure> {
        let disk = self.to_disk(0)?;
        let (wal, _) =
            Wal::open(disk.attach(), Options { segment_bytes: Options::SEGMENT_BYTES_MIN })?;
        let (_, newest, receiving) = Snapshots::open_checked(disk.attach())?;

        // A completely received snapshot counts, even before its file is renamed.
        let received = receiving.filter(|partial| partial.stored == partial.length);
        let received_last = received.map(|partial| partial.meta.last);
        let snapshot = newest.map(|snapshot| snapshot.meta.last).max(received_last);
        Ok(snapshot.filter(|id| wal.term(id.index) != Some(id.term)).unwrap_or(wal.last()))
    }
}

fn has_snapshot(disk: &SimDisk) -> bool {
    Snapshots::open_checked(disk.attach()).is_ok_and(|(_, newest, _)| newest.is_some())
}

pub(super) async fn check(survivor: Survivor, mut random: Random) {
    let member = survivor.config.node;
    if let Err(error) = recover(survivor, &mut random).await {
        report!(NAME, "in a recovery from member {member}: {error}");
    }
}

/// Recovers a cluster from a copy of a member's storage, and compares it with the models.
async fn recover(mut survivor: Survivor, random: &mut Random) -> Result<(), Failure> {
    let disk = survivor.to_disk(random.next())?;
    let clock = WallClock::from_random(random.next());
    let mut may_be_irreparable = survivor.is_corrupt;
    if random.one_in(4) {
        corrupt_newest_segment(&disk, random);
        survivor.is_corrupt = true;
        // Until a process has synced, its record of the commit index may be too old.
        may_be_irreparable |= !survivor.has_synced;
    } else if random.one_in(3) {
        // A copy from the first moments of a storage may lack the files.
        let _ = hide_records(&disk, random);
        survivor.is_corrupt = true;
        may_be_irreparable = true;
    }

    let config = || survivor.config.clone();
    let entropy = random.next();
    let env = || Environment { disk: disk.attach(), ..restore_env(entropy, clock) };
    let plan_in =
        async |env, kept: &[u64]| Recovery::plan(config(), env, kept, Duration::ZERO).await;
    let plan = async |kept: &[u64]| plan_in(env(), kept).await;
    let mut kept = vec![config().node];
    let RecoverySummary { member, last, term, drops, .. } = match plan(&kept).await {
        Ok(recovery) => recovery.summary().clone(),
        Err(error @ (RecoverError::Open(_) | RecoverError::Quorum { .. })) if hides_vote(&disk) => {
            return Err(error.into());
        }
        // The member has not joined yet, has been removed, or is a quorum by itself.
        Err(RecoverError::Empty { .. } | RecoverError::NoSuchMember { .. }) => return Ok(()),
        Err(RecoverError::Quorum { voters, .. }) if voters.0 == kept => return Ok(()),
        // The member has only entries, and not the state to which they apply.
        Err(RecoverError::Open(OpenError::State(_)))
            if StateFaults::with(|faults| faults.edited.contains(&config().node))
                && !has_snapshot(&disk) =>
        {
            return Ok(());
        }
        Err(RecoverError::Open(_)) if Excuse::Irreparable.applies_if(may_be_irreparable) => {
            return Ok(());
        }
        Err(error) => return Err(error.into()),
    };

    if !survivor.is_corrupt
        && let expected = survivor.last_entry()?
        && expected.index != last
    {
        return Err(format!("the log is kept up to index {last}, but ends at {expected}").into());
    }

    // Also keep about half of the members that the first plan would drop.
    kept.extend(drops.into_iter().filter(|_| random.one_in(2)));
    let plan_on = async |disk| plan_in(Environment { disk, ..env() }, &kept).await;
    execute_with_crash(&disk, plan_on, random).await?;

    // The models have no state for entries that the cluster has replaced.
    if Excuse::UncommittedRecovered.applies_if(log_time::term_at(last.0) != Some(term)) {
        return Ok(());
    }

    let node = open_epoch(config(), env(), survivor.database, last.0, 0).await?;
    count_event("disaster recoveries compared");
    check_members(&node, member, kept).await?;
    with_node!(node, node => node.shutdown().await);
    Ok(())
}

/// Plans and executes a recovery, during or after which the power fails. An interrupted recovery
/// must be repeatable.
async fn execute_with_crash(
    disk: &SimDisk,
    plan: impl AsyncFn(Arc<dyn Disk>) -> Result<Recovery, RecoverError>,
    random: &mut Random,
) -> Result<(), Failure> {
    let command = calls::Command::default();
    let attempt = async {
        let recovery = plan(command.attach(disk)).await?;
        if !calls::are_numbered() {
            disk.stop_after(disk.operations() + random.below(OPERATIONS_BEFORE_CUT_MAX));
        }
        recovery.execute().await
    };

    let is_complete = attempt.await.is_ok();
    if !command.end_if_hit() || is_complete {
        disk.power_cut();
    }
    if is_complete {
        return Ok(());
    }

    count_event("disaster recoveries interrupted");
    match plan(disk.attach()).await {
        // The first attempt has taken effect.
        Err(RecoverError::Quorum { .. }) => {}
        Err(error) => return Err(format!("after an interruption, {error}").into()),
        Ok(repeated) => {
            repeated.execute().await?;
        }
    }
    disk.power_cut();
    Ok(())
}

/// Whether the member can't start because corruption may hide a vote. A recovery must accept that.
fn hides_vote(disk: &SimDisk) -> bool {
    let copy = disk.duplicate();
    let options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };
    let Ok((_, snapshot, _)) = Snapshots::open_checked(copy.attach()) else { return false };
    let start = snapshot.map(|snapshot| snapshot.meta.log_start());

    matches!(Wal::open(copy.attach(), options.clone()), Err(Error::Damaged { .. }))
        && matches!(Salvage::plan(&copy.attach(), options, start), Err(Error::Irreparable { .. }))
}

/// Checks that the cluster that was recovered from `member` lists exactly the members in `kept`,
/// and that all but `member` are new incarnations.
async fn check_members(node: &AnyNode, member: u64, mut kept: Vec<u64>) -> Result<(), Failure> {
    let old = configurations::latest_committed();
    let new = with_node!(node, node => node.members().await?).members;
    let is_new =
        |id, incarnation| old.member(id).is_none_or(|listed| listed.incarnation != incarnation);
    let are_fenced =
        new.iter().all(|listed| listed.node == member || is_new(listed.node, listed.incarnation.0));

    kept.sort_unstable();
    // The member has served a linearizable read without a network, so no other member votes.
    ensure(are_fenced && new.iter().map(|listed| listed.node).eq(kept), MEMBERS, || {
        format!("a recovery from member {member} keeps the wrong members, or their old storage")
    });
    Ok(())
}
