//! The action `split`: a machine loses its disk, and is started as a cluster of its own.
//!
//! Invariants:
//! - The machine forms no cluster while a member dials it, nor after one has done so.
//! - Clusters that are in contact describe each other, for as long as both run and no longer.

use super::{Nemesis, Planned};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::split_alarm::NAME as REPORTED;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::conditions::{is_witness, uses_databases};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::schedule::SplitCause;
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::world::any_node::{AnyNode, with_node};
use crate::node_sim::world::disk_faults::{DiskFault, has_procedure};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use crate::node_sim::world::separate;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Backup, Consistency, Error, ReadOptions, Role, Status};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const ONE_CLUSTER: &str = "no cluster forms beside a known one";

/// The longest wait for the machine's other faults to end.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which the members learn that the machine's connections are closed.
const DOWNTIME: Duration = Duration::from_millis(500);

impl Nemesis {
    pub(super) async fn split(&self, planned: &Planned, cause: SplitCause) {
        let has_data = |member: &&Member| !member.is_in_memory() && !is_witness(member.node);
        let Some(member) = self.target(planned).filter(has_data) else { return };
        wait_until(IDLE_TIMEOUT, self.plan.sample_interval(), || member.is_free()).await;

        let backup = if cause == SplitCause::Restore { self.back_up().await } else { None };
        if cause == SplitCause::Restore && backup.is_none() || !self.reserve_for_split(member) {
            return;
        }

        planned.record_begin();
        let procedure = DiskFault::Procedure.begin(member.node);
        member.kill();
        member.wipe();
        count_event("disks that were lost");
        sleep(DOWNTIME).await;
        if let Some(backup) = backup {
            restore_alone(member, &backup).await;
        }

        // The second process must remember that the cluster has called the first.
        let duration = Duration::from_micros(planned.step.action.duration().unwrap_or(0));
        let mut role = None;
        for _ in 0..2 {
            separate::begin(member.node, cause);
            member.host.restart();
            role = self.watch_split(member, cause, duration, role).await;
            member.kill();
        }

        member.wipe();
        self.check_reports_end(member).await;
        separate::end(member.node);

        member.host.restart();
        member.host.release();
        procedure.end();
        planned.record_end();
    }

    async fn back_up(&self) -> Option<Backup> {
        let node = self.any_node()?;
        let options = ReadOptions { consistency: Consistency::Local, timeout: None };
        let limit = Duration::from_micros(self.plan.settings.request_timeout);
        let id = node.status().borrow().node;

        match with_node!(node, node => timeout(limit, request!(patient node.backup(options))).await)
            .ok()?
        {
            Err(Error::Write(_)) if Excuse::DatabaseNotSaved.applies_if(uses_databases()) => None,
            result => tolerate(id, result),
        }
    }

    /// Reserves a machine that is no member, or whose disk the cluster can spare.
    fn reserve_for_split(&self, member: &Member) -> bool {
        let is_dispensable = || {
            !Excuse::SingleCopy.applies_if(!self.is_redundant()) && self.has_quorum_without(member)
        };

        // A founder that the separate cluster calls gives up its backup, and so has no vote.
        let is_restoring = self.plan.has_action("restore")
            && configured(&self.members).any(|it| !configurations::is_in_log(it.node, it.node));

        !has_procedure(member.node)
            && !Excuse::AwaitsBackup.applies_if(is_restoring)
            && (self.reserve_non_member(member.node).is_some()
                || is_dispensable() && member.host.try_reserve())
    }

