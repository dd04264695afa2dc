//! Detects separate clusters that have this member's cluster name and secret.
//!
//! Their members never have a link, and may not even dial each other. A member therefore sends the
//! description of its cluster, as a non-member, to the addresses at which another cluster may run,
//! and gets the receiver's in return. The result is only reported: no member can tell which cluster
//! has the data that matters, and anyone with the secret can send a description.

use super::overviews::Overviews;
use super::removal_check::non_member_identity;
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::driver::context::Context;
use crate::health::description::{
    ClusterDescription, SPLIT_HINT, describe_split, distinct_clusters,
};
use crate::messages::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::storage::links::{configured_peers, peers_from_file};
use holm_raft_core::{Index, NodeId, bug};
use holm_transport::{Dial, EpochMismatch, NonMemberResponse, Timing, request_as_non_member};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

/// The interval at which queries are started and the result is published.
const UPDATE_INTERVAL_MS: u64 = 500;
/// The interval between queries to one address. A member with empty storage listens for longer.
const QUERY_INTERVAL_MS: u64 = 2_000;
/// The number of times that a query's timeouts are doubled, for slow links and name lookups.
const TIMEOUT_DOUBLINGS: u32 = 3;
/// The time after which a member of another cluster that has not been heard is forgotten.
const EXPIRY_MS: u64 = 15_000;
/// The interval at which an unchanged split is logged again.
const LOG_INTERVAL_MS: u64 = 60_000;
/// The maximum number of other clusters' members that are remembered.
const REPORTS_MAX: usize = 8;
/// The maximum encoded size of a remembered description. The status must fit one control message.
const DESCRIPTION_BYTES_MAX: usize = 1 << 10;

/// The queries for other clusters, and their results.
#[derive(Default)]
pub(crate) struct SplitDetector {
    /// What each member of another cluster has last reported.
    reports: BTreeMap<NodeId, Report>,
    /// The queries that are recent or in flight. Their timeouts limit their number.
    queries: Vec<Query>,
    /// The number of failed handshakes at the previous update.
    refusals: u64,
    /// The time until which the latest failed handshake counts as recent.
    refusal_expiry_ms: u64,
    next_update_ms: u64,
    logged: Option<LoggedSplit>,
    last_write: LastWrite,
}

struct Report {
    cluster: ClusterDescription,
    heard_at_ms: u64,
}

struct Query {
    address: String,
    sent_at_ms: u64,
    in_flight: Option<oneshot::Receiver<NonMemberResponse>>,
}

struct LoggedSplit {
    /// The number of clusters that had described themselves.
    described: usize,
    at_ms: u64,
}

/// The time of the application's last command. Log time stops in an outage, so the time is known
/// only if this member had a leader when the command was appended.
#[derive(Default)]
struct LastWrite {
    index: Index,
    at_ms: Option<u64>,
    /// The current leader's last index when this member first heard of it.
    observed_after: Option<u64>,
}

impl LastWrite {
    fn observe(&mut self, cx: &Context, overviews: &Overviews) {
        if cx.raft.leader().is_none() {
            self.observed_after = None;
        } else if self.observed_after.is_none() {
            let overview = overviews.current(cx, &cx.raft.status());
            self.observed_after = overview.map(|overview| overview.last);
        }

        let index = cx.system.last_write();
        if index != self.index {
            let is_observed = self.observed_after.is_some_and(|last| index.0 > last);
            self.index = index;
            self.at_ms = is_observed.then(|| cx.env.clock.now());
        }
    }
}

