//! The log lines that tell an operator about the member's peers and leader.
//!
//! A change is logged at the level INFO. Restarts and elections are normal, so a missing peer or
//! leader becomes a warning only after a grace period. Each warning is logged once, and is followed
//! by a line when the problem ends.

use crate::health::status::{MemberStatus, Role, Status};
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{NodeId, bug};
use std::collections::BTreeMap;

/// The time after which a lost peer or leader is a problem, in milliseconds.
const GRACE_MS: u64 = 10_000;
/// The grace period for a peer or leader that this process has never had, in milliseconds. The
/// members of a cluster do not all start at once.
const STARTUP_GRACE_MS: u64 = 30_000;
/// The time after which a relayed route is logged, in milliseconds. Such routes exist briefly while
/// the direct links to a starting or stopping peer change one by one.
const RELAY_DELAY_MS: u64 = 1_000;
const MILLIS_PER_SECOND: u64 = 1_000;

/// What has been logged about each peer and about the leader.
#[derive(Default)]
pub(crate) struct HealthLog {
    peers: BTreeMap<u64, PeerLog>,
    leader: Option<u64>,
    leader_outage: Outage,
}

#[derive(Default)]
struct PeerLog {
    route: RouteKind,
    /// The time at which `route` last changed.
    changed_at: u64,
    logged_route: RouteKind,
    outage: Outage,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum RouteKind {
    #[default]
    None,
    Direct,
    Relayed,
    /// The connected process is another incarnation than the member in the configuration.
    OtherIncarnation,
}

/// Tracks the absence of a peer or a leader. All times are in milliseconds.
#[derive(Default)]
struct Outage {
    since: Option<u64>,
    was_ever_present: bool,
    has_warned: bool,
}

impl Outage {
    /// Records the absence. Returns its duration in seconds once, when the grace period ends.
    fn record(&mut self, now: u64) -> Option<u64> {
        let duration = now - *self.since.get_or_insert(now);
        let mut grace = if self.was_ever_present { GRACE_MS } else { STARTUP_GRACE_MS };
        bug!(OutageWarnsAtOnce => grace = 0);
        bug!(OutageWarnsLate => grace = STARTUP_GRACE_MS);

        let is_due = duration >= grace && !self.has_warned;
        self.has_warned |= is_due;
        is_due.then_some(duration / MILLIS_PER_SECOND)
    }

    /// Ends the absence. Returns its duration in seconds if it has caused a warning.
    fn end(&mut self, now: u64) -> Option<u64> {
        let ended = std::mem::replace(self, Self { was_ever_present: true, ..Self::default() });
        ended.since.filter(|_| ended.has_warned).map(|since| (now - since) / MILLIS_PER_SECOND)
    }
}

impl HealthLog {
    /// Logs the changes since the previous call. `wiped` lists the members that are connected in
    /// another incarnation, and `now` is the time since startup in milliseconds.
    pub(crate) fn observe(&mut self, status: &Status, wiped: &[u64], now: u64) {
        let node = status.node;
        for member in status.members.iter().filter(|member| member.node != node) {
            let route = match member.route() {
                route if !route.is_connected() => RouteKind::None,
                _ if wiped.contains(&member.node) => RouteKind::OtherIncarnation,
                route if route.is_direct() => RouteKind::Direct,
                _ => RouteKind::Relayed,
            };
            self.peers.entry(member.node).or_default().observe(node, member, route, now);
        }

        self.peers.retain(|id, peer| {
            let is_member = status.members.iter().any(|member| member.node == *id);
            if !is_member && peer.outage.has_warned {
                tracing::info!(node, "member {id} is no longer in the cluster");
            }
            is_member
        });

        self.observe_leader(status, now);
    }

