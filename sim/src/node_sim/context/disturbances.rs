//! [`Disturbances`], the record of everything that may make a request to a cluster fail.
//!
//! The simulated network, disks and machines write this record themselves, so it covers every fault
//! and every scenario without knowing the plan.
//!
//! An error is excused only under these conditions:
//!
//! - `Timeout`, `SlowMaintenance`: a fault, a membership change, a requested transfer or the
//!   recovery from one overlaps the request. These also apply if the machine is not a member, if a
//!   lowered queue between members was full, or if the slowest transmissions and disk jobs during
//!   the request add up to about its timeout.
//! - `MemberStopped`: the member's process has ended within the last `recovery_timeout`. Otherwise
//!   the member must cease to apply entries, and end.
//! - `LimitReached`: the run can reach the limit, and a member has hit it within the last two
//!   request timeouts.

use super::RunState;
use super::findings::{now, report, trace_note};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The name of the checker of errors.
pub(crate) const EXPECTED_ERRORS: &str = "expected errors";
/// The interval at which lasting faults are sampled. A shorter one may go unnoticed.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The membership is repaired first, and then members catch up. Each takes a recovery timeout.
const RECOVERY_STEPS: u32 = 2;
/// A recovery ends early once the cluster has been healthy for the recovery timeout divided by
/// this. The time lets routes and backoffs settle.
const SETTLING_DIVISOR: u32 = 5;
/// The most transmissions and disk jobs for which a request waits in sequence: those of a few round
/// trips through relays, and those of the requests ahead of it.
const REQUEST_STEPS_MAX: usize = 64;
/// The time for which a delay is kept, which is the longest timeout of any request.
const DELAY_RETENTION: Duration = Duration::from_secs(300);
/// The most samples in which the applied index of a stopping member may rise, because its status is
/// published late.
const LATE_ADVANCES_MAX: u32 = 2;

/// The faults, delays and stops of one cluster. Clones share the record. The run's own value
/// belongs to the cluster of the node simulator.
#[derive(Clone, Default)]
pub(crate) struct Disturbances(Arc<Mutex<Record>>);

impl RunState for Disturbances {}

/// All points in time count from the start of the run.
#[derive(Default)]
struct Record {
    recovery_timeout: Duration,
    /// The latest time at which a fault was present.
    fault_at: Duration,
    /// The time since which every sample has found the cluster healthy.
    healthy_since: Option<Duration>,
    /// The end of the recovery from the latest fault.
    recovered_at: Option<Duration>,
    /// The recent transmissions and disk jobs, in the order of their starts.
    delays: VecDeque<Delay>,
    members: BTreeSet<u64>,
    machines: BTreeMap<u64, Machine>,
}

struct Delay {
    duration: Duration,
    ends_at: Duration,
}

#[derive(Default)]
struct Machine {
    stopped_at: Option<Duration>,
    applied: u64,
    /// If the running process has responded with `Stopped`, how often `applied` has risen since.
    advances_after_stop_error: Option<u32>,
}

/// The state of a cluster in one sample.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// A lasting fault is present.
    Faulty,
    Recovering,
    /// All members are connected, follow one leader, and have caught up.
    Healthy,
}

/// Returns the simulated time since the start of the run.
pub(super) fn run_time() -> Duration {
    Duration::from_micros(now())
}