impl SplitDetector {
    /// Collects the evidence of other clusters, and sends the due queries.
    pub(crate) fn advance(
        &mut self,
        cx: &Context,
        overviews: &Overviews,
        mismatches: &BTreeMap<NodeId, EpochMismatch>,
    ) {
        if !cx.has_cluster() {
            return;
        }

        self.last_write.observe(cx, overviews);
        for (&node, &mismatch) in mismatches {
            if mismatch == EpochMismatch::OtherCluster {
                self.on_handshake(cx, node);
            }
        }

        let responses: Vec<_> = self.queries.iter_mut().filter_map(Query::poll).collect();
        for response in responses {
            if let Some(JoinResponse::Description(cluster)) = decode(&response.answer) {
                self.record(cx, response.by.node, cluster);
            }
        }

        let now = cx.uptime_ms();
        if now >= self.next_update_ms {
            self.next_update_ms = now + UPDATE_INTERVAL_MS;
            self.expire(now);
            self.send_queries(cx);
            self.publish(cx);
            self.log(cx);
        }

        // Without any sign of another cluster, the updates can wait for other housekeeping.
        if !self.reports.is_empty() || !self.queries.is_empty() {
            cx.schedule.wake_after(self.next_update_ms - now);
        }
    }

    /// Handles another node's query, and returns this member's cluster if it has one.
    pub(crate) fn on_request(
        &mut self,
        cx: &Context,
        from: NodeId,
        cluster: ClusterDescription,
    ) -> Option<ClusterDescription> {
        if !cx.has_cluster() {
            return None;
        }

        bug!(OnlyCallerLearnsOfSplit => return Some(own_cluster(cx, &self.last_write)));
        self.record(cx, from, Some(cluster));
        Some(own_cluster(cx, &self.last_write))
    }

    /// Forgets the report of a node that now has a link, and so has left the other cluster.
    pub(crate) fn on_connect(&mut self, cx: &Context, node: NodeId) {
        if self.reports.remove(&node).is_some() {
            self.publish(cx);
        }
    }

    /// Notes a handshake with a member of another cluster. An older version reveals no more.
    fn on_handshake(&mut self, cx: &Context, node: NodeId) {
        if let Some(report) = self.reports.get_mut(&node) {
            report.heard_at_ms = cx.uptime_ms();
            return;
        }

        let cluster = ClusterDescription { members: [node.0].into(), ..Default::default() };
        self.record(cx, node, Some(cluster));
    }

    /// Records the `cluster` to which `node` now belongs, if any.
    fn record(&mut self, cx: &Context, node: NodeId, cluster: Option<ClusterDescription>) {
        self.reports.remove(&node);
        if let Some(cluster) = cluster
            && cluster.id != Some(own_id(cx))
            && self.reports.len() < REPORTS_MAX
            && encode(&cluster).len() <= DESCRIPTION_BYTES_MAX
        {
            self.reports.insert(node, Report { cluster, heard_at_ms: cx.uptime_ms() });
        }
        self.publish(cx);
    }

    fn expire(&mut self, now: u64) {
        self.queries.retain(|query| query.is_recent(now) || query.in_flight.is_some());

        bug!(SplitAlarmNeverEnds => return);
        self.reports.retain(|_, report| now < report.heard_at_ms + EXPIRY_MS);
    }

    /// Queries each address at which another cluster may run, unless it has a recent query.
    fn send_queries(&mut self, cx: &Context) {
        let configuration = cx.raft.configuration();
        let mut peers = peers_from_file(&cx.config);
        bug!(SplitSearchSkipsFile => peers.clear());

        // The transport dials the cluster's own members, so they need a query only if handshakes
        // fail. Nothing else contacts the remaining members of the file.
        if self.has_recent_refusal(cx) {
            peers.extend(configured_peers(&cx.config, configuration).unwrap_or_default());
        } else {
            peers.retain(|peer| configuration.member(peer.node).is_none());
        }
        if peers.is_empty() {
            return;
        }

        let connected = cx.connected_nodes();
        peers.retain(|peer| peer.dial == Dial::Dial && !connected.contains(&peer.node));

        // A query to a machine that was off waits for its timeout, and must not delay the next one.
        let now = cx.uptime_ms();
        for address in peers.into_iter().filter_map(|peer| peer.address) {
            if !self.queries.iter().any(|query| query.address == address && query.is_recent(now)) {
                self.queries.push(Query::send(cx, address, &self.last_write));
            }
        }
    }

