//! Collects the reports on which `holm status` bases its verdict.
//!
//! One member's status does not show whether its peers work, so a [`Survey`] also asks the
//! best-informed endpoint for the status of all members, and for their roles in the configuration.

use crate::client::{ClientRequest, Endpoint};
use crate::commands::client::{check_status, fetch_json};
use crate::commands::{ClientArgs, Failure};
use futures_util::future::join_all;
use holm_runtime::cluster::access::AccessSummary;
use holm_runtime::cluster::certificate::CertificateStatus;
use holm_runtime::cluster::description::ClusterDescription;
use holm_runtime::cluster::error_cause::MemberCause;
use holm_runtime::cluster::members::{MemberRole, Members};
use holm_runtime::cluster::status::{Role, Status};
use holm_runtime::cluster::timeouts::Timeouts;
use holm_runtime::cluster::write_health::WriteHealth;
use holm_runtime::handle::{MemberVersion, Versions};
use holm_runtime::store::StoreUsage;
use holm_runtime::{FaultTolerance, WitnessStatus};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CLUSTER_PATH: &str = "/v1/cluster";
/// The time for which a cluster is watched before a state that may pass counts as a problem.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a cluster that is being formed, whose members first listen for an existing one.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reports of a cluster's members.
#[derive(Default)]
pub(super) struct Survey {
    /// The response of each endpoint. Empty with `--cluster`.
    pub(super) endpoints: Vec<StatusView>,
    /// The response of each member to the member `collector`.
    pub(super) members: Vec<StatusView>,
    pub(super) collector: Option<u64>,
    /// Each member's role in the configuration. Empty if the collector does not know the roles.
    pub(super) roles: BTreeMap<u64, MemberRole>,
    /// The size of the collector's store. Members of older versions do not report it.
    pub(super) store: Option<StoreUsage>,
    /// The collector's timeouts in effect. Members of older versions do not report them.
    pub(super) timeouts: Option<Timeouts>,
    /// The state of the witness according to each endpoint and the collector, by member id.
    pub(super) witness_reports: BTreeMap<u64, WitnessStatus>,
    /// The collector's view. Neither a member without a leader nor an older version has one.
    pub(super) fault_tolerance: Option<FaultTolerance>,
    /// The timeouts in effect on each endpoint that reports them, by member id.
    pub(super) endpoint_timeouts: BTreeMap<u64, Timeouts>,
    /// The certificates of each member that reports any, by id.
    pub(super) certificates: BTreeMap<u64, Vec<CertificateStatus>>,
    /// The certificates of this command. No member has the CA that its clients trust.
    pub(super) client_certificates: Vec<CertificateStatus>,
    /// Each status that came with descriptions of clusters, of which the first is the member's own.
    pub(super) clusters: Vec<(Status, Vec<ClusterDescription>)>,
    /// The members' builds. Neither a witness nor an older version reports them.
    pub(super) versions: Option<Versions>,
    /// Each status that came with the causes of its errors, which versions up to 0.1.3 lack. A
    /// survey may have several statuses of one member, so an id would not identify them.
    pub(super) error_causes: Vec<(Status, Vec<MemberCause>)>,
    /// Each member's sync time and commit state, by id. Older versions do not report them.
    pub(super) writes: BTreeMap<u64, WriteHealth>,
    /// The further fields of each endpoint's status, by member id.
    pub(super) other_fields: BTreeMap<u64, Value>,
    /// Each member's access rules, by id. Older versions and members without HTTP report none.
    pub(super) access: BTreeMap<u64, AccessSummary>,
    /// The statuses at the start of the survey, against which progress is measured.
    pub(super) baseline: BTreeMap<u64, Status>,
}

pub(super) type StatusView = (Reporter, Result<Status, String>);

/// The source of a status report.
#[derive(Clone, Debug)]
pub(super) enum Reporter {
    Endpoint(Endpoint),
    Member(u64),
}

impl fmt::Display for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(endpoint) => endpoint.fmt(f),
            Self::Member(id) => write!(f, "member {id}"),
        }
    }
}

/// The response to `GET /v1/cluster`.
#[derive(Deserialize)]
struct ClusterStatus {
    /// The id of the member that served the request.
    asked: u64,
    members: Vec<MemberView>,
    versions: Option<Versions>,
    timeouts: Option<Timeouts>,
    store: Option<StoreUsage>,
    fault_tolerance: Option<FaultTolerance>,
    witness: Option<WitnessStatus>,
}

/// The response to `GET /v1/status`. `GET /v1/cluster` has those before `witness` per member.
#[derive(Deserialize)]
struct StatusJson {
    #[serde(flatten)]
    status: Status,
    access: Option<AccessSummary>,
    certificates: Option<Vec<CertificateStatus>>,
    clusters: Option<Vec<ClusterDescription>>,
    error_causes: Option<Vec<MemberCause>>,
    writes: Option<WriteHealth>,
    witness: Option<WitnessStatus>,
    timeouts: Option<Timeouts>,
    #[serde(flatten)]
    other: Value,
}

