//! Builds and publishes this member's status: its Raft state, its connection to each member, and
//! each member's replication progress.

use super::fault_tolerance::{SituationMonitor, witness_status};
use super::health_log::HealthLog;
use super::write_monitor::{WriteProblemLog, write_health};
use crate::cluster::member_info::{MemberInfo, epoch_of, public_epoch};
use crate::cluster::members::{IncarnationNumber, Member, Members, StorageKind};
use crate::cluster::problem::StateProblem;
use crate::cluster::topology;
use crate::config::security::Security;
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::driver::lifecycle::Startup;
use crate::driver::lifecycle::phases::Phase;
use crate::driver::log::Log;
use crate::driver::log::rollbacks::RollbackDetector;
use crate::driver::machine::Machine;
use crate::driver::peers::Peers;
use crate::driver::peers::overviews::Overviews;
use crate::driver::requests::Requests;
use crate::health::error_cause::{ErrorCause, MemberCause, describe_too_old};
use crate::health::report::MemberReport;
use crate::health::route::Route;
use crate::health::status::{DiskState, LinksStatus, MemberStatus, Role, Status};
use crate::messages::control::Overview;
use crate::messages::status::encode_report;
use crate::storage::alarm::Alarm;
use bytes::Bytes;
use holm_raft_core as raft;
use holm_raft_core::{MemberId, MemberRole, NodeId, bug};
use holm_transport::{PeerStatus, RefusalReason};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The connection state and replication progress of the other members at one moment.
struct PeerView {
    peers: Vec<PeerStatus>,
    overview: Option<Overview>,
}

impl PeerView {
    fn new(cx: &Context, overviews: &Overviews, raft_status: &raft::Status) -> Self {
        Self { peers: cx.transport.peers(), overview: overviews.current(cx, raft_status) }
    }

    fn peer(&self, node: NodeId) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    /// Returns the members that are connected in another incarnation than the configured one.
    /// Members that store their log in memory are left out: they are readmitted automatically.
    fn wiped_members(&self, cx: &Context) -> Vec<u64> {
        let configuration = cx.raft.configuration();
        let is_wiped = |connected: &MemberId| {
            configuration.member(connected.node).is_some_and(|member| {
                let is_on_disk = |info: MemberInfo| info.storage == StorageKind::Disk;
                member.id != *connected && MemberInfo::decode(&member.info).is_ok_and(is_on_disk)
            })
        };
        let connected = self.peers.iter().filter_map(|peer| peer.member);
        connected.filter(is_wiped).map(|member| member.node.0).collect()
    }

    /// Returns a member's match index and the number of entries by which it lags behind the leader,
    /// if known.
    fn progress(&self, node: NodeId) -> (Option<u64>, Option<u64>) {
        let overview = self.overview.as_ref();
        let progress =
            overview.and_then(|overview| Some((overview.last, *overview.matched.get(&node)?)));
        let Some((last, matched)) = progress else { return (None, None) };
        // A new leader starts with the match index 0, until the member responds.
        (Some(matched), (matched > 0).then(|| last.saturating_sub(matched)))
    }
}

/// Updates the member's report with the state of the Raft core and of the links.
#[derive(Default)]
pub(crate) struct Reporter {
    /// The report's status. The channel closes when the driver ends.
    status: watch::Sender<Status>,
    /// The uptime at which the status was last published.
    published_at_ms: u64,
    /// Wakes the callers that wait for a leader.
    leader_changed: Arc<Notify>,
    health_log: HealthLog,
    write_problem_log: WriteProblemLog,
    monitor: SituationMonitor,
    /// The last reported configuration.
    configuration: raft::Configuration,
    /// The decoded info of each member of `configuration`.
    member_infos: Vec<MemberInfo>,
}

/// The parts of the driver that contribute to the status.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) log: &'a Log,
    pub(crate) machine: &'a Machine,
    pub(crate) requests: &'a Requests,
    pub(crate) peers: &'a Peers,
    pub(crate) startup: &'a Startup,
}

