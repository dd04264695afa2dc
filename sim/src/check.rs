//! Deterministic simulation testing for application state machines.
//!
//! [`check`] runs a [`Workload`] in the core simulator, once for each seed of a [`Sweep`], and
//! returns [`Checked`] or [`Failed`].

pub(crate) mod adapter;
pub(crate) mod machine;
pub(crate) mod script;
pub(crate) mod workload;

use crate::checkers::Violation;
use crate::common::outcome::Tracing;
use crate::common::schedule::shrink::shrink;
use crate::common::schedule::{Class, TextError};
use crate::trace::Trace;
use adapter::TestSubject;
use holm_runtime::StateMachine;
use holm_runtime::topology::{FileError, Topology};
use holm_sim_core::core_sim::{Coverage, FixedTopology, Outcome, Overrides};
use script::Script;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
pub use workload::{Client, Workload};

/// Tests a state machine under simulated faults, once for each seed. Links, disks, clocks and
/// processes fail, members join and leave, and snapshots are taken and transferred.
///
/// Every member starts with the state of `machine`. As in a [`Node`](holm_runtime::Node), each
/// command is encoded, replicated through the log, and decoded before it is applied. Clients retry
/// a command under the same sequence number, so it takes effect exactly once. Concurrent commands
/// share an entry, as under a [`Batcher`](holm_runtime::Batcher). The following
/// properties are checked; a failure reports the name in bold.
///
/// - **deterministic**: after each command, all members have produced the same reply and identical
///   snapshots.
/// - **restored as it was**: a state built by [`restore`](StateMachine::restore) produces the
///   snapshot that it was built from.
/// - **due**: after [`advance`](StateMachine::advance), [`due`](StateMachine::due) reports no
///   deadline that has already passed.
/// - **invariant**: the workload's invariant holds after each command, and after each of the next
///   32 expiries that would follow it in an idle cluster.
/// - **model**: the workload's reference model, if there is one, produces the same replies.
/// - **client**: the workload's [clients](Client) accept their replies and reads.
///
/// A panic, or a violation of Holm's own guarantees, also fails the run. Finally, the first seed is
/// run a second time and must produce the same result. This detects code that reads a coarse clock,
/// whose value is the same on all members within one run.
///
/// The simulation runs in the calling process on [`Sweep::jobs`] threads, and returns when all
/// seeds have passed or one has failed. The state is encoded after each of the several hundred
/// commands of a seed, so keep it small.
///
/// ```
/// # use holm_sim::{Sweep, Workload, check};
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Counter(i64);
///
/// impl holm::StateMachine for Counter {
///     type Command = i64;
///     type Reply = i64;
///     type Snapshot = Self;
///
///     fn apply(&mut self, add: i64) -> i64 {
///         self.0 += add;
///         self.0
///     }
///
///     fn snapshot(&self) -> Self {
///         self.clone()
///     }
///
///     fn restore(snapshot: Self) -> Self {
///         snapshot
///     }
/// }
///
/// let workload = Workload::new(|random| i64::try_from(random.below(10)).unwrap())
///     .with_invariant(|counter: &Counter| match counter.0 {
///         0.. => Ok(()),
///         value => Err(format!("{value} is negative")),
///     });
/// let checked = check(Counter::default(), workload, Sweep::seeds(0..5)).unwrap();
/// assert!(checked.entries > 0);
/// ```
///
/// An `apply` that reads the system clock is detected with any seed:
///
/// ```
/// # use holm_sim::{Sweep, Workload, check};
/// # use std::time::{SystemTime, UNIX_EPOCH};
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct LastSeen(u128);
///
/// impl holm::StateMachine for LastSeen {
///     type Command = ();
///     type Reply = ();
///     type Snapshot = Self;
///
///     fn apply(&mut self, (): ()) {
///         self.0 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
///     }
///
///     fn snapshot(&self) -> Self {
///         self.clone()
///     }
///
///     fn restore(snapshot: Self) -> Self {
///         snapshot
///     }
/// }
///
/// let failed = check(LastSeen::default(), Workload::new(|_| ()), Sweep::seeds(0..5));
/// let failed = failed.unwrap_err();
/// assert_eq!(failed.violation.checker, "deterministic");
/// ```
///
/// # Errors
/// Returns the lowest failing seed, with its schedule shrunk to a minimal reproduction. If the
/// environment variable `HOLM_VIEW` names a file, the failing run is written to that file as an
/// HTML page (default feature `cli`), and next to it as text.
pub fn check<M: StateMachine>(
    machine: M,
    workload: Workload<M>,
    sweep: Sweep,
) -> Result<Checked, Failed> {
    let subject = TestSubject::new(&machine, workload);
    let checked = run_seeds(&subject, &sweep)?;

    if checked.seeds > 0 {
        let first_script = Script::generate(sweep.seeds.start, &sweep.overrides);
        check_repeatable(&first_script, &checked, &subject)?;
    }
    Ok(checked)
}

