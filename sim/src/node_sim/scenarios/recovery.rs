//! The recovery phase after the faults. Within bounded simulated time, the members of a connected
//! quorum must commit again and catch up, and each member must correctly report its route to every
//! other member.

use crate::checkers::describe;
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::reachability::{Reachability, Route};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{has_violation, now, report, trace_note};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::truth::Truth;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The documented time after which a link without traffic is pinged, so that its cut shows.
const UNUSED_LINK_SILENCE: Duration = Duration::from_secs(30);

const LIVENESS: &str = "liveness";
const ROUTES_CORRECT: &str = "status shows actual routes";

impl Nemesis {
    /// Ends all faults and checks that the cluster recovers: first without the links that the
    /// plan's `stay-cut` actions leave cut, then with all links healed.
    ///
    /// Each step may take the plan's `recovery_timeout`. That timeout must cover at least
    /// 2 s to detect a silent link, 2 s to redial the link, 5 s for the link's routing record to
    /// expire, and an election.
    pub(crate) async fn check_recovery(&self) {
        self.heal_links();
        self.wait_for_members().await;
        self.wait_for_redundancy().await;

        // Unlike all later work, the formation needs every founder.
        if self.plan.settings.faults_during_formation {
            self.check_liveness().await;
        }

        let cut_links = self.cut_remaining_links();
        if !cut_links.is_empty() {
            if !Excuse::NoRecentDatabase.applies_if(self.is_database_cut_off()) {
                self.check_liveness().await;
            }
            self.check_routes_within(UNUSED_LINK_SILENCE + self.recovery_timeout()).await;
            for (one, other) in cut_links {
                self.net.heal_link(one, other);
            }
        }

        self.check_liveness().await;
        self.check_routes().await;
    }

    /// Whether the links keep a member that has lost its database from the source of a copy.
    fn is_database_cut_off(&self) -> bool {
        let graph = self.reachability();
        configured(&self.members).any(|member| {
            self.lacks_source(member, |source| {
                graph.contains(source) && graph.route(member.node, source) != Route::None
            })
        })
    }

    pub(crate) fn recovery_timeout(&self) -> Duration {
        Duration::from_micros(self.plan.settings.recovery_timeout)
    }

    /// Waits until all members that lost their disks are readmitted and all membership changes have
    /// finished.
    pub(crate) async fn wait_for_members(&self) {
        let timeout = self.recovery_timeout();
        if !wait_until(timeout, POLL_INTERVAL, || self.is_membership_healthy()).await {
            let members = configurations::latest_committed().describe_members();
            report!(
                LIVENESS,
                "{timeout:?} after the faults, the membership is incomplete: {members}"
            );
        }
    }

    /// Waits until each member of `quorum` serves a linearizable read, or reports a violation.
    pub(super) async fn check_reads(&self, quorum: &BTreeSet<u64>) {
        let timeout = self.recovery_timeout();
        let deadline = Instant::now() + timeout;

        for member in self.members.iter().filter(|member| quorum.contains(&member.node)) {
            // The witness has no data, so it need not serve a read.
            let mut served = is_witness(member.node);
            while !has_violation() && !served {
                // A removal with an unknown outcome may still be committed.
                served = serves_read(member).await
                    || configurations::latest_committed().member(member.node).is_none();
                if Instant::now() > deadline {
                    return report!(
                        LIVENESS,
                        "member {} serves no read {timeout:?} after the faults, although {} are \
                         connected",
                        member.node,
                        describe::members(quorum)
                    );
                }
                sleep(if served { Duration::ZERO } else { POLL_INTERVAL }).await;
            }
        }
    }

