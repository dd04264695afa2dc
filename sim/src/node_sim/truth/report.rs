//! The rules for what a member reports about itself.

use super::{Truth, Verdict, each_field, equal, reaches, unless};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::reachability::Reachability;
use crate::node_sim::checkers::{features, initial_version};
use crate::node_sim::context::conditions::{
    is_witness, store_bytes_max, uses_databases, uses_store,
};
use crate::node_sim::context::configurations::{self, Configuration};
use crate::node_sim::context::findings::{event_count, may_be_corrupt};
use crate::node_sim::context::running::muted;
use crate::node_sim::context::{activity, cluster};
use crate::node_sim::schedule::STATE_VERSION;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::disk_faults::{has_fault, sync_time, was_full};
use crate::node_sim::world::host::CLUSTER_NAME;
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::health::delivery::DeliveryReport;
use holm_runtime::health::report::{MemberReport, StateReport};
use holm_runtime::health::write_health::WriteHealth;
use holm_runtime::members::{IncarnationNumber, MemberRole};
use holm_runtime::storage::replay::RetainedLog;
use holm_runtime::{DiskState, Role, Status};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// The fields that a report omits while they are empty.
const OPTIONAL: &str = "error_causes writes disk_space deliveries incarnations standings build \
                        history state_version store timeouts witness";

/// The documented sync time from which a disk is slow, and the syncs of which it is the median.
const SLOW_SYNC: Duration = Duration::from_millis(100);
const MEASURED_SYNCS: u64 = 5;
/// A member forgets its sync time after 30 s without a write, and its clock may be fast.
const SYNC_EXPIRY_MICROS: u64 = 27_000_000;
/// The factor by which a reported sync time may differ from the true one. A write that begins a
/// segment takes several syncs.
const SYNC_TOLERANCE: u32 = 4;

