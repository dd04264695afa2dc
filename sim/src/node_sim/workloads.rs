//! The workloads for everything beyond single reads and writes of registers: the built-in store,
//! bursts of proposals, tickets, claims, session tokens, backups, snapshots, leaders' jobs,
//! upgrades, watches, RPCs and a member's operation. This module dispatches client requests to
//! them, and runs their final checks.

pub(crate) mod backups;
mod batches;
pub(crate) mod claims;
pub(crate) mod clients;
mod leaders;
pub(crate) mod operations;
mod proposals;
mod rpc;
mod server_calls;
pub(crate) mod snapshots;
pub(crate) mod store;
pub(crate) mod tickets;
pub(crate) mod tokens;
mod upgrades;
pub(crate) mod watches;

use crate::node_sim::action::Action;
use crate::node_sim::plan::call::{Call, CallKind};
use crate::node_sim::world::member::Member;
use clients::{NodeClient, Observations};

/// Performs a request to a built-in service. Returns false if the action is not such a request.
/// `number` is the request's position in the client's schedule, and `at` is the member to contact.
///
/// `Action` is a released, exhaustive enum, so newer workloads share the action of an older one.
pub(crate) async fn dispatch(client: &NodeClient, number: u64, action: &Action) -> bool {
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

/// Performs a call. `number` is the request's position in the client's schedule.
pub(crate) async fn dispatch_call(client: &NodeClient, number: u64, call: Call) {
    match call.kind {
        CallKind::ProposeMany
        | CallKind::ProposeAndDrop
        | CallKind::Pipeline
        | CallKind::ProposeOverloaded => {
            client.propose_many(number, call).await;
        }
        CallKind::ProposeBatch => client.propose_batch(number, call).await,
        CallKind::Watch => client.watch_with_cancellation(call).await,
        CallKind::Inspect => client.inspect(call).await,
        CallKind::Rpc => client.call_member(number, call).await,
        CallKind::ChangeSecrets => client.change_secrets(call).await,
        CallKind::ShutDown => client.shut_down(call).await,
        CallKind::Withdraw => client.withdraw(number, call).await,
        CallKind::RevokeKey => client.revoke_key(call).await,
        _ => client.use_store(number, call).await,
    }
}

/// Runs the final checks of all service workloads. Call it after all faults have ended and all
/// clients have finished.
pub(crate) async fn check_at_end(members: &[Member], observations: &Observations) {
    if store::is_enabled() {
        return store::check_at_end(members).await;
    }
    proposals::check_at_end(members).await;
    tickets::check_at_end(members).await;
    claims::check_at_end(members).await;
    tokens::check_at_end(members).await;
    backups::check_at_end(observations);
}