#[derive(Deserialize)]
struct MemberView {
    node: u64,
    status: Option<StatusJson>,
    error: Option<String>,
}

impl Survey {
    /// Requests the status of all endpoints concurrently.
    pub(super) async fn of_endpoints(client_args: &ClientArgs) -> Result<Self, Failure> {
        // An unusable token or certificate is an error of the command, not of an endpoint.
        client_args.client()?;

        let endpoints = client_args.endpoints();
        let requests = endpoints.iter().map(|endpoint| get(client_args, endpoint, "/v1/status"));
        let mut survey = Self::default();
        for (endpoint, response) in endpoints.iter().zip(join_all(requests).await) {
            let status = response.map(|response| survey.record_endpoint(response));
            survey.endpoints.push((Reporter::Endpoint(endpoint.clone()), status));
        }
        Ok(survey)
    }

    /// Records the fields of an endpoint's response that `Status` lacks, and returns the status.
    fn record_endpoint(&mut self, response: StatusJson) -> Status {
        self.record_causes(&response);

        let id = response.status.node;
        self.other_fields.insert(id, response.other);
        if let Some(witness) = response.witness {
            self.witness_reports.insert(id, witness);
        }
        if let Some(timeouts) = response.timeouts {
            self.endpoint_timeouts.insert(id, timeouts);
        }
        response.status
    }

    /// Requests the status of all members from the first endpoint that responds.
    pub(super) async fn of_cluster(client_args: &ClientArgs) -> Result<Self, Failure> {
        let mut survey = Self::default();
        survey.set_members(fetch_json(client_args, &ClientRequest::get(CLUSTER_PATH)).await?);
        Ok(survey)
    }

