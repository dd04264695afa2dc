//! Responds to a new member's request for the access rules.
//!
//! A member without authentication passes the request to one that has it. The new member is thus as
//! closed as its cluster, whichever member it contacts.

use super::{Requester, decrypt_ticket, forward, forward_to, joined_members};
use crate::StateMachine;
use crate::cluster::join_protocol::{JoinResponse, ResponseKey, consumer_id, encode};
use crate::handle::join::TicketKind;
use crate::handle::join::access::rules_context;
use crate::handle::tickets::Ticket;
use crate::handle::{Node, NodeInternals};
use std::time::Duration;

/// How long a member waits for the other members' statuses.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// Responds to the encoded `request`, which contains the encrypted `ticket`.
pub(super) async fn respond<S: StateMachine>(
    node: &Node<S>,
    peer: &Requester,
    request: &[u8],
    ticket: &[u8; 16],
) -> JoinResponse {
    let rules = node.system.access_rules().unwrap_or_default();
    let is_secured = rules.summary().has_authentication() && !node.is_witness();
    if !is_secured && let Some(target) = find_secured_member(node, peer).await {
        let retry_later = || JoinResponse::Later(format!("member {target} did not respond"));
        return forward_to(node, peer, request, target).await.unwrap_or_else(retry_later);
    }

    // Only a data member can verify the ticket.
    if node.is_witness() {
        return forward(node, peer, request, |id| id != peer.from.node.0).await;
    }
    let ticket = match authorize(node, peer, ticket).await {
        Ok(ticket) => ticket,
        Err(response) => return response,
    };

    let key = ResponseKey::new(&ticket.name().0, consumer_id(peer.from, peer.key), request);
    let salt = [node.entropy.draw(), node.entropy.draw()];
    JoinResponse::AccessRules(key.encrypt(&encode(&rules), salt))
}

/// Returns the first other data member whose status says that it authenticates its clients.
async fn find_secured_member<S: StateMachine>(node: &Node<S>, peer: &Requester) -> Option<u64> {
    let witness = node.witness().map(|witness| witness.node);
    let mut ids: Vec<_> = node.status_now().members.iter().map(|member| member.node).collect();
    ids.retain(|id| *id != node.id() && *id != peer.from.node.0 && Some(*id) != witness);

    // The calls run concurrently, so that their timeouts don't add up.
    let mut calls = Vec::new();
    for id in ids {
        let node = node.clone();
        calls.push(tokio::task::spawn(async move {
            let (status, _) = node.remote_status(id, STATUS_TIMEOUT).await.ok()?;
            status.access?.has_authentication().then_some(id)
        }));
    }

    for call in calls {
        if let Ok(Some(id)) = call.await {
            return Some(id);
        }
    }
    None
}

/// Decrypts the ticket, if the peer is a member and the ticket is for a data member with its id.
async fn authorize<S: StateMachine>(
    node: &Node<S>,
    peer: &Requester,
    ticket: &[u8; 16],
) -> Result<Ticket, JoinResponse> {
    let id = peer.from.node.0;
    let refusal =
        || JoinResponse::Refused("the ticket has expired, or is not this member's".into());
    let context = rules_context(consumer_id(peer.from, peer.key));
    let ticket = decrypt_ticket(node, ticket, &context).await?.ok_or_else(refusal)?;

    // The witness has a ticket of its own, and could forward it under any member's name.
    let kind = node.system.with_state(|state, _| {
        TicketKind::from_payload(state.tickets.payload(&ticket.name())?, id)
    });
    if !matches!(kind, Some(TicketKind::Voter | TicketKind::Learner)) {
        return Err(refusal());
    }

    let members = joined_members(node).await?.members;
    let member = members.iter().find(|member| member.node == id);
    if member.is_none_or(|member| member.incarnation.0 != peer.from.incarnation.0) {
        return Err(refusal());
    }
    Ok(ticket)
}
