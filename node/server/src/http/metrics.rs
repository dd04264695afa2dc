//! The Prometheus output of `/metrics`. [`HttpMetrics`] records HTTP requests, and all other values
//! come from the node. Metric names follow etcd's where etcd has an equivalent.

mod prometheus;

use super::store::couriers::{imported_keys_age, now_ms};
use crate::log;
use crate::terminal::escape;
use axum::http::{Method, StatusCode};
use holm_runtime::config::metrics::{Distribution, Metrics};
use holm_runtime::courier::Summary;
use holm_runtime::health::certificate::CertificateStatus;
use holm_runtime::health::diagnosis::{Diagnosis, Verdict};
use holm_runtime::health::report::{MemberReport, StateReport};
use holm_runtime::health::status::{DiskState, MemberStatus, Status};
use holm_runtime::health::timeouts::Timeouts;
use holm_runtime::health::write_health::WriteHealth;
use holm_runtime::store::StoreUsage;
use holm_runtime::{Loss, StateProblem, WitnessState, WitnessStatus};
use prometheus::{Decimal, PrometheusWriter};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The bucket bounds of the request duration histogram, in microseconds: from 256 µs to 67 s, in
/// steps of a factor of four.
const DURATION_BOUNDS_US: [u64; 10] =
    [256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576, 4_194_304, 16_777_216, 67_108_864];

/// The reasons for which a member refuses a peer: those of the transport, then the driver's.
const REFUSAL_REASONS: [&str; 16] = [
    "garbage",
    "version",
    "cluster",
    "epoch",
    "destination",
    "stranger",
    "silent",
    "crowded",
    "busy",
    "security",
    "secret",
    "key",
    "tampered",
    "older_copy",
    "runs_twice",
    "witness",
];

/// HTTP response counts by route, method and status, and request durations by route. Routes are
/// router patterns and methods come from a fixed list, so clients can't create new time series.
#[derive(Default)]
pub(super) struct HttpMetrics {
    routes: Mutex<BTreeMap<String, RouteMetrics>>,
}

struct RouteMetrics {
    /// The number of responses by method and status code.
    responses: BTreeMap<(&'static str, u16), u64>,
    durations: Distribution,
}

/// All values that `/metrics` reports, apart from those that [`HttpMetrics`] records.
pub(super) struct MemberMetrics<'a> {
    pub(super) report: &'a MemberReport,
    pub(super) diagnosis: Option<&'a Diagnosis>,
    pub(super) node_metrics: &'a Metrics,
    pub(super) proposal_latency: &'a Distribution,
    /// The number of rejected requests and connections, by limit.
    pub(super) rejections: &'a BTreeMap<&'static str, u64>,
    pub(super) couriers: &'a [Summary],
}

impl HttpMetrics {
    /// Records one response and its duration.
    pub(super) fn record(
        &self,
        route: &str,
        method: &Method,
        status: StatusCode,
        elapsed: Duration,
    ) {
        let method = match *method {
            Method::GET => "GET",
            Method::HEAD => "HEAD",
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::PATCH => "PATCH",
            Method::DELETE => "DELETE",
            _ => "other",
        };

        let mut routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        if !routes.contains_key(route) {
            // One bucket per bound, plus one for longer durations.
            let counts = vec![0; DURATION_BOUNDS_US.len() + 1];
            let durations = Distribution { bounds: &DURATION_BOUNDS_US, counts, sum: 0 };
            routes.insert(route.to_owned(), RouteMetrics { responses: BTreeMap::new(), durations });
        }

        let RouteMetrics { responses, durations } = routes.get_mut(route).expect("added above");
        *responses.entry((method, status.as_u16())).or_default() += 1;

        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        durations.counts[DURATION_BOUNDS_US.partition_point(|bound| *bound < micros)] += 1;
        durations.sum += micros;
    }

