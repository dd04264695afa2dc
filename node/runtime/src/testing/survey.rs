//! Constructed surveys, for the tests of the diagnosis and of what displays it.

use crate::cluster::members::MemberRole;
use crate::health::diagnosis::{Severity, Survey};
use crate::health::report::{ClusterReport, MemberReport, MemberResponse};
use crate::health::status::{MemberStatus, Status};
use crate::health::witness::{WitnessState, WitnessStatus};
use std::time::UNIX_EPOCH;

/// The route to a member that is not connected.
pub const NO_ROUTE: &str = "not connected";

/// Builders for the faults of a three-member cluster that is surveyed through member 1.
#[derive(Default)]
pub struct Case(pub Survey);

impl Case {
    /// Returns a survey without any problem.
    pub fn healthy() -> Self {
        let members = (1..=3).map(|id| MemberResponse::new(id, Ok(status(id, 3).into())));
        let cluster = ClusterReport {
            collector: Some(1),
            members: members.collect(),
            ..ClusterReport::default()
        };
        Self(Survey { cluster, ..Survey::default() }).with_baseline()
    }

    /// Makes the current reports the baseline.
    pub fn with_baseline(mut self) -> Self {
        self.0.reset_baseline();
        self
    }

    /// Changes a member's report, if the member has responded.
    pub fn report(mut self, id: usize, change: impl FnOnce(&mut MemberReport)) -> Self {
        if let Some(report) = &mut self.0.cluster.members[id - 1].report {
            change(report);
        }
        self
    }

    /// Changes a member's status, if the member has responded.
    pub fn with(self, id: usize, change: impl FnOnce(&mut Status)) -> Self {
        self.report(id, |report| change(&mut report.status))
    }

    /// Sets the roles in the configuration.
    pub fn roles(mut self, roles: [MemberRole; 3]) -> Self {
        self.0.cluster.roles = (1..).zip(roles).collect();
        self
    }

    /// Adds the response of an endpoint.
    pub fn endpoint(mut self, host: &str, status: Result<Status, String>) -> Self {
        let report = status.map(MemberReport::from).map_err(Into::into);
        self.0.endpoints.push((format!("{host}:7680"), report));
        self
    }

    /// Sets the route between two members, in both directions.
    pub fn route(self, one: usize, other: usize, route: &str) -> Self {
        let set = |to: usize| move |own: &mut Status| own.members[to - 1].reached = route.into();
        self.with(one, set(other)).with(other, set(one))
    }

    /// The member does not respond, but its links have not timed out.
    pub fn frozen(mut self, id: usize) -> Self {
        let error = "it did not respond within 2s".into();
        self.0.cluster.members[id - 1] = MemberResponse::new(id as u64, Err(error));
        self
    }

    /// The member does not respond, and has no links.
    pub fn killed(self, id: usize) -> Self {
        (1..=3).fold(self.frozen(id), |survey, other| survey.route(other, id, NO_ROUTE))
    }

    /// Makes member 3 the witness.
    pub fn witness(self, state: WitnessState, redundant: Option<bool>) -> Self {
        self.report(1, |one| one.witness = Some(WitnessStatus { node: 3, state, redundant }))
    }

    /// Asserts the verdict, and the start of each problem that is more than a warning.
    #[track_caller]
    pub fn assert(&self, verdict: &str, expected: &[&str]) {
        let diagnosis = self.0.diagnose(UNIX_EPOCH);
        assert_eq!(diagnosis.verdict.to_string(), verdict, "{diagnosis:?}");

        let mut problems = diagnosis.problems;
        problems.retain(|problem| problem.severity != Severity::Warning);
        assert_eq!(problems.len(), expected.len(), "{problems:?}");
        for (problem, start) in problems.iter().zip(expected) {
            assert!(problem.description.starts_with(start), "{problems:?}");
        }
    }
}

/// Returns the status of member `node` in a healthy cluster of `count` members that member 2 leads.
/// Each link has errors in its history.
pub fn status(node: u64, count: u64) -> Status {
    let member = |other| MemberStatus {
        node: other,
        island: "north".into(),
        address: (other != 3).then(|| format!("10.0.0.{other}:7600")),
        reached: if other == node { "self" } else { "direct" }.into(),
        trails: Some(0),
        owns_ppm: 333_333,
        last_error: (other != node).then(|| "Connection refused".into()),
        ..MemberStatus::default()
    };
    Status {
        cluster: "c".into(),
        node,
        formed: true,
        epoch: Some("0".repeat(16)),
        role: if node == 2 { "leader" } else { "follower" }.into(),
        term: 3,
        leader: Some(2),
        commit: 40,
        applied: 40,
        members: (1..=count).map(member).collect(),
        secrets: vec!["5f00c0ffee".into()],
        ..Status::default()
    }
}
