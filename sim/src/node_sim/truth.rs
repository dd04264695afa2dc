//! Compares the members with what the simulator knows: while faults are frozen, and after the
//! recovery.
//!
//! Invariants, after the longest delay that the manual states:
//! - Each field of each member's [`report`] is true, and so is the [`diagnosis`]. Neither omits a
//!   fault.
//! - A member has the [`files`] that it needs, and no other files and [`resources`].
//! - While nothing changes, the members' [`traffic`] and log lines are few.
//!
//! A field or a file without a rule is a violation.

mod diagnosis;
mod files;
mod peers;
mod report;
pub(crate) mod resources;
mod traffic;

use crate::node_sim::checkers::reachability::{Reachability, Route};
use crate::node_sim::context::findings::{
    Findings, action_count, count_event, event_count, has_violation, report,
};
use crate::node_sim::context::{RunState, cluster, configurations};
use crate::node_sim::schedule::Plan;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::has_fault;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::network::Net;
use crate::node_sim::world::older_builds::is_outdated;
use holm_runtime::health::report::MemberReport;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(crate) const NAME: &str = "members match the truth";

/// The transport's timeouts don't shrink with a schedule's recovery timeout.
const DELAY_MIN: Duration = Duration::from_secs(20);
/// The longest documented time for which a member reports a problem that has ended.
const LINGER_TIME: Duration = Duration::from_secs(60);
/// The documented time before a transfer to a preferred voter at first, and at most.
const HOLD_TIME_MIN: Duration = Duration::from_secs(10);
const HOLD_TIME_MAX: Duration = Duration::from_secs(600);

/// The result of a rule. The error completes a sentence about the field or the file.
type Verdict = Result<(), String>;

/// What the simulator knows about its cluster.
pub(crate) struct Truth<'a> {
    plan: &'a Plan,
    net: &'a Net,
    members: &'a [Member],
    /// Returns the members that must serve requests, if the faults leave a quorum.
    serving: &'a dyn Fn() -> Option<BTreeSet<u64>>,
    /// How often each member had synced entries when the faults stopped changing.
    earlier_syncs: BTreeMap<u64, u64>,
}

impl<'a> Truth<'a> {
    /// Begins to observe a cluster whose faults no longer change.
    pub(crate) fn new(
        plan: &'a Plan,
        net: &'a Net,
        members: &'a [Member],
        serving: &'a dyn Fn() -> Option<BTreeSet<u64>>,
    ) -> Self {
        let syncs = members.iter().map(|member| (member.node, cluster::sync_count(member.node)));
        Self { plan, net, members, serving, earlier_syncs: syncs.collect() }
    }

    /// Waits for the members to match the truth, observes them for `period`, and compares again.
    pub(crate) async fn check(&self, period: Duration) {
        self.wait_for_match().await;
        if !period.is_zero() {
            self.check_traffic(period).await;
            self.wait_for_match().await;
        }
        count_event("comparisons with the truth");
    }

    async fn wait_for_match(&self) {
        let start = Instant::now();
        let mut limit = Duration::ZERO;

        while !has_violation() {
            let mut verdict = self.compare_members();
            if verdict.is_ok() {
                verdict = self.compare_diagnosis().await;
            }
            let Err(difference) = verdict else { return };

            limit = limit.max(self.longest_delay());
            if start.elapsed() > limit {
                return report!(NAME, "after {limit:?} without a change, {difference}");
            }
            sleep(self.plan.sample_interval().max(start.elapsed() / 16)).await;
        }
    }

    /// Returns the longest time that the manual allows a member for following a change.
    fn longest_delay(&self) -> Duration {
        let settings = &self.plan.settings;
        let has_lossy_relays = settings.relays_lose + settings.relays_alter > 0;
        let may_linger = self.plan.has_action("split")
            || (has_lossy_relays && !self.plan.is_full_mesh())
            || self.members.iter().any(|member| member.state_problem().is_some());

        // The slowest clock takes a ninth longer.
        let hold_time = if self.has_other_priority() { hold_time_max() } else { Duration::ZERO };
        let delay = hold_time.max(if may_linger { LINGER_TIME } else { Duration::ZERO });
        Duration::from_micros(settings.recovery_timeout).max(DELAY_MIN) + delay * 10 / 9
    }

    fn compare_members(&self) -> Verdict {
        let routes = self.routes();
        for member in configured(self.members) {
            let Some(report) = report_of(member) else {
                require(!self.is_calm(), || format!("member {} is down", member.node))?;
                continue;
            };

            self.compare_report(member, &report, &routes)
                .and_then(|()| self.compare_files(member, &report.status))
                .and_then(|()| self.compare_tasks(member))
                .map_err(|difference| format!("at member {}, {difference}", member.node))?;
        }

        require(!self.has_other_priority(), || "no voter with the highest priority leads".into())
    }