    /// Renders all metrics of a member in the Prometheus text format.
    pub(super) fn render(&self, member: &MemberMetrics<'_>) -> String {
        let report = member.report;
        let mut text = PrometheusWriter::default();
        write_diagnosis(&mut text, member.diagnosis);
        write_gauges(&mut text, &report.status);
        write_other_clusters(&mut text, report.clusters.len().saturating_sub(1));
        write_delays(&mut text, report.writes.unwrap_or_default());
        write_timeouts(&mut text, &report.timeouts);
        write_witness(&mut text, &report.status, report.witness.as_ref());
        write_losses(
            &mut text,
            report.fault_tolerance.as_ref().map_or(&[], |tolerance| &tolerance.losses),
        );
        write_counters(&mut text, &report.status, member.node_metrics);
        write_corruptions(&mut text, member.node_metrics);
        write_histograms(&mut text, member.node_metrics, member.proposal_latency);
        write_peers(&mut text, &report.status, member.node_metrics);
        write_links(&mut text, &report.status);

        if let Some(state) = &report.state {
            write_state(&mut text, state);
        }
        write_store(&mut text, report.store.as_ref());
        write_couriers(&mut text, member.couriers);
        write_certificates(&mut text, &report.certificates);
        self.write_http_metrics(&mut text, member.rejections);

        let help = "Log lines dropped because standard error was blocked.";
        text.single("holm_log_lines_dropped_total", "counter", help, log::dropped_lines());
        text.finish()
    }

    /// Appends the metrics for HTTP responses, request durations and rejections.
    fn write_http_metrics(
        &self,
        text: &mut PrometheusWriter,
        rejections: &BTreeMap<&'static str, u64>,
    ) {
        text.family(
            "holm_http_answers_total",
            "counter",
            "HTTP responses, by route, method and status.",
        );
        let routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        for (route, RouteMetrics { responses, .. }) in routes.iter() {
            for ((method, status), count) in responses {
                let status = status.to_string();
                text.sample(
                    &[("route", route.as_str()), ("method", method), ("status", &status)],
                    count,
                );
            }
        }

        let help = "Latency of HTTP requests, from the request head to the response.";
        text.family("holm_http_request_duration_seconds", "histogram", help);
        for (route, RouteMetrics { durations, .. }) in routes.iter() {
            text.duration_histogram(&[("route", route)], durations);
        }

        text.family(
            "holm_http_refused_total",
            "counter",
            "HTTP requests and connections rejected, by limit.",
        );
        for (limit, count) in rejections {
            text.sample(&[("limit", limit)], count);
        }
    }
}

/// Appends the expiry of each loaded certificate. Without TLS, there are no samples.
fn write_certificates(text: &mut PrometheusWriter, certificates: &[CertificateStatus]) {
    let help = "The time at which a loaded certificate expires, in seconds since 1970.";
    text.family("holm_certificate_expiry_timestamp_seconds", "gauge", help);
    for CertificateStatus { setting, position, subject, not_after_s, .. } in certificates {
        let position = position.to_string();
        let subject = escape(subject);
        let labels =
            [("setting", setting.as_str()), ("position", &position), ("subject", &subject)];
        text.sample(&labels, not_after_s);
    }
}

/// Appends the gauges of the couriers (file-based links to air-gapped remote clusters), with one
/// sample per courier.
fn write_couriers(text: &mut PrometheusWriter, couriers: &[Summary]) {
    let mut gauge = |name, help, value: fn(&Summary) -> Option<u64>| {
        text.family(name, "gauge", help);
        for courier in couriers {
            if let Some(value) = value(courier) {
                text.sample(&[("courier", &courier.name)], value);
            }
        }
    };

    let help = "Time since the imported keys were exported, and at least since their import.";
    gauge("holm_courier_held_age_seconds", help, |summary| imported_keys_age(summary, now_ms()));

    let help = "Time since the newest bundle was imported; independent of the sender's clock.";
    gauge("holm_courier_last_import_age_seconds", help, |summary| {
        Some(Duration::from_millis(now_ms().abs_diff(summary.imported_at_ms?)).as_secs())
    });

    gauge("holm_courier_held_keys", "Keys imported from the remote cluster.", |summary| {
        Some(summary.held_keys)
    });

    let help = "Requests awaiting a response from the remote cluster.";
    gauge("holm_courier_open_requests", help, |summary| Some(summary.open_requests));

    let help = "Responses that the remote cluster has not acknowledged.";
    gauge("holm_courier_unconfirmed_answers", help, |summary| Some(summary.unconfirmed_answers));
}

