//! What a member reports about itself, and the reports of a whole cluster. The types serialize as
//! the responses to `GET /v1/status` and `GET /v1/cluster`, and deserialize those of any release.

use crate::cluster::members::{IncarnationNumber, MemberRole};
use crate::cluster::placement::Placement;
use crate::cluster::problem::StateProblem;
use crate::health::access::AccessSummary;
use crate::health::certificate::CertificateStatus;
use crate::health::delivery::{self, ActiveDelivery, DeliveryReport};
use crate::health::description::ClusterDescription;
use crate::health::disk_space::DiskSpace;
use crate::health::error_cause::{ErrorCause, MemberCause};
use crate::health::fault_tolerance::{FaultTolerance, Situation};
use crate::health::history::UndoHistory;
use crate::health::status::Status;
use crate::health::timeouts::Timeouts;
use crate::health::versions::Versions;
use crate::health::witness::WitnessStatus;
use crate::health::write_health::WriteHealth;
use holm_state::usage::StoreUsage;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// All that a member reports about itself. Returned by [`Node::report`](crate::Node::report).
///
/// A field is empty if the member's version does not report it. A peer's report lacks the fields
/// after `data_directories`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// The member's Raft state, its disk and its connections.
    #[serde(flatten)]
    pub status: Status,
    /// One element for each member in `status` whose last error has a cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_causes: Option<Vec<MemberCause>>,
    /// The member's sync time, and the state of its commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes: Option<WriteHealth>,
    /// The access rules of the member's HTTP API, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessSummary>,
    /// The certificates of that API. Peers get only the first 16.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateStatus>,
    /// The member's cluster, followed by any separate ones with its name and secret.
    pub clusters: Vec<ClusterDescription>,
    /// The URL of the member's web page, or empty if it has none.
    #[serde(skip)]
    pub page_url: String,
    /// Names the settings that the member has kept because it has rejected its latest reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reload_error: Option<String>,
    /// The space for the data directory, if its disk has a known size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_space: Option<DiskSpace>,
    /// How far back an undo reaches, unless the member is a witness, in memory or a database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<UndoHistory>,
    /// The deliveries of events, while the member leads. Peers get only the 16 that wait longest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deliveries: Vec<DeliveryReport>,
    /// The incarnation of each member in the newest configuration. Another one has lost its disk.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) incarnations: BTreeMap<u64, IncarnationNumber>,
    /// Each member's role in that configuration.
    #[serde(rename = "standings", skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) roles: BTreeMap<u64, MemberRole>,
    /// If several directories hold the member's data: the one in use, followed by the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub data_directories: Vec<String>,
    /// The [name of the build](crate::NodeBuilder::build_name), and the version of Holm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build: Option<String>,

    /// The state machine, unless the member is a witness.
    #[serde(flatten)]
    pub state: Option<StateReport>,
    /// The size of the built-in store as applied on the member, and the
    /// [limit](crate::NodeBuilder::store_bytes_max) that it enforces, if the member runs the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreUsage>,
    /// The timeouts in effect.
    #[serde(skip_serializing_if = "is_unreported")]
    pub timeouts: Timeouts,
    /// The state of the witness, if the cluster has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessStatus>,
    /// What the cluster would survive, if the member has a leader.
    pub fault_tolerance: Option<FaultTolerance>,
    /// The input of `fault_tolerance`, which is costly and so is computed only on request.
    #[serde(skip)]
    pub(crate) situation: Option<Situation>,
    #[serde(skip)]
    pub(crate) placement: Placement,
    /// The input of `deliveries`.
    #[serde(skip)]
    pub(crate) active_deliveries: BTreeMap<u64, ActiveDelivery>,
    /// The time since the applier was last seen idle.
    #[serde(skip)]
    pub(crate) applier_busy_ms: u64,
}

impl MemberReport {
    /// Returns the reason why the reporting member refuses the member `node`, if it does.
    #[must_use]
    pub fn cause(&self, node: u64) -> Option<ErrorCause> {
        let mut causes = self.error_causes.iter().flatten();
        causes.find(|member| member.node == node).map(|member| member.cause)
    }

    pub(crate) fn set_state_problem(&mut self, problem: Option<StateProblem>) {
        if let Some(state) = &mut self.state {
            state.state_problem = problem;
        }
    }
}

impl From<Status> for MemberReport {
    fn from(status: Status) -> Self {
        Self { status, ..Self::default() }
    }
}