/// Runs the seeds of a sweep in parallel. Returns their totals, or the lowest failing seed.
fn run_seeds<M: StateMachine>(subject: &TestSubject<M>, sweep: &Sweep) -> Result<Checked, Failed> {
    let next_seed = AtomicU64::new(sweep.seeds.start);
    let checked = Mutex::new(Checked::default());
    let first_failure = Mutex::new(None::<(Script, Violation)>);

    let worker = || {
        while let seed = next_seed.fetch_add(1, Ordering::Relaxed)
            && seed < sweep.seeds.end
        {
            let script = Script::generate(seed, &sweep.overrides);
            let outcome = subject.run(&script, Tracing::Off);
            let mut checked = checked.lock().expect("lock is not poisoned");
            checked.add(seed == sweep.seeds.start, &outcome);

            let Some(violation) = outcome.violation else { continue };
            let mut first_failure = first_failure.lock().expect("lock is not poisoned");
            if first_failure.as_ref().is_none_or(|(failed_script, _)| seed < failed_script.seed()) {
                *first_failure = Some((script, violation));
            }

            // Exhaust the seed counter, so that no thread starts another seed.
            next_seed.fetch_max(sweep.seeds.end, Ordering::Relaxed);
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..sweep.jobs.max(1) {
            scope.spawn(worker);
        }
    });

    match first_failure.into_inner().expect("lock is not poisoned") {
        Some((script, violation)) => Err(Failed::shrink_and_report(script, violation, subject)),
        None => Ok(checked.into_inner().expect("lock is not poisoned")),
    }
}

/// Replays a schedule, such as [`Failed::schedule`], against a state machine. Use it to keep a
/// failure as a regression test.
///
/// # Errors
/// Fails if the run violates a property, or if the schedule is malformed. A parse error names the
/// line, the key and the fix.
pub fn replay<M: StateMachine>(
    machine: M,
    workload: Workload<M>,
    schedule: &str,
) -> Result<(), Failed> {
    let script = Script::parse(schedule).map_err(|error| Failed::parse_error(schedule, &error))?;
    let subject = TestSubject::new(&machine, workload);
    match subject.run(&script, Tracing::Off).violation {
        Some(violation) => Err(Failed::new(&script, violation, &subject)),
        None => Ok(()),
    }
}

/// Runs `script`, the schedule of a sweep's first seed, a second time against `subject`, the state
/// machine under test. Fails if the digest of replies and states differs from the first run.
fn check_repeatable<M: StateMachine>(
    script: &Script,
    checked: &Checked,
    subject: &TestSubject<M>,
) -> Result<(), Failed> {
    let outcome = subject.run(script, Tracing::Off);
    if outcome.violation.is_none() && outcome.digest == checked.first_digest {
        return Ok(());
    }

    let message =
        "the first seed produced a different result when it was run again; `apply`, `snapshot` \
     or the command generator depends on external state"
            .to_owned();
    let violation = outcome.violation.unwrap_or_else(|| Violation::found("deterministic", message));
    Err(Failed::new(script, violation, subject))
}

/// A range of seeds to run, with optional overrides for the generated schedules.
///
/// Each seed determines everything that is not set here: the cluster size, the topology, the faults
/// and their timing.
#[derive(Clone, Debug)]
pub struct Sweep {
    pub(crate) seeds: Range<u64>,
    pub(crate) jobs: usize,
    pub(crate) overrides: Overrides,
    #[cfg(madsim)]
    pub(crate) topology: Option<Topology>,
}