    /// Returns whether a handshake has failed lately. On a slow link, a refused dial is repeated
    /// only after several seconds.
    fn has_recent_refusal(&mut self, cx: &Context) -> bool {
        let refusals: u64 = cx.transport.refusal_counts().into_values().sum();
        if refusals > self.refusals {
            self.refusals = refusals;
            self.refusal_expiry_ms = cx.uptime_ms() + EXPIRY_MS;
        }
        cx.uptime_ms() < self.refusal_expiry_ms
    }

    /// Publishes this member's cluster and the others to the node's handles, once it has one.
    pub(crate) fn publish(&self, cx: &Context) {
        if !cx.has_cluster() {
            return;
        }

        let own = own_cluster(cx, &self.last_write);
        let others = self.reports.values().map(|report| &report.cluster);
        cx.report.write().clusters = distinct_clusters([&own].into_iter().chain(others));
    }

    /// Logs the published split when it begins, gains a description or ends, and while it lasts.
    fn log(&mut self, cx: &Context) {
        let node = cx.config.node;
        let clusters = cx.report.read().clusters.clone();
        let Some(problem) = describe_split(&clusters) else {
            if self.logged.take().is_some() {
                tracing::info!(node, "no other cluster with this name is in contact any more");
            }
            return;
        };

        let now = cx.uptime_ms();
        let described = clusters.iter().filter(|cluster| cluster.id.is_some()).count();
        let is_outdated =
            |last: &LoggedSplit| described > last.described || now >= last.at_ms + LOG_INTERVAL_MS;
        if self.logged.as_ref().is_none_or(is_outdated) {
            self.logged = Some(LoggedSplit { described, at_ms: now });
            tracing::error!(node, "{problem}; this member is in the first; {SPLIT_HINT}");
        }
    }
}

impl Query {
    /// Sends this cluster's description to `address`, in a task that ends with the query.
    fn send(cx: &Context, address: String, last_write: &LastWrite) -> Self {
        let request = encode(&JoinRequest::Describe(own_cluster(cx, last_write)));
        let caller = non_member_identity(&cx.config, &cx.env, cx.me);
        let timing = Timing::default().after_failures(TIMEOUT_DOUBLINGS);
        let network = Arc::clone(&cx.env.network);
        let target = address.clone();

        let (mut reply, response) = oneshot::channel();
        tokio::task::spawn(async move {
            let query = request_as_non_member(&*network, &target, caller, &request, timing);
            tokio::select! { biased;
                () = reply.closed() => {}
                outcome = query => match outcome {
                    // The send fails if the driver has stopped.
                    Ok(response) => _ = reply.send(response),
                    Err(error) => tracing::trace!("the query for another cluster failed: {error}"),
                }
            }
        });
        Self { address, sent_at_ms: cx.uptime_ms(), in_flight: Some(response) }
    }

    const fn is_recent(&self, now: u64) -> bool {
        now < self.sent_at_ms + QUERY_INTERVAL_MS
    }

    /// Returns the response if it has just arrived.
    fn poll(&mut self) -> Option<NonMemberResponse> {
        let result = self.in_flight.as_mut()?.try_recv();
        if result != Err(TryRecvError::Empty) {
            self.in_flight = None;
        }
        result.ok()
    }
}

fn own_id(cx: &Context) -> String {
    bug!(ClusterIdDiffersByMember => return cx.me.to_string());
    format!("{:016x}", epoch_of(cx.raft.configuration()).0)
}

/// Describes the cluster of this member, which must have a configuration.
fn own_cluster(cx: &Context, last_write: &LastWrite) -> ClusterDescription {
    let configuration = cx.raft.configuration();
    let own_entry = configuration.member(cx.me.node);
    let now = cx.system.now();

    ClusterDescription {
        id: Some(own_id(cx)),
        members: configuration.members().map(|(member, _)| member.id.node.0).collect(),
        address: own_entry.and_then(|entry| MemberInfo::decode(&entry.info).ok()?.address),
        leader: cx.raft.leader().map(|leader| leader.node.0),
        age_ms: (!cx.is_witness).then_some(now.0),
        since_write_ms: last_write.at_ms.map(|at_ms| cx.env.clock.now().saturating_sub(at_ms)),
    }
}
