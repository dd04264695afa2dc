//! Compares the diagnosis with the true state of the machines, also during faults.
//!
//! Invariants, each after the time in which reports follow a change:
//! - A problem blames only what is so: a disk that is lost or full, or a member that is down, cut
//!   off or catching up.
//! - A cluster is not healthy while a member is down or has lost its disk.
//!
//! The checker reads the reports directly. Calls would disturb the idle cluster that others check.

use super::any_node::with_node;
use super::disk_faults::{sync_time, was_full};
use super::member::{Member, configured};
use super::network::Net;
use super::older_builds::is_outdated;
use super::separate;
use crate::common::schedule::Mode;
use crate::node_sim::context::RunState;
use crate::node_sim::context::configurations::{self, Configuration};
use crate::node_sim::context::findings::{count_event, now, report};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::schedule::Plan;
use holm_runtime::health::diagnosis::{Diagnosis, Problem, ProblemCode, Verdict};
use holm_runtime::health::report::{ClusterReport, MemberReport, MemberResponse};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

const NAME: &str = "the diagnosis blames nothing that isn't so";

/// A diagnosis is costly, so only one in this many samples has one.
const SAMPLES_PER_DIAGNOSIS: usize = 3;
/// The number of diagnoses after which another member collects the reports.
const DIAGNOSES_PER_COLLECTOR: usize = 50;
/// A member retries a write to a full disk after at most this many ticks, which may be doubled.
const DISK_RETRY_TICKS: u64 = 2 * 100;
/// An idle member refreshes its status once a second.
const REFRESH: Duration = Duration::from_secs(1);
/// The transport's timeouts don't shrink with a schedule's recovery timeout.
const NETWORK_DELAY_MIN: Duration = Duration::from_secs(10);

/// Remembers since when each false claim has been in every diagnosis.
pub(super) struct DiagnosisChecker {
    samples: usize,
    false_since: BTreeMap<String, Duration>,
    links: Vec<(u64, u64)>,
    mode: Mode,
    /// The time in which a report follows a change of the member's log.
    status_delay: Duration,
    /// The same for a change of its disk.
    disk_delay: Duration,
    /// The same for a change of the network, or of another member.
    network_delay: Duration,
}

/// The true state of the cluster at one diagnosis.
struct Truth<'a> {
    net: &'a Net,
    members: &'a [Member],
    links: &'a [(u64, u64)],
    collector: u64,
    /// The configuration in the log of each member that has responded with one.
    configurations: Vec<Configuration>,
}

impl DiagnosisChecker {
    pub(super) fn new(plan: &Plan) -> Self {
        let settings = &plan.settings;
        let status_delay = 2 * plan.sample_interval();
        let recovery_timeout = Duration::from_micros(settings.recovery_timeout);
        let retry = Duration::from_micros(DISK_RETRY_TICKS * settings.tick);
        Self {
            samples: 0,
            false_since: BTreeMap::new(),
            links: plan.linked_pairs(),
            mode: settings.mode,
            status_delay,
            disk_delay: status_delay + retry + REFRESH,
            network_delay: (recovery_timeout / 2).max(NETWORK_DELAY_MIN),
        }
    }

    /// Diagnoses the cluster through one of its members, if that is due, and checks the result.
    pub(super) fn sample(&mut self, net: &Net, members: &[Member]) {
        self.samples += 1;
        if !self.samples.is_multiple_of(SAMPLES_PER_DIAGNOSIS) {
            return;
        }

        let running: Vec<_> = configured(members).filter(|member| is_running(member)).collect();
        let turn = self.samples / SAMPLES_PER_DIAGNOSIS / DIAGNOSES_PER_COLLECTOR;
        let Some(collector) = running.get(turn % running.len().max(1)) else {
            return self.false_since.clear();
        };

        let cluster = collect(collector, members);
        let responses = cluster.members.iter().map(|member| configurations::in_log(member.node));
        let truth = Truth {
            net,
            members,
            links: &self.links,
            collector: collector.node,
            configurations: responses.filter(|known| !known.members.is_empty()).collect(),
        };

        let claims = self.find_false_claims(&cluster.diagnose(UNIX_EPOCH), &truth);
        self.report_persistent(claims, collector.node);
    }

    /// Returns what `diagnosis` wrongly says, with the time for which that may be merely outdated.
    fn find_false_claims(&self, diagnosis: &Diagnosis, truth: &Truth<'_>) -> Vec<FalseClaim> {
        let mut claims = Vec::new();
        for problem in &diagnosis.problems {
            if let Some((delay, fact)) = self.contradict(problem, truth) {
                let subject = problem.node.map_or(String::new(), |id| format!(" at member {id}"));
                let text = format!("`{}`{subject}, although {fact}", problem.code);
                claims.push(FalseClaim { text, delay });
            }
        }

        match diagnosis.verdict {
            Verdict::Healthy => {
                let is_absent = |member: &&Member| !is_running(member) || truth.is_lost(member);
                for member in configured(truth.members).filter(is_absent) {
                    let text = format!("`healthy`, although member {} is absent", member.node);
                    claims.push(FalseClaim { text, delay: self.network_delay });
                }
            }
            _ => count_event("diagnoses with problems"),
        }
        claims
    }