/// Appends the gauges for the member's identity, role, disk state, log indexes and replication lag.
fn write_gauges(text: &mut PrometheusWriter, status: &Status) {
    text.family("holm_info", "gauge", "The member's cluster, id and version, as labels.");
    let node = status.node.to_string();
    let version = env!("CARGO_PKG_VERSION");
    text.sample(&[("cluster", &status.cluster), ("node", &node), ("version", version)], 1);

    text.family("holm_role", "gauge", "1 for the member's current Raft role.");
    text.sample(&[("role", &status.role)], 1);

    text.family("holm_disk", "gauge", "1 for the current state of the member's disk.");
    let disk = match status.disk.state {
        DiskState::Ok => "ok",
        DiskState::Stalled => "stalled",
        DiskState::Full => "full",
    };
    text.sample(&[("state", disk)], 1);

    let help = "Time for which the disk has been stalled or full; 0 if it is healthy.";
    let trouble_seconds = Decimal::seconds_from_millis(status.disk.for_ms);
    text.single("holm_disk_trouble_seconds", "gauge", help, trouble_seconds);

    let is_leader = status.leader == Some(status.node);
    let gauges = [
        ("holm_has_leader", "1 if the member knows a leader.", u64::from(status.leader.is_some())),
        ("holm_is_leader", "1 if the member is the leader.", u64::from(is_leader)),
        ("holm_leader", "The leader's id; 0 if none is known.", status.leader.unwrap_or(0)),
        ("holm_term", "The current term.", status.term),
        ("holm_commit_index", "The highest index known to be committed.", status.commit),
        ("holm_applied_index", "The highest index applied.", status.applied),
        ("holm_last_index", "The last index of this member's log.", status.last),
        ("holm_snapshot_index", "The last index included in the snapshot.", status.snapshot),
        ("holm_log_bytes", "Size of the log, in bytes.", status.log_bytes),
    ];
    for (name, help, value) in gauges {
        text.single(name, "gauge", help, value);
    }

    text.family("holm_trails_entries", "gauge", "Replication lag of a member, in log entries.");
    for member in &status.members {
        if let Some(lag) = member.trails {
            text.sample(&[("node", &member.node.to_string())], lag);
        }
    }
}

/// Appends the verdict and the problems. Without a diagnosis, there are no samples.
fn write_diagnosis(text: &mut PrometheusWriter, diagnosis: Option<&Diagnosis>) {
    text.family("holm_verdict", "gauge", "1 for the current verdict on the cluster.");
    if let Some(diagnosis) = diagnosis {
        for verdict in [Verdict::Healthy, Verdict::Degraded, Verdict::Unavailable] {
            text.sample(
                &[("verdict", &verdict.to_string())],
                u8::from(verdict == diagnosis.verdict),
            );
        }
    }

    // A series may occur only once, so equal labels are counted.
    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    for problem in diagnosis.iter().flat_map(|diagnosis| &diagnosis.problems) {
        let node = problem.node.map(|node| node.to_string()).unwrap_or_default();
        *counts
            .entry((problem.code.to_string(), node, problem.severity.to_string()))
            .or_default() += 1;
    }

    let help = "Current problems and warnings; `node` is empty for those of the whole cluster.";
    text.family("holm_problems", "gauge", help);
    for ((code, node, severity), count) in counts {
        text.sample(&[("code", &code), ("node", &node), ("severity", &severity)], count);
    }
}

fn write_other_clusters(text: &mut PrometheusWriter, count: usize) {
    let help = "Separate clusters with this cluster's name and secret that the member has found.";
    text.single("holm_other_clusters", "gauge", help, count as u64);
}

