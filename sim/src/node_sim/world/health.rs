//! Samples a cluster for its [`Disturbances`]: whether a lasting fault is present, and whether the
//! members have recovered.

use super::any_node::{AnyNode, with_node};
use super::disk_faults::{is_flaky, sync_time};
use super::host::Host;
use super::member::{Member, configured};
use super::network::Net;
use super::older_builds::is_outdated;
use super::separate;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::confirmations;
use crate::node_sim::checkers::restarts;
use crate::node_sim::checkers::split_alarm::Histories;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::disturbances::{Disturbances, Health};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, configurations};
use crate::node_sim::schedule::Plan;
use holm_runtime::{Role, Status};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The number of entries by which a member that has caught up may trail the leader's commit index.
/// Members publish their statuses at different times.
const LAG_ENTRIES_MAX: u64 = 8;

/// Takes one sample of the cluster whose members run on `hosts`.
pub(crate) fn sample<H: Clone>(
    net: &Net,
    hosts: &[&Host<H>],
    status_of: impl Fn(&H) -> watch::Receiver<Status>,
) {
    let disturbances = net.disturbances();
    let members: BTreeSet<u64> = hosts.iter().map(|host| host.state.id).collect();
    let handles = hosts.iter().filter_map(|host| host.state.handle());
    let channels: Vec<_> = handles.map(|handle| status_of(&handle)).collect();
    let statuses: Vec<_> = channels.iter().map(watch::Receiver::borrow).collect();

    for status in &statuses {
        disturbances.record_applied(status.node, status.applied);
    }

    // Other checkers require a cause for each of these roles.
    let is_out_of_service =
        |role| matches!(role, Role::Waiting | Role::Repairing | Role::Diverged | Role::Stopped);
    let is_faulty = net.has_cut()
        || hosts.iter().any(|host| host.is_faulty())
        || statuses.iter().any(|status| is_out_of_service(status.role()));

    let leader = statuses.iter().find(|status| status.role() == Role::Leader);
    let health = if is_faulty {
        Health::Faulty
    } else if leader.is_some_and(|leader| statuses.iter().all(|status| follows(status, leader)))
        && net.is_fully_connected(&members)
    {
        Health::Healthy
    } else {
        Health::Recovering
    };
    disturbances.record_health(members, health);
}

/// Returns whether a member has caught up with `leader`, and reaches all of its peers.
fn follows(status: &Status, leader: &Status) -> bool {
    let mut peers = status.members.iter().filter(|peer| peer.node != status.node);
    status.leader == Some(leader.node)
        && status.applied + LAG_ENTRIES_MAX >= leader.commit
        && peers.all(|peer| peer.route().is_connected())
}

/// Samples the node simulator's cluster until the run ends.
pub(crate) async fn monitor(plan: Arc<Plan>, net: Net, members: Rc<Vec<Member>>) {
    let disturbances = net.disturbances();
    disturbances.set_recovery_timeout(Duration::from_micros(plan.settings.recovery_timeout));
    Disturbances::with(|of_run| *of_run = disturbances.clone());

    let mut previous_configurations = Vec::new();
    let mut histories = Histories::default();
    loop {
        // A membership change may remove the leader or a relay.
        let in_force = configurations::in_force();
        if in_force != previous_configurations {
            disturbances.record_fault();
            confirmations::record_loss();
            previous_configurations = in_force;
        }

        // No recovery is promised once the disks of a majority have failed.
        if plan.settings.mode == Mode::BeyondDisks
            || StateFaults::with(|faults| !faults.active.is_empty())
            || configured(&members).any(|member| has_lost_data(member) || is_outdated(member.node))
            || configured(&members).any(|member| is_flaky(member.node))
        {
            disturbances.record_fault();
        }

        let hosts: Vec<_> = configured(&members).map(|member| &member.host).collect();
        sample(&net, &hosts, AnyNode::status);
        confirmations::sample();
        members.iter().for_each(sample_applied);
        check_split_alarms(&mut histories, &members);
        sleep(plan.sample_interval()).await;
    }
}

fn sample_applied(member: &Member) {
    let is_covered = !member.host.is_faulty()
        && !is_flaky(member.node)
        && !member.has_drifting_clock()
        && !is_witness(member.node)
        && sync_time(member.node) <= Duration::from_secs(1);
    let channel = member.host.state.handle().filter(|_| is_covered).map(|node| node.status());
    restarts::sample(member.node, channel.as_ref().map(watch::Receiver::borrow).as_deref());
}

fn check_split_alarms(histories: &mut Histories, members: &[Member]) {
    let nodes: Vec<_> = members.iter().filter_map(|member| member.host.state.handle()).collect();
    let apart = members.iter().filter_map(|member| separate::node(member.node));
    for node in apart.chain(nodes.clone()) {
        with_node!(node, node => histories.record(node));
    }
    for node in &nodes {
        with_node!(node, node => histories.check(node));
    }
}

/// Returns whether a member's log may be corrupt, or its database is lost.
fn has_lost_data(member: &Member) -> bool {
    member.is_suspect() || member.source.get().is_some()
}
