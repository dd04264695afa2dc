//! Finds members that are not one cluster: they have formed several, or none, or have lost the
//! storage of a quorum.

use super::{Cluster, Problem, ProblemCode, Severity, name_members, recovered_epoch};
use crate::cluster::member_info::placeholder_incarnation;
use crate::health::description::{SPLIT_HINT, describe_split, distinct_clusters};
use crate::health::status::{Role, Status};
use holm_raft_core::bug;
use holm_transport::Epoch;

/// What an operator can do about members that have neither data nor the mark. The lost disk comes
/// first, because a new cluster would hide that loss.
pub(crate) const NO_DATA_HINT: &str = "if this cluster has run before, mount its disks, or restore a \
    backup (`holm restore --help`); only if it has never run, run `holm mark-new` for each \
    member, and start each with --bootstrap-if-empty (`form_if_new` in a program)";

impl Cluster<'_> {
    /// Reports the separate clusters that members have found, or to which the endpoints belong.
    pub(super) fn find_split(&self) -> Option<Problem> {
        let clusters = distinct_clusters(self.survey.reports().flat_map(|report| &report.clusters));
        Some(Severity::Persistent.problem(
            ProblemCode::Split,
            describe_split(&clusters)?,
            SPLIT_HINT,
        ))
    }

    /// Returns whether the member with this `status` is known to belong to a separate cluster.
    pub(super) fn is_in_other_cluster(&self, status: &Status) -> bool {
        let theirs = self.reports[&status.node].clusters.first();
        let ours = self.reports[&self.latest.node].clusters.first();
        theirs.zip(ours).is_some_and(|(theirs, ours)| theirs.id != ours.id)
    }

    /// Reports that no member has a cluster. A waiting member forms none without an operator.
    pub(super) fn find_unformed(&self) -> Option<Problem> {
        if self.latest.formed || matches!(self.latest.role(), Role::Repairing | Role::Starting) {
            return None;
        }

        let waiting = self.statuses.values().filter(|status| status.role() == Role::Waiting);
        let waiting: Vec<u64> = waiting.map(|status| status.node).collect();
        let is_refused = |id| {
            self.find_refusal(id).is_some() || self.failed_handshake(self.latest.node, id).is_some()
        };
        let is_blocked = self.latest.members.iter().any(|member| is_refused(member.node));
        let hint = if is_blocked {
            "fix the members' problems below".to_owned()
        } else if waiting.is_empty() {
            "a new cluster forms a few seconds after all members of the topology run with \
             --bootstrap-if-empty; to join an existing one, see `holm members add --help`"
                .to_owned()
        } else {
            let waiting = name_members(&waiting);
            format!(
                "an empty member forms no cluster unless it is marked as new. If other \
                 members have data, run `holm topology --update FILE`, and add or replace \
                 {waiting} through one of them. Otherwise look for a rescued-*.backup in the data \
                 directories; {NO_DATA_HINT}"
            )
        };

        // Members that are all ready only listen for an existing cluster before they form one.
        let is_ready = |id| self.statuses.get(&id).is_some_and(|own| own.role() == Role::Forming);
        let will_form = self.latest.members.iter().all(|member| is_ready(member.node));
        let severity =
            if will_form && !is_blocked { Severity::Transient } else { Severity::Persistent };

        let description = "no member that responded belongs to a formed cluster";
        Some(severity.problem(ProblemCode::NotFormed, description, hint))
    }

    /// Returns whether a member has responded, but has no vote because its storage is empty.
    fn has_empty_storage(&self, id: u64) -> bool {
        self.statuses.get(&id).is_some_and(|status| status.role() == Role::Waiting)
    }

    /// Returns whether the cluster has admitted the storage of the member with this `status`.
    pub(super) fn is_admitted(&self, status: &Status) -> bool {
        bug!(AdmittedMemberCalledLost => return false);
        bug!(LostMemberCalledAdmitted => return true);
        self.reports[&self.latest.node].incarnations.get(&status.node) == Some(&status.incarnation)
    }

    /// Returns whether a leader lists the member with this `status` under another incarnation.
    pub(super) fn lists_other_storage(&self, status: &Status) -> bool {
        let listed = self.reports[&self.latest.node].incarnations.get(&status.node);
        self.latest.leader.is_some() && listed.is_some_and(|listed| *listed != status.incarnation)
    }

    /// Returns whether a recovery has left the member `id` out, until it is readmitted.
    pub(super) fn awaits_readmission(&self, id: u64) -> bool {
        let epoch = recovered_epoch(self.latest).and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let placeholder = epoch.map(|epoch| placeholder_incarnation(Epoch(epoch)));
        let configured = self.reports[&self.latest.node].incarnations.get(&id);
        configured.zip(placeholder).is_some_and(|(own, placeholder)| own.0 == placeholder.0)
    }

    /// Reports that no quorum is possible, even if all other members are started.
    pub(super) fn find_wiped_quorum(&self) -> Option<Problem> {
        let (intact, voters) = self.check_quorum(|id| !self.has_empty_storage(id)).err()?;
        Some(Severity::Persistent.problem(
            ProblemCode::QuorumLost,
            format!("only {intact} of {voters} voters still have their data, which is no quorum"),
            "restart the others on their old storage if it exists; otherwise keep the remaining \
             data, and see `holm recover --help`",
        ))
    }

    /// Returns the hint for a member with empty storage. A replacement needs a quorum.
    pub(super) fn empty_storage_hint(&self, id: u64) -> String {
        if self.check_running_quorum().is_ok() {
            format!("if it has lost its disk, run `holm members replace {id}`")
        } else {
            "it can be readmitted only when the cluster has a quorum again".into()
        }
    }

    /// Checks that a quorum of the voters is running with its data.
    pub(super) fn check_running_quorum(&self) -> Result<(), (usize, usize)> {
        self.check_quorum(|id| self.is_up(id) && !self.has_empty_storage(id))
    }
}
