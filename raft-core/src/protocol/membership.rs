//! Membership changes (paper §6; thesis §4). [`Membership`] holds the configurations in the log,
//! and a leader appends the next configuration. A configuration takes effect as soon as it is
//! *appended*. If its entry is truncated, the previous configuration takes effect again.
//! [`Configuration::change`] uses joint consensus whenever more than one voter changes (thesis
//! §4.1, §4.3).

use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Core, Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{
    ChangeError, Configuration, Entry, EntryId, EntryKind, Index, Leave, LogTime, Member, MemberId,
    MemberRole, SnapshotMeta, Step, Term,
};
use alloc::vec;
use alloc::vec::Vec;

/// The configurations in the log, each with the index of its entry. Invariants: the list is never
/// empty, indexes ascend, and the first configuration is in effect at the log's start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Membership {
    configurations: Vec<(Index, Configuration)>,
}

impl Membership {
    /// Combines the snapshot's configuration with the configuration entries that follow it in the
    /// log.
    pub(crate) fn restore(
        snapshot: &SnapshotMeta,
        log_configurations: Vec<(Index, Configuration)>,
    ) -> Self {
        let base = (snapshot.configuration_index, snapshot.configuration.clone());
        let mut configurations = vec![base];
        configurations.extend(
            log_configurations
                .into_iter()
                .filter(|(index, _)| *index > snapshot.configuration_index),
        );
        Self { configurations }
    }

    /// Returns the index of the latest configuration entry at or before `index`, and that
    /// configuration.
    pub(crate) fn at(&self, index: Index) -> &(Index, Configuration) {
        let mut latest_first = self.configurations.iter().rev();
        latest_first
            .find(|(entry_index, _)| *entry_index <= index)
            .unwrap_or(&self.configurations[0])
    }

    /// Returns every configuration that may be the latest committed one, given that the log is
    /// committed at least up to `committed`.
    pub(crate) fn possibly_committed(
        &self,
        committed: Index,
    ) -> impl Iterator<Item = &Configuration> {
        let committed_count =
            self.configurations.partition_point(|(entry_index, _)| *entry_index <= committed);

        // Start at the last configuration known to be committed, or else at the first one.
        self.configurations[committed_count.max(1) - 1..]
            .iter()
            .map(|(_, configuration)| configuration)
    }

    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        self.configurations.push((index, configuration));
    }

    /// Discards the configurations from log index `from` on, but always keeps the first one.
    pub(crate) fn truncate(&mut self, from: Index) {
        bug!(ConfigurationOutlivesItsEntry => return);
        let retained_count = self.configurations.partition_point(|(index, _)| *index < from);
        self.configurations.truncate(retained_count.max(1));
    }

    /// Discards the configurations up to index `to`, except for the last one, which is in effect at
    /// the new start of the log.
    pub(crate) fn compact(&mut self, to: Index) {
        let compacted_count = self.configurations.partition_point(|(index, _)| *index <= to);
        self.configurations.drain(..compacted_count.saturating_sub(1));
    }

    /// Returns the index of the latest configuration entry, and that configuration.
    fn latest(&self) -> &(Index, Configuration) {
        self.configurations.last().expect("never empty")
    }

    /// Asserts that the configurations ascend and lie within a log whose last index is `last`.
    pub(crate) fn check(&self, last: Index) {
        assert!(self.latest().0 <= last, "a configuration is an entry of the log");
        for pair in self.configurations.windows(2) {
            assert!(pair[0].0 < pair[1].0, "configurations ascend");
        }
    }
}