    /// Returns whether a cluster without faults lacks a leader of the highest priority.
    fn has_other_priority(&self) -> bool {
        let priority = |node| self.plan.priority(node);
        let is_eligible = |node: &u64| {
            self.plan.witness() != Some(*node) && configurations::is_voter_in_force(*node)
        };
        let highest = (1..=self.plan.settings.members).filter(is_eligible).map(priority).max();
        self.is_calm() && cluster::leader().is_some_and(|leader| Some(priority(leader)) < highest)
    }

    /// Returns whether no link, machine or disk has a fault.
    fn is_calm(&self) -> bool {
        let is_sound = |member: &Member| {
            member.host.fault().is_none() && !has_fault(member.node) && self.is_accepted(member)
        };
        !self.net.has_cut()
            && configurations::latest_committed().index > 0
            && configured(self.members).all(is_sound)
    }

    /// Returns for each log that has a configuration whether that lists the member's current disk.
    fn admissions(&self, member: &Member) -> Vec<bool> {
        let running = configured(self.members).filter(|other| is_running(other));
        let logs = running.map(|other| configurations::in_log(other.node));
        logs.filter(|log| !log.members.is_empty())
            .map(|log| {
                log.member(member.node).is_some_and(|it| it.incarnation == member.incarnation())
            })
            .collect()
    }

    /// Returns whether all members know this one with its current disk, and accept its build.
    fn is_accepted(&self, member: &Member) -> bool {
        let admissions = self.admissions(member);
        !admissions.is_empty() && !admissions.contains(&false) && !is_outdated(member.node)
    }

    /// Returns whether a member has a disk that no member has admitted.
    fn is_lost(&self, member: &Member) -> bool {
        let admissions = self.admissions(member);
        !admissions.is_empty() && !admissions.contains(&true)
    }

    fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|member| member.node == id).expect("it is a machine of the plan")
    }

    /// Returns the graph of the links between the running members, if they agree on who they are.
    fn routes(&self) -> Option<Reachability> {
        let is_clear = |member: &Member| {
            member.host.fault().is_some()
                || (is_running(member) && member.is_formed() && self.is_accepted(member))
        };
        let index = configurations::latest_committed().index;
        let agree = configurations::in_force().iter().all(|it| it.index == index);
        (agree && index > 0 && configured(self.members).all(is_clear)).then(|| self.graph(&[]))
    }

    /// Returns the graph of the open links between the running members that are not `lost`.
    fn graph(&self, lost: &[u64]) -> Reachability {
        let committed = configurations::latest_committed();
        let remains = |node| {
            committed.member(node).is_some()
                && is_running(self.member(node))
                && !lost.contains(&node)
        };
        let links = self.plan.linked_pairs().into_iter().filter(|&(a, b)| self.net.is_open(a, b));
        Reachability::new(&self.plan.layout(), links, remains)
    }
}

fn reaches(graph: &Reachability, from: u64, to: u64) -> bool {
    graph.contains(from)
        && graph.contains(to)
        && (from == to || graph.route(from, to) != Route::None)
}

fn is_running(member: &Member) -> bool {
    member.host.fault().is_none() && member.has_status(|status| status.stopped.is_none())
}

fn report_of(member: &Member) -> Option<MemberReport> {
    let node = member.host.state.handle().filter(|_| is_running(member))?;
    Some(with_node!(node, node => node.report()))
}

/// Returns the longest hold time that the run so far can have caused. It doubles when a transfer
/// fails, and when the preferred voter loses its leadership.
fn hold_time_max() -> Duration {
    if action_count("transfer") + action_count("power-cut-at-term") > 0 {
        return HOLD_TIME_MAX;
    }

    let leaderships = Findings::with(|findings| findings.election.terms());
    let doublings = event_count("transfers by priority") + leaderships.saturating_sub(1);
    let factor = 2_u32.saturating_pow(u32::try_from(doublings).unwrap_or(u32::MAX));
    HOLD_TIME_MIN.saturating_mul(factor).min(HOLD_TIME_MAX)
}

fn require(holds: bool, describe: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(describe()) }
}

fn equal<T: PartialEq + Serialize>(reported: T, actual: T) -> Verdict {
    require(reported == actual, || format!("the truth is `{}`", serde_json::json!(actual)))
}

/// A rule that only excludes some values. `fact` says what the simulator knows.
fn unless(is_wrong: bool, fact: &str) -> Verdict {
    require(!is_wrong, || fact.to_owned())
}

/// Applies `rule` to each field that `value` has in JSON, and to the `optional` ones that it lacks.
/// The rule returns `None` for an unknown field.
fn each_field(
    value: &impl Serialize,
    optional: &[&str],
    rule: impl Fn(&str) -> Option<Verdict>,
) -> Verdict {
    let json = serde_json::json!(value);
    let fields = json.as_object().expect("it is a struct").keys().map(String::as_str);

    for field in fields.chain(optional.iter().copied().filter(|name| json.get(name).is_none())) {
        let verdict = rule(field).unwrap_or_else(|| Err("the field has no rule".to_owned()));
        verdict.map_err(|fact| match fact.starts_with('`') {
            true => format!("`{field}`: {fact}"),
            false => format!("`{field}` is `{}`, but {fact}", json[field]),
        })?;
    }
    Ok(())
}
