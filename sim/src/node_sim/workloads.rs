//! The workloads for Holm's built-in services: tickets, claims, session tokens, backups,
//! snapshots, leaders' jobs, upgrades and watches. This module dispatches client requests to them,
//! and runs their final checks.

pub(super) mod backups;
pub(super) mod claims;
mod leaders;
pub(super) mod snapshots;
pub(super) mod tickets;
pub(super) mod tokens;
mod upgrades;
pub(super) mod watches;

use super::action::Action;
use super::clients::{NodeClient, Observations};
use super::member::Member;

/// Performs a request to a built-in service. Returns false if the action is not such a request.
/// `number` is the request's position in the client's schedule, and `at` is the member to contact.
///
/// `Action` is a released, exhaustive enum, so newer workloads share the action of an older one.
pub(super) async fn dispatch(client: &NodeClient, number: u64, action: &Action) -> bool {
    match *action {
        Action::Issue { ticket, millis, at, .. } => client.issue(ticket, millis, at).await,
        Action::Present { ticket, at, .. } => client.present(ticket, at).await,
        Action::Claim { key, millis, at, lasting: duration, .. } => {
            let claim = client.claim(number, (key, millis), at, duration);
            tokio::join!(claim, client.lead(number, at, duration));
        }
        Action::Browse { at, .. } => client.update_session(at).await,
        Action::LogOut { at, .. } => client.log_out(at).await,
        Action::RotateKeys { at, .. } => {
            _ = tokio::join!(client.rotate_keys(at), client.use_new_version(number, at))
        }
        Action::BackUp { at, .. } => {
            _ = tokio::join!(client.back_up(at), client.request_snapshot(at), client.verify(at))
        }
        _ => return false,
    }
    true
}

/// Runs the final checks of all service workloads. Call it after all faults have ended and all
/// clients have finished.
pub(super) async fn check_at_end(members: &[Member], observations: &Observations) {
    tickets::check_at_end(members).await;
    claims::check_at_end(members).await;
    tokens::check_at_end(members).await;
    backups::check_at_end(observations);
}
