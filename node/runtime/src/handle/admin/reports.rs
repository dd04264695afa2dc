//! The reports of this member and of the whole cluster.

use super::maintenance::join_all;
use crate::cluster::members::MemberRole;
use crate::driver::DriverRequest;
use crate::handle::read::ReadOptions;
use crate::handle::{Handle, RpcError};
use crate::health::diagnosis::{Diagnosis, Survey, Verdict};
use crate::health::report::{ClusterReport, MemberReport, MemberResponse};
use crate::health::status::Status;
use crate::messages::control::{Call, CallError};
use crate::messages::status::decode_report;
use holm_raft_core::bug;
use holm_state::machine::STORE_NAME;
use std::sync::PoisonError;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The longest wait for the driver to refresh the status.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The wait for the peers' reports, or that many round trips to the farthest if they take longer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const PEER_ROUND_TRIPS: u32 = 3;
/// The shortest wait for which a second collection is worthwhile.
const SECOND_WAIT_MIN: Duration = Duration::from_millis(500);

impl Handle {
    /// Implements [`Node::report`](crate::Node::report).
    pub fn report(&self) -> MemberReport {
        let mut report = self.report.with_status(&self.status.borrow());

        // These facts change with each command, or are costly, so only a request computes them.
        report.access = self.system.access_summary();
        report.fault_tolerance = self.fault_tolerance();
        if let Some(state) = &mut report.state {
            state.may_be_behind_previous_run = self.system.may_be_behind_previous_run();
            state.state_version = self.system.version();
            state.supported_state_version = self.supported_state_version();
            report.store = (self.machine.name == STORE_NAME).then(|| self.store_usage());
        }
        report
    }

    /// Reads the status without copying it.
    pub fn with_status<T>(&self, read: impl FnOnce(&Status) -> T) -> T {
        read(&self.status.borrow())
    }

    /// Returns the number of clusters that the report describes, including this member's own.
    pub fn cluster_count(&self) -> usize {
        self.report.read().clusters.len()
    }

    /// Changes the facts that the driver does not know, such as those of the HTTP API.
    pub fn update_report(&self, update: impl FnOnce(&mut MemberReport)) {
        update(&mut self.report.write());
    }

    pub(crate) fn set_build_name(&self, name: Option<&str>) {
        let holm = concat!("holm ", env!("CARGO_PKG_VERSION"));
        self.report.write().build =
            Some(name.map_or(holm.into(), |name| format!("{name} ({holm})")));
    }

    /// Updates the status if it is more than a second old, as on an idle member of a large cluster.
    pub async fn refresh_status(&self) {
        // The last status of a member that is stopped or overloaded is better than none.
        let (reply, response) = oneshot::channel();
        if self.send_request(DriverRequest::RefreshStatus(reply)).is_ok() {
            let _ = tokio::time::timeout(REFRESH_TIMEOUT, response).await;
        }
    }

    /// Requests the report of the member `to`. The error is a message for operators.
    pub async fn peer_report(&self, to: u64, timeout: Duration) -> Result<MemberReport, String> {
        bug!(PeerReportIsOwn => return Ok(self.report()));
        let response = self.send_call(Call::Status, to, timeout).await;
        let response = response.map_err(|failure| match failure {
            RpcError::Refused(CallError::Unreachable) => "it is not connected".to_owned(),
            RpcError::Refused(_) => {
                "the request was not sent because too many calls are pending".to_owned()
            }
            RpcError::Unknown => format!("it did not respond within {timeout:?}"),
        })?;

        let report = decode_report(&response).ok_or("it runs another version of holm")?;
        Ok(report)
    }

    /// Implements [`Node::cluster_report`](crate::Node::cluster_report). `limit` can shorten the
    /// wait for the peers.
    pub async fn cluster_report(&self, limit: Option<Duration>) -> ClusterReport {
        let wait = PEER_TIMEOUT.max(PEER_ROUND_TRIPS * self.farthest_round_trip());
        let limit = limit.unwrap_or(Duration::MAX);
        let started_at = Instant::now();

        let leader = self.with_status(|status| status.leader);
        let mut report = self.collect_reports(wait.min(limit)).await;

        // A quiet cluster notices only now that its leader is silent, so the reports are outdated.
        let is_silent =
            |member: &MemberResponse| Some(member.node) == leader && member.report.is_none();
        let wait = wait.min(limit.saturating_sub(started_at.elapsed()) / 2);
        if report.members.iter().any(is_silent) && wait >= SECOND_WAIT_MIN {
            let _ = tokio::time::timeout(wait, self.wait_for_successor(leader)).await;
            report = self.collect_reports(wait).await;
        }

        let mut baselines = self.baselines.lock().unwrap_or_else(PoisonError::into_inner);
        report.baseline = baselines.record(report.counters(), self.clock.now());
        report
    }

