//! Tests of what a restart does to an application: [`check_durable`] for a state on disk, and
//! [`check_upgrade`] for a new build.
//!
//! Both drive the replicas of a real member over one agreed log, without Raft, so that every step
//! of a run is a crash, a snapshot or another event that the application's code must survive.

mod build;
mod cluster;
mod directory;

pub use build::Build;

use crate::check::{Sweep, Workload};
use crate::checkers::Violation;
use crate::common::outcome::catch_panic;
use crate::common::random::Random;
use build::AnyBuild;
use cluster::{Cluster, Step, StepKind};
use holm_runtime::{StateMachine, StateResult};
use std::fmt;
use std::ops::Range;
use std::path::Path;

/// The number of random steps in each phase of a run.
const STEPS_PER_PHASE: usize = 30;
/// The size of the cluster, unless the sweep sets one.
const DEFAULT_MEMBERS: u64 = 3;
/// The random stream that chooses the steps of a run.
const PLAN_STREAM: u64 = 40;
/// The numbers of consecutive steps that the passes of shrinking try to remove.
const SHRINK_LENGTHS: [usize; 3] = [16, 4, 1];

/// Tests a state machine that keeps its state on disk, once for each seed. `open` opens the
/// database in a member's directory, and creates it if the directory is empty. It usually returns a
/// [`Durable`](holm_runtime::Durable).
///
/// Three members apply the workload's commands in batches, and some commands share an entry. At
/// the end, log time reaches what is due. The members restart and are killed, also
/// in the middle of a transaction or of loading a snapshot. They lose power, which reverts the
/// directory to its contents after the last `sync`. They are wiped and receive snapshots, and the
/// cluster is restored from backups. The following properties are checked.
///
/// - **exactly once**: each command has the same reply on every member, after every restart, and
///   for every retry.
/// - **equal states**: members at the same index have the same
///   [`hash_state`](holm_runtime::DurableStateMachine::hash_state).
/// - **due**: such members also report the same next expiry.
/// - **no member stops**: every database opens, and has the receipts that Holm needs.
/// - **invariant**, **model** and **client**: as for [`check`](crate::check()), except that the
///   invariant is checked after each batch. A run with a model restores no backups.
///
/// A crash copies the directory as the operating system sees it. The check therefore tests your use
/// of the database, and cannot tell whether the database itself calls `fsync`. From the [`Sweep`],
/// this function uses the seeds, the jobs and the number of members.
///
/// ```ignore
/// let open = |directory: &Path| Ok(Durable::new(Bank::open(&directory.join("bank.db"))?));
/// let workload = Workload::new(|random| Deposit(random.below(100)));
/// holm_sim::check_durable(open, workload, Sweep::seeds(0..20)).unwrap();
/// ```
///
/// # Errors
/// Returns the lowest failing seed, with the fewest steps that still fail.
pub fn check_durable<M: StateMachine>(
    open: impl Fn(&Path) -> StateResult<M> + Send + Sync + 'static,
    workload: Workload<M>,
    sweep: Sweep,
) -> Result<Restarted, FailedRestarts> {
    run_sweep(&[&Build::on_disk(open, workload)], &sweep)
}

/// Tests a rolling upgrade from the build `old` to the build `new`, once for each seed.
///
/// All members start with the old build, and switch builds in both directions at restarts. They
/// exchange snapshots meanwhile, and each member proposes the commands of its own build's workload.
/// Once all run the new build, the cluster's version rises and the run continues. The faults and
/// the properties are those of [`check_durable`]. Bytes that are left over in a command or a
/// snapshot always fail the run. Only the new workload's model is used.
///
/// ```ignore
/// let old = Build::in_memory(v1::Bank::default, Workload::new(v1::random_command));
/// let new = Build::in_memory(v2::Bank::default, Workload::new(v2::random_command));
/// holm_sim::check_upgrade(old, new, Sweep::seeds(0..50)).unwrap();
/// ```
///
/// # Errors
/// As for [`check_durable`].
pub fn check_upgrade<Old: StateMachine, New: StateMachine>(
    old: Build<Old>,
    new: Build<New>,
    sweep: Sweep,
) -> Result<Restarted, FailedRestarts> {
    run_sweep(&[&old, &new], &sweep)
}

