//! Collects the reports on which `holm status` bases its verdict.
//!
//! One member's report does not show whether its peers work, so the best-informed endpoint is also
//! asked for the reports of all members.

use crate::client::{ClientRequest, Endpoint};
use crate::commands::client::{check_status, describe, fetch_json};
use crate::commands::{ClientArgs, Failure};
use axum::http::StatusCode;
use futures_util::future::join_all;
use holm_runtime::cluster::members::Members;
use holm_runtime::health::diagnosis::{EndpointError, Survey, authority};
use holm_runtime::health::report::{ClusterReport, MemberReport};
use holm_runtime::health::status::Role;
use holm_server::http::TIMEOUT_MS_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NOT_A_STATUS: &str = "200 OK: not a Holm status response";
const CLUSTER_PATH: &str = "/v1/cluster";
/// The time for which a cluster is watched before a state that may pass counts as a problem.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a cluster that is being formed, whose members first listen for an existing one.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A quick survey waits this long for a member, or for that many round trips if they take longer.
const QUICK_WAIT_MS: u64 = 400;
const QUICK_ROUND_TRIPS: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// For a script that polls the JSON, and may have a short time limit.
    Quick,
    /// Waits for silent members, and for transient problems to pass.
    Thorough,
}

/// Fills a [`Survey`] through the HTTP API.
pub(super) struct Surveyor<'a> {
    client_args: &'a ClientArgs,
    pace: Pace,
    pub(super) survey: Survey,
    /// The first response of each endpoint or member, with any fields that this version lacks.
    pub(super) responses: Vec<Value>,
}

impl<'a> Surveyor<'a> {
    pub(super) fn new(client_args: &'a ClientArgs, pace: Pace) -> Result<Self, Failure> {
        // An unusable token or certificate is an error of the command, not of an endpoint.
        client_args.client()?;

        let client_certificates = client_args.certificates().to_vec();
        let survey = Survey { client_certificates, ..Survey::default() };
        Ok(Self { client_args, pace, survey, responses: Vec::new() })
    }

    /// Requests the reports of all endpoints concurrently, and then those of all members.
    pub(super) async fn ask_endpoints(&mut self) {
        let endpoints = self.client_args.endpoints();
        let requests =
            endpoints.iter().map(|endpoint| get::<Value>(self.client_args, endpoint, "/v1/status"));

        for (endpoint, response) in endpoints.iter().zip(join_all(requests).await) {
            let name = endpoint.to_string();
            let report = response.clone().and_then(|body| {
                serde_json::from_value(body).map_err(|_| NOT_A_STATUS.to_owned().into())
            });
            self.responses.push(match &report {
                Ok(_) => json!({ "endpoint": name, "status": response.ok() }),
                Err(error) => json!({ "endpoint": name, "error": error.problem }),
            });
            self.survey.endpoints.push((name, report));
        }

        if let Some(endpoint) = self.best_endpoint() {
            self.survey.cluster = self.fetch_cluster(Some(endpoint)).await.unwrap_or_default();
        }
    }

    /// Requests the reports of all members from the first endpoint that responds.
    pub(super) async fn ask_cluster(&mut self) -> Result<(), Failure> {
        let body: Value = fetch_json(self.client_args, &ClientRequest::get(CLUSTER_PATH)).await?;
        self.survey.cluster = parse_cluster(&body).ok_or(NOT_A_STATUS)?;
        self.responses = list_members(&body, &self.survey.cluster);
        Ok(())
    }

    /// Fetches what an older collector does not report. A failed request only leaves a gap.
    pub(super) async fn complete(&mut self) {
        // The leader is upgraded last, so it may be too old to report the members' builds.
        let with_builds = self.responding().find(|(_, report)| report.state.is_some());
        if self.survey.cluster.versions.is_none()
            && let Some((endpoint, _)) = with_builds
        {
            let cluster = self.fetch_cluster(Some(endpoint)).await;
            self.survey.cluster.versions = cluster.and_then(|cluster| cluster.versions);
        }

        // A member that repairs its log at startup serves nothing but its status.
        let knows_roles =
            |report: &MemberReport| report.status.formed && report.status.role() != Role::Repairing;
        if self.survey.cluster.roles.is_empty() && self.survey.collector().is_some_and(knows_roles)
        {
            let path = "/v1/members?consistency=local";
            let list: Option<Members> =
                get_from(self.client_args, self.best_endpoint(), path).await;
            let members = list.iter().flat_map(|list| &list.members);
            self.survey.cluster.roles =
                members.map(|member| (member.node, member.standing)).collect();
        }
    }

