//! Finds the members that can't reach each other as they should.

use super::{Cluster, Problem, ProblemCode, Severity, is_unrouted, last_error, name_members, peer};
use crate::health::error_cause::ErrorCause;
use crate::health::route::Route;
use crate::health::status::{Role, Status};
use std::collections::BTreeSet;

impl<'a> Cluster<'a> {
    /// Reports the pairs of running members that have no route to each other. The members with the
    /// most missing routes come first, so that an isolated member is a single problem.
    pub(super) fn find_missing_routes(&self) -> Vec<Problem> {
        let missing = |status: &&'a Status| {
            let peers = self.latest.members.iter().map(|member| member.node);
            let is_cut = |id: &u64| self.is_up(*id) && peer(status, *id).is_some_and(is_unrouted);
            (status.node, peers.filter(is_cut).collect::<Vec<_>>())
        };

        let members = self.statuses.values().filter(|status| self.member(status.node).is_some());
        let members =
            members.filter(|status| !matches!(status.role(), Role::Repairing | Role::Starting));
        let mut cuts: Vec<_> = members.map(missing).collect();
        cuts.sort_by_key(|(_, peers)| std::cmp::Reverse(peers.len()));

        // Both ends report a missing route, but each pair is listed once.
        let mut reported = BTreeSet::new();
        let mut problems = Vec::new();
        for (id, mut peers) in cuts {
            peers.retain(|other| reported.insert((id.min(*other), id.max(*other))));
            if !peers.is_empty() {
                problems.push(Severity::Transient.problem_at(
                    id,
                    ProblemCode::NoRoute,
                    format!("member {id} has no route to {}", name_members(&peers)),
                    self.missing_route_hint(id, &peers),
                ));
            }
        }
        problems
    }

    /// Blames the network only if no member knows another cause.
    fn missing_route_hint(&self, id: u64, peers: &[u64]) -> String {
        let pairs = || peers.iter().flat_map(|&other| [(id, other), (other, id)]);
        if let Some(refusal) = pairs().find_map(|(one, other)| self.failed_handshake(one, other)) {
            return refusal;
        }

        // A member with empty storage accepts only the members of its topology file.
        let lacks = |member: u64, other: u64| {
            self.statuses.get(&member).is_some_and(|own| !own.formed && peer(own, other).is_none())
        };
        match pairs().find(|&(member, other)| lacks(member, other)) {
            Some((member, _)) => {
                format!("run `holm topology --update FILE` for member {member}, and restart it")
            }
            None => {
                "check the network and the firewall; --verbose shows each link's last error".into()
            }
        }
    }

    /// Reports relayed routes within an island, whose members should all be linked directly.
    /// Between islands, relays are normal.
    pub(super) fn find_broken_links(&self) -> Vec<Problem> {
        let mut reported = BTreeSet::new();
        let mut problems = Vec::new();

        for (&id, status) in &self.statuses {
            let island = peer(status, id).map(|own| &own.island);
            for other in &status.members {
                if Some(&other.island) == island
                    && other.address.is_some()
                    && matches!(other.route(), Route::Via(_))
                    && self.is_up(other.node)
                    && reported.insert((id.min(other.node), id.max(other.node)))
                {
                    let to = other.node;
                    let route = &other.reached;
                    let error = other.last_error.as_deref().unwrap_or("the direct link is down");
                    problems.push(Severity::Transient.problem_at(
                        id,
                        ProblemCode::LinkDown,
                        format!("member {id} reaches member {to} only {route}: {error}"),
                        "check the addresses and the firewall, since both are on one island",
                    ));
                }
            }
        }
        problems
    }

    /// Reports a secret that one member uses and another does not accept. Their link stays open,
    /// but can't be renewed from that side.
    pub(super) fn find_secret_mismatch(&self) -> Option<Problem> {
        // A member that repairs its log at startup reports no secrets.
        let statuses = || self.statuses.values().filter(|status| !status.secrets.is_empty());
        statuses().find_map(|user| {
            // A member uses its first secret, and accepts all of its secrets.
            let refusers = statuses().filter(|other| !other.secrets.contains(&user.secrets[0]));
            let refusers: Vec<u64> = refusers.map(|status| status.node).collect();
            (!refusers.is_empty()).then(|| unknown_secret(user.node, &refusers))
        })
    }

    /// Returns why `refuser` has lately refused a handshake under the id of the member `id`.
    pub(super) fn failed_handshake(&self, refuser: u64, id: u64) -> Option<String> {
        let report = self.reports.get(&refuser)?;
        let has_failed =
            matches!(report.cause(id)?, ErrorCause::OtherSecret | ErrorCause::Handshake);
        let error = last_error(&report.status, id).filter(|_| has_failed)?;
        Some(format!("member {refuser} reports that {error}"))
    }
}

fn unknown_secret(user: u64, refusers: &[u64]) -> Problem {
    Severity::Persistent.problem_at(
        user,
        ProblemCode::SecretMismatch,
        format!("the secret that member {user} uses is unknown to {}", name_members(refusers)),
        "give all members the same secrets file, and send them SIGHUP; if they come from several \
         runs of `holm init`, use the files of only one",
    )
}