/// Appends the disk's sync time, and the time for which the leader has waited for a commit.
fn write_delays(text: &mut PrometheusWriter, writes: WriteHealth) {
    let help = "Median duration of the log's last five syncs.";
    let sync_seconds = Decimal::seconds_from_millis(writes.sync_ms);
    text.single("holm_disk_sync_seconds", "gauge", help, sync_seconds);

    let help = "1 if the member's disk is slow.";
    text.single("holm_disk_slow", "gauge", help, u8::from(writes.disk_slow));

    let help = "On the leader, the time for which entries have waited since the last commit.";
    let wait_seconds = Decimal::seconds_from_millis(writes.commit_wait_ms);
    text.single("holm_commit_wait_seconds", "gauge", help, wait_seconds);

    let help = "1 if the member leads, and its entries make no progress towards a commit.";
    text.single("holm_commit_stalled", "gauge", help, u8::from(writes.commit_stalled));
}

/// Appends the timeouts in effect, the round-trip time that they follow, and the priority.
fn write_timeouts(text: &mut PrometheusWriter, timeouts: &Timeouts) {
    let mut gauge =
        |name, help, millis| text.single(name, "gauge", help, Decimal::seconds_from_millis(millis));

    let help = "Round-trip time to the farthest voter that a quorum may need, or to the leader.";
    gauge("holm_quorum_round_trip_time_seconds", help, timeouts.round_trip_ms);

    let help = "The configured election timeout.";
    gauge("holm_base_election_timeout_seconds", help, timeouts.base_election_timeout_ms);

    let help = "The election timeout in effect.";
    gauge("holm_election_timeout_seconds", help, timeouts.election_timeout_ms);

    let help = "The heartbeat interval that the member requests.";
    gauge("holm_heartbeat_interval_seconds", help, timeouts.heartbeat_ms);

    let help = "The default request timeout in effect.";
    gauge("holm_request_timeout_seconds", help, timeouts.request_timeout_ms);

    text.single("holm_priority", "gauge", "The member's priority as leader.", timeouts.priority);
}

/// Appends the state of the witness. The samples are absent if the cluster has no witness, or if no
/// leader reports the state.
fn write_witness(text: &mut PrometheusWriter, status: &Status, witness: Option<&WitnessStatus>) {
    let id = witness.map(|witness| witness.node);
    let is_witness = u8::from(id == Some(status.node));
    text.single("holm_is_witness", "gauge", "1 if the member is the witness.", is_witness);
    text.single("holm_witness", "gauge", "The witness's id; 0 if there is none.", id.unwrap_or(0));

    text.family("holm_witness_active", "gauge", "1 if the witness is active; 0 on standby.");
    let state = witness.map(|witness| witness.state);
    if let Some(state) = state.filter(|state| *state != WitnessState::Unknown) {
        text.sample(&[], u8::from(state == WitnessState::Active));
    }

    let help =
        "1 if the witness is a working voter on standby, and two working sites have all writes.";
    text.family("holm_witness_redundant", "gauge", help);
    if let Some(is_redundant) = witness.and_then(|witness| witness.redundant) {
        text.sample(&[], u8::from(is_redundant));
    }
}

/// Appends the consequences of losing each site and member. Without a leader, there are no samples.
fn write_losses(text: &mut PrometheusWriter, losses: &[Loss]) {
    let mut gauge = |name, help, holds: fn(&Loss) -> bool| {
        text.family(name, "gauge", help);
        for loss in losses {
            // The loss of a site is labelled with its name, and any other with its only member.
            let node = loss.members[0].to_string();
            let label = loss.site.as_deref().map_or(("node", &*node), |site| ("site", site));
            text.sample(&[label], u8::from(holds(loss)));
        }
    };

    let help = "1 if a connected quorum would remain after the loss of this site or member.";
    gauge("holm_loss_keeps_quorum", help, |loss| loss.keeps_quorum);

    let help = "1 if all writes would remain on a disk after the loss of this site or member.";
    gauge("holm_loss_keeps_writes", help, |loss| loss.keeps_writes);
}

