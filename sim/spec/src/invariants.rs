//! The invariants. Each method returns the name of the first one that is violated.

use crate::{Check, Cluster, Entry, Id, Role, require};

impl Cluster {
    /// Checks the properties in figure 3 of the paper, and that no member is falsely suspected of a
    /// disk rollback. These invariants hold unless a rollback goes undetected.
    pub fn check_safety(&self) -> Check {
        require(!self.has_second_leader, "election safety")?;

        let mut committed = Entry::default();
        for leader in self.leaderships.values() {
            require(self.contains(leader.inherited, committed), "leader completeness")?;
            committed = committed.max(self.prefix(leader.log, leader.commit));
        }

        for member in &self.members {
            let last = self.prefix(member.state.log, member.commit);
            let agrees = last.index == member.commit && self.contains(self.committed, last);
            require(agrees, "state machine safety")?;
            require(!(member.is_witness && member.role == Role::Leader), "a leader has data")?;

            // A bound holds the votes and acknowledgements that `member` remembers of a peer.
            for (&id, &bound) in &member.bounds {
                let is_true = self.members[id].is_reverted || !self.is_behind(id, bound);
                require(is_true, "only a reverted member is behind a bound")?;
            }
        }
        Ok(())
    }

    /// No lease read is possible once a later leader is elected, if all clocks show real time.
    pub fn check_leases(&self) -> Check {
        let has_lease = |id: Id| self.lease_read(id, self.now, self.members[id].commit).is_ok();
        let mut holders = (0..self.members.len()).filter(|id| has_lease(*id));
        require(holders.all(|id| self.is_in_latest_leadership(id)), "no lease under a later leader")
    }

    /// The witness blocks no election. These invariants hold while no disk has lost data.
    pub fn check_witness(&self) -> Check {
        let ids = || 0..self.members.len();
        let log = |id: Id| self.members[id].disk.log;

        for witness in self.members.iter().filter(|member| member.is_witness) {
            let witness_log = witness.state.log;
            let is_current = |id: Id| !self.members[id].is_witness && log(id) >= witness_log;
            let is_voter = |id| self.is_voter(log(id), id) || self.is_voter(witness_log, id);
            let has_candidate = ids().any(|id| is_current(id) && is_voter(id));
            require(has_candidate, "a data voter is as up to date as the witness")?;

            let reports = |id| self.report_redundancy(id).is_ok();
            for leader in ids().filter(|id| reports(*id) && self.is_in_latest_leadership(*id)) {
                let can_win = |id| is_current(id) && self.contains(log(id), self.committed);
                let is_blocked = self.is_quorum(self.members[leader].state.log, |id| !can_win(id));
                require(!is_blocked, "with redundancy, every quorum can elect a leader")?;
            }
        }
        Ok(())
    }

    fn is_in_latest_leadership(&self, id: Id) -> bool {
        self.leaderships.keys().next_back() == Some(&self.members[id].state.term)
    }
}