    /// Waits until each member of the connected quorum serves a linearizable read and has applied
    /// all committed entries. Reports a liveness violation on timeout.
    pub(super) async fn check_liveness(&self) {
        let quorum = self.quorum().expect("the remaining links connect a quorum");
        let timeout = self.recovery_timeout();
        let start_micros = now();
        let deadline = Instant::now() + timeout;
        self.check_reads(&quorum).await;

        // A distant member trails the leader for as long as clients write, so the target stops
        // moving shortly before the deadline.
        let mut target = None;
        while !has_violation() {
            if Instant::now() + timeout / 10 < deadline {
                target = None;
            }
            let Some(laggard) = self.find_laggard(&quorum, &mut target) else { break };
            if Instant::now() > deadline {
                return report!(LIVENESS, "{laggard} {timeout:?} after the faults");
            }
            sleep(POLL_INTERVAL).await;
        }

        trace_note(|| format!("all of {quorum:?} work after {} us", now() - start_micros));
    }

    /// Describes a member of `quorum` that is down or has not applied `target`, if there is one. A
    /// missing `target` is set to the highest commit index.
    fn find_laggard(&self, quorum: &BTreeSet<u64>, target: &mut Option<u64>) -> Option<String> {
        let connected = configured(&self.members).filter(|member| quorum.contains(&member.node));
        let statuses: Vec<_> = connected.map(|member| (member.node, member.status())).collect();
        let max_commit =
            statuses.iter().flat_map(|(_, status)| status).map(|status| status.commit).max()?;
        let max_commit = *target.get_or_insert(max_commit);

        statuses.iter().find_map(|(node, status)| match status {
            None => Some(format!("member {node} is not running")),
            Some(status) if status.applied < max_commit => Some(format!(
                "member {node} has applied {} of {max_commit} entries",
                status.applied
            )),
            Some(_) => None,
        })
    }

    /// Waits until every member's status shows the correct route to every other member.
    pub(super) async fn check_routes(&self) {
        self.check_routes_within(self.recovery_timeout()).await;
    }

    async fn check_routes_within(&self, timeout: Duration) {
        let mismatch = || {
            let reachability = self.known_reachability();
            let mut members =
                self.members.iter().filter(|member| reachability.contains(member.node));
            members.find_map(|member| self.find_wrong_route(member, &reachability))
        };

        let start_micros = now();
        wait_until(timeout, POLL_INTERVAL, || mismatch().is_none()).await;
        if let Some(mismatch) = mismatch() {
            report!(ROUTES_CORRECT, "{mismatch}, {timeout:?} after the faults");
        }
        trace_note(|| {
            format!("all report their routes correctly after {} us", now() - start_micros)
        });
    }

    /// Builds the graph of the open links that one end must dial, or has dialled. A member can't
    /// dial those that joined after it lost contact with the leader.
    fn known_reachability(&self) -> Reachability {
        let topology = self.plan.layout();
        let configuration = configurations::latest_committed();
        let dials = |from, to| {
            self.net.has_dialled(from, to)
                || (topology.may_dial(from, to) && configurations::is_in_log(from, to))
        };
        self.reachability_with(dials, |node| configuration.member(node).is_some())
    }

    /// Describes the first route in a member's status that differs from the expected route, if
    /// there is one.
    fn find_wrong_route(&self, member: &Member, reachability: &Reachability) -> Option<String> {
        let member_id = member.node;
        let Some(status) = member.status() else {
            return Some(format!("member {member_id} is down"));
        };

        let truth = Truth::new(&self.plan, &self.net, &self.members, &|| None);
        let mut peers = status.members.iter().filter(|peer| reachability.contains(peer.node));
        peers.find_map(|peer| {
            let fact = truth.compare_route(member_id, peer, Some(reachability)).err()?;
            let (reported, other) = (&peer.reached, peer.node);
            Some(format!("member {member_id} reports `{reported}` for member {other}, but {fact}"))
        })
    }
}

/// Returns whether a member is running and serves a linearizable read within half of its request
/// timeout.
async fn serves_read(member: &Member) -> bool {
    let Some(node) = member.any_node() else { return false };
    let limit = member.request_timeout() / 2;
    with_node!(node, node => node.with_request_timeout(limit).read(|_| ()).await).is_ok()
}
