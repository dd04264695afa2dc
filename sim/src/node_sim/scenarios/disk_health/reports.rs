//! What each member must report about given disks. That includes learners and the witness.

use crate::checkers::describe;
use crate::common::excuse::Excuse;
use crate::node_sim::context::{cluster, configurations};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::any_node::{AnyNode, with_node};
use crate::node_sim::world::disk_faults::sync_time;
use crate::node_sim::world::member::Member;
use holm_runtime::health::write_health::WriteHealth;
use holm_runtime::{DiskState, Loss, Role};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The documented sync time from which a disk is slow.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The factor by which a reported sync time may differ from the true one. A write that begins a
/// segment takes several syncs.
const SYNC_TOLERANCE: u32 = 4;

/// The true state of the disks.
#[derive(Default)]
pub(super) struct Disks {
    pub(super) failed: BTreeMap<u64, DiskState>,
}

impl Disks {
    pub(super) fn works(&self, node: u64) -> bool {
        !self.failed.contains_key(&node)
    }

    /// Whether most voters have a working disk, and are not in `lost`.
    pub(super) fn has_majority_without(&self, lost: &[u64]) -> bool {
        configurations::latest_committed()
            .has_quorum(|member| self.works(member.node) && !lost.contains(&member.node))
    }

    fn failed_members(&self) -> Vec<u64> {
        self.failed.keys().copied().collect()
    }
}

impl fmt::Display for Disks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.failed.is_empty() {
            return write!(f, "healthy disks");
        }
        write!(f, "a failed disk at {}", describe::members(self.failed_members()))
    }
}

impl Nemesis {
    /// Describes the first of a member's reports that contradicts `disks`.
    pub(super) fn check_report(&self, member: &Member, disks: &Disks) -> Result<(), String> {
        let id = member.node;
        let node = member.host.state.handle().ok_or_else(|| format!("member {id} is down"))?;

        check_disk(&node, id, disks)
            .and_then(|()| check_commits(&node, disks))
            .and_then(|()| check_peers(&node, id, disks))
            .and_then(|()| self.check_losses(&node, disks))
            .map_err(|claim| format!("member {id} reports {claim}"))
    }

    fn check_losses(&self, node: &AnyNode, disks: &Disks) -> Result<(), String> {
        let Some(tolerance) = with_node!(node, node => node.fault_tolerance()) else {
            let needs_leader = self.has_quorum_after(&disks.failed_members());
            return if needs_leader { Err("no fault tolerance".into()) } else { Ok(()) };
        };

        for loss in &tolerance.losses {
            if loss.keeps_quorum && !disks.has_majority_without(&loss.members) {
                return Err(format!("a quorum after the loss of {loss}"));
            }

            let unusable = [disks.failed_members(), loss.members.clone()].concat();
            if !loss.keeps_quorum && self.has_quorum_after(&unusable) {
                return Err(format!("no quorum after the loss of {loss}"));
            }
        }
        check_redundancy(node, disks, &tolerance.losses)
    }
}

fn check_disk(node: &AnyNode, id: u64, disks: &Disks) -> Result<(), String> {
    let reported = node.status().borrow().disk;
    if reported.state != disks.failed.get(&id).copied().unwrap_or(DiskState::Ok) {
        return Err(format!("that its disk is {reported}"));
    }

    if disks.works(id) { check_sync_time(write_health(node), sync_time(id)) } else { Ok(()) }
}

/// Checks that a leader knows of each failed disk. Its fault tolerance need not show that, because
/// the loss of a relay may cost the quorum anyway.
fn check_peers(node: &AnyNode, id: u64, disks: &Disks) -> Result<(), String> {
    let is_leader = node.status().borrow().role() == Role::Leader;
    match disks.failed.keys().find(|failed| !cluster::knows_failed_disk(id, **failed)) {
        Some(failed) if is_leader => Err(format!("that member {failed} can store entries")),
        _ => Ok(()),
    }
}

fn check_sync_time(writes: WriteHealth, actual: Duration) -> Result<(), String> {
    let reported = Duration::from_millis(writes.sync_ms);
    let is_correct = if actual.is_zero() {
        !writes.disk_slow
    } else {
        let tolerated = actual / SYNC_TOLERANCE..=actual * SYNC_TOLERANCE;
        tolerated.contains(&reported) && writes.disk_slow == (reported >= SLOW_SYNC)
    };

    if !is_correct {
        let speed = if writes.disk_slow { "slow" } else { "fast" };
        return Err(format!("a {speed} disk with syncs of {reported:?} instead of {actual:?}"));
    }
    Ok(())
}

fn check_commits(node: &AnyNode, disks: &Disks) -> Result<(), String> {
    let status = node.status().borrow().clone();
    let is_leader = status.role() == Role::Leader;
    let is_stalled = is_leader && !disks.has_majority_without(&[]);

    // A leader with a full disk refuses proposals, so it may have no entry to commit.
    let is_idle = status.disk.state == DiskState::Full && status.commit == status.last;

    match write_health(node).commit_stalled {
        true if !is_stalled => Err("stalled commits".into()),
        false if is_stalled && !Excuse::DiskFull.applies_if(is_idle) => {
            Err("that its commits make progress".into())
        }
        _ => Ok(()),
    }
}

fn check_redundancy(node: &AnyNode, disks: &Disks, losses: &[Loss]) -> Result<(), String> {
    let Some(witness) = with_node!(node, node => node.report().witness) else { return Ok(()) };
    let voters = configurations::latest_committed().voters();
    let is_working_voter = |id: &u64| voters.contains(id) && disks.works(*id);

    // The witness is a site of its own.
    let sites: Vec<&Loss> = losses.iter().filter(|loss| loss.site.is_some()).collect();
    let working_sites = sites.iter().filter(|site| site.members.iter().any(is_working_voter));
    let has_three_sites = working_sites.count() >= 3;

    let may_be_redundant = is_working_voter(&witness.node) && (has_three_sites || sites.is_empty());
    let must_be_redundant =
        may_be_redundant && disks.failed.is_empty() && losses.iter().all(|loss| loss.keeps_writes);

    match witness.redundant {
        Some(true) if !may_be_redundant => Err("redundancy".into()),
        Some(false) | None if must_be_redundant => Err("no redundancy".into()),
        _ => Ok(()),
    }
}

/// Describes a member's wrong claim about its disk or its commits, while no disk has failed.
pub(super) fn check_working_disk(member: &Member) -> Result<(), String> {
    let Some(node) = member.host.state.handle() else { return Ok(()) };
    let disks = Disks::default();

    check_disk(&node, member.node, &disks)?;
    check_commits(&node, &disks)
}

fn write_health(node: &AnyNode) -> WriteHealth {
    with_node!(node, node => node.report()).writes.expect("a local status has it")
}