    /// Fetches what the verdict of `holm status` needs: all members' statuses, builds and roles.
    /// Then refreshes the statuses while `is_unsettled` holds, for a limited time. A failed request
    /// only leaves the survey incomplete.
    pub(super) async fn complete(
        &mut self,
        client_args: &ClientArgs,
        is_unsettled: impl Fn(&Self) -> bool,
    ) {
        self.client_certificates = client_args.certificates().to_vec();

        // With `--cluster`, no single endpoint was asked, and all statuses are already known.
        let source = self.best_endpoint().map(|(endpoint, _)| endpoint.clone());
        let source = source.as_ref();
        if source.is_some()
            && let Some(cluster) = get_from(client_args, source, CLUSTER_PATH).await
        {
            self.set_members(cluster);
        }

        // The leader is upgraded last, so it may be too old to report the members' builds.
        if self.versions.is_none()
            && let Some(endpoint) = self.endpoint_with_versions()
        {
            let cluster = get::<ClusterStatus>(client_args, endpoint, CLUSTER_PATH).await;
            self.versions = cluster.ok().and_then(|cluster| cluster.versions);
        }

        // The collector is the member that has gathered the statuses from its peers.
        let statuses = self.statuses();
        let Some(collector) = self.collector.and_then(|id| statuses.get(&id)) else { return };
        // A member that repairs its log at startup serves nothing but its status.
        let knows_roles = collector.formed && collector.role() != Role::Repairing;
        let is_forming = collector.role() == Role::Forming;

        // Keep the first statuses, to measure each member's progress against them.
        self.baseline = statuses.iter().map(|(id, status)| (*id, Status::clone(status))).collect();

        if knows_roles {
            let list: Option<Members> =
                get_from(client_args, source, "/v1/members?consistency=local").await;
            let members = list.iter().flat_map(|list| &list.members);
            self.roles = members.map(|member| (member.node, member.standing)).collect();
        }

        let timeout = if is_forming { FORMATION_TIMEOUT } else { SETTLE_TIMEOUT };
        let deadline = Instant::now() + timeout;
        while is_unsettled(self) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let Some(cluster) = get_from(client_args, source, CLUSTER_PATH).await else { return };
            self.set_members(cluster);
        }
    }

    /// Records the statuses of all members, and the view of the member that has collected them.
    fn set_members(&mut self, cluster: ClusterStatus) {
        self.members.clear();
        for MemberView { node, status, error } in cluster.members {
            let status = match status {
                Some(response) => {
                    self.record_causes(&response);
                    Ok(response.status)
                }
                None => Err(error.unwrap_or_default()),
            };
            self.members.push((Reporter::Member(node), status));
        }

        self.collector = Some(cluster.asked);
        self.store = cluster.store;
        self.timeouts = cluster.timeouts;
        self.versions = cluster.versions.or(self.versions.take());
        self.fault_tolerance = cluster.fault_tolerance;
        if let Some(witness) = cluster.witness {
            self.witness_reports.insert(cluster.asked, witness);
        }
    }

    /// Records the causes of a member's errors and delays.
    fn record_causes(&mut self, response: &StatusJson) {
        if let Some(access) = &response.access {
            self.access.insert(response.status.node, access.clone());
        }
        if let Some(certificates) = &response.certificates {
            self.certificates.insert(response.status.node, certificates.clone());
        }
        if let Some(clusters) = &response.clusters {
            self.clusters.push((response.status.clone(), clusters.clone()));
        }
        if let Some(causes) = &response.error_causes {
            self.error_causes.push((response.status.clone(), causes.clone()));
        }
        if let Some(writes) = response.writes {
            self.writes.insert(response.status.node, writes);
        }
    }

    /// Returns the causes of the errors in `status`.
    pub(super) fn causes_in(&self, status: &Status) -> Vec<MemberCause> {
        match self.error_causes.iter().rfind(|(reported, _)| reported == status) {
            Some((_, causes)) => causes.clone(),
            None => MemberCause::infer_all(status),
        }
    }

    /// Returns the clusters that the member with this `status` knows, beginning with its own.
    pub(super) fn clusters_in(&self, status: &Status) -> &[ClusterDescription] {
        let report = self.clusters.iter().rfind(|(reported, _)| reported == status);
        report.map_or(&[], |(_, clusters)| clusters)
    }

    /// Returns the state of the witness according to the member `id`, or else to the collector.
    pub(super) fn witness_seen_by(&self, id: u64) -> Option<&WitnessStatus> {
        self.witness_reports.get(&id).or_else(|| self.witness_reports.get(&self.collector?))
    }

    /// Iterates over the responses of the endpoints, and then over those of the members.
    pub(super) fn views(&self) -> impl Iterator<Item = &StatusView> {
        self.endpoints.iter().chain(&self.members)
    }

    /// Returns the newest status of each member that has responded. If the endpoints belong to
    /// several clusters, only the cluster of the first one counts.
    pub(super) fn statuses(&self) -> BTreeMap<u64, &Status> {
        let statuses = self.views().filter_map(|(_, status)| status.as_ref().ok());
        let statuses = statuses.filter(|status| self.is_same_cluster(status));
        statuses.map(|status| (status.node, status)).collect()
    }

    /// Returns the timeouts in effect on the member `id`, if that member has reported them.
    pub(super) fn timeouts_of(&self, id: u64) -> Option<&Timeouts> {
        let collected = self.timeouts.as_ref().filter(|_| self.collector == Some(id));
        self.endpoint_timeouts.get(&id).or(collected)
    }

    pub(super) fn member_versions(&self) -> impl Iterator<Item = &MemberVersion> {
        self.versions.iter().flat_map(|versions| &versions.members)
    }

    /// Returns whether `status` is from the same cluster as the first response, if there is one.
    fn is_same_cluster(&self, status: &Status) -> bool {
        let first = self.views().find_map(|(_, status)| status.as_ref().ok());
        first.is_some_and(|first| first.cluster == status.cluster)
    }

    /// Returns an endpoint that can list the members' builds: a data member that reports its own.
    fn endpoint_with_versions(&self) -> Option<&Endpoint> {
        self.endpoints.iter().find_map(|view| {
            let (Reporter::Endpoint(endpoint), Ok(status)) = view else { return None };
            let is_witness = self
                .witness_seen_by(status.node)
                .is_some_and(|witness| witness.node == status.node);
            let reports_build = self.other_fields.get(&status.node)?.get("build").is_some();
            (reports_build && self.is_same_cluster(status) && !is_witness).then_some(endpoint)
        })
    }

    /// Returns the endpoint whose status describes the cluster best, with that status.
    fn best_endpoint(&self) -> Option<(&Endpoint, &Status)> {
        let responses = self.endpoints.iter().filter_map(|view| match view {
            (Reporter::Endpoint(endpoint), Ok(status)) => Some((endpoint, status)),
            _ => None,
        });
        let responses = responses.filter(|(_, status)| self.is_same_cluster(status));
        responses.max_by_key(|(_, status)| authority(status))
    }
}

/// Orders statuses by how well they describe the cluster. The newest leader's status is the best.
pub(super) fn authority(status: &Status) -> impl Ord + use<> {
    // A member that repairs its log at startup lists no members.
    let has_members = !status.members.is_empty();
    (
        status.formed,
        has_members,
        status.leader.is_some(),
        status.term,
        status.role() == Role::Leader,
    )
}

/// Requests a JSON document from `source`, or else from the first endpoint that responds.
async fn get_from<T: DeserializeOwned>(
    client_args: &ClientArgs,
    source: Option<&Endpoint>,
    path: &str,
) -> Option<T> {
    match source {
        Some(endpoint) => get(client_args, endpoint, path).await.ok(),
        None => fetch_json(client_args, &ClientRequest::get(path)).await.ok(),
    }
}

/// Requests a JSON document from one endpoint. Fails at once if the endpoint is unreachable.
async fn get<T: DeserializeOwned>(
    client_args: &ClientArgs,
    endpoint: &Endpoint,
    path: &str,
) -> Result<T, String> {
    let client = client_args.client().map_err(|failure| failure.message)?;
    let response = client.probe(endpoint, &ClientRequest::get(path), client_args.timeout).await;
    let response = response.map_err(|error| error.problem)?;

    let code = response.status;
    let response = check_status(response).map_err(|error| format!("{code}: {error}"))?;
    response.json().ok_or_else(|| format!("{code}: not a Holm status response"))
}
