//! The scenario `slow-disks`: one disk or all disks take up to a second for each sync.
//!
//! Invariants, with the default timeouts:
//! - The cluster forms, and fails over.
//! - After [`ADAPTATION_TIME`], every request of a light load succeeds, and no election begins.
//! - Transfers, snapshots, joins and graceful shutdowns succeed.

use crate::common::random::Random;
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::context::{cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::schedule::{Plan, streams};
use crate::node_sim::truth::{self, Truth};
use crate::node_sim::workloads::load::{Load, Request};
use crate::node_sim::world::disk_faults::{set_sync_time, sync_time};
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::process::SHUTDOWNS;
use crate::node_sim::world::register::Register;
use holm_runtime::Node;
use madsim::task::spawn_local;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const NAME: &str = "slow disks stop nothing";

const ADAPTATION_TIME: Duration = Duration::from_secs(15);
const OBSERVATION_TIME: Duration = Duration::from_secs(6);
/// The time for an operation that has no timeout of its own. It may take dozens of syncs.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const WRITE: Request = Request::Write { padding_bytes: 400 };
const CLIENT_PAUSE: Duration = Duration::from_millis(300);

/// Slows down the disks that are slow from the start: all, one, or none yet.
pub(crate) fn prepare(plan: &Plan) {
    let random = &mut Random::new(plan.settings.seed, streams::SLOW_DISKS);
    let time = Duration::from_micros(plan.settings.slow_sync);
    match random.below(4) {
        0 => {}
        1 => set_sync_time(random.between(1, plan.founders()), time),
        _ => slow_down_all(plan),
    }
}

fn slow_down_all(plan: &Plan) {
    for member in 1..=plan.settings.members {
        set_sync_time(member, Duration::from_micros(plan.settings.slow_sync));
    }
}

impl Nemesis {
    pub(crate) async fn check_slow_disks(&self) {
        // Shared storage slows down for all members at once, while their measurements are good.
        if self.members.iter().all(|member| sync_time(member.node).is_zero()) {
            slow_down_all(&self.plan);
        }

        match self.operate_on_slow_disks().await {
            Ok(()) => count_event("runs on slow disks"),
            Err(failure) => {
                let time = Duration::from_micros(self.plan.settings.slow_sync);
                report!(NAME, "with syncs of {time:?}, {failure}");
            }
        }
    }

    async fn operate_on_slow_disks(&self) -> Result<(), String> {
        let fails_over_first = self.one_in(2);
        if fails_over_first {
            self.crash_leader().await;
        }

        self.serve_light_load().await?;
        self.transfer_to_follower().await?;
        if self.one_in(2) {
            self.admit_spare_machine().await?;
        }

        if !fails_over_first {
            self.crash_leader().await;
        }
        self.shut_down_during_write().await
    }

    /// Requires progress without the leader, and again after its restart.
    async fn crash_leader(&self) {
        self.wait_for_redundancy().await;
        let Some(leader) = self.leader() else { return };

        leader.inject(if self.one_in(2) { ProcessFault::Kill } else { ProcessFault::PowerCut });
        self.require_progress("after the leader's crash").await;

        leader.host.restart();
        wait_until(OPERATION_TIMEOUT, POLL_INTERVAL, || leader.is_formed()).await;
        self.require_progress("after the former leader's restart").await;
    }

    /// Checks that the members report their sync times, and no stall, until the task is aborted.
    async fn monitor_working_disks(self) {
        let truth = Truth::new(&self.plan, &self.net, &self.members, &|| None);
        loop {
            for member in configured(&self.members) {
                if let Err(difference) = truth.compare_slow_disk(member) {
                    return report!(truth::NAME, "at member {}, {difference}", member.node);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes and reads at every data member.
    async fn serve_light_load(&self) -> Result<(), String> {
        let mut load = Load::default();
        for node in configured(&self.members).filter_map(Member::running) {
            load.add_client(node.clone(), WRITE, CLIENT_PAUSE);
            load.add_client(node, Request::Read, CLIENT_PAUSE);
        }
        sleep(ADAPTATION_TIME).await;

        let term = cluster::highest_term();
        let monitor = spawn_local(self.clone().monitor_working_disks());
        load.measure(OBSERVATION_TIME).await;
        monitor.abort();
        load.stop().await?;

        let last_term = cluster::highest_term();
        if last_term != term {
            return Err(format!("the term still rises under load, from {term} to {last_term}"));
        }
        Ok(())
    }

    /// Transfers the leadership while a write is in flight, which the target must store first.
    async fn transfer_to_follower(&self) -> Result<(), String> {
        let leader = self.leading_node()?;

        // A voter with a slower disk would hand the leadership back.
        let nodes = configured(&self.members).filter_map(Member::running).map(|node| node.id());
        let is_target = |id: &u64| *id != leader.id() && sync_time(*id) <= sync_time(leader.id());
        let Some(target) = self.pick(nodes.filter(is_target)) else { return Ok(()) };

        let transfer = async {
            sleep(POLL_INTERVAL).await;
            leader.transfer(Some(target)).await
        };
        let (written, transferred) = tokio::join!(biased; WRITE.send(&leader), transfer);
        transferred.map_err(|error| format!("a transfer to member {target} fails: {error}"))?;
        written?;

        count_event("transfers on slow disks");
        self.require_progress("after a transfer").await;
        Ok(())
    }

    /// Takes a snapshot, and lets the spare machine, if there is one, join and become a voter.
    async fn admit_spare_machine(&self) -> Result<(), String> {
        let leader = self.leading_node()?;
        let snapshot = timeout(OPERATION_TIMEOUT, leader.snapshot()).await;
        let snapshot = snapshot.map_err(|_| "a snapshot does not end")?;
        snapshot.map_err(|error| format!("a snapshot fails: {error}"))?;

        let Some(spare) = self.member(self.plan.founders() + 1) else { return Ok(()) };
        let addresses = spare.addresses(|node| node <= self.plan.founders());
        let invitation = self.invite(spare.node, addresses).await.ok_or("no ticket is issued")?;
        spare.wipe();
        spare.set_invitation(Some(invitation));
        spare.host.restart();

        let is_voter = || {
            self.is_membership_healthy()
                && configurations::latest_committed().voters().contains(&spare.node)
        };
        if !wait_until(OPERATION_TIMEOUT, POLL_INTERVAL, is_voter).await {
            return Err(format!("member {} is no voter after {OPERATION_TIMEOUT:?}", spare.node));
        }

        count_event("joins on slow disks");
        self.require_progress("after a join").await;
        Ok(())
    }

    /// Shuts the leader down, which must first respond to the write that it has accepted.
    async fn shut_down_during_write(&self) -> Result<(), String> {
        let leader = self.leading_node()?;
        let shutdown = async {
            sleep(POLL_INTERVAL).await;
            count_event(SHUTDOWNS);
            leader.shutdown().await
        };

        let (written, _) = tokio::join!(biased; WRITE.send(&leader), shutdown);
        written.map_err(|failure| format!("before a graceful shutdown, {failure}"))
    }

    pub(super) fn leading_node(&self) -> Result<Node<Register>, String> {
        self.leader().and_then(Member::running).ok_or("the cluster has lost its leader".to_owned())
    }
}
