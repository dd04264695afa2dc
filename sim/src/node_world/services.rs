//! Clients' requests to Holm's own services (tickets, claims, sessions, backups): `request` sends
//! them, `conclude` checks their results at the end.

use super::backups;
use super::claims;
use super::clients::{NodeClient, Observed};
use super::happening::Happening;
use super::member::Member;
use super::tickets;
use super::tokens;

/// Sends a request to a service; returns false if the happening is something else.
pub(super) async fn request(client: &NodeClient, number: u64, happening: &Happening) -> bool {
    match *happening {
        Happening::Issue { ticket, millis, at, .. } => client.issue(ticket, millis, at).await,
        Happening::Present { ticket, at, .. } => client.present(ticket, at).await,
        Happening::Claim { key, millis, at, lasting, .. } => {
            client.claim(number, (key, millis), at, lasting).await;
        }
        Happening::Browse { at, .. } => client.browse(at).await,
        Happening::LogOut { at, .. } => client.log_out(at).await,
        Happening::RotateKeys { at, .. } => client.rotate(at).await,
        Happening::BackUp { at, .. } => client.back_up(at).await,
        _ => return false,
    }
    true
}

/// Run when all clients have been answered and all faults have ended.
pub(super) async fn conclude(members: &[Member], observed: &Observed) {
    tickets::conclude(members).await;
    claims::conclude(members).await;
    tokens::conclude(members).await;
    backups::conclude(observed);
}