impl Reporter {
    /// Returns the status channel and the notification of leader changes, which can report a stop
    /// after the driver is gone.
    pub(crate) fn channels(&self) -> (watch::Sender<Status>, Arc<Notify>) {
        (self.status.clone(), Arc::clone(&self.leader_changed))
    }

    /// Whether the leader has changed, or the cluster was formed, since the last published status.
    pub(crate) fn is_leader_stale(&self, cx: &Context) -> bool {
        let leader = cx.raft.leader().map(|leader| leader.node.0);
        let formed = cx.has_cluster();
        let published = self.status.borrow();
        published.leader != leader || published.formed != formed
    }

    /// Encodes the last published status as the response to a peer's status call.
    pub(crate) fn encode_for_peer(&self, cx: &Context, peer: NodeId) -> Bytes {
        let access = cx.system.access_summary();
        let mut report = MemberReport { access, ..cx.report.with_status(&self.status.borrow()) };

        // A handler's error may quote an event, and the witness is not trusted with data.
        if cx.raft.configuration().witness().is_some_and(|witness| witness.node == peer) {
            for delivery in &mut report.deliveries {
                delivery.last_error = None;
            }
        }

        encode_report(&report).into()
    }

    /// Publishes the member's current `Status` to the node's handles, and logs changes of leader
    /// and peers. `stop` is the reason for the stop if the member has stopped.
    pub(crate) fn publish(&mut self, cx: &Context, sources: Sources<'_>, stop: Option<&Stop>) {
        let Sources { log, machine, requests, peers, startup } = sources;
        let raft_status = cx.raft.status();
        let formed = cx.has_cluster();
        let role = role_name(cx, startup, stop);
        if role != self.status.borrow().role && formed {
            log_role(cx, self.status.borrow().role(), role, &raft_status);
        }

        let mut last = raft_status.last.index.0;
        bug!(LastIndexReportedAsNext => last += 1);
        let leader = raft_status.leader.map(|leader| leader.node.0);
        if leader.is_some() && self.status.borrow().leader != leader {
            cx.metrics.record_leader_change();
        }

        let view = PeerView::new(cx, &peers.overviews, &raft_status);
        self.decode_members(cx);
        let overview = view.overview.as_ref().filter(|_| stop.is_none());
        let situation = self.monitor.observe(cx, &view.peers, overview);
        cx.metrics.record_dropped(raft_status.dropped);

        let mut members = self.member_statuses(cx, &view);
        let causes = explain_refusals(cx, sources, &mut members);
        let status = Status {
            cluster: cx.config.cluster.clone(),
            node: cx.config.node,
            incarnation: IncarnationNumber(cx.me.incarnation.0),
            formed,
            role: role.into(),
            term: raft_status.term.0,
            leader,
            commit: raft_status.committed.0,
            applied: machine.applier.applied().0,
            last,
            members,
            links: link_statuses(cx),
            refused: refused_connections(cx, &log.rollbacks, peers.witness.refused_total()),
            secrets: secret_ids(cx),
            snapshot: machine.snapshots.index_on_disk(),
            log_bytes: log.writer.wal().bytes(),
            disk: log.writer.disk_status(),
            proposals: requests.proposals.total(),
            elections: raft_status.elections,
            messages_dropped: raft_status.dropped.total(),
            // The epoch identifies the cluster's history. Users see 0 until a restore or recovery.
            epoch: formed
                .then(|| format!("{:016x}", public_epoch(epoch_of(cx.raft.configuration())))),
            stopped: stop.map(ToString::to_string),
        };

        let writes = write_health(cx);

        // A stopping member loses its leadership and its peers on purpose.
        if stop.is_none() && !cx.is_stopping() {
            let now = cx.uptime_ms();
            self.health_log.observe(&status, &view.wiped_members(cx), now);
            self.write_problem_log.observe(status.node, status.disk, writes, now);
        }

        let can_apply = status.disk.state == DiskState::Ok
            && status.role() != Role::Diverged
            && !cx.problem.as_ref().is_some_and(StateProblem::blocks_requests);
        cx.system.outage.set(leader.is_none() || !can_apply);

        let witness = witness_status(cx, overview, situation.as_ref());
        self.send_status(cx, status, |report| {
            report.error_causes = Some(causes);
            report.writes = Some(writes);
            report.witness = witness;
            report.situation = situation;
        });
        self.published_at_ms = cx.uptime_ms();
    }