    /// Returns any fact that contradicts `problem`, and the time in which reports follow it.
    fn contradict(&self, problem: &Problem, truth: &Truth<'_>) -> Option<(Duration, &'static str)> {
        use ProblemCode::*;

        let Some(id) = problem.node else {
            let (delay, is_false, fact) = match problem.code {
                QuorumLost => (self.status_delay, truth.has_quorum(has_log), "most have data"),
                NoQuorum => {
                    let is_usable = |member: &Member| has_log(member) && truth.is_linked(member);
                    (self.network_delay, truth.has_quorum(is_usable), "a quorum is linked")
                }
                _ => return None,
            };
            return is_false.then_some((delay, fact));
        };

        let member = truth.member(id);
        let has_sound_disk = !member.has_faulty_disk() && sync_time(id).is_zero();
        let (delay, is_false, fact) = match problem.code {
            EmptyStorage => (self.status_delay, truth.is_admitted(member), "its disk is admitted"),
            Lagging => (self.status_delay, truth.is_lost(member), "it has lost its disk"),
            DiskFull | DiskLow if !was_full(id) => {
                (Duration::ZERO, true, "its disk was never full")
            }
            DiskFull | DiskLow => (self.disk_delay, !member.has_faulty_disk(), "it has space"),
            DiskStalled => (self.disk_delay, has_sound_disk, "its disk works"),
            Unreachable => (self.network_delay, truth.is_linked(member), "it runs, and is linked"),
            NotMember => (self.status_delay, truth.is_admitted(member), "it is a member"),
            RolledBack => {
                let is_intact = self.mode == Mode::Within && !member.is_suspect();
                (self.network_delay, is_intact && has_log(member), "its disk is intact")
            }
            Refused | SecretMismatch | OtherEpoch => {
                (self.network_delay, truth.is_acceptable(member), "it has the right build and keys")
            }
            // Other checkers require a cause for the role or the measurement behind the rest.
            _ => return None,
        };
        is_false.then_some((delay, fact))
    }

    fn report_persistent(&mut self, claims: Vec<FalseClaim>, collector: u64) {
        let time = Duration::from_micros(now());
        let earlier = std::mem::take(&mut self.false_since);

        for FalseClaim { text, delay } in claims {
            let since = earlier.get(&text).copied().unwrap_or(time);
            let duration = time - since;
            if duration > delay {
                report!(NAME, "for {duration:?}, member {collector} has diagnosed {text}");
            }
            self.false_since.insert(text, since);
        }
    }
}

/// A statement of a diagnosis that contradicts the truth.
struct FalseClaim {
    text: String,
    /// The time for which the statement may be merely outdated.
    delay: Duration,
}

impl Truth<'_> {
    fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|member| member.node == id).expect("only members are diagnosed")
    }

    /// Returns for each configuration that the diagnosis may use whether it has a member's disk.
    fn admissions(&self, member: &Member) -> impl Iterator<Item = bool> {
        self.configurations.iter().map(|configuration| {
            let listed = configuration.member(member.node);
            listed.is_some_and(|listed| listed.incarnation == member.incarnation())
        })
    }

    fn is_admitted(&self, member: &Member) -> bool {
        !self.configurations.is_empty() && self.admissions(member).all(|is_admitted| is_admitted)
    }

    fn is_lost(&self, member: &Member) -> bool {
        !self.configurations.is_empty() && self.admissions(member).all(|is_admitted| !is_admitted)
    }

    /// Returns whether the members that pass `test` are a quorum of each such configuration.
    fn has_quorum(&self, test: impl Fn(&Member) -> bool) -> bool {
        let counts = |member: &Member| self.is_admitted(member) && test(member);
        let has_quorum =
            |known: &Configuration| known.has_quorum(|it| counts(self.member(it.node)));
        !self.configurations.is_empty() && self.configurations.iter().all(has_quorum)
    }

    /// Returns whether nothing keeps the other members from accepting this one.
    fn is_acceptable(&self, member: &Member) -> bool {
        let has_state_fault = StateFaults::with(|faults| !faults.active.is_empty());
        let is_apart = |other: &Member| separate::is_separate(other.node);
        self.is_admitted(member)
            && !is_outdated(member.node)
            && !has_state_fault
            && !self.members.iter().any(is_apart)
    }

    /// Returns whether a member runs, knows the collector, and has a working direct link to it.
    fn is_linked(&self, member: &Member) -> bool {
        let id = member.node;
        let collector = self.collector;
        if id == collector {
            return true;
        }

        is_running(member)
            && [member, self.member(collector)].iter().all(|end| self.is_acceptable(end))
            && configurations::is_in_log(id, collector)
            && self.links.contains(&(id.min(collector), id.max(collector)))
            && self.net.is_open(id, collector)
            && !self.net.is_garbling(id, collector)
    }
}

fn is_running(member: &Member) -> bool {
    member.host.fault().is_none() && member.has_status(|status| status.stopped.is_none())
}

fn has_log(member: &Member) -> bool {
    !configurations::in_log(member.node).members.is_empty()
}

fn report_of(member: &Member) -> Option<MemberReport> {
    let node = member.host.state.handle().filter(|_| is_running(member))?;
    Some(with_node!(node, node => node.report()))
}

/// Returns the reports of `collector`, and of the running members to which it has a route.
fn collect(collector: &Member, members: &[Member]) -> ClusterReport {
    let own = report_of(collector).expect("the collector runs");
    let peers = own.status.members.iter().filter(|peer| peer.node != collector.node);
    let routed: Vec<u64> =
        peers.filter(|peer| peer.route().is_connected()).map(|peer| peer.node).collect();

    let mut cluster = ClusterReport::from(own);
    for member in members.iter().filter(|member| routed.contains(&member.node)) {
        let mut response = MemberResponse::default();
        response.node = member.node;
        response.report = report_of(member);
        if response.report.is_some() {
            cluster.members.push(response);
        }
    }

    let known = configurations::in_log(collector.node).members;
    cluster.roles = known.iter().map(|member| (member.node, member.role.into())).collect();
    cluster
}