/// Appends the state machine's versions, and its current problem, if any.
fn write_state(text: &mut PrometheusWriter, state: &StateReport) {
    text.single("holm_state_version", "gauge", "The version of the state.", state.state_version);
    let help = "The highest version of the state that this build supports.";
    text.single("holm_supported_state_version", "gauge", help, state.supported_state_version);

    text.family("holm_state_problem", "gauge", "1 for the current problem of the state machine.");
    let current = state.state_problem.as_ref().map(StateProblem::kind);
    for kind in StateProblem::KINDS {
        text.sample(&[("kind", kind)], u8::from(current == Some(kind)));
    }
}

/// Appends the store's number of keys, size and size limit. Without a store, there are no samples.
fn write_store(text: &mut PrometheusWriter, store: Option<&StoreUsage>) {
    text.family("holm_store_keys", "gauge", "Keys in the store.");
    if let Some(store) = store {
        text.sample(&[], store.keys);
    }

    text.family("holm_store_bytes", "gauge", "Size of the store, as counted against its limit.");
    if let Some(store) = store {
        text.sample(&[], store.bytes);
    }

    text.family("holm_store_limit_bytes", "gauge", "The lowest size limit of any member.");
    if let Some(limit) = store.and_then(|store| store.limit_bytes) {
        text.sample(&[], limit);
    }
}

/// Appends the number of pending proposals, and the counters of events since the member started.
fn write_counters(text: &mut PrometheusWriter, status: &Status, metrics: &Metrics) {
    let pending = metrics.proposals_pending;
    let help = "Proposals in flight on this member.";
    text.single("holm_proposals_pending", "gauge", help, pending);

    let counters = [
        ("holm_leader_changes_seen_total", "Leader changes seen.", metrics.leader_changes),
        ("holm_elections_total", "Elections this member started.", status.elections),
        (
            "holm_proposals_total",
            "Proposals on this member; a batch or a shared entry counts once, when submitted.",
            status.proposals,
        ),
        (
            "holm_proposals_failed_total",
            "Proposals on this member that failed.",
            metrics.proposals_failed,
        ),
        // The next two metrics report log indexes. They are counters only for compatibility: an
        // index can decrease when a member restarts from its snapshot.
        (
            "holm_proposals_committed_total",
            "Equal to holm_commit_index; prefer that gauge.",
            status.commit,
        ),
        (
            "holm_proposals_applied_total",
            "Equal to holm_applied_index; prefer that gauge.",
            status.applied,
        ),
        (
            "holm_snapshots_installed_total",
            "Snapshots received from a leader, because the member fell too far behind.",
            metrics.snapshots_installed,
        ),
    ];
    for (name, help, value) in counters {
        text.single(name, "counter", help, value);
    }

    let help = "Credentials that this member rejected: a `session`, `ticket` or `claim`.";
    text.family("holm_presented_refused_total", "counter", help);
    for (kind, count) in &metrics.refused {
        text.sample(&[("what", kind)], count);
    }

    let help = "Messages that Raft dropped, by reason. Some are normal: `outdated` during \
                elections, `full` while a disk is full, and `misdirected` and `stranger` after \
                membership changes.";
    text.family("holm_messages_dropped_total", "counter", help);
    for (reason, count) in &metrics.messages_dropped {
        text.sample(&[("reason", reason)], count);
    }
}

/// Appends the number of corruptions detected since the member started, by file type.
fn write_corruptions(text: &mut PrometheusWriter, metrics: &Metrics) {
    text.family("holm_corruptions_total", "counter", "Corruption found in this member's files.");
    for (file, count) in &metrics.corruptions {
        text.sample(&[("file", file)], count);
    }
}