    /// Returns the time since the status was last published.
    pub(crate) fn age_ms(&self, cx: &Context) -> u64 {
        cx.uptime_ms() - self.published_at_ms
    }

    /// Publishes the status, and wakes the tasks that wait for a change. The report gets its
    /// `update` under the same lock, so that the causes match the errors.
    fn send_status(&self, cx: &Context, status: Status, update: impl FnOnce(&mut MemberReport)) {
        // A member may be elected again between two statuses, so a leader's term counts too.
        let leadership = |status: &Status| {
            (
                status.leader.map(|leader| (leader, status.term)),
                status.formed,
                status.stopped.is_some(),
            )
        };

        let mut has_new_leader = false;
        let has_changed = self.status.send_if_modified(|published| {
            has_new_leader = leadership(published) != leadership(&status);
            let changed = *published != status;
            debug_assert!(published.snapshot <= status.snapshot, "the snapshot index fell");
            *published = status;
            update(&mut cx.report.write());
            changed
        });

        if has_changed {
            cx.system.status_changed.notify_waiters();
        }
        if has_new_leader {
            self.leader_changed.notify_waiters();
        }
    }

    /// Decodes the members' info again if the configuration has changed.
    fn decode_members(&mut self, cx: &Context) {
        let configuration = cx.raft.configuration();
        if self.configuration != *configuration {
            self.monitor.on_new_configuration(cx);
            cx.report.write().incarnations = incarnations(cx);
            let roles =
                configuration.members().map(|(member, role)| (member.id.node.0, (*role).into()));
            cx.report.write().roles = roles.collect();

            let infos = configuration.members().map(|(member, _)| MemberInfo::decode(&member.info));
            self.configuration = configuration.clone();
            self.member_infos = infos.map(Result::unwrap_or_default).collect();
        }
    }

    /// Builds the member list that `Node::members` returns, with each member's role, connection
    /// state and replication progress.
    pub(crate) fn members(&mut self, cx: &Context, overviews: &Overviews) -> Members {
        let raft_status = cx.raft.status();
        let (index, current) = cx.newest_configuration();
        let view = PeerView::new(cx, overviews, &raft_status);
        self.decode_members(cx);

        let member = |((member, role), info): (&(raft::Member, MemberRole), MemberInfo)| {
            let MemberId { node, incarnation } = member.id;
            // `trails` is the member's lag in entries. `reached` describes the connection to the
            // member, and `peer.held` is the time since that connection state last changed.
            let (matched, trails) = view.progress(node);
            let (reached, reached_for_ms) = match view.peer(node) {
                _ if member.id == cx.me => (Route::Local.encode(), cx.uptime_ms()),
                // The connected process is another incarnation of the node: its disk was wiped or
                // replaced.
                Some(peer) if peer.member.is_some_and(|connected| connected != member.id) => {
                    (Route::OtherIncarnation.encode(), millis(peer.held))
                }
                Some(peer) => (Route::from(peer.reached).encode(), millis(peer.held)),
                None => (Route::None.encode(), 0),
            };

            Member {
                node: node.0,
                incarnation: IncarnationNumber(incarnation.0),
                standing: (*role).into(),
                island: info.island,
                address: info.address,
                relay: info.relay,
                weight: info.kind.encode(),
                storage: info.storage,
                key: info.key,
                matched,
                trails,
                reached,
                reached_for_ms,
            }
        };

        Members {
            index: index.0,
            leader: raft_status.leader.map(|leader| leader.node.0),
            members: current.members().zip(self.member_infos.clone()).map(member).collect(),
        }
    }