impl Truth<'_> {
    pub(super) fn compare_report(
        &self,
        member: &Member,
        report: &MemberReport,
        routes: &Option<Reachability>,
    ) -> Verdict {
        let (id, status) = (member.node, &report.status);
        let log = configurations::in_log(id);
        let optional: Vec<_> = OPTIONAL.split(' ').collect();

        each_field(report, &optional, |field| {
            Some(match field {
                "cluster" => equal(&*status.cluster, CLUSTER_NAME),
                "node" => equal(status.node, id),
                "incarnation" => equal(status.incarnation.0, member.incarnation()),
                "secrets" => equal(status.secrets.is_empty(), !self.plan.settings.encrypted),
                "build" => unless(report.build.is_none(), "every member has one"),
                "stopped" => unless(status.stopped.is_some(), "the member runs"),

                "formed" => equal(status.formed, !log.members.is_empty()),
                "epoch" => compare_epoch(status),
                "role" | "term" | "leader" | "commit" | "applied" | "last" | "elections" => {
                    self.compare_core(status, field, routes)
                }
                "incarnations" | "standings" => compare_configuration(report, field, &log),
                "clusters" => compare_clusters(report, &log),

                "members" => self.compare_peers(report, routes),
                "links" => self.compare_links(status, routes),
                "refused" => {
                    // Restarts, and delayed or duplicated frames, must not look like a copy.
                    let is_counted = |reason: &&str| status.refused.contains_key(*reason);
                    unless(["older_copy", "runs_twice"].iter().any(is_counted), "no disk is a copy")
                }
                "error_causes" => {
                    let is_empty = report.error_causes.as_ref().is_some_and(Vec::is_empty);
                    unless(!is_empty && self.is_calm(), "all members are accepted")
                }
                "timeouts" => self.compare_timeouts(report, routes),
                "witness" => self.compare_witness(report),
                "fault_tolerance" => self.compare_tolerance(member, routes),

                "disk" => compare_disk(member, status),
                "writes" => self.compare_writes(member, report.writes),
                "disk_space" => compare_space(member, report),
                "history" => compare_history(member, report),

                "state_version"
                | "supported_state_version"
                | "may_be_behind_previous_run"
                | "state_problem" => match &report.state {
                    Some(state) if !is_witness(id) => self.compare_state(status, state, field),
                    state => equal(state.is_none(), is_witness(id)),
                },
                "store" => self.compare_store(report),
                "deliveries" => {
                    let is_wrong = |delivery: &DeliveryReport| {
                        !self.plan.has_action("publish")
                            || delivery.fault.is_some()
                            || (delivery.pending > 0 && status.role() != Role::Leader)
                    };
                    unless(
                        report.deliveries.iter().any(is_wrong),
                        "the member has no such delivery",
                    )
                }

                // `compare_files` has these rules.
                "snapshot" | "log_bytes" => Ok(()),
                // These count what happens inside a member, and any value is possible.
                "proposals" | "messages_dropped" => Ok(()),
                _ => return None,
            })
        })
    }

    /// Compares a field with the member's Raft core, and the core with the rest of the cluster.
    fn compare_core(&self, status: &Status, field: &str, routes: &Option<Reachability>) -> Verdict {
        let id = status.node;
        let Some(core) = cluster::state(id).filter(|_| status.formed) else {
            let is_outside =
                matches!(status.role(), Role::Waiting | Role::Forming | Role::Repairing);
            return unless(!status.formed && !is_outside, "the member has no cluster");
        };
        let must_serve = routes.is_some() && (self.serving)().is_some_and(|all| all.contains(&id));

        match field {
            "role" if status.role() == Role::Repairing => unless(!may_be_corrupt(), "it is intact"),
            "role" => equal(&*status.role, core.role),
            "term" => equal(status.term, core.term),
            "commit" => equal(status.commit, core.commit),
            "last" => equal(status.last, core.last),
            "elections" => unless(core.role == "leader" && status.elections == 0, "it has won one"),
            "applied" => {
                let leader = cluster::leader().and_then(cluster::state);
                let is_behind = leader.is_some_and(|leader| core.applied < leader.commit);
                equal(status.applied, core.applied)?;
                unless(is_behind && self.is_calm(), "the leader has committed more")
            }
            _ => {
                let is_cut_off =
                    |leader| routes.as_ref().is_some_and(|it| !reaches(it, id, leader));
                equal(status.leader.unwrap_or(0), core.leader)?;
                unless(status.leader.is_some_and(is_cut_off), "that member is out of reach")?;
                unless(status.leader.is_none() && must_serve, "the member reaches a leader")
            }
        }
    }

    fn compare_state(&self, status: &Status, state: &StateReport, field: &str) -> Verdict {
        let is_current = self.is_calm() && status.formed;
        match field {
            "state_version" if is_current && !uses_store() => equal(
                state.state_version,
                features::required().max(initial_version::data_version()),
            ),
            "supported_state_version" if !uses_store() => {
                equal(state.supported_state_version, STATE_VERSION)
            }
            "may_be_behind_previous_run" if is_current => {
                equal(state.may_be_behind_previous_run, false)
            }
            "state_problem" => unless(is_current && state.state_problem.is_some(), "all is sound"),
            _ => unless(state.state_version > state.supported_state_version, "it is unsupported"),
        }
    }

    /// The store's workload compares the size with its model.
    fn compare_store(&self, report: &MemberReport) -> Verdict {
        equal(report.store.is_some(), uses_store() && !is_witness(report.status.node))?;

        let Some(usage) = &report.store else { return Ok(()) };
        let limit = usage.limit_node.and_then(|id| store_bytes_max(self.plan.settings.seed, id));
        unless(limit.is_some() && usage.limit_bytes > limit, "that member has a lower limit")
    }

    fn compare_writes(&self, member: &Member, writes: Option<WriteHealth>) -> Verdict {
        let id = member.node;
        let writes = writes.ok_or("a member reports its own writes")?;
        let (reported, actual) = (Duration::from_millis(writes.sync_ms), sync_time(id));

        // A sync is measured in ticks, and even the fastest may span one.
        let tick = activity::intervals(id).tick;
        let may_have_expired = cluster::micros_since_sync(id) >= SYNC_EXPIRY_MICROS;

        let core = cluster::state(id).filter(|core| core.role == "leader");
        let is_waiting = core.is_some_and(|core| core.commit < core.last);
        let is_slow = configured(self.members).any(|other| !sync_time(other.node).is_zero());

        each_field(&writes, &[], |field| {
            Some(match field {
                "sync_ms" if cluster::sync_count(id) < self.earlier_syncs[&id] + MEASURED_SYNCS => {
                    Ok(())
                }
                "sync_ms" if reported.is_zero() && may_have_expired => Ok(()),
                "sync_ms" => {
                    let jobs = Duration::from_micros(self.plan.settings.disk_high) + SLOW_SYNC / 4;
                    let tolerated = actual / SYNC_TOLERANCE..=(actual + jobs) * SYNC_TOLERANCE;
                    let is_wrong =
                        !tolerated.contains(&reported) && reported.abs_diff(actual) > tick;
                    unless(is_wrong, &format!("a sync takes {actual:?}"))
                }
                "disk_slow" => equal(writes.disk_slow, reported >= SLOW_SYNC && reported > tick),
                "commit_wait_ms" => unless(writes.commit_wait_ms > 0 && !is_waiting, "none waits"),
                "commit_stalled" if is_slow && is_waiting => Ok(()),
                "commit_stalled" => equal(writes.commit_stalled, is_waiting),
                _ => return None,
            })
        })
    }

    /// Describes a member's wrong claim about a disk that is steadily slow, and about its commits.
    pub(crate) fn compare_slow_disk(&self, member: &Member) -> Verdict {
        let Some(report) = super::report_of(member) else { return Ok(()) };
        let mut writes = report.writes.unwrap_or_default();

        let is_stalled = report.status.disk.state != DiskState::Ok || writes.commit_stalled;
        unless(is_stalled, "it reports a stall")?;

        // The leader has entries in flight, whose wait its report follows late.
        writes.commit_wait_ms = 0;
        self.compare_writes(member, Some(writes))
    }
}