    /// Refreshes the members' reports for a limited time, while the verdict may still change.
    pub(super) async fn settle(&mut self) {
        let Some(collector) = self.survey.collector() else { return };
        let is_forming = collector.status.role() == Role::Forming;
        let deadline = Instant::now() + if is_forming { FORMATION_TIMEOUT } else { SETTLE_TIMEOUT };

        self.survey.reset_baseline();
        while self.survey.is_unsettled() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let Some(newer) = self.fetch_cluster(self.best_endpoint()).await else { return };

            let cluster = &mut self.survey.cluster;
            cluster.collector = newer.collector;
            cluster.members = newer.members;
            cluster.roles.extend(newer.roles);
            cluster.versions = newer.versions.or(cluster.versions.take());
        }
    }

    async fn fetch_cluster(&self, source: Option<&Endpoint>) -> Option<ClusterReport> {
        let mut cluster =
            parse_cluster(&get_from(self.client_args, source, &self.cluster_path()).await?)?;

        // An older collector drops the fields that it does not know, but an endpoint has sent them.
        for report in cluster.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            let is_same = |(_, direct): &(_, &MemberReport)| {
                direct.status.incarnation == report.status.incarnation
            };
            if let Some((_, direct)) = self.responding().find(is_same) {
                fill_gaps(report, direct);
            }
        }
        Some(cluster)
    }

    fn cluster_path(&self) -> String {
        if self.pace == Pace::Thorough {
            return CLUSTER_PATH.into();
        }

        // The collector waits for its peers for half of the timeout.
        let peers = self.survey.reports().flat_map(|report| &report.timeouts.peers);
        let round_trip_ms = peers.map(|peer| peer.round_trip_ms).max().unwrap_or(0);
        let wait_ms = round_trip_ms
            .saturating_mul(QUICK_ROUND_TRIPS)
            .clamp(QUICK_WAIT_MS, TIMEOUT_MS_MAX / 2);
        format!("{CLUSTER_PATH}?timeout_ms={}", 2 * wait_ms)
    }

    /// Iterates over the endpoints that have responded with the first one's cluster name.
    fn responding(&self) -> impl Iterator<Item = (&'a Endpoint, &MemberReport)> {
        let name = self.survey.reports().next().map(|first| &first.status.cluster);
        let pairs = self.client_args.endpoints().iter().zip(&self.survey.endpoints);
        let responses =
            pairs.filter_map(|(endpoint, (_, report))| Some((endpoint, report.as_ref().ok()?)));
        responses.filter(move |(_, report)| Some(&report.status.cluster) == name)
    }

    /// Returns the endpoint whose report describes the cluster best.
    fn best_endpoint(&self) -> Option<&'a Endpoint> {
        let (endpoint, _) =
            self.responding().max_by_key(|(_, report)| authority(&report.status))?;
        Some(endpoint)
    }
}

/// Completes a member's collected `report` with the one that came from its endpoint.
fn fill_gaps(report: &mut MemberReport, direct: &MemberReport) {
    report.disk_space = report.disk_space.or(direct.disk_space);
    report.history = report.history.or(direct.history);
    if report.error_causes.is_none() {
        report.error_causes.clone_from(&direct.error_causes);
    }
    if report.deliveries.is_empty() {
        report.deliveries.clone_from(&direct.deliveries);
    }
    if report.data_directories.is_empty() {
        report.data_directories.clone_from(&direct.data_directories);
    }
    if report.reload_error.is_none() {
        report.reload_error.clone_from(&direct.reload_error);
    }
}

/// Parses the response to `GET /v1/cluster`. Returns `None` for the JSON of another server.
pub(super) fn parse_cluster(body: &Value) -> Option<ClusterReport> {
    body["members"].as_array()?;
    ClusterReport::deserialize(body).ok()
}

/// Converts `body`, from which `cluster` was parsed, to one object for each member.
pub(super) fn list_members(body: &Value, cluster: &ClusterReport) -> Vec<Value> {
    let mut views = Vec::new();
    for (position, member) in cluster.members.iter().enumerate() {
        let mut view = json!({ "member": member.node });
        if member.report.is_some() {
            view["status"] = body["members"][position]["status"].clone();
            if let Some(witness) = body.get("witness") {
                view["status"]["witness"] = witness.clone();
            }
        } else {
            view["error"] = json!(member.error);
        }

        if let Some(versions) = &cluster.versions {
            view["version"] =
                json!(versions.members.iter().find(|other| other.node == member.node));
            view["version"]["state_version"] = json!(versions.state_version);
        }
        views.push(view);
    }
    views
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
) -> Result<T, EndpointError> {
    let client = client_args.client().map_err(|failure| failure.message)?;
    let response = client.probe(endpoint, &ClientRequest::get(path), client_args.timeout).await;
    let response = response.map_err(|error| error.problem)?;

    let code = response.status;
    let is_refusal = matches!(code, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    if is_refusal && response.problem().is_some() {
        let (problem, hint) = describe(&response);
        let problem = format!("{code}: {problem}");
        return Err(EndpointError { problem, access_hint: Some(hint) });
    }

    let response = check_status(response).map_err(|error| format!("{code}: {error}"))?;
    response.json().ok_or_else(|| format!("{code}: not a Holm status response").into())
}
