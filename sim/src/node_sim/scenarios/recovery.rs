//! The recovery phase after the faults. Within bounded simulated time, the members of a connected
//! quorum must commit again and catch up, and each member must correctly report its route to every
//! other member.
//!
//! [`Reachability`] is an oracle that is independent of the routing code under test. From the open
//! links, it computes the route that each member should use to each other member, and which members
//! form a connected quorum.

use crate::checkers::describe;
use crate::node_sim::checkers::witness::is_witness;
use crate::node_sim::context::configurations;
use crate::node_sim::context::findings::{has_violation, now, report_violation, trace_note};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::process::DURABLE;
use holm_runtime::topology::Topology;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const LIVENESS: &str = "liveness";
const ROUTES_CORRECT: &str = "status shows actual routes";
const NO_DUPLICATE_PROCESS: &str = "no member runs twice";

impl Nemesis {
    /// Ends all faults and checks that the cluster recovers: first without the links that the
    /// plan's `stay-cut` actions leave cut, then with all links healed.
    ///
    /// Each step may take the plan's recovery timeout, `patience`. That timeout must cover at least
    /// 2 s to detect a silent link, 2 s to redial the link, 5 s for the link's routing record to
    /// expire, and an election.
    pub(crate) async fn check_recovery(&self) {
        self.heal_links();
        self.wait_for_members().await;
        self.wait_for_redundancy().await;
        let cut_links = self.cut_remaining_links();
        if !cut_links.is_empty() {
            self.check_liveness().await;
            self.check_routes().await;
            for (one, other) in cut_links {
                self.net.heal(one, other);
                self.net.heal(other, one);
            }
        }
        self.check_liveness().await;
        self.check_routes().await;
        self.check_refusals();
    }

    /// Checks that no member refused a peer for running on an older copy of its disk, or for
    /// running in two processes at once. Restarts, delayed frames and duplicated frames must not
    /// trigger those refusals.
    fn check_refusals(&self) {
        for member in self.members.iter() {
            let refused = member.status().map(|status| status.refused).unwrap_or_default();
            for (reason, checker) in [("older_copy", DURABLE), ("runs_twice", NO_DUPLICATE_PROCESS)]
            {
                if refused.contains_key(reason) {
                    report_violation(
                        checker,
                        format!("member {} refused another: {reason}", member.node),
                    );
                }
            }
        }
    }

    /// Builds the reachability graph of the current members over the links that are open. The graph
    /// needs no public keys, so `|_| None` omits them.
    fn reachability(&self) -> Reachability {
        let links = self.plan.linked_pairs().into_iter();
        let open = links.filter(|(one, other)| self.net.is_open(*one, *other));
        let configuration = configurations::latest_committed();
        Reachability::new(&self.plan.layout(), open, |node| configuration.member(node).is_some())
    }

    /// Returns the connected members, if they form a quorum.
    pub(crate) fn quorum(&self) -> Option<BTreeSet<u64>> {
        self.reachability().quorum(&configurations::latest_committed().voters())
    }

    pub(crate) fn recovery_timeout(&self) -> Duration {
        Duration::from_micros(self.plan.settings.patience)
    }

