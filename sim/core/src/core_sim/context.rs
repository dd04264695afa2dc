//! Adds the state of the cluster to a violation: the active member and the voters in force.

use super::Simulation;
use super::network::index_of_member;
use crate::checkers::{Violation, describe, is_off};
use crate::common::active_member;
use holm_raft_core::StatusSummary;

impl Simulation {
    /// Records an invariant violation with its context, unless a violation is already recorded. The
    /// run ends after the current event.
    pub(super) fn record_violation(&mut self, violation: Violation) {
        if self.violation.is_some() {
            return;
        }

        // An illegal step earlier in this event is the cause.
        let cause = self.protocol.borrow().violation.clone();
        let violation = cause.filter(|cause| !is_off(cause.checker)).unwrap_or(violation);
        if is_off(violation.checker) {
            return;
        }

        let context = match active_member::id().map(index_of_member) {
            Some(member_idx) => {
                // A member uses the latest configuration in its log.
                let running = self.members[member_idx].running.as_ref();
                let configuration =
                    running.map_or(&self.configuration, |running| running.raft.configuration());
                let member = self.describe(member_idx);
                let voters = describe::voters(configuration);
                format!("at {member}, the voters in force are {voters}")
            }
            None => {
                let voters = describe::voters(&self.configuration);
                let mut context = format!("the voters in force are {voters}");
                if ["liveness", "progress"].contains(&violation.checker) {
                    let members =
                        (0..self.members.len()).map(|member_idx| self.describe(member_idx));
                    context += &format!("; the cluster has {}", describe::list(members));
                }
                context
            }
        };
        self.violation = Some(violation.with_context(context));
    }

    /// Records a violation that the application's clients or its model have found. Neither depends
    /// on the state of the cluster.
    pub(super) fn record_client_violation(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Names a member with its role, its term and its progress.
    fn describe(&self, member_idx: usize) -> String {
        let member = &self.members[member_idx];
        let state = member.running.as_ref().map(|running| {
            let StatusSummary { role, term, last, .. } = running.raft.status_summary();
            let applied = running.applied;
            format!("{role} in term {term}, last entry {last}, applied index {applied}")
        });

        let witness = if member.is_witness { "witness, " } else { "" };
        format!("member {} ({witness}{})", member.me.node, describe::or_else(state, "down"))
    }
}