/// Only a cluster that began with a restore or an import has left epoch 0.
fn compare_epoch(status: &Status) -> Verdict {
    let is_restored = event_count("clusters with an old log") > 0;
    let is_new = status.epoch.as_ref().map(|digits| digits.contains(|digit| digit != '0'));
    unless(is_new != status.formed.then_some(is_restored), "the cluster has another one")
}

fn compare_configuration(report: &MemberReport, field: &str, log: &Configuration) -> Verdict {
    let listed = log.members.iter().map(|member| match field {
        "incarnations" => (member.node, json!(IncarnationNumber(member.incarnation))),
        _ => (member.node, json!(MemberRole::from(member.role))),
    });
    let listed: BTreeMap<_, _> = listed.collect();
    equal(json!(report).get(field).cloned().unwrap_or(json!({})), json!(listed))
}

fn compare_clusters(report: &MemberReport, log: &Configuration) -> Verdict {
    unless(report.clusters.len() > 1, "no separate cluster runs")?;
    let Some(own) = report.clusters.first() else {
        return unless(report.status.formed, "the member has a cluster");
    };

    each_field(own, &[], |field| {
        Some(match field {
            "id" => unless(own.id.is_none(), "the member knows it"),
            "members" => equal(own.members.clone(), log.members.iter().map(|it| it.node).collect()),
            "leader_node" => equal(own.leader, report.status.leader),
            "address" => {
                let mut peers = report.status.members.iter();
                let listed = peers.find(|peer| peer.node == report.status.node);
                listed.map_or(Ok(()), |listed| equal(&own.address, &listed.address))
            }
            "age_ms" => equal(own.age_ms.is_none(), is_witness(report.status.node)),
            "since_write_ms" => Ok(()),
            _ => return None,
        })
    })
}

/// A member learns of a fault of its disk only when it has entries to write.
fn compare_disk(member: &Member, status: &Status) -> Verdict {
    let id = member.node;
    let is_stalled = member.disk().is_stalled();
    let is_full = was_full(id) && member.disk().is_faulty();
    let is_writing = cluster::state(id).is_some_and(|core| core.durable < core.last);

    match status.disk.state {
        DiskState::Stalled => unless(!is_stalled, "the disk completes its jobs"),
        DiskState::Full => unless(!is_full, "the disk has space"),
        DiskState::Ok => {
            unless(status.disk.for_ms > 0, "there is no problem")?;
            unless(is_writing && member.disk().is_faulty(), "the disk stores no entries")
        }
    }
}

/// An undo reaches as far as a reader of the member's files does.
fn compare_history(member: &Member, report: &MemberReport) -> Verdict {
    let has_database = uses_databases() && !uses_store();
    let has_history =
        report.status.formed && !is_witness(member.node) && !member.is_in_memory() && !has_database;
    let Some(history) = report.history else { return unless(has_history, "the member has one") };
    unless(!has_history, "the member has none")?;

    if has_fault(member.node) || may_be_corrupt() {
        return Ok(());
    }

    // A member does not count on an older snapshot that it has failed to read at its start.
    let handle = member.host.state.handle();
    let distrusts_snapshot = handle
        .is_some_and(|node| with_node!(node, node => node.metrics().corruptions["snapshot"] > 0));
    if distrusts_snapshot && history.first_index == report.status.snapshot {
        return Ok(());
    }

    let start = cluster::state(member.node).map_or(0, |core| core.start);
    match muted(|| RetainedLog::from_disk(&member.disk().duplicate().attach())) {
        // A member whose log begins before its snapshots names the newer of them.
        Ok(log) if history.first_index == report.status.snapshot && log.start().0 > start => Ok(()),
        Ok(log) => equal(history.first_index, log.range().start().0),
        // A new member may have no committed entry yet.
        Err(error) => unless(history.first_index > 1, &error.to_string()),
    }
}

/// A member measures its space through disk jobs.
fn compare_space(member: &Member, report: &MemberReport) -> Verdict {
    if member.disk().is_stalled() || Excuse::LogInMemory.applies_if(member.is_in_memory()) {
        return Ok(());
    }

    let free_bytes = member.disk().attach().free_bytes();
    let Some(space) = report.disk_space else {
        return unless(free_bytes.is_some(), "the disk has a size");
    };
    let used_bytes = member.used_bytes();

    each_field(&space, &[], |field| {
        Some(match field {
            "free_bytes" => equal(Some(space.free_bytes), free_bytes),
            "used_bytes" => equal(space.used_bytes, used_bytes),
            "state_bytes" => unless(!uses_store() && space.state_bytes > used_bytes, "it is less"),
            "state_bytes_max" => {
                unless(space.state_bytes_max > space.free_bytes + used_bytes, "the disk is smaller")
            }
            _ => return None,
        })
    })
}