impl Sweep {
    /// Creates a sweep that runs these seeds sequentially.
    #[must_use]
    pub const fn seeds(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            jobs: 1,
            overrides: Overrides::NONE,
            #[cfg(madsim)]
            topology: None,
        }
    }

    /// Sets the number of seeds that run in parallel. Zero is treated as one.
    #[must_use]
    pub const fn jobs(mut self, jobs: usize) -> Self {
        self.jobs = jobs;
        self
    }

    /// Sets the number of members. By default the seed chooses 3 to 7.
    ///
    /// # Panics
    /// Panics unless `members` is between 3 and 64.
    #[must_use]
    pub fn members(mut self, members: u64) -> Self {
        let allowed = FixedTopology::MEMBERS;
        let is_allowed = usize::try_from(members).is_ok_and(|members| allowed.contains(&members));
        assert!(
            is_allowed,
            "{members} members; a run has {} to {}",
            allowed.start(),
            allowed.end()
        );

        self.overrides.members = Some(members);
        self
    }

    /// Uses the members, islands and links of a [topology](holm_runtime::topology).
    ///
    /// # Errors
    /// Fails if the simulator does not support the topology: it needs 3 to 64 members, numbered
    /// from 1, of which either all or none relay.
    pub fn topology(mut self, topology: &Topology) -> Result<Self, FileError> {
        self.overrides.topology = Some(FixedTopology::from_topology(topology)?);
        #[cfg(madsim)]
        (self.topology = Some(topology.clone()));
        Ok(self)
    }

    /// Injects only these classes of faults. With an empty list, membership changes are the only
    /// disturbance.
    #[must_use]
    pub fn faults(mut self, classes: &[Class]) -> Self {
        self.overrides.faults = Some(classes.to_vec());
        self
    }

    /// Sets the simulated time during which faults are injected: at least one second, by default 2
    /// to 6. Afterwards all members must recover.
    #[must_use]
    pub fn fault_duration(mut self, duration: Duration) -> Self {
        const MICROS_MIN: u64 = 1_000_000;
        const MICROS_MAX: u64 = 1_000_000_000_000;

        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.overrides.faults_end = Some(micros.clamp(MICROS_MIN, MICROS_MAX));
        self
    }

    /// Sets the number of entries that a member applies between two snapshots, at least 1.
    #[must_use]
    pub fn snapshot_every(mut self, entries: u64) -> Self {
        const ENTRIES_MAX: u64 = 1_000_000;

        self.overrides.snapshot_entries = Some(entries.clamp(1, ENTRIES_MAX));
        self
    }
}

/// The totals of a sweep in which every seed passed.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// The number of seeds.
    pub seeds: u64,
    /// The number of committed entries.
    pub entries: u64,
    /// The number of terms that had a leader.
    pub elections: u64,
    /// The number of snapshots that followers installed from a leader.
    pub installed: u64,
    /// The faults that took effect, and other coverage counters.
    pub coverage: Coverage,
    /// The digest of the first seed's replies and states, for the repeatability check.
    first_digest: u64,
}

impl Checked {
    /// Adds the outcome of one seed to the totals.
    fn add(&mut self, is_first: bool, outcome: &Outcome) {
        self.seeds += 1;
        self.entries += outcome.commits;
        self.elections += outcome.elections;
        self.installed += outcome.installed;
        self.coverage += &outcome.coverage;
        if is_first {
            self.first_digest = outcome.digest;
        }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, entries, elections, installed, coverage, .. } = self;
        let faults = coverage.faults();
        write!(
            f,
            "{seeds} seeds passed: {entries} entries, {elections} elections, {installed} \
             installed snapshots, {faults} faults"
        )
    }
}

/// The maximum number of smaller schedules that the shrinker tries before a failure is reported.
const TRIES_MAX: u64 = 400;
/// The environment variable that names the output file for the HTML view.
const VIEW_ENV_VAR: &str = "HOLM_VIEW";

/// The report of a failing seed.
///
/// `Display` and `Debug` both print the violation, the shrunk schedule, and instructions for
/// viewing and replaying the run.
#[derive(Clone)]
pub struct Failed {
    /// The seed that failed.
    pub seed: u64,
    /// The violated property.
    pub violation: Violation,
    /// The seed's schedule, shrunk to a minimal reproduction. [`replay`](crate::replay) runs it.
    pub schedule: String,
    /// A one-line summary of the schedule.
    summary: String,
    /// Instructions for viewing the run, or the paths that the view was written to.
    view_hint: String,
}