    /// Waits until all members that lost their disks are readmitted and all membership changes have
    /// finished.
    async fn wait_for_members(&self) {
        let timeout = self.recovery_timeout();
        let deadline = Instant::now() + timeout;
        while !has_violation() && !self.is_membership_healthy() {
            if Instant::now() > deadline {
                let members = configurations::latest_committed().describe_members();
                let message = format!(
                    "{timeout:?} after the faults, the membership is incomplete: {members}"
                );
                return report_violation(LIVENESS, message);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until each member of the connected quorum serves a linearizable read and has applied
    /// all committed entries. Reports a liveness violation on timeout.
    async fn check_liveness(&self) {
        let quorum = self.quorum().expect("the remaining links connect a quorum");
        let timeout = self.recovery_timeout();
        let (start_micros, deadline) = (now(), Instant::now() + timeout);
        for member in self.members.iter().filter(|member| quorum.contains(&member.node)) {
            let mut served = is_witness(member.node);
            while !has_violation() && !served {
                served = serves_read(member).await;
                if Instant::now() > deadline {
                    let message = format!(
                        "member {} serves no read {timeout:?} after the faults, although {} are \
                         connected",
                        member.node,
                        describe::members(&quorum)
                    );
                    return report_violation(LIVENESS, message);
                }
                sleep(if served { Duration::ZERO } else { POLL_INTERVAL }).await;
            }
        }
        // A distant member trails the leader for as long as clients write, so the target stops
        // moving shortly before the deadline.
        let mut target = None;
        while !has_violation() {
            target.take_if(|_| Instant::now() + timeout / 10 < deadline);
            let Some(laggard) = self.find_laggard(&quorum, &mut target) else { break };
            if Instant::now() > deadline {
                return report_violation(
                    LIVENESS,
                    format!("{laggard} {timeout:?} after the faults"),
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        trace_note(|| format!("all of {quorum:?} work after {} us", now() - start_micros));
    }

    /// Describes a member of `quorum` that is down or has not applied `target`, if there is one. A
    /// missing `target` is set to the highest commit index.
    fn find_laggard(&self, quorum: &BTreeSet<u64>, target: &mut Option<u64>) -> Option<String> {
        let connected = self.members.iter().filter(|member| quorum.contains(&member.node));
        let statuses: Vec<_> = connected.map(|member| (member.node, member.status())).collect();
        let max_commit = statuses.iter().flat_map(|(_, status)| status).map(|s| s.commit).max()?;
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
    async fn check_routes(&self) {
        let reachability = self.reachability();
        let timeout = self.recovery_timeout();
        let (start_micros, deadline) = (now(), Instant::now() + timeout);
        while !has_violation() {
            let members = self.members.iter().filter(|member| reachability.contains(member.node));
            let mismatch =
                { members }.find_map(|member| self.find_wrong_route(member, &reachability));
            let Some(mismatch) = mismatch else { break };
            if Instant::now() > deadline {
                return report_violation(
                    ROUTES_CORRECT,
                    format!("{mismatch}, {timeout:?} after the faults"),
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        trace_note(|| {
            format!("all report their routes correctly after {} us", now() - start_micros)
        });
    }

    /// Describes the first route in a member's status that differs from the expected route, if
    /// there is one.
    fn find_wrong_route(&self, member: &Member, reachability: &Reachability) -> Option<String> {
        let member_id = member.node;
        let Some(status) = member.status() else {
            return Some(format!("member {member_id} is down"));
        };
        let others = self.members.iter().map(|other| other.node);
        let others = others.filter(|other| *other != member_id && reachability.contains(*other));
        others.into_iter().find_map(|other| {
            let peer = status.members.iter().find(|peer| peer.node == other);
            // `reached` is the reported route, as text.
            let reported = peer.map_or("nothing", |peer| &*peer.reached);
            let route = reachability.route(member_id, other);
            let is_correct = match &route {
                // A direct link is reported as "direct" by the dialler, and as "inbound" by the
                // other end.
                Route::Direct if reported == "direct" => self.net.has_dialled(member_id, other),
                Route::Direct => reported == "inbound" && self.net.has_dialled(other, member_id),
                Route::Via(first_hops) => {
                    first_hops.iter().any(|next| reported == format!("via {next}"))
                }
                // A member that stays isolated never learns of members that join later.
                Route::None => peer.is_none() || reported == "not connected",
            };
            (!is_correct).then(|| {
                let route = match route {
                    Route::Direct => "a direct link".to_owned(),
                    Route::Via(hops) => format!("a route via {}", describe::alternatives(hops)),
                    Route::None => "no route".to_owned(),
                };
                format!(
                    "member {member_id} reports `{reported}` for member {other}, instead of {route}"
                )
            })
        })
    }
}

/// Returns whether a member is running and serves a linearizable read within half of its request
/// timeout.
pub(crate) async fn serves_read(member: &Member) -> bool {
    let Some(node) = member.any_node() else { return false };
    with_node!(node, node => node.read_within(member.request_timeout() / 2, |_| ()).await).is_ok()
}

/// The graph of open links between members, and the set of members that relay.
pub(crate) struct Reachability {
    links: BTreeMap<u64, BTreeSet<u64>>,
    relays: BTreeSet<u64>,
}

/// The route by which a member should reach another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    /// Through any of these neighbours, each of which starts a shortest path.
    Via(BTreeSet<u64>),
    None,
}

impl Reachability {
    /// Builds the graph from the open `links`, keeping only the members for which `is_member` is
    /// true.
    pub(crate) fn new(
        topology: &Topology,
        links: impl Iterator<Item = (u64, u64)>,
        is_member: impl Fn(u64) -> bool,
    ) -> Self {
        let members = || topology.members.iter().filter(|member| is_member(member.id));
        let links = links.filter(|(one, other)| is_member(*one) && is_member(*other));
        let empty = members().map(|member| (member.id, BTreeSet::new()));
        let mut adjacency: BTreeMap<u64, BTreeSet<u64>> = empty.collect();
        for (one, other) in links {
            adjacency.entry(one).or_default().insert(other);
            adjacency.entry(other).or_default().insert(one);
        }
        let relays = members().filter(|member| member.relay).map(|member| member.id);
        Self { links: adjacency, relays: relays.collect() }
    }

    /// Returns whether a member is part of the graph.
    pub(crate) fn contains(&self, node: u64) -> bool {
        self.links.contains_key(&node)
    }

    /// Returns the route that `from` should use to reach `to`: a direct link, the first hops of all
    /// shortest relay paths, or none.
    pub(crate) fn route(&self, from: u64, to: u64) -> Route {
        if self.links[&from].contains(&to) {
            return Route::Direct;
        }
        let neighbours = self.links[&from].iter().copied();
        let distances = neighbours.filter_map(|next| Some((self.distance(next, to, from)?, next)));
        let distances: Vec<(usize, u64)> = distances.collect();
        let Some((min_hops, _)) = distances.iter().min() else { return Route::None };
        Route::Via(
            distances.iter().filter(|(hops, _)| hops == min_hops).map(|(_, next)| *next).collect(),
        )
    }

    /// Returns the number of hops from `from` to `to` on the shortest path that passes only through
    /// relays and avoids `excluded`.
    fn distance(&self, from: u64, to: u64, excluded: u64) -> Option<usize> {
        let mut seen = BTreeSet::from([from, excluded]);
        let mut queue = VecDeque::from([(from, 0)]);
        while let Some((node, hops)) = queue.pop_front() {
            if node == to {
                return Some(hops);
            }
            if self.relays.contains(&node) {
                let next = self.links[&node].iter().copied().filter(|next| seen.insert(*next));
                queue.extend(next.map(|next| (next, hops + 1)));
            }
        }
        None
    }

    /// Returns the largest set of mutually reachable members, if the set contains a majority of
    /// `voters` and no member outside the set can reach a member inside it. The second condition is
    /// needed because such an outsider could become the leader of the members that it reaches,
    /// leaving the others without a leader.
    pub(crate) fn quorum(&self, voters: &[u64]) -> Option<BTreeSet<u64>> {
        let members: Vec<u64> = self.links.keys().copied().collect();
        let reaches = |one: u64, other: u64| one == other || self.route(one, other) != Route::None;
        // Grow a set greedily from each member.
        let sets = members.iter().map(|start| {
            let mut set: BTreeSet<u64> = BTreeSet::from([*start]);
            for next in &members {
                if set.iter().all(|other| reaches(*next, *other)) {
                    set.insert(*next);
                }
            }
            set
        });
        let largest = sets.max_by_key(BTreeSet::len)?;
        let is_disconnected = |one: &u64| largest.iter().all(|other| !reaches(*one, *other));
        let are_outsiders_disconnected =
            members.iter().filter(|node| !largest.contains(node)).all(is_disconnected);
        let voter_count = largest.iter().filter(|node| voters.contains(node)).count();
        (are_outsiders_disconnected && voter_count > voters.len() / 2).then_some(largest)
    }
}