/// Appends the latency histograms and the histogram of inputs per driver iteration.
fn write_histograms(
    text: &mut PrometheusWriter,
    metrics: &Metrics,
    proposal_latency: &Distribution,
) {
    let durations = [
        (
            "holm_proposal_duration_seconds",
            "Latency of proposals on this member, until the reply.",
            proposal_latency,
        ),
        (
            "holm_wal_fsync_duration_seconds",
            "Latency of syncing log writes to disk; each commit waits for one sync on a quorum.",
            &metrics.syncs,
        ),
        (
            "holm_apply_duration_seconds",
            "Time to apply a batch of committed commands.",
            &metrics.applies,
        ),
        (
            "holm_snapshot_save_duration_seconds",
            "Time to encode and save a snapshot.",
            &metrics.snapshot_saves,
        ),
        (
            "holm_turn_duration_seconds",
            "Duration of one driver iteration, from its first input to its last action.",
            &metrics.turns,
        ),
    ];
    for (name, help, histogram) in durations {
        text.family(name, "histogram", help);
        text.duration_histogram(&[], histogram);
    }

    let help = "Inputs processed per driver iteration; the count is that of the driver's wake-ups.";
    text.family("holm_turn_inputs", "histogram", help);
    text.value_histogram(&[], &metrics.turn_inputs);
}

/// Appends the route, round-trip time and traffic of each peer. Each metric family has its own
/// loop, because the samples of a family must be adjacent.
fn write_peers(text: &mut PrometheusWriter, status: &Status, metrics: &Metrics) {
    let peers: Vec<(String, &MemberStatus)> = status
        .members
        .iter()
        .filter(|member| member.node != status.node)
        .map(|member| (member.node.to_string(), member))
        .collect();

    text.family("holm_peer_reached", "gauge", "1 if the peer is reachable, by route; else 0.");
    for (peer, member) in &peers {
        // `reached` is `direct`, `inbound`, `via N` or `not connected`. Only the first word becomes
        // the label, so that each relay does not create a new time series.
        let route = member.reached.split(' ').next().unwrap_or_default();
        text.sample(&[("peer", peer), ("how", route)], u8::from(member.route().is_connected()));
    }

    let help = "Round-trip time to the peer over its current route, from up to two pings a second.";
    text.family("holm_peer_round_trip_time_seconds", "histogram", help);
    for (peer, member) in &peers {
        if let Some(round_trips) = metrics.round_trips.get(&member.node) {
            text.duration_histogram(&[("peer", peer)], round_trips);
        }
    }

    let help = "Bytes sent to the peer, directly or through relays.";
    text.family("holm_peer_sent_bytes_total", "counter", help);
    for (peer, member) in &peers {
        text.sample(&[("peer", peer)], member.sent_bytes);
    }

    text.family("holm_peer_received_bytes_total", "counter", "Bytes received from the peer.");
    for (peer, member) in &peers {
        text.sample(&[("peer", peer)], member.received_bytes);
    }

    text.family("holm_peer_frames_lost_total", "counter", "Frames lost to or from the peer.");
    for (peer, member) in &peers {
        for (reason, count) in &member.lost {
            text.sample(&[("peer", peer), ("reason", reason)], count);
        }
    }
}

/// Appends the live links and the counts of rejected peer connections.
fn write_links(text: &mut PrometheusWriter, status: &Status) {
    text.family("holm_link", "gauge", "1 for each live link, as reported by the `from` member.");
    for row in &status.links {
        for to in &row.links {
            text.sample(&[("from", &row.node.to_string()), ("to", &to.to_string())], 1);
        }
    }

    // Every series starts at 0, because `increase()` misses the refusal that creates a series.
    let mut refusals = BTreeMap::from(REFUSAL_REASONS.map(|reason| (reason, 0)));
    for (reason, count) in &status.refused {
        refusals.insert(reason, *count);
    }

    let help = "Peer connections rejected before authentication as a member, by reason.";
    text.family("holm_connections_refused_total", "counter", help);
    for (reason, count) in refusals {
        text.sample(&[("reason", reason)], count);
    }
}
