//! Finds what stops or slows the writes of a cluster that has a leader.

use super::{Cluster, Problem, ProblemCode, Severity, peer};
use crate::cluster::members::MemberRole;
use crate::health::status::{DiskState, DiskStatus, Status};
use crate::health::write_health::{OUTAGE_MS_MIN, WriteHealth};
use holm_raft_core::bug;
use std::time::Duration;

/// The wait for a commit from which the survey watches whether it ends, in milliseconds.
const SUSPICIOUS_WAIT_MS: u64 = 1_000;
/// A leader is distant if its round trip exceeds this multiple of another voter's by the margin.
const DISTANCE_FACTOR: u32 = 2;
const DISTANCE_MARGIN: Duration = Duration::from_millis(250);
const DISK_HINT: &str = "check the device and its load";

impl Cluster<'_> {
    /// Reports that too few voters store entries. This needs no waiting write.
    pub(super) fn find_failed_quorum(&self) -> Option<Problem> {
        let can_acknowledge = |id| match self.statuses.get(&id) {
            Some(status) => self.follows_leader(status) && !has_failed(status.disk),
            None => self.is_up(id),
        };

        let (count, voters) = self.check_quorum(can_acknowledge).err()?;
        Some(Severity::Transient.problem(
            ProblemCode::QuorumFailed,
            format!("only {count} of {voters} voters accept new entries, which is no quorum"),
            "fix the members' problems below",
        ))
    }

    /// Reports a leader that commits nothing, whatever the cause.
    pub(super) fn find_stalled_commit(&self) -> Option<Problem> {
        let writes = self.leader_writes().filter(|writes| writes.commit_stalled)?;
        Some(Severity::Transient.problem(
            ProblemCode::CommitStalled,
            format!("no entry has committed for {} ms, although some wait", writes.commit_wait_ms),
            "check the voters' disks, and whether their links lose large packets",
        ))
    }

    /// Returns whether the leader has waited for so long that its commits may have stopped.
    pub(super) fn awaits_commit(&self) -> bool {
        self.leader_writes().is_some_and(|writes| writes.commit_wait_ms >= SUSPICIOUS_WAIT_MS)
    }

    fn leader_writes(&self) -> Option<&WriteHealth> {
        self.reports.get(&self.latest.leader?)?.writes.as_ref()
    }

    /// Reports a disk that is full, stalled or slow.
    pub(super) fn find_disk_problem(&self, status: &Status) -> Option<Problem> {
        let (code, severity, hint) = match status.disk.state {
            DiskState::Ok => return self.find_slow_disk(status.node),
            DiskState::Stalled => (ProblemCode::DiskStalled, Severity::Transient, DISK_HINT),
            DiskState::Full => (
                ProblemCode::DiskFull,
                Severity::Persistent,
                "free disk space; the member resumes by itself, and its log names what did not fit",
            ),
        };
        bug!(DiskProblemBlamedOnLeader =>
            return Some(severity.problem_at(self.latest.node, code, "disk", hint)));
        Some(severity.problem_at(
            status.node,
            code,
            format!("member {}: disk {}", status.node, status.disk),
            hint,
        ))
    }

    fn find_slow_disk(&self, id: u64) -> Option<Problem> {
        let writes = self.reports[&id].writes.filter(|writes| writes.disk_slow)?;
        let description = format!("member {id}: disk slow, {} ms per sync", writes.sync_ms);
        Some(Severity::Warning.problem_at(id, ProblemCode::DiskSlow, description, DISK_HINT))
    }

    /// Warns if another voter is much closer to a quorum than the leader. Timeouts adapt to a link
    /// that slows down gradually, so no election corrects this.
    pub(super) fn find_distant_leader(&self) -> Option<Problem> {
        let leader = self.latest.leader?;
        let current = self.quorum_round_trip(leader)?;

        let ids = self.statuses.keys().copied();
        let candidates = ids.filter(|id| self.role(*id) == MemberRole::Voter && self.has_data(*id));
        let (shortest, closest) =
            candidates.filter_map(|id| Some((self.quorum_round_trip(id)?, id))).min()?;
        if current <= shortest * DISTANCE_FACTOR + DISTANCE_MARGIN {
            return None;
        }

        Some(Severity::Warning.problem_at(
            leader,
            ProblemCode::DistantLeader,
            format!(
                "the leader's round trip to a quorum is {} ms, and that of member {closest} only \
                 {} ms, so writes are slow",
                current.as_millis(),
                shortest.as_millis()
            ),
            format!("check the links of member {leader}, or run `holm transfer --to {closest}`"),
        ))
    }

    /// Returns the round trip within which `from` reaches a quorum. A witness on standby does not
    /// count for commits.
    fn quorum_round_trip(&self, from: u64) -> Option<Duration> {
        let reaches_quorum = |limit: &Duration| {
            let is_near = |id| self.round_trip(from, id).is_some_and(|time| time <= *limit);
            self.check_quorum(|id| self.has_data(id) && is_near(id)).is_ok()
        };

        let voters = self.statuses.keys().filter(|id| self.role(**id) != MemberRole::Learner);
        voters.filter_map(|id| self.round_trip(from, *id)).filter(reaches_quorum).min()
    }

    /// Returns the lower of the two members' measurements, because each is a single ping.
    fn round_trip(&self, one: u64, other: u64) -> Option<Duration> {
        if one == other {
            return Some(Duration::ZERO);
        }

        let measured_us = |from: u64, to: u64| peer(self.statuses.get(&from)?, to)?.round_trip_us;
        Some(Duration::from_micros(measured_us(one, other)?.min(measured_us(other, one)?)))
    }

    fn has_data(&self, id: u64) -> bool {
        self.witness().is_none_or(|witness| witness.node != id)
    }
}

/// Returns whether a disk has stopped storing entries. The first syncs of a disk that has become
/// slow count as short stalls.
const fn has_failed(disk: DiskStatus) -> bool {
    match disk.state {
        DiskState::Ok => false,
        DiskState::Stalled => disk.for_ms >= OUTAGE_MS_MIN,
        DiskState::Full => true,
    }
}