impl Disturbances {
    /// Returns the record of the node simulator's cluster.
    pub(crate) fn of_run() -> Self {
        Self::with(|disturbances| disturbances.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().expect("lock is not poisoned")
    }

    pub(crate) fn set_recovery_timeout(&self, timeout: Duration) {
        self.lock().recovery_timeout = timeout;
    }

    /// Records a fault, or an operator's action that interrupts requests like one.
    pub(crate) fn record_fault(&self) {
        let mut record = self.lock();
        record.fault_at = run_time();
        record.healthy_since = None;
        record.recovered_at = None;
    }

    /// Records that a transmission or a disk job begins, and will take `duration`.
    pub(crate) fn record_delay(&self, duration: Duration) {
        let now = run_time();
        let delays = &mut self.lock().delays;
        while delays.front().is_some_and(|oldest| oldest.ends_at + DELAY_RETENTION < now) {
            delays.pop_front();
        }
        delays.push_back(Delay { duration, ends_at: now + duration });
    }

    /// Records a sample, and ends the recovery if it is complete or overdue.
    pub(crate) fn record_health(&self, members: BTreeSet<u64>, health: Health) {
        self.lock().members = members;
        if health == Health::Faulty {
            return self.record_fault();
        }

        let now = run_time();
        let mut record = self.lock();
        if health == Health::Healthy {
            record.healthy_since.get_or_insert(now);
        } else {
            record.healthy_since = None;
        }

        let settling_time = record.recovery_timeout / SETTLING_DIVISOR;
        let is_complete = record.healthy_since.is_some_and(|since| now >= since + settling_time);
        let is_overdue = now >= record.fault_at + record.recovery_timeout * RECOVERY_STEPS;
        if record.recovered_at.is_none() && (is_complete || is_overdue) {
            record.recovered_at = Some(now);
            trace_note(|| format!("the recovery from the fault at {:?} is over", record.fault_at));
        }
    }

    /// Returns whether the last `period` had neither a fault nor the recovery from one.
    pub(crate) fn is_undisturbed_for(&self, period: Duration) -> bool {
        self.lock().recovered_at.is_some_and(|recovered_at| recovered_at + period <= run_time())
    }

    /// Returns the time for which the cluster has been healthy and without a fault.
    pub(crate) fn healthy_for(&self) -> Duration {
        self.lock().healthy_since.map_or(Duration::ZERO, |since| run_time() - since)
    }

    /// Returns whether the last `period` had a fault.
    pub(crate) fn had_fault_within(&self, period: Duration) -> bool {
        self.lock().fault_at + period >= run_time()
    }

    /// Returns whether a machine belonged to the cluster in the latest sample.
    pub(crate) fn is_member(&self, machine: u64) -> bool {
        self.lock().members.contains(&machine)
    }

    /// Returns whether a request to `member` had a cause to last for the past `waited`.
    pub(crate) fn explains_wait(&self, member: u64, waited: Duration) -> bool {
        !self.is_undisturbed_for(waited)
            || !self.is_member(member)
            || waited <= SAMPLE_INTERVAL + self.service_time_max(waited)
    }

    /// Returns the time that a request needs if its steps were the slowest of the last `period`.
    fn service_time_max(&self, period: Duration) -> Duration {
        let start = run_time().saturating_sub(period);
        let record = self.lock();
        let overlapping = record.delays.iter().filter(|delay| delay.ends_at >= start);

        let mut durations: Vec<Duration> = overlapping.map(|delay| delay.duration).collect();
        durations.sort_unstable();
        durations.iter().rev().take(REQUEST_STEPS_MAX).sum()
    }

    /// Records that a machine's process has ended.
    pub(crate) fn record_stop(&self, machine: u64) {
        self.record_fault();

        let stopped = Machine { stopped_at: Some(run_time()), ..Machine::default() };
        self.lock().machines.insert(machine, stopped);
    }

    /// Returns whether a machine's process has ended so recently that a workload may still use its
    /// handle.
    pub(crate) fn has_stopped(&self, machine: u64) -> bool {
        // A workload keeps a handle no shorter because a plan allows little time for the recovery.
        const HANDLE_LIFETIME_MIN: Duration = Duration::from_secs(20);

        let record = self.lock();
        let lifetime = record.recovery_timeout.max(HANDLE_LIFETIME_MIN);
        let stopped_at = record.machines.get(&machine).and_then(|machine| machine.stopped_at);
        stopped_at.is_some_and(|stopped_at| run_time() <= stopped_at + lifetime)
    }

    /// Requires a running process to end, because it has responded with `Stopped`.
    pub(crate) fn expect_stop(&self, machine: u64) {
        self.lock().machines.entry(machine).or_default().advances_after_stop_error.get_or_insert(0);
    }

    /// Records a member's applied index, which must cease to rise if its stop is expected.
    pub(crate) fn record_applied(&self, member: u64, applied: u64) {
        let mut record = self.lock();
        let machine = record.machines.entry(member).or_default();
        let has_advanced = applied > machine.applied;
        machine.applied = applied;

        if has_advanced && let Some(advances) = &mut machine.advances_after_stop_error {
            *advances += 1;
            if *advances > LATE_ADVANCES_MAX {
                report_false_stop(member);
            }
        }
    }

    /// Checks that all expected stops have occurred. Call it once the cluster has recovered.
    pub(crate) fn check_stops(&self) {
        for (member, machine) in &self.lock().machines {
            if machine.advances_after_stop_error.is_some() {
                report_false_stop(*member);
            }
        }
    }
}

fn report_false_stop(member: u64) {
    report!(EXPECTED_ERRORS, "member {member} responded that it had stopped, but keeps running");
}
