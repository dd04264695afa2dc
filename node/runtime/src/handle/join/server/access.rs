//! Responds to a new member's request for the access rules.
//!
//! A member without authentication passes the request to one that has it. The new member is thus as
//! closed as its cluster, whichever member it contacts. The cluster counts as open only if every
//! connected data member confirms that.

use super::{Requester, decrypt_ticket, forward, forward_to, joined_members};
use crate::config::access::ReportedRules;
use crate::handle::Handle;
use crate::handle::join::TicketKind;
use crate::handle::join::access::rules_context;
use crate::handle::writes::tickets::Ticket;
use crate::messages::join_protocol::{JoinResponse, ResponseKey, consumer_id, encode};
use std::time::Duration;

/// How long a member waits for the other members' statuses.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// Responds to the encoded `request`, which contains the encrypted `ticket`.
pub(super) async fn respond(
    node: &Handle,
    peer: &Requester,
    request: &[u8],
    ticket: &[u8; 16],
) -> JoinResponse {
    let rules = node.system.access_rules().filter(|_| !node.is_witness());
    let is_secured = rules.as_ref().is_some_and(|rules| rules.summary().has_authentication());
    let survey = if is_secured { Survey::default() } else { survey_members(node, peer).await };
    if let Some(target) = survey.secured {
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

    // A slow member may have authentication. It will either respond or be disconnected.
    if let Some(id) = survey.unresponsive {
        return JoinResponse::Later(format!("member {id} did not report its access rules"));
    }
    let rules = rules.filter(|_| !survey.has_unknown_rules);
    let report = rules.map(|rules| ReportedRules { rules, unchecked: survey.disconnected });

    let key = ResponseKey::new(&ticket.name().0, consumer_id(peer.from, peer.key), request);
    let salt = [node.entropy.draw(), node.entropy.draw()];
    JoinResponse::AccessRules(key.encrypt(&encode(&report), salt))
}

/// What the other data members' statuses say about their authentication.
#[derive(Default)]
struct Survey {
    /// A member that authenticates its clients.
    secured: Option<u64>,
    /// A connected member that sent no status.
    unresponsive: Option<u64>,
    /// Whether a member serves no HTTP API yet.
    has_unknown_rules: bool,
    disconnected: Vec<u64>,
}

/// Reads the other data members' statuses, up to the first that has authentication.
async fn survey_members(node: &Handle, peer: &Requester) -> Survey {
    let witness = node.witness().map(|witness| witness.node);
    let mut survey = Survey::default();

    // The calls run concurrently, so that their timeouts don't add up.
    let mut calls = Vec::new();
    for member in &node.status_now().members {
        let id = member.node;
        if id == node.id() || id == peer.from.node.0 || Some(id) == witness {
            continue;
        }

        let node = node.clone();
        let call = tokio::task::spawn(async move { node.peer_report(id, STATUS_TIMEOUT).await });
        calls.push((id, member.route().is_connected(), call));
    }

    for (id, is_connected, call) in calls {
        match call.await {
            Ok(Ok(report)) => match report.access {
                Some(access) if access.has_authentication() => {
                    survey.secured = Some(id);
                    break;
                }
                Some(_) => {}
                None => survey.has_unknown_rules = true,
            },
            _ if is_connected => survey.unresponsive = Some(id),
            _ => survey.disconnected.push(id),
        }
    }
    survey
}

/// Decrypts the ticket, if the peer is a member and the ticket is for a data member with its id.
async fn authorize(
    node: &Handle,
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
