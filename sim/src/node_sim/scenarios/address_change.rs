//! The address change scenario, which ends some runs: a follower gets a new address and then its
//! old one again, while a client proposes commands there without an idempotency key.
//!
//! Invariant: no proposal is lost, so none ends with an unknown outcome.

use crate::common::excuse::Excuse;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::schedule::Plan;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command, Register};
use holm_runtime::health::route::Route;
use holm_runtime::members::NewMember;
use holm_runtime::{Error, Node, members};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a change of address loses no proposal";

/// A client number that no other client uses.
const CLIENT: u64 = 53;
/// The time that the members get to apply a change, and to dial the new address.
const SETTLING_TIME: Duration = Duration::from_millis(300);

const PROPOSAL_INTERVAL: Duration = Duration::from_millis(2);

/// Changes the address of a follower that reaches its leader directly or through the witness, then
/// changes it back, and checks that no proposal is lost meanwhile. Gives no verdict if an election
/// intervenes, which can lose a proposal too.
pub(crate) async fn check(plan: &Plan, members: &[Member]) {
    let mut followers = members.iter().filter_map(Member::running).filter(has_link_to_leader);
    let topology = plan.topology(|id| members.iter().find(|member| member.node == id)?.key());
    let Some((node, member)) = followers.find_map(|node| {
        let member = topology.member(node.id()).filter(|member| member.address.is_some())?;
        Some((node, member)).filter(|_| !member.is_witness())
    }) else {
        return;
    };

    let Ok(membership) = node.members().await else { return };
    let Some(entry) = membership.members.iter().find(|entry| entry.node == member.id) else {
        return;
    };

    let term = node.status_now().term;
    let is_done = Cell::new(false);
    let operator = async {
        // A simulated host is reachable on every port, so the member needs no restart.
        let moved = member.address.as_ref().map(|address| address.replace(":7600", ":7601"));
        for address in [moved, member.address.clone()] {
            let member =
                holm_runtime::topology::Member { address, weight: entry.weight, ..member.clone() };
            let new = NewMember { incarnation: entry.incarnation, member, storage: entry.storage };
            if node.change_members(members::Change::Replace { new }, None).await.is_ok() {
                count_event("changes of address");
            }
            sleep(SETTLING_TIME).await;
        }
        is_done.set(true);
    };
    let ((), lost) = tokio::join!(biased; operator, first_lost_proposal(&node, &is_done));

    if let Some(number) = lost
        && !Excuse::UnknownOutcome.applies_if(node.status_now().term != term)
    {
        let id = member.id;
        report!(NAME, "proposal {number} at member {id} timed out during its move");
    }
}

/// Returns whether a node reaches its leader directly or through the witness.
fn has_link_to_leader(node: &Node<Register>) -> bool {
    let status = node.status_now();
    let leader = status.members.iter().find(|member| Some(member.node) == status.leader);
    leader.is_some_and(|leader| match leader.route() {
        Route::Via(relay) => is_witness(relay),
        route => route.is_direct(),
    })
}

/// Proposes commands in sequence, and returns the number of the first with an unknown outcome.
async fn first_lost_proposal(node: &Node<Register>, is_done: &Cell<bool>) -> Option<u64> {
    for number in (0..).take_while(|_| !is_done.get()) {
        match node.propose(Command::new(CLIENT, number, 0, Change::Put(0))).await {
            Ok(_) => (),
            Err(Error::Unknown { .. }) => return Some(number),
            Err(_) => {}
        }
        sleep(PROPOSAL_INTERVAL).await;
    }
    None
}
