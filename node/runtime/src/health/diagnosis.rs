//! Derives a verdict and the current problems from the members' reports, without any I/O. The
//! command line, the web page, the metrics and [`Node::diagnose`](crate::Node::diagnose) only show
//! the result.
//!
//! A cluster is healthy only if every member has responded and follows the same leader. A status
//! also holds counters and errors since startup, which count only if they describe the present.

mod access;
pub(crate) mod baselines;
mod capacity;
mod certificates;
mod deliveries;
mod formation;
mod links;
mod members;
mod problem;
mod survey;
#[cfg(all(test, not(madsim)))]
mod tests;
mod writes;

pub use capacity::describe_store;
pub use certificates::{check_certificate, describe_short_lived};
pub(crate) use formation::NO_DATA_HINT;
pub use members::{DUPLICATE_DATA_HINT, describe_duplicate_data};
pub use problem::{Diagnosis, Problem, ProblemCode, Severity, Verdict};
pub use survey::{EndpointError, Survey, authority};

use crate::cluster::members::MemberRole;
use crate::health::fault_tolerance::{FaultTolerance, ONE_SITE_ONLY};
use crate::health::report::{ClusterReport, MemberReport};
use crate::health::status::{MemberStatus, Role, Status};
use crate::health::witness::{WitnessState, WitnessStatus};
use std::collections::BTreeMap;
use std::time::SystemTime;

impl ClusterReport {
    /// Returns the verdict and the problems. The time `now` matters only for certificates.
    #[must_use]
    pub fn diagnose(&self, now: SystemTime) -> Diagnosis {
        Survey { cluster: self.clone(), ..Survey::default() }.diagnose(now)
    }
}

impl Survey {
    /// Returns the verdict and the problems. The time `now` matters only for certificates.
    pub fn diagnose(&self, now: SystemTime) -> Diagnosis {
        let cluster = Cluster::new(self);
        let mut problems = cluster.as_ref().map(Cluster::find_problems).unwrap_or_default();
        problems.extend(find_endpoint_errors(self));
        problems.extend(certificates::find_problems(self, now));

        let verdict = if cluster.is_none_or(|cluster| cluster.find_outage().is_some()) {
            Verdict::Unavailable
        } else {
            Verdict::of_available(&problems)
        };
        Diagnosis { verdict, problems }
    }

    /// Returns whether asking the members again might change the verdict.
    pub fn is_unsettled(&self) -> bool {
        let Some(cluster) = Cluster::new(self) else { return false };

        // A new leader has not announced the witness's state yet.
        let awaits_witness = cluster.latest.leader.is_some()
            && cluster.witness().is_some_and(|witness| witness.state == WitnessState::Unknown);

        cluster.find_problems().iter().any(|problem| problem.severity == Severity::Transient)
            || awaits_witness
            || cluster.awaits_commit()
    }
}

/// Returns a member's warnings about the failures that the cluster would not survive. An older
/// version has no `tolerance`, and reports only whether both sites hold every write (`redundant`).
pub fn loss_warnings(
    tolerance: Option<&FaultTolerance>,
    witness: Option<&WitnessStatus>,
) -> Vec<String> {
    match (tolerance, witness.and_then(|witness| witness.redundant)) {
        (Some(tolerance), _) => tolerance.warnings.clone(),
        (None, Some(false)) => vec![ONE_SITE_ONLY.into()],
        (None, _) => Vec::new(),
    }
}

/// Returns a problem for each endpoint that did not return a status.
fn find_endpoint_errors(survey: &Survey) -> Vec<Problem> {
    let problems = survey.endpoints.iter().filter_map(|(endpoint, status)| {
        let EndpointError { problem, access_hint } = status.as_ref().err()?;
        let (outcome, hint) = match access_hint {
            Some(hint) => ("refused the request", hint.as_str()),
            None => ("did not respond", "check the endpoint, and that its member is running"),
        };
        let description = format!("{endpoint} {outcome}: {problem}");
        Some(Severity::Persistent.problem(ProblemCode::Endpoint, description, hint))
    });
    problems.collect()
}

/// A survey in which at least one member has responded.
pub struct Cluster<'a> {
    survey: &'a Survey,
    /// The newest report of each member that has responded.
    reports: BTreeMap<u64, &'a MemberReport>,
    /// The status in each of those reports.
    pub statuses: BTreeMap<u64, &'a Status>,
    /// The status that supplies the cluster-wide facts, such as the leader and the member list.
    pub latest: &'a Status,
}

