//! Compares each member's report and files with what the simulator knows, also during faults.
//!
//! A comparison with a restart misses whatever survives a restart, and sees only the end of a run.
//!
//! Invariants, each after the time in which a member follows a change:
//! - The report agrees with the Raft core, the configuration, the files and the space.
//! - The files are those of the member's role, and are within the documented bounds.

use super::any_node::with_node;
use super::disk_faults::{is_flaky, sync_time};
use super::files::{belongs_to_state, is_unfinished_snapshot, snapshot_index};
use super::member::Member;
use crate::checkers::describe;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{may_be_corrupt, now, report};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, cluster, configurations};
use crate::node_sim::schedule::Plan;
use holm_runtime::Status;
use holm_runtime::health::report::MemberReport;
use holm_wal::Snapshots;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

const NAME: &str = "reports and files match the truth";

/// A report is costly, so only one in this many samples has one.
const SAMPLES_PER_CHECK: u64 = 3;
/// A member measures its space once a second, and publishes the result within another.
const MEASUREMENT_TIME: Duration = Duration::from_millis(2_500);
/// The most disk jobs that a procedure waits for in sequence, each of which may be a slow one.
const DISK_JOBS_MAX: u32 = 40;

/// Remembers since when each discrepancy has been in every sample.
pub(super) struct ReportChecker {
    samples: u64,
    /// The key includes the member's number of starts, because each process needs its own delay.
    since: BTreeMap<(u64, String), Duration>,
    /// The time in which a report follows a change, and in which a member cleans up its files.
    delay: Duration,
}

impl ReportChecker {
    pub(super) fn new(plan: &Plan) -> Self {
        let disk_time = DISK_JOBS_MAX * Duration::from_micros(plan.settings.disk_high);
        let delay = MEASUREMENT_TIME + 2 * plan.sample_interval() + disk_time;
        Self { samples: 0, since: BTreeMap::new(), delay }
    }

    pub(super) fn sample(&mut self, members: &[Member]) {
        self.samples += 1;
        if !self.samples.is_multiple_of(SAMPLES_PER_CHECK) {
            return;
        }

        let time = Duration::from_micros(now());
        let earlier = std::mem::take(&mut self.since);
        for member in members {
            for discrepancy in find_discrepancies(member) {
                let key = (activity::count(member.node, Activity::Start), discrepancy);
                let since = earlier.get(&key).copied().unwrap_or(time);
                if time - since > self.delay {
                    report!(NAME, "for {:?}, {}", time - since, key.1);
                }
                self.since.insert(key, since);
            }
        }
    }
}

/// The discrepancies of one member. Each states the true value, so a value that keeps changing
/// excuses a report that follows it.
struct Discrepancies {
    member: u64,
    texts: Vec<String>,
}

fn find_discrepancies(member: &Member) -> Vec<String> {
    let Some(node) = member.host.state.handle().filter(|_| member.host.fault().is_none()) else {
        return Vec::new();
    };
    let report = with_node!(node, node => node.report());
    if report.status.stopped.is_some() {
        return Vec::new();
    }

    let mut found = Discrepancies { member: member.node, texts: Vec::new() };
    found.compare_core(&report);

    // A member learns of its files and its space through disk jobs.
    let is_late = member.disk().is_stalled() || !sync_time(member.node).is_zero();
    if !member.is_in_memory() && !is_late && !is_flaky(member.node) {
        if !member.has_drifting_clock() {
            found.compare_space(member, &report);
        }
        found.compare_files(member, &report.status);
    }
    found.texts
}

impl Discrepancies {
    fn compare<T: PartialEq + Display>(&mut self, subject: &str, reported: T, actual: T) {
        if reported != actual {
            self.add(format_args!("misreports its {subject}, which is {actual}"));
        }
    }

    fn add(&mut self, predicate: impl Display) {
        self.texts.push(format!("member {} {predicate}", self.member));
    }

    fn compare_core(&mut self, report: &MemberReport) {
        let status = &report.status;
        let Some(core) = cluster::state(self.member).filter(|_| status.formed) else { return };

        self.compare("term", status.term, core.term);
        self.compare("leader", status.leader.unwrap_or(0), core.leader);
        self.compare("last index", status.last, core.last);
        self.compare("commit index", status.commit, core.commit);
        self.compare("applied index", status.applied, core.applied);
        self.compare("leadership", status.role == "leader", core.role == "leader");

        let listed: BTreeSet<_> = status.members.iter().map(|peer| peer.node).collect();
        let configured = configurations::in_log(self.member).members;
        let configured: BTreeSet<_> = configured.iter().map(|peer| peer.node).collect();
        if configured.contains(&self.member) {
            self.compare("members", describe::list(listed), describe::list(configured));
        }

        self.compare("being a witness", report.state.is_none(), is_witness(self.member));
    }

    fn compare_space(&mut self, member: &Member, report: &MemberReport) {
        let free_bytes = member.disk().attach().free_bytes();
        self.compare("having a limited disk", report.disk_space.is_some(), free_bytes.is_some());

        if let Some((space, free_bytes)) = report.disk_space.zip(free_bytes) {
            self.compare("free space", space.free_bytes, free_bytes);
            self.compare("used space", space.used_bytes, member.used_bytes());
        }
    }

    fn compare_files(&mut self, member: &Member, status: &Status) {
        let names = member.kept_file_names();
        for name in &names {
            let is_foreign =
                if is_witness(self.member) { belongs_to_state(name) } else { name == "witness" };
            if is_foreign {
                self.add(format_args!("has the file `{name}`, which its role never needs"));
            }
        }

        // A state machine that hangs also holds up its snapshots.
        let has_state_fault = StateFaults::with(|faults| !faults.active.is_empty());
        if may_be_corrupt() || has_state_fault {
            return;
        }

        for name in names.iter().filter(|name| is_unfinished_snapshot(name)) {
            self.add(format_args!("has the unfinished snapshot `{name}`"));
        }

        let snapshots: Vec<_> = names.iter().filter_map(|name| snapshot_index(name)).collect();
        self.compare("snapshot", status.snapshot, snapshots.last().copied().unwrap_or(0));

        // A crash can undo the removal of a snapshot, which the next save repeats.
        let has_saved = activity::has_occurred_since_start(self.member, Activity::Snapshot);
        if has_saved && snapshots.len() > Snapshots::KEPT {
            self.add(format_args!("has {} snapshots", snapshots.len()));
        }
    }
}