fn is_unreported(timeouts: &Timeouts) -> bool {
    *timeouts == Timeouts::default()
}

/// The part of a [`MemberReport`] that describes the state machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateReport {
    /// The cluster's [version](crate::Node::version), as far as the member has applied it.
    pub state_version: u32,
    /// The highest version that the member's build supports.
    pub supported_state_version: u32,
    /// See [`Node::may_be_behind_previous_run`](crate::Node::may_be_behind_previous_run).
    #[serde(default)]
    pub may_be_behind_previous_run: bool,
    /// The current problem, if any. It is serialized as text, and is not deserialized.
    #[serde(serialize_with = "serialize_problem", skip_deserializing)]
    pub state_problem: Option<StateProblem>,
}

fn serialize_problem<S: Serializer>(
    problem: &Option<StateProblem>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let describe = |problem: &StateProblem| {
        BTreeMap::from([("kind", problem.kind().to_owned()), ("message", problem.to_string())])
    };
    problem.as_ref().map(describe).serialize(serializer)
}

/// A running member's report, of which each component updates its own fields. Its `status` stays
/// empty: the released channel has that, and a second copy at each tick would be costly.
/// Code that needs both locks takes that of the channel first.
#[derive(Clone, Default)]
pub(crate) struct SharedReport(Arc<RwLock<MemberReport>>);

impl SharedReport {
    /// Returns a copy of the whole report.
    pub(crate) fn with_status(&self, status: &Status) -> MemberReport {
        let mut report = MemberReport { status: status.clone(), ..self.read().clone() };

        let deliveries =
            Vec::from_iter(std::mem::take(&mut report.active_deliveries).into_values());
        report.deliveries = delivery::to_reports(&deliveries);
        report
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, MemberReport> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, MemberReport> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The reports of all members, as one of them has collected them. Returned by
/// [`Node::cluster_report`](crate::Node::cluster_report).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The id of the member that has collected the reports.
    #[serde(rename = "asked")]
    pub collector: Option<u64>,
    /// The response of each member, by ascending id.
    pub members: Vec<MemberResponse>,
    /// Each member's role in the configuration, if the collector knows the roles.
    #[serde(default, rename = "standings")]
    pub roles: BTreeMap<u64, MemberRole>,
    /// The members' builds, unless the collector is a witness.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Versions>,
    /// The members' counters at an earlier collection, against which progress is measured.
    #[serde(default)]
    pub(crate) baseline: Baseline,
}

impl ClusterReport {
    /// Returns the report of the member `node`, if it has responded.
    #[must_use]
    pub fn member(&self, node: u64) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.node == node)?.report.as_ref()
    }

    /// Returns the counters against which a later report can be measured.
    pub(crate) fn counters(&self) -> Baseline {
        let reports = self.members.iter().filter_map(|member| member.report.as_ref());
        reports.map(|report| (report.status.node, Counters::of(&report.status))).collect()
    }
}

impl From<MemberReport> for ClusterReport {
    /// Returns the view of a member that has asked no peer.
    fn from(report: MemberReport) -> Self {
        let node = report.status.node;
        let members = vec![MemberResponse::new(node, Ok(report))];
        Self { collector: Some(node), members, ..Self::default() }
    }
}

/// A member's response to the request for its report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberResponse {
    /// The member's id.
    pub node: u64,
    /// The report, if the member has responded.
    #[serde(rename = "status", skip_serializing_if = "Option::is_none")]
    pub report: Option<MemberReport>,
    /// Otherwise the reason, as a message for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl MemberResponse {
    pub(crate) fn new(node: u64, result: Result<MemberReport, String>) -> Self {
        match result {
            Ok(report) => Self { node, report: Some(report), error: None },
            Err(error) => Self { node, report: None, error: Some(error) },
        }
    }
}

/// The counters of each member that has responded, by id.
pub(crate) type Baseline = BTreeMap<u64, Counters>;

/// The parts of a status that reveal a problem only by how they change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Counters {
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
    /// The refused connections of a second process on a copy of a peer's storage. The command of
    /// 0.1.6 requires the field.
    pub(crate) clone_refusals: u64,
}

impl Counters {
    pub(crate) fn of(status: &Status) -> Self {
        let clone_refusals = status.refused.get("runs_twice").copied().unwrap_or(0);
        Self { commit_index: status.commit, applied_index: status.applied, clone_refusals }
    }
}
