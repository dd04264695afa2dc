//! The rules for what a member reports about the others.

use super::{Truth, Verdict, each_field, equal, is_running, reaches, require, unless};
use crate::checkers::describe;
use crate::node_sim::checkers::reachability::{Reachability, Route};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::event_count;
use crate::node_sim::context::{activity, cluster, configurations};
use crate::node_sim::schedule::address;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::has_fault;
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::health::report::MemberReport;
use holm_runtime::health::status::MemberStatus;
use holm_runtime::{DiskState, Loss, Role, Status, WitnessState};
use std::collections::BTreeSet;

/// The documented limits of the adaptive timeouts, in milliseconds.
const ATTEMPT_TIMEOUT_MS_MIN: u64 = 500;
const ALL_KEYS_PPM: u32 = 1_000_000;

impl Truth<'_> {
    pub(super) fn compare_peers(
        &self,
        report: &MemberReport,
        routes: &Option<Reachability>,
    ) -> Verdict {
        let status = &report.status;
        let log = configurations::in_log(status.node);
        if log.member(status.node).is_some() {
            let listed: BTreeSet<_> = status.members.iter().map(|peer| peer.node).collect();
            equal(listed, log.members.iter().map(|peer| peer.node).collect())?;
        }

        let owned: u32 = status.members.iter().map(|peer| peer.owns_ppm).sum();
        unless(self.is_calm() && owned.abs_diff(ALL_KEYS_PPM) > 10, "each key has one owner")?;

        status.members.iter().try_for_each(|peer| {
            let verdict = self.compare_peer(status, peer, routes);
            verdict.map_err(|difference| format!("{difference}, for member {}", peer.node))
        })
    }

    fn compare_peer(
        &self,
        status: &Status,
        peer: &MemberStatus,
        routes: &Option<Reachability>,
    ) -> Verdict {
        let (id, other) = (status.node, peer.node);
        let place = self.plan.places[usize::try_from(other - 1).expect("small value")];
        let is_connected = other != id && peer.route().is_connected();

        // Only a leader that hears the peer knows its progress at once.
        let is_heard = status.role() == Role::Leader && is_connected && self.is_calm();
        let durable = cluster::state(other).map(|core| core.durable).filter(|_| is_heard);

        each_field(peer, &[], |field| {
            Some(match field {
                "node" => Ok(()),
                "island" => equal(&peer.island, &format!("island {}", place.island.island())),
                "address" => equal(peer.address.clone(), place.listens.then(|| address(other))),
                "reached" => self.compare_route(id, peer, routes.as_ref()),
                "owns_ppm" => unless(is_witness(other) && peer.owns_ppm > 0, "it is the witness"),

                "matched" if is_heard => equal(peer.matched, durable),
                "matched" => {
                    let is_ahead = |index| index > 0 && !cluster::was_durable(other, index);
                    unless(peer.matched.is_some_and(is_ahead), "that entry was never on its disk")
                }
                "trails" => unless(is_heard && peer.trails != Some(0), "it has all entries"),

                "round_trip_us" => unless(is_connected && peer.round_trip_us.is_none(), "it pings"),
                "sent_bytes" | "received_bytes" => {
                    let bytes = peer.sent_bytes.min(peer.received_bytes);
                    unless(is_connected && bytes == 0, "it has exchanged frames")
                }
                "lost" => {
                    // A delayed frame may be too old for the replay window.
                    let injected = event_count("frames that a relay repeated")
                        + event_count("frames that a relay held back");
                    unless(peer.lost.get("repeated") > Some(&injected), "relays repeated fewer")
                }
                "last_error" => {
                    let has_failed = self.plan.layout().may_dial(id, other)
                        && routes.as_ref().is_some_and(|routes| !routes.contains(other));
                    unless(has_failed && peer.last_error.is_none(), "its dials fail")
                }
                _ => return None,
            })
        })
    }

    /// Compares the route that member `id` reports for a peer with the graph, if there is one.
    pub(crate) fn compare_route(
        &self,
        id: u64,
        peer: &MemberStatus,
        routes: Option<&Reachability>,
    ) -> Verdict {
        let (other, reported) = (peer.node, &*peer.reached);
        let route = match routes {
            _ if other == id => return equal(reported, "self"),
            Some(routes) if routes.contains(other) => routes.route(id, other),
            _ if self.member(other).host.fault().is_some() => Route::None,
            _ => return Ok(()),
        };

        match route {
            Route::Direct if reported == "inbound" && self.net.has_dialled(other, id) => Ok(()),
            Route::Direct if reported == "direct" && self.net.has_dialled(id, other) => Ok(()),
            Route::Direct => Err("there is a direct link".to_owned()),
            Route::Via(hops) => {
                require(hops.iter().any(|hop| reported == format!("via {hop}")), || {
                    format!("the route is via {}", describe::alternatives(&hops))
                })
            }
            Route::None => equal(reported, "not connected"),
        }
    }

    /// Compares the links between members, as far as the member hears of them.
    pub(super) fn compare_links(&self, status: &Status, routes: &Option<Reachability>) -> Verdict {
        let Some(routes) = routes else { return Ok(()) };
        let is_heard = |node| node == status.node || (self.is_calm() && routes.contains(node));

        for reported in status.links.iter().filter(|reported| is_heard(reported.node)) {
            let from = reported.node;
            let members = || configured(self.members).map(|member| member.node);
            let actual = members().filter(|to| *to != from && routes.contains(*to));
            let actual = actual.filter(|to| routes.route(from, *to) == Route::Direct);
            let listed = members().filter(|to| reported.links.contains(to));
            equal((from, listed.collect::<Vec<_>>()), (from, actual.collect()))?;
        }
        Ok(())
    }

    pub(super) fn compare_timeouts(
        &self,
        report: &MemberReport,
        routes: &Option<Reachability>,
    ) -> Verdict {
        let (id, timeouts) = (report.status.node, &report.timeouts);
        let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).expect("short");
        let base = timeouts.base_election_timeout_ms;
        let intervals = activity::intervals(id);

        each_field(timeouts, &[], |field| {
            Some(match field {
                "adaptive" => equal(timeouts.adaptive, true),
                "priority" => unless(
                    !is_witness(id) && timeouts.priority != self.plan.priority(id),
                    "it has another",
                ),
                "base_election_timeout_ms" => {
                    // A tick counts in whole milliseconds.
                    let error = base.abs_diff(millis(intervals.election_timeout));
                    unless(error > base / 5, "another one is configured")
                }
                "round_trip_ms" | "election_timeout_ms" => {
                    unless(timeouts.election_timeout_ms < base, "the configured one is longer")
                }
                "heartbeat_ms" => {
                    // A learner requests its idle interval.
                    let is_rare = timeouts.heartbeat_ms >= timeouts.election_timeout_ms
                        && configurations::in_log(id).voters().contains(&id);
                    unless(is_rare, "the election timeout is no longer")
                }
                "attempt_timeout_ms" => {
                    unless(timeouts.attempt_timeout_ms < ATTEMPT_TIMEOUT_MS_MIN, "it has a minimum")
                }
                "request_timeout_ms" => {
                    let configured = millis(self.member(id).request_timeout());
                    unless(timeouts.request_timeout_ms < configured, "it only grows")
                }
                "peers" => routes.as_ref().map_or(Ok(()), |routes| {
                    let members = || configured(self.members).map(|member| member.node);
                    let is_listed = |node: &u64| timeouts.peers.iter().any(|it| it.node == *node);
                    let actual = members().filter(|node| *node != id && reaches(routes, id, *node));
                    equal(members().filter(is_listed).collect::<Vec<_>>(), actual.collect())
                }),
                _ => return None,
            })
        })
    }

    pub(super) fn compare_witness(&self, report: &MemberReport) -> Verdict {
        let log = configurations::in_log(report.status.node);
        let listed = self.plan.witness().filter(|node| log.member(*node).is_some());

        // Without a configuration, a member has only its topology file.
        if report.status.formed {
            equal(report.witness.map(|witness| witness.node), listed)?;
        }
        let Some(witness) = report.witness else { return Ok(()) };

        let voters = configurations::latest_committed().voters();
        let has_failed =
            !is_running(self.member(witness.node)) || self.has_failed_disk(witness.node);
        let is_informed = self.routes().is_some() && self.serves(report.status.node);

        each_field(&witness, &[], |field| {
            Some(match field {
                "node" => Ok(()),
                "state" if self.is_calm() => equal(witness.state, WitnessState::Standby),
                "state" => {
                    let has_leader = report.status.leader.is_some();
                    unless(!has_leader && witness.state != WitnessState::Unknown, "no member leads")
                }
                "redundant" if self.is_calm() && voters.contains(&witness.node) => {
                    let losses = losses_of(self.member(report.status.node)).unwrap_or_default();
                    let is_safe = losses.iter().all(|loss| loss.keeps_writes && loss.keeps_quorum);
                    unless(is_safe && witness.redundant != Some(true), "no loss would matter")
                }
                "redundant" => {
                    let is_claimed = witness.redundant == Some(true);
                    unless(is_claimed && has_failed && is_informed, "the witness has failed")
                }
                _ => return None,
            })
        })
    }

    /// Compares each loss that a member has considered with what that loss would leave.
    pub(super) fn compare_tolerance(
        &self,
        member: &Member,
        routes: &Option<Reachability>,
    ) -> Verdict {
        let id = member.node;
        let Some(losses) = losses_of(member) else {
            return unless(routes.is_some() && self.serves(id), "the member has a leader");
        };
        let Some(core) = cluster::state(id).filter(|core| core.leader != 0) else {
            return Err("the member has no leader".to_owned());
        };

        let machines = || self.members.iter().map(|member| member.node);
        let failed: Vec<_> = machines().filter(|node| self.has_failed_disk(*node)).collect();
        let faulty: Vec<_> = machines().filter(|node| has_fault(*node)).collect();

        for loss in losses.iter().filter(|_| routes.is_some() && self.serves(id)) {
            let unusable = [&loss.members[..], &failed].concat();
            let voters = configurations::latest_committed();
            let routes = self.graph(&loss.members);
            let has_quorum = machines().any(|center| {
                voters.has_quorum_now(|id| reaches(&routes, center, id) && !unusable.contains(&id))
            });
            require(has_quorum || !loss.keeps_quorum, || {
                format!("`losses` claims a quorum after losing {loss}, but none would remain")
            })?;

            // Beside a witness, a remaining voter must also have all entries.
            let is_safe = !self.net.has_cut()
                && (self.plan.witness().is_none() || self.is_calm())
                && self.has_quorum_without(&[&loss.members[..], &faulty].concat());
            require(loss.keeps_quorum || !is_safe, || {
                format!("`losses` denies a quorum after losing {loss}, but one would remain")
            })?;

            let has_copy = self.members.iter().any(|other| {
                let is_durable = !is_witness(other.node) && !other.is_in_memory();
                is_durable
                    && !loss.members.contains(&other.node)
                    && cluster::was_durable(other.node, core.commit)
            });
            require(has_copy || !loss.keeps_writes, || {
                format!("`losses` claims a copy after losing {loss}, but none would remain")
            })?;
        }

        let is_leader = core.role == "leader";
        let voters = configurations::latest_committed().voters();
        let unknown = failed.iter().filter(|node| voters.contains(node)).find(|node| {
            let is_heard = routes.as_ref().is_some_and(|routes| reaches(routes, id, **node));
            is_leader && is_heard && !cluster::knows_failed_disk(id, **node)
        });
        unless(unknown.is_some(), "the leader counts on a failed disk")
    }

    /// Returns whether the running members that are not `lost` are a fully connected quorum.
    pub(crate) fn has_quorum_without(&self, lost: &[u64]) -> bool {
        let committed = configurations::latest_committed();
        self.graph(lost).quorum(&committed.voters()).is_some_and(|connected| {
            committed.has_quorum(|member| connected.contains(&member.node))
        })
    }

    pub(super) fn serves(&self, id: u64) -> bool {
        (self.serving)().is_some_and(|members| members.contains(&id))
    }

    /// Returns whether a member has noticed a fault of its disk. `compare_disk` has that rule.
    pub(crate) fn has_failed_disk(&self, id: u64) -> bool {
        let member = self.member(id);
        is_running(member) && member.has_status(|status| status.disk.state != DiskState::Ok)
    }
}

fn losses_of(member: &Member) -> Option<Vec<Loss>> {
    let node = member.host.state.handle()?;
    Some(with_node!(node, node => node.fault_tolerance())?.losses)
}
