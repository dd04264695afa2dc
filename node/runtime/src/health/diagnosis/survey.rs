//! [`Survey`], the input of a diagnosis.

use crate::health::certificate::CertificateStatus;
use crate::health::report::{ClusterReport, Counters, MemberReport};
use crate::health::status::{Role, Status};
use crate::health::versions::MemberVersion;
use std::collections::BTreeMap;

/// The report of a cluster, and what only a client outside the cluster knows.
#[derive(Default)]
pub struct Survey {
    /// Empty if no member has collected the reports.
    pub cluster: ClusterReport,
    /// The name and the response of each endpoint that the client has asked directly.
    pub endpoints: Vec<(String, Result<MemberReport, EndpointError>)>,
    /// The client's certificates. No member has the CA that its clients trust.
    pub client_certificates: Vec<CertificateStatus>,
    /// Whether the collector has asked no peer, so that only its routes show who is up.
    pub is_local: bool,
}

/// The reason why an endpoint has returned no report.
#[derive(Clone, Debug)]
pub struct EndpointError {
    /// A description of the failure.
    pub problem: String,
    /// The advice for the client, if a running member has refused it access.
    pub access_hint: Option<String>,
}

impl From<String> for EndpointError {
    fn from(problem: String) -> Self {
        Self { problem, access_hint: None }
    }
}

impl Survey {
    /// Iterates over the reports of the endpoints, and then over those of the members. If they name
    /// several clusters, only the name in the first one counts.
    pub fn reports(&self) -> impl Iterator<Item = &MemberReport> {
        let direct = self.endpoints.iter().filter_map(|(_, report)| report.as_ref().ok());
        let collected = self.cluster.members.iter().filter_map(|member| member.report.as_ref());

        let mut reports = direct.chain(collected).peekable();
        let name = reports.peek().map(|first| &first.status.cluster);
        reports.filter(move |report| Some(&report.status.cluster) == name)
    }

    /// Returns the newest report of each member that has responded.
    #[must_use]
    pub fn newest_reports(&self) -> BTreeMap<u64, &MemberReport> {
        self.reports().map(|report| (report.status.node, report)).collect()
    }

    /// Returns the report of the member that has collected the others.
    pub fn collector(&self) -> Option<&MemberReport> {
        self.cluster.member(self.cluster.collector?)
    }

    /// Iterates over the members' builds, if they are known.
    pub fn member_versions(&self) -> impl Iterator<Item = &MemberVersion> {
        self.cluster.versions.iter().flat_map(|versions| &versions.members)
    }

    /// Makes the current reports the baseline, against which later ones are measured.
    pub fn reset_baseline(&mut self) {
        let reports = self.newest_reports().into_iter();
        self.cluster.baseline =
            reports.map(|(id, report)| (id, Counters::of(&report.status))).collect();
    }
}

/// Orders statuses by how well they describe the cluster. The newest leader's status is the best.
pub fn authority(status: &Status) -> impl Ord + use<> {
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