/// Runs the seeds in groups of as many as the sweep has jobs, and stops at the first failure.
fn run_sweep(builds: &[&dyn AnyBuild], sweep: &Sweep) -> Result<Restarted, FailedRestarts> {
    let members = sweep.overrides.members.unwrap_or(DEFAULT_MEMBERS);
    let jobs = sweep.jobs.max(1);
    let Range { start, end } = sweep.seeds;

    let mut total = Restarted::default();
    for first in (start..end).step_by(jobs) {
        let results: Vec<_> = std::thread::scope(|scope| {
            let spawn = |seed| scope.spawn(move || (seed, run(builds, members, &generate(seed))));
            let threads: Vec<_> = (first..end).take(jobs).map(spawn).collect();
            threads.into_iter().map(|thread| thread.join().expect("panics are caught")).collect()
        });

        for (seed, result) in results {
            match result {
                Ok(counts) => total.add(&counts),
                Err(failure) => return Err(shrink(builds, members, seed, failure)),
            }
        }
    }
    Ok(total)
}

/// Draws the steps of a run: one phase in which members switch builds, and one after the upgrade.
fn generate(seed: u64) -> Vec<Step> {
    let mut random = Random::new(seed, PLAN_STREAM);
    let mut kinds = Vec::new();
    kinds.extend((0..STEPS_PER_PHASE).map(|_| random.pick(StepKind::RANDOM)));
    kinds.extend([StepKind::UpgradeAll, StepKind::RaiseVersion]);

    kinds.extend((0..STEPS_PER_PHASE).map(|_| random.pick(StepKind::RANDOM)));
    kinds.extend([StepKind::Compare, StepKind::ReachExpiries, StepKind::Compare]);

    // Each step has its own seed, so that it keeps its choices when shrinking removes others.
    kinds.into_iter().map(|kind| Step { kind, seed: random.next() }).collect()
}

/// A violation, and the description of the steps up to it.
struct Failure {
    violation: Violation,
    history: Vec<String>,
}

/// Executes the steps on a new cluster. A panic counts as a violation.
fn run(builds: &[&dyn AnyBuild], members: u64, steps: &[Step]) -> Result<Restarted, Failure> {
    let mut history = Vec::new();
    let result = catch_panic(|| {
        let mut cluster = Cluster::open(builds, members, &mut history)?;
        for step in steps {
            cluster.execute(*step)?;
        }
        Ok(cluster.counts)
    });

    result.flatten().map_err(|violation| Failure { violation, history })
}

/// Minimizes the failing run of `seed`: removes ever shorter ranges of its steps (proposals,
/// crashes and so on) for as long as the same property is violated.
fn shrink(
    builds: &[&dyn AnyBuild],
    members: u64,
    seed: u64,
    mut failure: Failure,
) -> FailedRestarts {
    let mut steps = generate(seed);
    for length in SHRINK_LENGTHS {
        // Go backwards, so that a removal does not shift the ranges that are still to be tried.
        for start in (0..steps.len()).step_by(length).rev() {
            let mut fewer = steps.clone();
            fewer.drain(start..steps.len().min(start + length));

            if let Err(other) = run(builds, members, &fewer)
                && other.violation.checker == failure.violation.checker
            {
                steps = fewer;
                failure = other;
            }
        }
    }

    FailedRestarts { seed, violation: failure.violation, steps: failure.history }
}

/// The totals of a [`check_durable`] or [`check_upgrade`] in which every seed passed.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Restarted {
    /// The number of commands, including retries.
    pub commands: u64,
    /// The number of times that a member was opened again.
    pub restarts: u64,
    /// The number of restarts after which the database lacked a commit.
    pub lost_commits: u64,
    /// The number of snapshots that members loaded from another member or from a backup.
    pub snapshots: u64,
    /// The number of commands that needed a version above that of the old build.
    pub new_commands: u64,
}

impl Restarted {
    const fn add(&mut self, other: &Self) {
        self.commands += other.commands;
        self.restarts += other.restarts;
        self.lost_commits += other.lost_commits;
        self.snapshots += other.snapshots;
        self.new_commands += other.new_commands;
    }
}

/// The report of a seed for which [`check_durable`] or [`check_upgrade`] failed.
#[derive(Clone)]
#[non_exhaustive]
pub struct FailedRestarts {
    /// The failing seed.
    pub seed: u64,
    /// The violated property.
    pub violation: Violation,
    /// What happened up to the violation, one sentence per event.
    pub steps: Vec<String>,
}

impl fmt::Display for FailedRestarts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, steps } = self;
        writeln!(f, "seed {seed} fails: {violation}")?;
        writeln!(f, "To run it again: `Sweep::seeds({seed}..{})`. The failure needs:", seed + 1)?;
        for step in steps {
            writeln!(f, "  {step}")?;
        }
        Ok(())
    }
}

/// Prints the same report as `Display`, because `unwrap` uses `Debug`.
impl fmt::Debug for FailedRestarts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for FailedRestarts {}
