//! Finds the members that are absent, refused or behind, or that report a problem of their own.

use super::capacity;
use super::deliveries;
use super::{Cluster, Problem, ProblemCode, Severity, has_route, last_error, recovered_epoch};
use crate::health::error_cause::ErrorCause;
use crate::health::status::{DiskState, MemberStatus, Role, Status};

/// The number of entries by which a member that makes progress may be behind the leader.
const LAG_ENTRIES_MAX: u64 = 10_000;

/// The remedy for a member whose data is in several directories.
pub const DUPLICATE_DATA_HINT: &str = "move the unused directory aside, and restart the member; to \
     use that place, stop the member first, and then rename its current directory to that path";

/// Describes the member `id`, whose data is in the directory `used`, and also in `others`.
pub fn describe_duplicate_data(id: u64, used: &str, others: &[String]) -> String {
    format!("member {id} uses the data in {used}, and ignores its data in {}", others.join(" and "))
}

impl Cluster<'_> {
    /// Reports the problems that a responding member's own report shows.
    pub(super) fn find_own_problems(&self, status: &Status) -> Vec<Problem> {
        let id = status.node;
        let mut problems = Vec::new();
        problems.extend(self.find_role_problem(status).or_else(|| self.find_lag(status)));
        problems.extend(self.find_disk_problem(status));
        problems.extend(capacity::find_low_disk(self.reports[&id]));
        problems.extend(deliveries::find_stalled(self.reports[&id]));
        problems.extend(deliveries::find_backlogs(self.reports[&id]));
        if let Some(leader) = self.latest.leader.and_then(|leader| self.reports.get(&leader)) {
            problems.extend(deliveries::find_faults(self.reports[&id], leader));
        }

        // The error in a member's own row is the problem of its state machine.
        if let Some(error) = last_error(status, id) {
            let text = format!("member {id}: {error}");
            problems.push(Severity::Persistent.reported(ProblemCode::StateMachine, &text).at(id));
        }

        if let Some(error) = &self.reports[&id].reload_error {
            let description = format!("member {id} has rejected a reload: {error}");
            let hint = "fix the error in its log output, and reload; revoked tokens may still work";
            problems.push(Severity::Persistent.problem_at(
                id,
                ProblemCode::ReloadRejected,
                description,
                hint,
            ));
        }

        if let [used, others @ ..] = &self.reports[&id].data_directories[..] {
            let description = describe_duplicate_data(id, used, others);
            let code = ProblemCode::DuplicateData;
            problems.push(Severity::Warning.problem_at(id, code, description, DUPLICATE_DATA_HINT));
        }
        problems
    }

    /// Returns whether the member with this `status` refuses the member `id` for `cause`.
    fn refuses(&self, status: &Status, id: u64, cause: ErrorCause) -> bool {
        self.reports[&status.node].cause(id) == Some(cause)
    }

    /// Reports the member `id` if its peers refuse it. Unlike a connection error, these refusals
    /// are in a status only while they last.
    pub(super) fn find_refusal(&self, id: u64) -> Option<Problem> {
        let find_refuser =
            |cause| self.statuses.values().copied().find(|status| self.refuses(status, id, cause));

        if find_refuser(ErrorCause::RolledBack).is_some() {
            let hint = if self.witness().is_some_and(|witness| witness.node == id) {
                "never restore a witness from a copy;"
            } else {
                "start it on the newest copy of its storage, or"
            };
            return Some(Severity::Persistent.problem_at(
                id,
                ProblemCode::RolledBack,
                format!("member {id} has lost data that it acknowledged, and is ignored"),
                format!("{hint} {}", replace_hint(id)),
            ));
        }

        // Members with different programs refuse each other, so only the best-informed one counts.
        let refuser = if self.refuses(self.latest, id, ErrorCause::OtherStateMachine) {
            self.latest
        } else {
            find_refuser(ErrorCause::Outdated).or_else(|| find_refuser(ErrorCause::Unknown))?
        };
        let error = last_error(refuser, id)?;
        Some(
            Severity::Persistent
                .reported(ProblemCode::Refused, &format!("member {id} is refused: {error}"))
                .at(id),
        )
    }

    /// Reports a member that is connected, but did not respond.
    pub(super) fn find_silence(&self, id: u64) -> Option<Problem> {
        let is_silent = !self.survey.is_local && !self.statuses.contains_key(&id) && self.is_up(id);
        is_silent.then(|| {
            Severity::Persistent.problem_at(
                id,
                ProblemCode::ReportMissing,
                format!("member {id} is connected, but its status could not be requested"),
                "ask that member or the leader with --endpoint",
            )
        })
    }

    /// Reports a member that neither responds nor is connected.
    pub(super) fn find_absence(&self, member: &MemberStatus) -> Option<Problem> {
        let id = member.node;
        if self.is_up(id) {
            return None;
        }

        let response = self.survey.cluster.members.iter().find(|response| response.node == id);
        let call_error = response.and_then(|response| response.error.as_ref());
        // While a route exists, the last error belongs to an earlier connection.
        let link_error = member.last_error.as_ref().filter(|_| !has_route(self.latest, id));
        let error = link_error.or(call_error).map_or("it is not connected", String::as_str);

        // Any machine can claim the id, so a refusal does not show that the member runs.
        let refusal = self.statuses.keys().find_map(|refuser| self.failed_handshake(*refuser, id));

        // On their old data, such members would form a separate cluster.
        let hint = if self.awaits_readmission(id) {
            format!("never start it on its data from before the recovery; {}", replace_hint(id))
        } else if refusal.is_some() {
            "start it; if it runs, correct the cause of the refusal".into()
        } else {
            "start it, or check its log output, its address and the network".into()
        };
        Some(Severity::Persistent.problem_at(
            id,
            ProblemCode::Unreachable,
            format!("member {id} is unreachable: {}", refusal.as_deref().unwrap_or(error)),
            hint,
        ))
    }

    /// Reports a responding member that does not take part in the cluster.
    fn find_role_problem(&self, status: &Status) -> Option<Problem> {
        let id = status.node;
        let latest = self.latest;
        let is_full = status.disk.state == DiskState::Full;

        let (code, state, hint): (_, String, String) = match status.role() {
            Role::Diverged => (
                ProblemCode::Diverged,
                "has diverged: its log contradicts the leader's, so it refuses reads and writes"
                    .into(),
                format!(
                    "it may have the only copy of some writes; recover from it, or {}",
                    replace_hint(id)
                ),
            ),
            Role::Repairing => (
                ProblemCode::Repairing,
                "has lost entries to corruption, and waits for a repair".into(),
                "start all members; if none has the lost entries, restore any rescued-*.backup in \
                 their data directories, or see `holm recover --help`"
                    .into(),
            ),
            Role::Starting => (
                ProblemCode::Starting,
                "is starting, and loads its log and its state".into(),
                "wait; a restart would repeat the load".into(),
            ),
            Role::Stopped => (
                ProblemCode::Stopped,
                format!("has stopped: {}", status.stopped.as_deref().unwrap_or_default()),
                "check its log output, fix the cause and restart it".into(),
            ),
            // A cluster that has not formed is reported once, not for each member.
            _ if !latest.formed => return None,
            _ if status.formed && recovered_epoch(status) != recovered_epoch(latest) => (
                ProblemCode::OtherEpoch,
                format!("and member {} are in different epochs", latest.node),
                "one of them missed a recovery or restore; move its data_dir aside and readmit it"
                    .into(),
            ),
            _ if self.member(id).is_none() => (
                ProblemCode::NotMember,
                "is not in the cluster".into(),
                "add it (see `holm members add --help`), or stop it".into(),
            ),
            // No waiting helps, and the disk has a problem of its own.
            Role::Waiting | Role::Forming if self.is_admitted(status) && is_full => return None,
            Role::Waiting | Role::Forming if self.is_admitted(status) => (
                ProblemCode::Lagging,
                "is admitted, and has yet to receive the state".into(),
                "wait; a snapshot takes time on a slow link, and needs a leader".into(),
            ),
            Role::Waiting | Role::Forming => (
                ProblemCode::EmptyStorage,
                "has empty storage, and does not vote".into(),
                self.empty_storage_hint(id),
            ),
            // A leader has crashed before the member's readmission was committed.
            _ if !self.follows_leader(status) && self.lists_other_storage(status) => (
                ProblemCode::EmptyStorage,
                "has new storage, and does not vote".into(),
                self.empty_storage_hint(id),
            ),
            _ if latest.leader.is_some() && !self.follows_leader(status) => (
                ProblemCode::NotFollowing,
                "does not follow the leader".into(),
                "check its log output, and its route to the leader".into(),
            ),
            _ => return None,
        };
        Some(severity_of_role(code).problem_at(id, code, format!("member {id} {state}"), hint))
    }

    /// Reports a member that is far behind the leader, or that is behind and applies nothing.
    fn find_lag(&self, status: &Status) -> Option<Problem> {
        // Without a leader, there is no commit index to compare with.
        self.latest.leader?;

        // A full disk is the cause, and has a problem of its own.
        if status.disk.state == DiskState::Full {
            return None;
        }

        let id = status.node;
        let lag = self.latest.commit.saturating_sub(status.applied);

        // Under load, the statuses differ merely because they are from different moments. So a
        // member is stuck only if it was behind at the baseline, and has applied nothing since.
        let earlier = |id| self.survey.cluster.baseline.get(&id);
        let baselines = earlier(id).zip(earlier(self.latest.node));
        let is_stuck = baselines.is_some_and(|(own, leader)| {
            own.applied_index < leader.commit_index && own.applied_index == status.applied
        });

        // The survey is too short to tell a stalled member from one that receives a large entry.
        let progress = if is_stuck { ", and applied none during this check" } else { "" };
        let noun = if lag == 1 { "entry" } else { "entries" };
        (is_stuck || lag > LAG_ENTRIES_MAX).then(|| {
            Severity::Transient.problem_at(
                id,
                ProblemCode::Lagging,
                format!("member {id} is {lag} {noun} behind{progress}"),
                "a large entry or a snapshot takes time on a slow link; if APPLIED stays the same, \
                 check its log output, its disk and its link",
            )
        })
    }

    /// Reports a member that runs twice, on copies of one data directory.
    pub(super) fn find_clone(&self, id: u64) -> Option<Problem> {
        self.statuses.values().find(|status| self.refuses(status, id, ErrorCause::RunsTwice))?;
        Some(Severity::Persistent.problem_at(
            id,
            ProblemCode::RunsTwice,
            format!("member {id} runs twice, on two copies of the same storage"),
            "stop one of the two processes permanently",
        ))
    }
}

/// Tells the roles through which a healthy member passes from those that need an operator.
const fn severity_of_role(code: ProblemCode) -> Severity {
    use ProblemCode::{EmptyStorage, Lagging, NotFollowing, Starting};
    match code {
        Starting | EmptyStorage | Lagging | NotFollowing => Severity::Transient,
        _ => Severity::Persistent,
    }
}

fn replace_hint(id: u64) -> String {
    format!("move its data_dir aside, start it, and run `holm members replace {id}`")
}
