//! Operator actions that add members. An operator either adds a member that waits with an empty
//! disk, or gives a new machine a one-time ticket with which it joins on its own, sometimes across
//! a power cut. A second machine then tries the same ticket and must be refused.

use super::{Nemesis, Planned};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::configurations::Configuration;
use crate::node_sim::context::findings::{count_event, report, report_violation, trace_note};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::process::Invitation;
use crate::node_sim::world::requests::request;
use holm_raft_core::MemberRole;
use holm_runtime::join::{JoinError, TicketKind, join};
use holm_runtime::members::{Change, Promotion};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

/// The timeout for a new machine to start its node.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The TTL of a join ticket.
const TICKET_TTL: Duration = Duration::from_secs(600);
/// The time for which an operator waits for a machine to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
/// The factor by which the operator waits longer on wide-area links.
const WIDE_AREA_FACTOR: u32 = 10;
/// The time for which the second machine tries to reuse a ticket.
const REUSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Nemesis {
    /// Reserves a machine for joining, if it is in no configuration and no fault affects it.
    pub(super) fn reserve_non_member(&self, node: u64) -> Option<&Member> {
        let contains_node = |configuration: &Configuration| configuration.member(node).is_some();
        let member = self.member(node)?;
        let in_force = configurations::in_force();
        let is_outside = !in_force.is_empty() && !in_force.iter().any(contains_node);
        (is_outside && member.host.try_reserve()).then_some(member)
    }

    /// Starts the machine `node` with an empty disk, and adds it to the cluster as a learner once
    /// its node waits to be added. `votes` selects when the learner becomes a voter. Does nothing
    /// if the machine is already a member or is affected by a fault.
    pub(super) async fn add(&self, planned: &Planned, node: u64, votes: Promotion) {
        let Some(member) = self.reserve_non_member(node) else { return };

        member.wipe();
        member.host.restart();
        wait_until(START_TIMEOUT, POLL_INTERVAL, || member.is_up()).await;

        if let Some(new) = member.as_new_member() {
            self.change_members(planned, Change::Add { new, votes }).await;
        }
        member.host.release();
    }

    /// Issues a one-time join ticket for a machine outside the cluster, and lets the machine join
    /// with the ticket by dialling the current members.
    pub(super) async fn join(&self, planned: &Planned, node: u64) {
        let Some(member) = self.reserve_non_member(node) else { return };
        let configuration = configurations::latest_committed();
        let addresses = member.addresses(|other| configuration.member(other).is_some());

        // A quarter of the data members join as learners. The choice draws no random number, so
        // that recorded schedules keep their other draws.
        let is_learner = !self.plan.settings.exact
            && self.plan.settings.seed.wrapping_add(node) % 4 == 2
            && !is_witness(node);
        let votes = if is_learner { Promotion::WhenPromoted } else { Promotion::OnceCaughtUp };

        if let Some(invitation) = self.invite_as(node, addresses, votes).await {
            planned.record_begin();
            self.join_by_ticket(member, invitation).await;
            if !has_joined(member) {
                planned.deviate("the machine was not admitted in time");
            } else if is_learner {
                check_learner(node);
            }
        }
        member.host.release();
    }

    /// Obtains a join ticket for `node` from a random member. Returns `None` if that fails or if
    /// there is no address to dial.
    pub(crate) async fn invite(&self, node: u64, addresses: Vec<String>) -> Option<Invitation> {
        self.invite_as(node, addresses, Promotion::OnceCaughtUp).await
    }

    /// Like [`invite`](Self::invite). `votes` selects when the new member becomes a voter.
    async fn invite_as(
        &self,
        node: u64,
        addresses: Vec<String>,
        votes: Promotion,
    ) -> Option<Invitation> {
        if addresses.is_empty() {
            return None;
        }

        let issued_at_index = configurations::latest_committed().index;
        let issuer = self.any_node()?;
        let id = Some(node);
        let kind = match votes {
            _ if is_witness(node) => Some(TicketKind::Witness),
            Promotion::OnceCaughtUp => None,
            Promotion::WhenPromoted => Some(TicketKind::Learner),
        };
        let ticket = with_node!(issuer, node => match kind {
            Some(kind) => request!(once node.invite_as(kind, id, TICKET_TTL)).await,
            None => request!(once node.invite(id, TICKET_TTL)).await,
        });

        match ticket {
            Ok(ticket) => Some(Invitation { ticket, addresses, issued_at_index }),
            Err(error) => {
                trace_note(|| format!("no ticket for member {node}: {error}"));
                None
            }
        }
    }

    /// Starts a machine with an empty disk and an invitation, sometimes cuts its power during the
    /// join, and waits for it to join. Then checks that the ticket cannot be reused.
    pub(crate) async fn join_by_ticket(&self, member: &Member, mut invitation: Invitation) {
        const PAUSE_MICROS: RangeInclusive<u64> = 1_000..=400_000;

        // Half of the machines that could also dial a data member try the witness first.
        let witness = member.addresses(is_witness);
        if !witness.is_empty() && self.one_in(2) {
            invitation.addresses.sort_by_key(|address| !witness.contains(address));
        }

        member.wipe();
        member.set_invitation(Some(invitation.clone()));
        member.host.restart();

        if self.one_in(3) && !self.plan.settings.exact {
            let pause = || sleep(Duration::from_micros(self.in_range(PAUSE_MICROS)));
            pause().await;

            // A member in memory may vote by now, and would take its part of the quorum with it.
            let is_listed = configurations::in_force()
                .iter()
                .any(|listed| listed.member(member.node).is_some());
            if !member.is_in_memory() || !is_listed || self.has_quorum_without(member) {
                if !has_joined(member) {
                    count_event("joins amid a power cut");
                }
                member.power_cut();
                pause().await;
                member.host.restart();
            }
        }

        let factor = if self.plan.is_wide_area() { WIDE_AREA_FACTOR } else { 1 };
        wait_until(JOIN_TIMEOUT * factor, POLL_INTERVAL, || has_joined(member)).await;
        member.set_invitation(None);

        if has_joined(member) {
            if invitation.addresses == witness {
                count_event("joins through the witness");
            }
            self.reuse_ticket(member, &invitation).await;
        }
    }

    /// Tries a used ticket from a second machine, and reports a violation if that machine is
    /// admitted.
    async fn reuse_ticket(&self, member: &Member, invitation: &Invitation) {
        let Invitation { ticket, addresses, .. } = invitation;
        let (mut config, env) = member.impostor();
        let result = join(&mut config, &env, ticket, addresses, REUSE_TIMEOUT).await;
        trace_note(|| format!("another machine tries the ticket of member {}", member.node));

        match result {
            Ok(()) => {
                let node = member.node;
                report!("a ticket admits once", "two machines joined as member {node}");
            }
            Err(JoinError::Refused { .. }) => count_event("tickets tried a second time"),
            Err(other) => trace_note(|| format!("the second machine got no response: {other}")),
        }
    }
}

/// Reports a violation if a member that has just joined with a ticket for a learner has another
/// role.
fn check_learner(node: u64) {
    let configuration = configurations::latest_committed();
    match configuration.member(node).map(|member| member.role) {
        Some(MemberRole::Learner) | None => count_event("learners that joined by a ticket"),
        Some(role) => {
            let message = format!("member {node} joined as a learner, but its role is {role:?}");
            report_violation("a learner's ticket grants no vote", message);
        }
    }
}

/// Returns whether a member is running and its current incarnation is in the committed
/// configuration.
fn has_joined(member: &Member) -> bool {
    let configuration = configurations::latest_committed();
    let listed = configuration.member(member.node);
    member.is_up() && listed.is_some_and(|listed| listed.incarnation == member.incarnation())
}