impl Failed {
    /// Shrinks a failing script and reports the result. If the failure does not reproduce on
    /// `subject`, the state machine under test, reports the original script and notes the
    /// nondeterminism.
    fn shrink_and_report<M: StateMachine>(
        script: Script,
        original: Violation,
        subject: &TestSubject<M>,
    ) -> Self {
        let run = |plan| subject.run(&script.with_plan(plan), Tracing::Off);
        match shrink(&run, &script.plan, TRIES_MAX) {
            Some(shrunk) => {
                let violation = Violation { checker: shrunk.checker, says: shrunk.says };
                // Shrinking may have changed the seed in the schedule, so report the original one.
                let failed = Self::new(&script.with_plan(shrunk.plan), violation, subject);
                Self { seed: script.seed(), ..failed }
            }
            None => {
                let message = format!(
                    "{}; the failure did not reproduce, so it depends on something other \
                     than the state and the command",
                    original.says
                );
                Self::new(&script, Violation { says: message, ..original }, subject)
            }
        }
    }

    /// Builds the failure report for a script, without shrinking the script. If `HOLM_VIEW` is set,
    /// runs the script again with tracing, and writes the trace as an HTML page to the file that
    /// the variable names.
    fn new<M: StateMachine>(
        script: &Script,
        violation: Violation,
        subject: &TestSubject<M>,
    ) -> Self {
        let view_hint = match std::env::var_os(VIEW_ENV_VAR).filter(|file| !file.is_empty()) {
            Some(file) => {
                let trace = subject.run(script, Tracing::Kept).trace;
                write_view(&trace, &PathBuf::from(file))
            }
            None => {
                // The test harness names each test's thread after the test.
                let thread = std::thread::current();
                let test = thread.name().filter(|name| *name != "main").unwrap_or("NAME");
                format!("To view the run in a browser: `{VIEW_ENV_VAR}=run.html cargo test {test}`")
            }
        };

        Self {
            seed: script.seed(),
            violation,
            schedule: script.text(TestSubject::<M>::describe_command),
            summary: script.plan.summary(),
            view_hint,
        }
    }

    /// Builds the report for a schedule that could not be parsed.
    fn parse_error(schedule: &str, error: &TextError) -> Self {
        // No seed has run, so `seed` and `summary` are placeholders.
        Self {
            seed: 0,
            violation: Violation { checker: "schedule", says: error.to_string() },
            schedule: schedule.to_owned(),
            summary: "a valid schedule".to_owned(),
            view_hint: String::new(),
        }
    }
}

/// Writes a trace as an HTML page and, next to the page, as text. Returns a message with the paths
/// or the error.
fn write_view(trace: &Trace, page: &Path) -> String {
    let text = page.with_extension("txt");
    let text_result = std::fs::write(&text, format!("{}\n\n{}", Trace::COLUMNS, trace.text()));
    let page_result = write_page(trace, page);

    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
    let text = absolute(&text);
    match (text_result, page_result) {
        (Err(error), _) => {
            format!(
                "{VIEW_ENV_VAR}: writing {} failed: {error}; choose another path",
                text.display()
            )
        }
        (_, Err(error)) => {
            format!("The run is in {}. No HTML page was written: {error}", text.display())
        }
        _ => format!("The run is in {} and {}", absolute(page).display(), text.display()),
    }
}

#[cfg(feature = "cli")]
fn write_page(trace: &Trace, page: &Path) -> std::io::Result<()> {
    std::fs::write(page, crate::view::page(&trace.json()).map_err(std::io::Error::other)?)
}

#[cfg(not(feature = "cli"))]
fn write_page(_: &Trace, _: &Path) -> std::io::Result<()> {
    Err(std::io::Error::other("it requires the feature `cli` of `holm-sim`"))
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, schedule, summary, view_hint } = self;
        write!(
            f,
            "seed {seed} fails: {violation}\nThe failure needs {summary}. {view_hint}\nTo keep it \
             as a regression test, pass this schedule to `holm_sim::replay`:\n{schedule}"
        )
    }
}

/// Prints the same report as `Display`, because `unwrap` uses `Debug`.
impl fmt::Debug for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failed {}
