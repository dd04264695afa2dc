//! Detects separate clusters that have this member's cluster name and secret.
//!
//! Their members never have a link, and may not even dial each other. A member therefore sends the
//! description of its cluster, as a non-member, to the addresses at which another cluster may run,
//! and gets the receiver's in return. The result is only reported: no member can tell which cluster
//! has the data that matters, and anyone with the secret can send a description.

use super::overviews::Overviews;
use super::queries::Queries;
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::health::description::{
    ClusterDescription, SPLIT_HINT, describe_split, distinct_clusters,
};
use crate::messages::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::storage::links::{configured_peers, peers_from_file};
use holm_raft_core::{Backoff, Index, NodeId, bug};
use holm_transport::{Dial, EpochMismatch, Timing};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// The interval at which queries are started and the result is published.
const UPDATE_INTERVAL_MS: u64 = 500;
/// The interval between queries to one address. A member with empty storage listens for longer.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
/// The number of times that a query's timeouts are doubled, for slow links and name lookups.
const TIMEOUT_DOUBLINGS: u32 = 3;
/// The time after which a member of another cluster that has not been heard is forgotten.
const EXPIRY_MS: u64 = 15_000;
/// The maximum number of other clusters' members that are remembered.
const REPORTS_MAX: usize = 8;
/// The maximum encoded size of a remembered description. The status must fit one control message.
const DESCRIPTION_BYTES_MAX: usize = 1 << 10;

/// The queries for other clusters, and their results.
#[derive(Default)]
pub(crate) struct SplitDetector {
    /// What each member of another cluster has last reported.
    reports: BTreeMap<NodeId, Report>,
    /// Their timeouts limit the number of queries in flight.
    queries: Queries,
    /// The time of the latest query to each address, for `QUERY_INTERVAL`.
    queried_at_ms: BTreeMap<String, u64>,
    /// The number of failed handshakes at the previous update.
    refusals: u64,
    /// The time until which the latest failed handshake counts as recent.
    refusal_expiry_ms: u64,
    next_update_ms: u64,
    /// The number of clusters that had described themselves when the split was last logged.
    logged: Option<usize>,
    last_write: LastWrite,
}

struct Report {
    cluster: ClusterDescription,
    heard_at_ms: u64,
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

        for (address, response) in self.queries.collect(cx, QUERY_INTERVAL) {
            if let Some(JoinResponse::Description(cluster)) = decode(&response.answer) {
                // During a pause, another cluster would forget this one, and an empty member might
                // restart to form one.
                if cluster.as_ref().is_none_or(|cluster| cluster.id != Some(own_id(cx))) {
                    self.queries.end_pause(&address);
                }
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
        if !self.reports.is_empty() || !self.queried_at_ms.is_empty() {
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

    /// Notes a handshake with a member of another cluster.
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
        self.queried_at_ms.retain(|_, at_ms| now < *at_ms + millis(QUERY_INTERVAL));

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

        // The founders may restart empty at any time, with a staged backup or with a `Config` that
        // needs no mark. If their files lack this member, they must hear a query while they listen,
        // because refused dials are too rare. A configuration at index 1 is the founding one, all
        // of whose members they wait for.
        if cx.newest_configuration().0 > Index(1) {
            self.queries.reset();
        }

        let connected = cx.connected_nodes();
        peers.retain(|peer| peer.dial == Dial::Dial && !connected.contains(&peer.node));

        // A query to a machine that was off waits for its timeout, and must not delay the next one.
        let timing = Timing::default().after_failures(TIMEOUT_DOUBLINGS);
        for address in peers.into_iter().filter_map(|peer| peer.address) {
            if let Entry::Vacant(entry) = self.queried_at_ms.entry(address.clone()) {
                entry.insert(cx.uptime_ms());
                let request = encode(&JoinRequest::Describe(own_cluster(cx, &self.last_write)));
                self.queries.send(cx, address, request, timing);
            }
        }
    }

    /// Returns whether a handshake has failed lately.
    fn has_recent_refusal(&mut self, cx: &Context) -> bool {
        let refusals: u64 = cx.transport.refusal_counts().into_values().sum();
        if refusals > self.refusals {
            self.refusals = refusals;

            // The dials may have been refused ever since the start, and so be far apart.
            let pause = Backoff::pause_after(Duration::from_millis(cx.uptime_ms()));
            self.refusal_expiry_ms = cx.uptime_ms() + millis(pause) + EXPIRY_MS;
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

    /// Logs the published split when it begins, gains a description or ends.
    fn log(&mut self, cx: &Context) {
        let node = cx.config.node;
        let clusters = cx.report.read().clusters.clone();
        let Some(problem) = describe_split(&clusters) else {
            if self.logged.take().is_some() {
                tracing::info!(node, "no other cluster with this name is in contact any more");
            }
            return;
        };

        let described = clusters.iter().filter(|cluster| cluster.id.is_some()).count();
        if self.logged.is_none_or(|logged| described > logged) {
            self.logged = Some(described);
            tracing::error!(node, "{problem}; this member is in the first; {SPLIT_HINT}");
        }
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