impl Raft {
    /// Returns the effective configuration, which is the latest one in the log, whether committed
    /// or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.core.configuration()
    }

    /// Returns the index of the latest configuration entry at or before `index`, and that
    /// configuration. A snapshot of the state at `index` must contain both values.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> (Index, &Configuration) {
        let (entry_index, configuration) = self.core.membership.at(index);
        (*entry_index, configuration)
    }

    /// Validates a membership change and appends the configuration that `apply` derives from the
    /// current one. If `expected` is set, the current configuration must be the entry at that
    /// index.
    pub(crate) fn change(
        &mut self,
        expected: Option<Index>,
        apply: impl FnOnce(&Configuration) -> Result<Configuration, ChangeError>,
    ) -> Result<EntryId, ChangeError> {
        self.check_can_change()?;

        let entry_index = self.core.membership.latest().0;
        if expected.is_some_and(|expected| expected != entry_index) {
            // `Moved` reports that another change came first, at this index.
            return Err(ChangeError::Moved(entry_index));
        }

        let current = self.core.configuration();
        let next = apply(current)?;

        // A new voter must catch up first. A member with an empty log grants no votes, so losing
        // the leader at that point could leave the cluster without a leader permanently.
        let lagging_voter = next.members().find(|(member, role)| {
            let is_new_voter = role.is_new_voter() && !current.is_voter(member.id);
            is_new_voter && !self.has_caught_up(member.id)
        });
        if let Some((member, _)) = lagging_voter {
            return Err(ChangeError::Behind(member.id.node));
        }

        Ok(self.append_configuration(&next))
    }

    /// Appends the configuration that ends the current joint configuration.
    pub(crate) fn leave_joint(&mut self) -> Result<EntryId, ChangeError> {
        self.check_can_change()?;
        let next = self.core.configuration().after_leaving_joint()?;
        Ok(self.append_configuration(&next))
    }

    /// Checks that this member may start a membership change. Only a leader may, one change at a
    /// time, and only after committing an entry of its own term. Without the last rule, two leaders
    /// could each make a change unknown to the other, with majorities that do not overlap.
    pub(crate) fn check_can_change(&self) -> Result<(), ChangeError> {
        let core = &self.core;
        let Role::Leader(leader) = &self.role else { return Err(ChangeError::NotLeader) };
        if leader.transfer.is_some() {
            return Err(ChangeError::HandingOver);
        }
        if core.writes.is_full() {
            return Err(ChangeError::DiskFull);
        }
        if !core.is_established_leader() {
            return Err(ChangeError::TooEarly);
        }
        if core.membership.latest().0 > core.log.committed() {
            return Err(ChangeError::Pending);
        }
        Ok(())
    }

    fn append_configuration(&mut self, next: &Configuration) -> EntryId {
        let id = self.append(EntryKind::Configuration, next.encode());
        self.sync_followers();
        id
    }

    /// Updates the leader's set of followers to match the current configuration. A member with a
    /// new incarnation (the same node id with a new disk) starts with fresh progress, because its
    /// earlier acknowledgements no longer hold.
    pub(crate) fn sync_followers(&mut self) {
        // `next` is the initial next index of a new follower, so the first append to that follower
        // carries the log's last entry.
        let next = self.core.log.last().index;
        let members = self.core.other_members();
        let Role::Leader(leader) = &mut self.role else { return };

        leader.followers.retain(|_, progress| members.contains(&progress.member));
        for member in members {
            leader.followers.entry(member.node).or_insert_with(|| Progress::new(member, next));
        }

        self.sync_witness();
    }

    /// Completes a membership change once the latest configuration is committed: the leader leaves
    /// an automatic joint configuration, or steps down if the leader is not a voter.
    pub(crate) fn after_commit(&mut self) {
        let core = &self.core;
        if !self.is_leader() || !core.is_change_committed() {
            return;
        }

        let current = core.configuration();
        if current.is_joint()
            && current.leave() == Leave::Automatic
            && let Ok(next) = current.after_leaving_joint()
        {
            self.append_configuration(&next);
        } else if !current.is_voter(core.config.me) {
            // This leader was removed or demoted, or was elected as a learner.
            self.resign();
        }
    }

    /// Promotes one caught-up member with the role `Joining` (a learner that awaits automatic
    /// promotion) to a voter. Called on each tick.
    pub(crate) fn promote_caught_up(&mut self) {
        if self.check_can_change().is_err() {
            return;
        }

        let current = self.core.configuration();
        let caught_up = self.promotion_candidates().find(|member| self.has_caught_up(member.id));
        if let Some(member) = caught_up
            && let Ok(next) = current.change(&[Step::Voter(member.clone())], Leave::Automatic)
        {
            self.append_configuration(&next);
        }
    }

    /// Returns the ticks until a joining member may be promoted. One that lags must respond first.
    pub(crate) fn promotion_deadline(&self, leader: &Leader) -> u32 {
        let core = &self.core;
        let may_be_ready = |member: MemberId| {
            let progress = leader.followers.get(&member.node);
            self.has_caught_up(member) || progress.is_some_and(|it| core.ends_catch_up_round(it))
        };

        let is_due = self.promotion_candidates().any(|member| may_be_ready(member.id));
        if is_due && self.check_can_change().is_ok() { NEXT_TICK } else { NO_DEADLINE }
    }

    /// Iterates over the joining members whose promotion is not postponed.
    fn promotion_candidates(&self) -> impl Iterator<Item = &Member> {
        let members = self.core.configuration().members();
        let joining = members.filter(|(_, role)| *role == MemberRole::Joining);
        let joining = joining.map(|(member, _)| member);
        joining.filter(|member| !self.core.postponed_promotions.contains(&member.id.node))
    }

    /// Whether `member` is a follower of this leader, has caught up, and can store more entries.
    fn has_caught_up(&self, member: MemberId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let Some(progress) = leader.followers.get(&member.node) else { return false };
        if progress.member != member || !self.can_store(member.node) {
            return false;
        }

        self.core.has_caught_up(progress) || self.core.has_witness_caught_up(leader, progress)
    }
}

