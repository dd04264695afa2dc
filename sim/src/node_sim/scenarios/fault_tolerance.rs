//! Tests the answer of `Node::fault_tolerance`.
//!
//! Invariants:
//! - After a loss that is reported to keep the quorum, writes continue.
//! - Once a cluster has settled, every loss that leaves a connected quorum is reported as such.
//! - Whenever a loss is reported to keep the writes, they have reached another member's disk.

use crate::checkers::describe;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{cluster, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::{Loss, Role};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "fault tolerance is reported correctly";
/// A client number that no other client uses.
const CLIENT: u64 = 62;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Nemesis {
    /// Switches off more and more members, for as long as a random member reports that their loss
    /// keeps the quorum. Checks each time that writes continue. A lost write is a lost committed
    /// entry, which every run checks.
    pub(crate) async fn fail_while_tolerated(&self) {
        let mut down = Vec::new();
        let mut numbers = 0..;

        loop {
            let deadline = Instant::now() + self.recovery_timeout();
            for number in numbers.by_ref() {
                if self.write(CLIENT, number, &[]).await {
                    break;
                } else if Instant::now() > deadline {
                    return report!(NAME, "writes stop without {}", describe::members(&down));
                }
                sleep(POLL_INTERVAL).await;
            }

            let Some(loss) = self.pick_tolerated_loss(&down).await else { break };
            for member in self.members.iter().filter(|member| loss.members.contains(&member.node)) {
                if !down.contains(&member.node) {
                    member.power_cut();
                    down.push(member.node);
                }
            }
            count_event("tolerated losses");
        }

        for member in down.iter().filter_map(|node| self.member(*node)) {
            member.host.restart();
        }
        self.wait_for_members().await;
        self.check_liveness().await;
    }

    /// Waits until a member has noticed who is `down`, and picks a further loss that it tolerates.
    async fn pick_tolerated_loss(&self, down: &[u64]) -> Option<Loss> {
        // A report has settled once it shows the lost members as disconnected, and tolerates every
        // loss that leaves a connected quorum.
        let settled_losses = || {
            let reporter = self.pick(configured(&self.members).filter(|member| member.is_up()))?;
            let status = reporter.status()?;
            let losses = losses_seen_by(reporter)?;
            let mut lost = status.members.iter().filter(|peer| down.contains(&peer.node));
            let is_complete = |loss: &Loss| {
                loss.keeps_quorum || !self.has_quorum_after(&[down, &loss.members].concat())
            };
            (lost.all(|peer| !peer.route().is_connected()) && losses.iter().all(is_complete))
                .then_some(losses)
        };

        let mut losses = None;
        let is_settled = || {
            let Some(settled) = settled_losses() else { return false };
            losses = Some(settled);
            true
        };
        wait_until(self.recovery_timeout(), POLL_INTERVAL, is_settled).await;
        if losses.is_none() {
            report!(NAME, "no member reports all tolerated losses, with {} down", down.len());
        }

        let is_new = |loss: &Loss| loss.members.iter().any(|node| !down.contains(node));
        self.pick(losses?.into_iter().filter(|loss| loss.keeps_quorum && is_new(loss)))
    }

    /// Checks that whenever the leader reports that a loss would keep the writes, a member outside
    /// that loss has them on its disk. Runs until the task is aborted.
    pub(crate) async fn monitor_copies(self) {
        loop {
            sleep(self.plan.sample_interval()).await;
            let Some(leader) = self.leader() else { continue };
            let Some(status) = leader.status().filter(|status| status.role() == Role::Leader)
            else {
                continue;
            };

            let holders = self.members.iter().filter(|member| {
                !is_witness(member.node)
                    && !member.is_in_memory()
                    && cluster::was_durable(member.node, status.commit)
            });
            let holders: Vec<u64> = holders.map(|member| member.node).collect();

            for loss in losses_seen_by(leader).iter().flatten().filter(|loss| loss.keeps_writes) {
                ensure(holders.iter().any(|node| !loss.members.contains(node)), NAME, || {
                    format!("entry {} is on no disk after the loss of {loss}", status.commit)
                });
            }
        }
    }
}

fn losses_seen_by(member: &Member) -> Option<Vec<Loss>> {
    Some(with_node!(member.any_node()?, node => node.fault_tolerance())?.losses)
}