    /// Logs a change of leader, and warns once if there is no leader after the grace period.
    fn observe_leader(&mut self, status: &Status, now: u64) {
        let node = status.node;
        let term = status.term;
        let previous = std::mem::replace(&mut self.leader, status.leader);

        if let Some(leader) = status.leader {
            if let Some(seconds) = self.leader_outage.end(now) {
                tracing::info!(
                    node,
                    term,
                    "member {leader} leads, after {seconds} s with no leader"
                );
            } else if previous != status.leader {
                tracing::info!(node, term, "member {leader} leads");
            }
            return;
        }

        if previous.is_some() {
            tracing::info!(node, "waiting for the election of a leader");
        }

        let Some(seconds) = self.leader_outage.record(now) else { return };
        probe::emit(|| Probe::MissingLeaderLogged);
        match status.role() {
            Role::Forming => tracing::warn!(
                node,
                "the cluster is not formed after {seconds} s; start every member of the topology \
                 with --bootstrap-if-empty, and see `holm status`"
            ),
            // Only a member that is admitted learns a term.
            Role::Waiting if term == 0 => tracing::warn!(
                node,
                "this member has empty storage and is in no cluster; add it (`holm members add`), \
                 readmit it (`holm members replace {node}`), or see `holm status` if no member has \
                 data"
            ),
            _ => tracing::warn!(
                node,
                "no leader for {seconds} s, so writes fail; a quorum of the voters must be running \
                 and connected (see `holm status`)"
            ),
        }
    }
}

impl PeerLog {
    /// Logs a change of the route from this member, `node`, to the peer `member`. Warns once if the
    /// peer is still missing after the grace period.
    fn observe(&mut self, node: u64, member: &MemberStatus, route: RouteKind, now: u64) {
        if route != self.route {
            if route == RouteKind::OtherIncarnation {
                // The peer has started, and needs another warning than an unreachable peer.
                self.outage.was_ever_present = true;
                self.outage.has_warned = false;
            }
            self.route = route;
            self.changed_at = now;
        }

        // Relayed routes exist briefly whenever a peer starts or stops.
        if route == RouteKind::Relayed && now - self.changed_at < RELAY_DELAY_MS {
            return;
        }

        let is_new = std::mem::replace(&mut self.logged_route, route) != route;
        let id = member.node;
        let error = member.last_error.as_deref().unwrap_or("it has not connected");
        match route {
            RouteKind::Direct | RouteKind::Relayed if is_new => {
                let relay = if route == RouteKind::Relayed {
                    format!(" {}", member.reached)
                } else {
                    "".into()
                };
                match self.outage.end(now) {
                    Some(seconds) => {
                        tracing::info!(node, "connected to member {id}{relay}, after {seconds} s");
                    }
                    None => tracing::info!(node, "connected to member {id}{relay}"),
                }
            }
            RouteKind::Direct | RouteKind::Relayed => {}
            RouteKind::None => {
                if is_new {
                    tracing::info!(node, "disconnected from member {id}: {error}");
                }
                if let Some(seconds) = self.outage.record(now) {
                    probe::emit(|| Probe::MissingPeerLogged(NodeId(id)));
                    tracing::warn!(
                        node,
                        "member {id} has been unreachable for {seconds} s: {error}; start it, or \
                         check its address and the network"
                    );
                }
            }
            RouteKind::OtherIncarnation => {
                if is_new {
                    tracing::info!(node, "member {id} has connected with new storage");
                }
                if self.outage.record(now).is_some() {
                    tracing::warn!(
                        node,
                        "member {id} has lost its storage, and does not vote; readmit it with \
                         `holm members replace {id}`, or without a quorum see `holm recover --help`"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, pipe};
    use std::sync::Mutex;

    /// One phase of a scenario: its length in seconds, the route to member 2, and the leader.
    type Phase = (u64, &'static str, Option<u64>);

    /// Returns the lines that member 1 logs during `phases`.
    fn log_of(role: Role, phases: &[Phase]) -> Vec<String> {
        let (mut reader, writer) = pipe().expect("a pipe");
        let format = tracing_subscriber::fmt().with_ansi(false).with_target(false).without_time();
        let guard = crate::capture_log(format.with_writer(Mutex::new(writer)).finish());
        let (mut log, mut now) = (HealthLog::default(), 0);
        for &(seconds, route, leader) in phases {
            let peer = MemberStatus { node: 2, reached: route.into(), ..MemberStatus::default() };
            let members = if route == "removed" { Vec::new() } else { vec![peer] };
            let status =
                Status { node: 1, role: role.name().into(), leader, members, ..Status::default() };
            for _ in 0..seconds * 10 {
                log.observe(&status, if route == "wiped" { &[2] } else { &[] }, now);
                now += 100;
            }
        }
        drop(guard);
        let mut text = String::new();
        reader.read_to_string(&mut text).expect("text");
        // Keep the level and the problem, without the hint and the fields.
        let head = |line: &str| line.split(" node=").next()?.split(';').next().map(String::from);
        text.lines().filter_map(|line| head(line.trim())).collect()
    }

    const DOWN: &str = "not connected";

    #[test]
    fn staggered_start_and_restart_do_not_warn() {
        let up = (5, "direct", Some(2));
        let phases = [(25, DOWN, None), (1, "via 3", None), up, (8, DOWN, None), up];
        let expected = [
            "INFO connected to member 2",
            "INFO member 2 leads",
            "INFO disconnected from member 2: it has not connected",
            "INFO waiting for the election of a leader",
            "INFO connected to member 2",
            "INFO member 2 leads",
        ];
        assert_eq!(log_of(Role::Follower, &phases), expected);
    }

    #[test]
    fn long_outage_warns_once_and_ends() {
        let phases = [(1, "inbound", Some(2)), (100, DOWN, None), (5, "via 3", Some(1))];
        let expected = [
            "WARN member 2 has been unreachable for 10 s: it has not connected",
            "WARN no leader for 10 s, so writes fail",
            "INFO member 1 leads, after 100 s with no leader",
            "INFO connected to member 2 via 3, after 101 s",
        ];
        assert_eq!(log_of(Role::Follower, &phases)[4..], expected);
    }

    #[test]
    fn wiped_member_gets_its_own_warning() {
        let phases = [(40, DOWN, Some(1)), (40, "wiped", Some(1)), (1, "removed", Some(1))];
        let expected = [
            "INFO member 1 leads",
            "WARN member 2 has been unreachable for 30 s: it has not connected",
            "INFO member 2 has connected with new storage",
            "WARN member 2 has lost its storage, and does not vote",
            "INFO member 2 is no longer in the cluster",
        ];
        assert_eq!(log_of(Role::Leader, &phases), expected);
    }

    #[test]
    fn unformed_member_warns_by_role() {
        for (role, warning) in [
            (Role::Forming, "WARN the cluster is not formed after 30 s"),
            (Role::Waiting, "WARN this member has empty storage and is in no cluster"),
        ] {
            assert_eq!(log_of(role, &[(100, "direct", None)])[1..], [warning]);
        }
    }
}
