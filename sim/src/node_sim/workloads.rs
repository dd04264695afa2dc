//! The clients and their workloads, each of which checks its own responses. This module dispatches
//! requests to the workloads, and runs their final checks.

mod access_tokens;
pub(crate) mod backups;
mod batches;
mod bounded_reads;
pub(crate) mod claims;
pub(crate) mod clients;
pub(crate) mod events;
mod formation;
mod leaders;
mod lifetimes;
pub(crate) mod load;
pub(crate) mod operations;
mod proposals;
mod recoveries;
mod remote;
pub(crate) mod rewinds;
mod rotations;
mod rpc;
mod server_calls;
pub(crate) mod snapshots;
pub(crate) mod store;
pub(crate) mod tickets;
pub(crate) mod tokens;
mod upgrades;
pub(crate) mod watches;

use crate::checkers::reads::ReadMethod;
use crate::node_sim::context::conditions::is_exact;
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::findings::count_action;
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::schedule::{Action, Plan, STATE_VERSION};
use crate::node_sim::world::member::Member;
use crate::node_sim::world::network::Net;
use crate::node_sim::world::register::Change;
use clients::{ClientSession, NodeClient};
use std::time::Duration;

impl NodeClient {
    /// Performs a request. Some actions drive several workloads at once. Here and in all workloads,
    /// `number` is the position of the request in the client's schedule.
    async fn perform(&self, number: u64, action: &Action, session: &mut Option<ClientSession>) {
        count_action(action.keyword());

        let write = |change| self.write_with_retries(number, action.into(), change);
        match *action {
            // An exact plan drives only the workload that it names.
            Action::Claim { key, millis, at, lasting, .. } if is_exact() => {
                self.claim(number, key, millis, at, lasting).await
            }
            Action::RotateKeys { at, .. } if is_exact() => self.rotate_keys(at).await,
            Action::BackUp { at, .. } if is_exact() => self.back_up(at).await,

            Action::Put { value, .. } => write(Change::Put(value)).await,
            Action::AddTo { value, .. } => write(Change::Add(value)).await,
            Action::PutInSession { .. } => {
                *session = self.put_in_session(number, action.into(), session.take()).await;
            }
            Action::Read { .. } => self.read(action.into(), ReadMethod::Round).await,
            Action::LeaseRead { .. } => self.read(action.into(), ReadMethod::Lease).await,
            Action::MonotonicRead { at, .. } => {
                self.read_from_last_index(at).await;
                self.read_with_bound(at).await;
            }
            Action::IssueTicket { ticket, millis, at, .. } => self.issue(ticket, millis, at).await,
            Action::PresentTicket { ticket, at, .. } => self.present(ticket, at).await,
            Action::Claim { key, millis, at, lasting, .. } => {
                let claim = self.claim(number, key, millis, at, lasting);
                tokio::join!(claim, self.lead(number, at, lasting));
            }
            Action::UpdateSession { at, .. } => self.update_session(at).await,
            Action::LogOut { at, .. } => self.log_out(at).await,
            Action::RotateKeys { at, .. } => {
                // Successive requests cycle through the versions, starting at 1.
                let version = number % u64::from(STATE_VERSION) + 1;
                tokio::join!(self.rotate_keys(at), self.use_version(number, version, at));
            }
            Action::BackUp { at, .. } => {
                tokio::join!(self.back_up(at), self.request_snapshot(at), self.verify(at));
            }
            Action::RaiseVersion { state_version, at, .. } => {
                self.use_version(number, state_version, at).await
            }
            Action::Publish { count, at, .. } => self.publish(number, count, at).await,
            Action::Subscribe { count, timeout, at, .. } => {
                self.subscribe(count, Duration::from_millis(timeout), at).await
            }
            _ => unreachable!("only requests have a client"),
        }
    }

    /// Performs a call. `number` is its position in the client's schedule.
    async fn perform_call(&self, number: u64, call: Call) {
        match call.kind {
            CallKind::Propose => self.propose_once(number, call).await,
            CallKind::ProposeMany
            | CallKind::ProposeAndDrop
            | CallKind::Pipeline
            | CallKind::ProposeOverloaded => {
                self.propose_many(number, call).await;
            }
            CallKind::ProposeRemotely => Box::pin(self.propose_remotely(number, call)).await,
            CallKind::ProposeBatch => self.propose_batch(number, call).await,
            CallKind::Watch => self.watch_with_cancellation(call).await,
            CallKind::Inspect => self.inspect(call).await,
            CallKind::Rpc => self.call_member(number, call).await,
            CallKind::ChangeSecrets => self.change_secrets(call).await,
            CallKind::ShutDown => self.shut_down(call).await,
            CallKind::Withdraw => self.withdraw(number, call).await,
            CallKind::RevokeKey if is_exact() => self.revoke_key(call).await,
            CallKind::RevokeKey => {
                tokio::join!(self.revoke_key(call), self.revoke_access_token(number, call));
            }
            _ => self.use_store(number, call).await,
        }
    }
}

/// Runs the final checks of all service workloads. Call it after all faults have ended and all
/// clients have finished.
pub(crate) async fn check_at_end(plan: &Plan, net: &Net, members: &[Member]) {
    let services = async {
        operations::check_at_end(members).await;
        if uses_store() {
            return store::check_at_end(members).await;
        }

        if plan.has_action("publish") {
            events::check_at_end(members).await;
        }
        upgrades::check_at_end(members).await;
        Box::pin(remote::check_at_end(plan.settings.seed, members)).await;
        proposals::check_at_end(members).await;
        proposals::check_disconnection(net, members).await;
        claims::check_at_end(members).await;
        tokens::check_at_end(members).await;
    };

    let seed = plan.settings.seed;
    rewinds::check_at_end(seed, members);
    tokio::join!(biased; backups::check_at_end(seed), lifetimes::check(seed), services);
    snapshots::check_at_end(seed, members).await;
    formation::check(seed).await;
}