    /// Builds the member entries of the status from the replicated configuration, or from the
    /// topology until a configuration exists. Also records the peers' round-trip times in the
    /// metrics.
    fn member_statuses(&self, cx: &Context, view: &PeerView) -> Vec<MemberStatus> {
        for peer in &view.peers {
            if let Some(round_trip) = peer.round_trip {
                cx.metrics.record_round_trip(peer.node.0, round_trip);
            }
        }

        if self.configuration.is_empty() {
            let status = |member: &topology::Member| {
                self.member_status(cx, NodeId(member.id), &member.into(), view)
            };
            return cx.config.topology.members.iter().map(status).collect();
        }

        let status = |((member, _), info): (&(raft::Member, MemberRole), &MemberInfo)| {
            self.member_status(cx, member.id.node, info, view)
        };
        self.configuration.members().zip(&self.member_infos).map(status).collect()
    }

    /// Builds the status of one member from its configured properties, its replication progress,
    /// and the transport's statistics.
    fn member_status(
        &self,
        cx: &Context,
        node: NodeId,
        info: &MemberInfo,
        view: &PeerView,
    ) -> MemberStatus {
        // `trails` is the member's lag in entries, `reached` describes the connection to the
        // member, and `owns_ppm` is its share of the keys in parts per million.
        let (matched, trails) = view.progress(node);
        let owns_ppm = cx.report.read().placement.share_ppm(node.0);
        let status = MemberStatus {
            node: node.0,
            island: info.island.clone(),
            address: info.address.clone(),
            owns_ppm,
            matched,
            trails,
            reached: if node == cx.me.node { Route::Local } else { Route::None }.encode(),
            last_error: if node == cx.me.node { describe_own_problem(cx) } else { None },
            ..MemberStatus::default()
        };

        let Some(peer) = view.peer(node) else { return status };
        let to_micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let lost = peer.lost.iter().map(|(reason, count)| (reason.name().to_owned(), *count));
        MemberStatus {
            reached: Route::from(peer.reached).encode(),
            round_trip_us: peer.round_trip.map(to_micros),
            sent_bytes: peer.sent.bytes,
            received_bytes: peer.received.bytes,
            lost: lost.collect(),
            last_error: peer.last_error.clone(),
            ..status
        }
    }
}

/// Returns the role that the status shows.
fn role_name(cx: &Context, startup: &Startup, stop: Option<&Stop>) -> &'static str {
    match startup.lifecycle.phase() {
        _ if stop.is_some() => Role::Stopped.name(),
        _ if cx.raft.has_diverged() => Role::Diverged.name(),
        _ if cx.raft.is_repairing() => Role::Repairing.name(),
        Phase::Listening | Phase::Forming | Phase::Installing => Role::Forming.name(),
        Phase::Unmarked | Phase::Joining => Role::Waiting.name(),
        Phase::AwaitingVersion | Phase::Serving => cx.raft.status_summary().role,
    }
}

/// Sets the last error of each member that this member refuses, and returns the causes. A refusal
/// tells an operator more than the connection error that it replaces.
fn explain_refusals(
    cx: &Context,
    sources: Sources<'_>,
    members: &mut [MemberStatus],
) -> Vec<MemberCause> {
    let mut causes = Vec::new();
    for member in members {
        if let Some((cause, message)) = find_refusal(cx, sources, NodeId(member.node)) {
            member.last_error = Some(message);
            causes.push(MemberCause { node: member.node, cause });
        }
    }
    causes
}