impl<'a> Cluster<'a> {
    /// Returns `None` if no member has responded.
    pub fn new(survey: &'a Survey) -> Option<Self> {
        let reports = survey.newest_reports();
        let statuses: BTreeMap<_, _> =
            reports.iter().map(|(id, report)| (*id, &report.status)).collect();
        let latest = statuses.values().copied().max_by_key(|status| authority(status))?;
        Some(Self { survey, reports, statuses, latest })
    }

    /// Returns the problems, those of the whole cluster first.
    fn find_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.find_split());
        problems.extend(self.find_outage());
        problems.extend(self.find_fatal_losses());
        problems.extend(self.find_access_problems());

        for member in &self.latest.members {
            problems
                .extend(self.find_refusal(member.node).or_else(|| self.find_silence(member.node)));
            problems.extend(self.find_absence(member));
            problems.extend(self.find_clone(member.node));
        }
        for status in self.statuses.values().filter(|status| !self.is_in_other_cluster(status)) {
            problems.extend(self.find_own_problems(status));
        }

        let store = self.survey.collector().and_then(|report| report.store.as_ref());
        problems.extend(store.and_then(capacity::find_full_store));

        // A member with an older build may hold back the upgrade of the cluster's state.
        for member in self.survey.member_versions() {
            if let Some(text) = &member.holds_back {
                problems.push(
                    Severity::Warning.reported(ProblemCode::UpgradeHeldBack, text).at(member.node),
                );
            }
        }

        problems.extend(self.find_distant_leader());
        problems.extend(self.find_missing_routes());
        problems.extend(self.find_broken_links());
        problems.extend(self.find_secret_mismatch());
        problems.extend(self.find_foreign_endpoints());
        problems
    }

    /// Returns the member `id` as the best-informed member sees it.
    pub fn member(&self, id: u64) -> Option<&'a MemberStatus> {
        peer(self.latest, id)
    }

    /// Returns the newest report on the witness, if the cluster has one.
    pub fn witness(&self) -> Option<&'a WitnessStatus> {
        self.survey.collector().unwrap_or(self.reports[&self.latest.node]).witness.as_ref()
    }

    /// Returns a member's role in the configuration. An unknown role counts as that of a voter.
    pub fn role(&self, id: u64) -> MemberRole {
        // The collector may be behind or empty, but versions before 0.1.6 report no roles.
        let reported = self.reports[&self.latest.node].roles.get(&id);
        reported.or(self.survey.cluster.roles.get(&id)).copied().unwrap_or(MemberRole::Voter)
    }

    /// Returns whether a member has responded, or could not be asked but has a route to the leader.
    pub fn is_up(&self, id: u64) -> bool {
        if self.survey.is_local {
            return self.statuses.contains_key(&id) || has_route(self.latest, id);
        }

        // The collector is the member that has requested the statuses of all peers it can reach.
        let collector = self.survey.cluster.collector.and_then(|id| self.statuses.get(&id));
        let was_asked = collector.is_some_and(|collector| has_route(collector, id));
        self.statuses.contains_key(&id)
            || (!was_asked && self.latest.leader.is_some() && has_route(self.latest, id))
    }

    fn follows_leader(&self, status: &Status) -> bool {
        matches!(status.role(), Role::Leader | Role::Follower)
            && (status.term, status.leader) == (self.latest.term, self.latest.leader)
            && recovered_epoch(status) == recovered_epoch(self.latest)
    }

    /// Checks that the voters that satisfy `counts` are a quorum, in both halves of a joint
    /// configuration. The error is the number of such voters and of all voters in a half.
    fn check_quorum(&self, counts: impl Fn(u64) -> bool) -> Result<(), (usize, usize)> {
        use MemberRole::{Demoted, Incoming, Outgoing, Voter};
        for half in [&[Voter, Incoming][..], &[Voter, Outgoing, Demoted]] {
            let ids = self.latest.members.iter().map(|member| member.node);
            let voters: Vec<u64> = ids.filter(|id| half.contains(&self.role(*id))).collect();
            let count = voters.iter().filter(|id| counts(**id)).count();
            if count <= voters.len() / 2 {
                return Err((count, voters.len()));
            }
        }
        Ok(())
    }

    /// Returns the reason why the cluster can't commit entries, if there is one.
    fn find_outage(&self) -> Option<Problem> {
        if let Some(problem) = self.find_unformed() {
            return Some(problem);
        }
        if self.latest.members.is_empty() {
            return Some(Severity::Persistent.problem(
                ProblemCode::MembersUnknown,
                "no member that responded has opened its log, so the other members are unknown",
                "ask another member with --endpoint",
            ));
        }

        if let Some(problem) = self.find_wiped_quorum() {
            return Some(problem);
        }
        if let Err((up, voters)) = self.check_running_quorum() {
            return Some(Severity::Persistent.problem(
                ProblemCode::NoQuorum,
                format!("only {up} of {voters} voters can be reached, which is no quorum"),
                "start the other members; if they are running, check the network, and ask them \
                 with --endpoint; if they are permanently lost, see `holm recover --help`",
            ));
        }

        if !self.latest.leader.is_some_and(|leader| self.is_up(leader)) {
            return self.find_missing_writes().or_else(|| {
                Some(Severity::Transient.problem(
                    ProblemCode::NoLeader,
                    "a quorum of the voters is running, but has no leader",
                    "fix any other problems, and wait for an election; if the term keeps rising, \
                 raise election_timeout_ms",
                ))
            });
        }

        self.find_failed_quorum().or_else(|| self.find_stalled_commit())
    }

    /// Reports a witness that refuses its vote, because its log is ahead of all data members that
    /// have responded.
    fn find_missing_writes(&self) -> Option<Problem> {
        let witness = self.statuses.get(&self.witness()?.node)?;
        let others = self.statuses.values().filter(|status| status.node != witness.node);
        (others.map(|status| status.last).max()? < witness.last).then(|| {
            Severity::Transient.problem(
                ProblemCode::WritesMissing,
                "the running members lack log entries that the witness has acknowledged, so none \
                 of them can lead",
                "start the site that failed last; if it is permanently lost, keep the witness \
                 running and see `holm recover --help`, which discards any writes in those entries",
            )
        })
    }

    /// Warns about the losses that the cluster would not survive. A cluster with a witness is
    /// healthy only if either site may fail.
    fn find_fatal_losses(&self) -> Vec<Problem> {
        let warnings = loss_warnings(
            self.survey.collector().and_then(|report| report.fault_tolerance.as_ref()),
            self.witness(),
        );

        // With all members up, they only need to catch up, so the problem should pass by itself.
        let all_up = self.latest.members.iter().all(|member| self.is_up(member.node));
        let severity = if all_up { Severity::Transient } else { Severity::Persistent };
        let problem = self.witness().and_then(|witness| match witness.state {
            WitnessState::Active => Some(severity.problem(
                ProblemCode::WitnessActive,
                "too few data voters are up to date, so the cluster depends on the witness",
                "start the data voters that are down, and wait until they have caught up",
            )),
            _ if warnings.is_empty() => None,
            _ => Some(severity.problem(
                ProblemCode::FaultTolerance,
                "not every site may fail",
                "see the warnings",
            )),
        });

        let warnings = warnings
            .iter()
            .map(|warning| Severity::Warning.reported(ProblemCode::FaultTolerance, warning));
        problem.into_iter().chain(warnings).collect()
    }

    /// Reports the endpoints whose status is not part of the member table.
    fn find_foreign_endpoints(&self) -> impl Iterator<Item = Problem> {
        self.survey.endpoints.iter().filter_map(|(endpoint, report)| {
            let status = &report.as_ref().ok()?.status;
            let listed = self.statuses.get(&status.node);
            let is_listed = listed.is_some_and(|listed| {
                (&listed.cluster, listed.incarnation) == (&status.cluster, status.incarnation)
            });

            let id = status.node;
            let name = &status.cluster;
            let description = format!("{endpoint} is member {id} of another cluster, named {name}");
            (!is_listed).then(|| {
                Severity::Persistent.problem(
                    ProblemCode::Endpoint,
                    description,
                    "correct --endpoint",
                )
            })
        })
    }
}

fn peer(status: &Status, id: u64) -> Option<&MemberStatus> {
    status.members.iter().find(|member| member.node == id)
}

fn is_unrouted(member: &MemberStatus) -> bool {
    !member.route().is_connected()
}

/// Returns the member's epoch, or `None` before the first recovery or restore. Until then the first
/// four digits are 0, and older versions report random digits after them.
fn recovered_epoch(status: &Status) -> Option<&str> {
    status.epoch.as_deref().filter(|epoch| !epoch.starts_with("0000"))
}

fn has_route(status: &Status, id: u64) -> bool {
    peer(status, id).is_some_and(|member| !is_unrouted(member))
}

fn last_error(status: &Status, id: u64) -> Option<&str> {
    peer(status, id)?.last_error.as_deref()
}

/// Formats ids as `member 1` or `members 1, 2`.
pub fn name_members(ids: &[u64]) -> String {
    let noun = if ids.len() == 1 { "member" } else { "members" };
    format!("{noun} {}", ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))
}