    /// Wakes a quiet cluster, and waits until its `leader` has responded or is replaced.
    async fn wait_for_successor(&self, leader: Option<u64>) {
        // A witness can't read, and learns of the election only from its winner.
        if self.read_barrier(ReadOptions::default()).await.is_err() {
            self.wait_for_status(|status| status.leader.filter(|id| Some(*id) != leader)).await;
        }
    }

    /// Asks all members once, and gives each the time `wait` to respond.
    async fn collect_reports(&self, wait: Duration) -> ClusterReport {
        self.refresh_status().await;
        let own = self.report();
        let peers =
            own.status.members.iter().map(|member| member.node).filter(|id| *id != self.id());
        let request = |id| async move {
            match self.peer_report(id, wait).await {
                // A witness is not trusted, and must not replace another member's report.
                Ok(report)
                    if report.status.node != id || report.status.cluster != self.system.name() =>
                {
                    MemberResponse::new(id, Err("its report names another member".into()))
                }
                result => MemberResponse::new(id, result),
            }
        };
        let requests: Vec<_> = peers.map(request).collect();

        let node = self.with_request_timeout(wait);
        let list = tokio::time::timeout(wait, self.members_local());
        let (responses, versions, list) = tokio::join!(join_all(requests), node.versions(), list);

        let mut report = ClusterReport::from(own);
        report.members.extend(responses);
        report.members.sort_by_key(|member| member.node);
        report.versions = versions.ok();
        if let Ok(Ok(list)) = list {
            report.roles =
                list.members.iter().map(|member| (member.node, member.standing)).collect();
        }
        report
    }

    /// Diagnoses `report` at the time of this member's wall clock.
    pub fn diagnose(&self, report: &ClusterReport) -> Diagnosis {
        report.diagnose(UNIX_EPOCH + self.clock.wall_time())
    }

    /// Diagnoses what this member knows without asking: its own problems, and its lack of routes, a
    /// quorum or a leader.
    pub fn diagnose_locally(&self) -> Diagnosis {
        let report = self.report();

        // A learner needs no route to the other learners.
        let is_learner = report.roles.get(&self.id()) == Some(&MemberRole::Learner);
        let is_served_learner = is_learner && report.status.leader.is_some();

        let is_stopped = report.status.stopped.is_some();
        let survey = Survey { cluster: report.into(), is_local: true, ..Survey::default() };
        let mut diagnosis = survey.diagnose(UNIX_EPOCH + self.clock.wall_time());
        if is_served_learner {
            diagnosis.problems.retain(|problem| problem.node == Some(self.id()));
            diagnosis.verdict = Verdict::of_available(&diagnosis.problems);
        }

        // A stopped member's routes and leader are outdated, and the others may have stopped too.
        if is_stopped {
            diagnosis.verdict = Verdict::Unavailable;
        }
        diagnosis
    }

    /// Returns the round-trip time to the farthest connected peer.
    pub fn farthest_round_trip(&self) -> Duration {
        let peers = &self.report.read().timeouts.peers;
        Duration::from_millis(peers.iter().map(|peer| peer.round_trip_ms).max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Cluster, Counter, wait_until};

    #[tokio::test(start_paused = true)]
    async fn replayed_write_has_no_time() {
        let cluster = Cluster::<Counter>::start(1).await;
        let since_write =
            |cluster: &Cluster<Counter>| cluster[1].report().clusters[0].since_write_ms;
        wait_until(async || cluster[1].propose(1).await.is_ok() && since_write(&cluster).is_some())
            .await;

        cluster.stop([1]).await;
        let node = cluster.builder(1).open(Counter(0)).await.unwrap();
        node.read(|_| ()).await.unwrap();
        let age = || node.report().clusters[0].age_ms;
        let replayed_at = age();
        wait_until(async || age() > replayed_at).await;
        assert_eq!(node.report().clusters[0].since_write_ms, None);
    }
}
