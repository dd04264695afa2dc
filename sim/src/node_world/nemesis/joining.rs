//! New members: operators add a member that waits with an empty disk, or give a new machine a
//! one-time ticket with which it joins by itself, sometimes during a power cut. Then another
//! machine tries the same ticket and must be refused.

use super::Nemesis;
use crate::node_world::configurations::{self, Configuration};
use crate::node_world::findings::{any_broken, broken, happened, note};
use crate::node_world::happening::Happening;
use crate::node_world::joining::Invitation;
use crate::node_world::member::Member;
use holm::join::{JoinError, join};
use holm::members::{Change, Votes};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest time until a started machine waits to be added.
const START_WITHIN: Duration = Duration::from_secs(2);
/// How long a ticket is valid, and how long operators wait for its machine.
const TICKET_LIFE: Duration = Duration::from_secs(600);
const JOIN_WITHIN: Duration = Duration::from_secs(8);
/// How long the other machine tries it.
const REUSE_FOR: Duration = Duration::from_secs(1);
/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(20);

impl Nemesis {
    /// Reserves a machine for joining, if no configuration has it and no fault affects it.
    fn outside(&self, node: u64) -> Option<&Member> {
        let has_it = |configuration: &Configuration| configuration.member(node).is_some();
        let member = self.members.iter().find(|member| member.node == node)?;
        let free = !configurations::in_force().iter().any(has_it);
        (free && !member.process_busy.replace(true)).then_some(member)
    }

    /// Starts a machine with an empty disk, which waits to be added, and adds it.
    pub(super) async fn add(&self, n: u64, what: &Happening, node: u64, votes: Votes) {
        let Some(member) = self.outside(node) else { return };
        member.wipe();
        member.start_again();
        let until = Instant::now() + START_WITHIN;
        while member.running().is_none() && Instant::now() < until && !any_broken() {
            sleep(INTERVAL).await;
        }
        if let Some(new) = member.as_new_member() {
            self.change_members(n, what, Change::Add { new, votes }).await;
        }
        member.process_busy.set(false);
    }

    /// Lets a machine join with a ticket.
    pub(super) async fn join(&self, n: u64, what: &Happening, node: u64) {
        let Some(member) = self.outside(node) else { return };
        let newest = configurations::newest();
        let addresses = member.addresses(|other| newest.member(other).is_some());
        if let Some(invitation) = self.invite(node, addresses).await {
            self.record_begin(n, what);
            self.join_by_ticket(member, invitation).await;
        }
        member.process_busy.set(false);
    }

    pub(super) async fn invite(&self, node: u64, addresses: Vec<String>) -> Option<Invitation> {
        if addresses.is_empty() {
            return None;
        }
        let since = configurations::newest().index;
        match self.any_node()?.invite(Some(node), TICKET_LIFE).await {
            Ok(ticket) => Some(Invitation { ticket, addresses, since }),
            Err(error) => {
                note(|| format!("no ticket for member {node}: {error}"));
                None
            }
        }
    }

    pub(super) async fn join_by_ticket(&self, member: &Member, invitation: Invitation) {
        member.wipe();
        member.set_invitation(Some(invitation.clone()));
        member.start_again();
        if self.between(0, 2) == 0 {
            sleep(Duration::from_micros(self.between(1_000, 400_000))).await;
            if !has_joined(member) {
                happened("joins amid a power cut");
            }
            member.power_cut();
            sleep(Duration::from_micros(self.between(1_000, 400_000))).await;
            member.start_again();
        }
        let until = Instant::now() + JOIN_WITHIN;
        while !has_joined(member) && Instant::now() < until && !any_broken() {
            sleep(INTERVAL).await;
        }
        member.set_invitation(None);
        if has_joined(member) {
            self.reuse_ticket(member, &invitation).await;
        }
    }

    /// Tries the same ticket from another machine.
    async fn reuse_ticket(&self, member: &Member, invitation: &Invitation) {
        let Invitation { ticket, addresses, .. } = invitation;
        let (mut config, edges) = member.impostor();
        let tried = join(&mut config, &edges, ticket, addresses, REUSE_FOR).await;
        note(|| format!("another machine tries the ticket of member {}", member.node));
        match tried {
            Ok(()) => {
                let node = member.node;
                broken("a ticket admits once", format!("two machines joined as member {node}"));
            }
            Err(JoinError::Refused { .. }) => happened("tickets tried a second time"),
            Err(other) => note(|| format!("it got no answer: {other}")),
        }
    }
}

/// Whether it runs, and belongs to the cluster.
fn has_joined(member: &Member) -> bool {
    let newest = configurations::newest();
    let listed = newest.member(member.node);
    member.running().is_some()
        && listed.is_some_and(|listed| listed.incarnation == member.incarnation())
}
