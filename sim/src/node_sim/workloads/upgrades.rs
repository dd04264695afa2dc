//! The workloads for versions of the state, and for `Node::verify`.
//!
//! Invariants:
//! - Each version is reached once and in order, at the same command on all members, and no command
//!   is applied before the version that it needs. (`Register` checks both.)
//! - A verification never reports a difference, whatever faults occur meanwhile.

use super::clients::{NodeClient, check_error, tolerate};
use crate::node_sim::checkers::confirmations::check_refusal;
use crate::node_sim::checkers::outcomes::track;
use crate::node_sim::checkers::{features, initial_version};
use crate::node_sim::context::conditions::{setting, upgrades_automatically};
use crate::node_sim::context::disturbances::SAMPLE_INTERVAL;
use crate::node_sim::context::findings::{count_event, ensure, report, report_violation};
use crate::node_sim::context::wait_until;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::{Error, MemberVerdict, Node, StateComparison, StateMachine};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The register to which only this workload writes.
const REGISTER: u64 = 998;
/// Keeps these commands apart from those of their client and of leaders' jobs.
const CLIENT_OFFSET: u64 = 200_000;
/// The longest wait for a verification, which has no timeout of its own while a member hashes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

impl NodeClient {
    /// Proposes a command that needs `version`, and raises the version if the command is
    /// refused.
    pub(crate) async fn use_version(&self, number: u64, version: u64, member_id: u64) {
        let member = self.member(member_id);
        let Some(node) = self.connect(member.node) else { return };
        let version = u32::try_from(version).expect("the plan is valid");

        // Joining the task fails if the machine was stopped in the meantime.
        let _ =
            member.host.spawn(use_version(node, self.id() + CLIENT_OFFSET, number, version)).await;
    }

    /// Calls `Node::verify` on a member, and checks that it reports no difference between the
    /// members' states.
    pub(crate) async fn verify(&self, member_id: u64) {
        let member = self.member(member_id);
        let client = self.id();
        let Some(node) = member.any_node() else { return };

        let verify = async move {
            let started_at = Instant::now();
            let result = with_node!(node, node => {
                timeout(VERIFY_TIMEOUT, request!(once node.verify())).await
            });
            match result {
                Ok(Ok(verification)) if verification.all_match() => count_event("states verified"),
                Ok(Ok(verification)) => {
                    if let Some(other) = verification.members.iter().find(|member| is_alarm(member))
                    {
                        let other = other.node;
                        let index = verification.index;
                        let message = format!("member {other} does not match at index {index}");
                        report_violation("verified states are equal", message);
                    }
                }
                Ok(Err(error)) => check_error(client, member_id, &error),
                Err(_) => {
                    check_error(client, member_id, &Error::Unknown { waited: started_at.elapsed() })
                }
            }
        };
        let _ = member.host.spawn(verify).await;
    }
}

fn is_alarm(member: &MemberVerdict) -> bool {
    matches!(member.verdict, StateComparison::Differs | StateComparison::NotComparable)
}

/// Proposes a command that needs a version of the state. If that version has not been reached,
/// raises it and checks the result.
async fn use_version(node: Node<Register>, client: u64, number: u64, version: u32) {
    let command = Command::new(client, number, REGISTER, Change::Versioned(version));
    let result = match track(node.id(), command.id(), request!(once node.propose(command))).await {
        Ok(_) => return count_event("commands of later versions"),
        Err(Error::NotUpgraded { .. }) => {
            count_event("commands refused for their version");
            request!(once node.raise_version(version)).await
        }
        Err(error) => Err(error),
    };

    match result {
        Ok(()) => {
            let reached =
                tolerate(node.id(), request!(idempotent node.read(Register::version)).await);
            ensure(
                reached.is_none_or(|reached| reached >= version),
                "versions rise once and in order",
                || {
                    format!(
                        "member {} has not reached version {version} after raising it",
                        node.id()
                    )
                },
            );
        }
        Err(Error::NotUpgraded { node, .. }) => check_refusal(node, version),
        Err(error) => check_error(client, node.id(), &error),
    }
}

/// Checks that the version can be raised once all members are connected, so that no refusal for a
/// missing confirmation is permanent.
pub(super) async fn check_at_end(members: &[Member]) {
    let Some(node) = configured(members).find_map(Member::running) else { return };

    if upgrades_automatically() {
        let limit = Duration::from_micros(setting(|settings| settings.recovery_timeout));
        let is_upgraded =
            || features::required().max(initial_version::data_version()) == Register::STATE_VERSION;
        ensure(
            wait_until(limit, SAMPLE_INTERVAL, is_upgraded).await,
            "versions rise once and in order",
            || "the state is not upgraded, although all members support it".to_owned(),
        );
    }

    match request!(once node.raise_version(Register::STATE_VERSION)).await {
        Err(error @ Error::NotUpgraded { .. }) => {
            report!("versions rise once and in order", "after all faults have ended, {error}");
        }
        result => {
            tolerate(node.id(), result);
        }
    }
}