    /// Watches one process of the separate machine, and returns its last role. `earlier_role` is
    /// that of the previous process.
    async fn watch_split(
        &self,
        member: &Member,
        cause: SplitCause,
        duration: Duration,
        earlier_role: Option<Role>,
    ) -> Option<Role> {
        let id = member.node;
        let is_redialling = |status: &Status| {
            status.members.iter().any(|peer| peer.node == id && !peer.route().is_connected())
        };
        let is_dialled = self.contacts(id, cause).iter().any(|peer| peer.has_status(is_redialling));

        // On a wide-area link, a name lookup may outlast the time for which a founder listens.
        let is_new = cause == SplitCause::StaleTopology && earlier_role.is_none();
        let mut expects_call =
            is_new && is_dialled && !Excuse::LateCall.applies_if(self.plan.is_wide_area());

        let end = Instant::now() + duration;
        let mut disturbed_at = Instant::now();

        // A client's shutdown restarts a member too.
        let starts = || activity::total(Activity::Start);
        let mut last_disturbance = (self.disturbed_at.get(), starts());
        while Instant::now() < end {
            self.prolong_faults(0);
            let formed = separate::node(id).filter(|node| node.status().borrow().formed);

            expects_call &= self.is_only_fault(member);
            let must_wait = expects_call || earlier_role == Some(Role::Waiting);
            ensure(!must_wait || formed.is_none(), ONE_CLUSTER, || {
                format!("the wiped member {id} has formed a cluster")
            });

            // A restart may begin and end between two samples.
            let disturbance = (self.disturbed_at.get(), starts());
            let is_undisturbed = self.is_only_fault(member) && disturbance == last_disturbance;
            last_disturbance = disturbance;
            match formed.filter(|_| is_undisturbed) {
                Some(_) if disturbed_at.elapsed() < self.recovery_timeout() / 4 => {}
                Some(node) => check_reports(&node, &self.contacts(id, cause)),
                None => disturbed_at = Instant::now(),
            }
            sleep(self.plan.sample_interval()).await;
        }
        separate::node(id).map(|node| node.status().borrow().role())
    }

    /// Returns the data members that dial the separate machine `id`, or that it dials.
    fn contacts(&self, id: u64, cause: SplitCause) -> Vec<&Member> {
        let topology = self.plan.layout();
        let is_in_contact = |peer: u64| {
            topology.may_dial(peer, id) && configurations::is_in_log(peer, id)
                || topology.may_dial(id, peer) && cause == SplitCause::Restore
        };

        let peers =
            configured(&self.members).filter(|peer| peer.node != id && !is_witness(peer.node));
        peers.filter(|peer| is_in_contact(peer.node)).collect()
    }

    /// Checks that all members forget the cluster of a machine that is off.
    async fn check_reports_end(&self, member: &Member) {
        let reports_split =
            |node: AnyNode| with_node!(node, node => node.handle().cluster_count() > 1);

        // A paused member forgets nothing, and a cut link delays the last description.
        let limit = self.recovery_timeout();
        let mut disturbed_at = Instant::now();
        let has_ended = wait_until(2 * limit, self.plan.sample_interval(), || {
            self.prolong_faults(0);
            if !self.is_only_fault(member) {
                disturbed_at = Instant::now();
            }
            !configured(&self.members).filter_map(Member::any_node).any(reports_split)
        });
        ensure(has_ended.await || disturbed_at.elapsed() < limit, REPORTED, || {
            format!("the cluster of member {} is reported long after its end", member.node)
        });
    }
}

async fn restore_alone(member: &Member, backup: &Backup) {
    // A restore leaves out no member of its topology.
    let mut config = member.joining_config();
    config.topology.members.retain(|entry| entry.id == member.node);
    let own_island = config.topology.members[0].island.clone();
    config.topology.islands.retain(|island| island.name == own_island);
    config.topology.links.clear();

    let storages = [(config, member.host.state.env())];
    if let Err(error) = holm_runtime::restore(backup, backup.cluster(), &storages).await {
        report!("backup matches its index", "member {} can't restore: {error}", member.node);
    }
}

/// Checks that the `separate` node and each of its `contacts` describe each other's clusters.
fn check_reports(separate: &AnyNode, contacts: &[&Member]) {
    for node in contacts.iter().filter_map(|contact| contact.any_node()) {
        count_event("separate clusters reported");
        check_description(&node, separate);
        check_description(separate, &node);
    }
}

/// Checks that `node` reports the cluster of `other` beside its own.
fn check_description(node: &AnyNode, other: &AnyNode) {
    let (other_id, history) =
        with_node!(other, other => (other.id(), other.handle().system().history()));
    let expected = history.map(|history| format!("{history:016x}"));

    let (id, clusters) = with_node!(node, node => (node.id(), node.report().clusters));
    let ids: BTreeSet<_> = clusters.iter().skip(1).map(|cluster| &cluster.id).collect();
    ensure(ids.contains(&expected), REPORTED, || {
        format!("member {id} does not describe the cluster of member {other_id}")
    });
}