/// Returns the most serious reason to refuse `node`, and its description.
fn find_refusal(cx: &Context, sources: Sources<'_>, node: NodeId) -> Option<(ErrorCause, String)> {
    if let Some(member) = cx.raft.configuration().member(node)
        && let Some(message) = sources.log.rollbacks.rollback_of(member.id)
    {
        return Some((ErrorCause::RolledBack, message.clone()));
    }

    // These also apply before the cluster is formed.
    if cx.capabilities.is_too_old(node) {
        bug!(OutdatedMemberUnreported => return None);
        return Some((ErrorCause::Outdated, format!("it {}", describe_too_old())));
    }
    if let Some(message) = cx.capabilities.describe_mismatch(node) {
        return Some((ErrorCause::OtherStateMachine, message));
    }
    if let Some(message) = cx.transport.clone_error(node) {
        return Some((ErrorCause::RunsTwice, message));
    }

    match cx.transport.recent_refusal(node)? {
        (RefusalReason::Secret, message) => Some((ErrorCause::OtherSecret, message)),
        (_, message) => Some((ErrorCause::Handshake, message)),
    }
}

fn describe_own_problem(cx: &Context) -> Option<String> {
    cx.report.read().state.as_ref()?.state_problem.as_ref().map(ToString::to_string)
}

fn incarnations(cx: &Context) -> BTreeMap<u64, IncarnationNumber> {
    let ids = cx.raft.configuration().members().map(|(member, _)| member.id);
    ids.map(|id| (id.node.0, IncarnationNumber(id.incarnation.0))).collect()
}

/// Returns the link matrix: for each known member, the members to which it has a direct link.
fn link_statuses(cx: &Context) -> Vec<LinksStatus> {
    let rows = cx.transport.link_matrix().into_iter();
    let row = |row: holm_transport::Neighbours| LinksStatus {
        node: row.node.0,
        links: row.links.into_iter().map(|node| node.0).collect(),
    };
    rows.map(row).collect()
}

/// Returns the ids of the cluster secrets, in key ring order.
fn secret_ids(cx: &Context) -> Vec<String> {
    match &cx.config.security {
        Security::Insecure => Vec::new(),
        Security::Sealed { ring, .. } => ring.ids().map(|id| id.to_string()).collect(),
    }
}

/// Returns the number of refused connections by reason. Further reasons are added: `older_copy`
/// counts peers whose disk was rolled back, `runs_twice` refusals of a second process that runs as
/// the same member, and `witness` the messages that a witness may not send.
fn refused_connections(
    cx: &Context,
    rollbacks: &RollbackDetector,
    witness_refusals: u64,
) -> BTreeMap<String, u64> {
    let refused = cx.transport.refusal_counts().into_iter();
    let refused = refused.map(|(reason, count)| (reason.name(), count));
    let duplicates = cx.transport.clone_counts().into_values().sum();
    let others = [
        ("older_copy", rollbacks.total()),
        ("runs_twice", duplicates),
        ("witness", witness_refusals),
    ];
    let others = others.into_iter().filter(|(_, count)| *count > 0);
    refused.chain(others).map(|(reason, count)| (reason.to_owned(), count)).collect()
}

/// Logs this member's new role. Only a repair and a divergence concern the operator.
fn log_role(cx: &Context, previous: Role, role: &str, raft_status: &holm_raft_core::Status) {
    let node = cx.config.node;
    tracing::debug!(node, "{raft_status}");
    if role == Role::Repairing.name() {
        tracing::info!(node, "waiting for a leader to resend the entries lost to corruption");
    } else if previous == Role::Repairing && role != Role::Stopped.name() {
        tracing::info!(node, "the log is repaired");
    }

    if role == Role::Diverged.name() {
        let evidence = "its log contradicts that of a leader, which a member on an older copy of \
                        its disk helped to elect";
        let description = Alarm::Diverged.describe(node, Some(evidence.into()));
        tracing::error!(node, committed = raft_status.committed.0, "{description}");
    }
}