impl Core {
    /// Whether a follower's log is non-empty, and lags by at most `caught_up_entries` or by at most
    /// an election timeout. On a long link, many entries are always in flight.
    pub(crate) fn has_caught_up(&self, progress: &Progress) -> bool {
        self.is_close_to(progress, self.log.last().index) || progress.flow_control.keeps_up()
    }

    /// Whether a follower's log is non-empty, and ends at most `caught_up_entries` before `index`.
    pub(crate) fn is_close_to(&self, progress: &Progress, index: Index) -> bool {
        let min_index = index.0.saturating_sub(self.config.caught_up_entries);
        progress.matched.0 >= min_index.max(1)
    }

    /// Whether this leader has superseded the uncommitted changes of earlier leaders.
    fn is_established_leader(&self) -> bool {
        bug!(ChangeBeforeOwnTermCommit => return true);
        self.has_committed_in_term()
    }

    fn is_change_committed(&self) -> bool {
        bug!(JointLeftBeforeItIsCommitted => if self.configuration().is_joint() { return true });
        self.membership.latest().0 <= self.log.committed()
    }

    /// Returns the effective configuration: the latest one in the log, whether committed or not
    /// (§6).
    pub(crate) fn configuration(&self) -> &Configuration {
        let mut index = self.log.last().index;
        bug!(ConfigurationAtApply => index = self.log.applying().max(Index(1)));
        &self.membership.at(index).1
    }

    pub(crate) fn other_members(&self) -> Vec<MemberId> {
        let members = self.configuration().members().map(|(member, _)| member.id);
        members.filter(|id| id.node != self.config.me.node).collect()
    }

    /// Bootstraps a cluster by appending its first entry, which is identical on every founding
    /// member. Does nothing if the log is not empty.
    pub(crate) fn form(&mut self, configuration: Configuration) {
        let is_empty = self.log.last() == EntryId::ZERO && self.configuration().is_empty();
        if !is_empty || configuration.is_empty() {
            return;
        }

        let id = EntryId::new(Term(1), Index(1));
        self.advance_term(self.term.max(id.term));
        let data = configuration.encode();
        self.append_entry(Entry { id, time: LogTime(0), kind: EntryKind::Configuration, data });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vocabulary::{Incarnation, Member, NodeId};
    use bytes::Bytes;

    fn voters(count: u64) -> Configuration {
        let id = |node| MemberId::new(NodeId(node), Incarnation(node));
        Configuration::new((1..=count).map(|node| Member { id: id(node), info: Bytes::new() }))
    }

    /// Returns a membership with a snapshot up to index 9, whose configuration is entry 5, and with
    /// configuration entries at 5, 7 and 12.
    fn restored() -> Membership {
        let snapshot = SnapshotMeta {
            last: EntryId::new(Term(1), Index(9)),
            configuration: voters(1),
            configuration_index: Index(5),
            ..SnapshotMeta::default()
        };
        let later = [5, 7, 12].map(|index| (Index(index), voters(index)));
        Membership::restore(&snapshot, later.into())
    }

    #[test]
    fn restore_prefers_snapshot_configuration() {
        let membership = restored();
        membership.check(Index(12));
        assert_eq!(membership.at(Index(5)), &(Index(5), voters(1)));
        assert_eq!(membership.at(Index(11)).0, Index(7));
        assert_eq!(membership.latest(), &(Index(12), voters(12)));
    }

    #[test]
    fn compact_keeps_configuration_at_start() {
        for (to, retained_count) in [(6, 3), (7, 2), (11, 2), (12, 1), (13, 1)] {
            let mut membership = restored();
            membership.compact(Index(to));
            assert_eq!(membership.configurations.len(), retained_count, "up to {to}");
            assert_eq!(membership.at(Index(to)), restored().at(Index(to)));
        }
    }

    #[test]
    fn truncate_restores_previous_configuration() {
        for (from, entry_index) in [(13, 12), (12, 7), (8, 7), (7, 5), (1, 5)] {
            let mut membership = restored();
            membership.truncate(Index(from));
            assert_eq!(membership.latest().0, Index(entry_index), "from {from} on");
        }
    }

    #[test]
    #[should_panic(expected = "a configuration is an entry of the log")]
    fn check_rejects_configuration_beyond_log() {
        restored().check(Index(11));
    }
}
