//! Replication (§5.3, §5.4.2), membership changes (§6), snapshots (§7) and the witness. Holm
//! implements them in `raft-core/src/protocol/{replication,membership,install_snapshot}.rs` and
//! `raft-core/src/extensions/witness.rs`.

use crate::{Check, Cluster, Configuration, Entry, Guard, Id, Index, Member, Role};
use crate::{Term, Time, require};

/// The log and the messages of one term's leader, which outlast the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Leadership {
    /// The leader. The term of the first entry has none.
    pub leader: Option<Id>,
    /// The leader's log at its election.
    pub inherited: Entry,
    /// The leader's log.
    pub log: Entry,
    /// The leader's commit index.
    pub commit: Index,
    /// The configuration at the election, and those that the leader has appended.
    pub configurations: Vec<(Entry, Configuration)>,
    /// The messages to and from each follower, by id.
    pub followers: Vec<Progress>,
    /// The leader's clock at the start of each heartbeat round.
    pub rounds: Vec<Time>,
    /// The witness's mode.
    pub witness_mode: WitnessMode,
    /// On standby, the witness has no uncommitted entry that is newer than the one at this index.
    pub witness_end: Index,
}

/// The messages between a leader and one follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The last index that the leader has sent.
    pub sent: Index,
    /// The last index that the follower has acknowledged.
    pub acknowledged: Index,
    /// The last heartbeat round that the follower has acknowledged, from 1.
    pub round: usize,
    /// The end of the follower's promises, on the leader's clock.
    pub promised_until: Time,
    /// Whether the leader has told the follower to campaign.
    pub is_successor: bool,
}

/// Determines which entries the witness receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WitnessMode {
    /// Only committed entries.
    #[default]
    Standby,
    /// Also the entries for which its acknowledgement completes a quorum.
    Active,
}

/// The leader's actions.
impl Cluster {
    /// Lets the leader `me` append one entry to its log in memory.
    pub(crate) fn append(&mut self, me: Id) -> Check {
        let term = self.leading(me)?.log.term;
        self.leadership_mut(term).log.index += 1;
        self.members[me].state.log.index += 1;
        Ok(())
    }

    /// Lets the leader `me` append the configuration `next`, which takes effect at once (§6).
    pub(crate) fn reconfigure(&mut self, me: Id, next: Configuration) -> Check {
        let Leadership { log, commit, .. } = *self.established(me)?;
        let (entry, current) = self.configuration(log).expect("a quorum has elected the leader");
        require(entry.index <= commit, "a change waits until the previous one is committed")?;

        // Every quorum of the current configuration must overlap every quorum of the next.
        let added = || next.new.iter().filter(|id| !current.new.contains(id));
        let removed = current.new.iter().filter(|id| !next.new.contains(id));
        let is_joint = |voters: &Configuration| voters.old != voters.new;
        let overlaps = match (is_joint(current), is_joint(&next)) {
            (false, false) => added().count() + removed.count() <= 1,
            (false, true) | (true, false) => next.old == current.new,
            (true, true) => false,
        };
        require(overlaps, "a change of several voters goes through a joint configuration")?;
        require(added().all(|id| self.matched(me, *id) > 0), "a new voter has a log")?;
        require(next.new.iter().any(|id| !self.members[*id].is_witness), "a data voter remains")?;

        self.append(me)?;
        let leadership = self.leadership_mut(log.term);
        leadership.configurations.push((leadership.log, next));
        Ok(())
    }

    /// Lets the leader `me` send its entries up to `index` to the member `to`.
    ///
    /// The entries need not be durable on the leader (thesis §10.2.1). A leader may send fewer than
    /// these rules allow, which is how Holm paces the commits beside an active witness.
    pub(crate) fn send(&mut self, me: Id, to: Id, index: Index) -> Check {
        let Leadership { log, commit, witness_mode, .. } = *self.leading(me)?;
        require(index <= log.index, "a leader sends only its own log")?;

        // A witness stores no commands and can't lead, so it could block an election if its log
        // were ahead of the data voters' logs.
        if self.members[to].is_witness && index > commit {
            let rule = "on standby, the witness receives only committed entries";
            self.guard(Guard::WitnessStandby, witness_mode == WitnessMode::Active, rule)?;

            let completes = self.is_quorum(log, |id| id == to || self.matched(me, id) >= index);
            let rule = "the witness receives an uncommitted entry only to complete a quorum";
            self.guard(Guard::WitnessCompletesQuorum, completes, rule)?;
        }

        let progress = self.progress_mut(log.term, to);
        progress.sent = progress.sent.max(index);
        Ok(())
    }

    /// Lets the leader `me` advance its commit index to `index` (§5.3, §5.4.2).
    pub(crate) fn commit(&mut self, me: Id, index: Index) -> Check {
        let Leadership { log, commit, inherited, .. } = *self.leading(me)?;
        require(commit < index && index <= log.index, COMMIT_ADVANCES)?;
        require(index > inherited.index, "replicas count only for entries of the current term")?;
        let is_durable = self.is_quorum(log, |id| self.matched(me, id) >= index);
        require(is_durable, "a committed entry is durable on a quorum")?;

        self.members[me].commit = index;
        self.leadership_mut(log.term).commit = index;
        self.committed = self.committed.max(Entry { index, ..log });
        Ok(())
    }

    /// Checks that `me`, as the leader of `term`, may send the commit index `index` to `to` in a
    /// message without a consistency check, such as a heartbeat. `learn_commit` receives it.
    pub(crate) fn send_commit(&self, me: Id, term: Term, to: Id, index: Index) -> Check {
        let leadership =
            self.leaderships.get(&term).filter(|leadership| leadership.leader == Some(me));
        let limit = leadership.ok_or(LEADER)?.commit.min(self.progress(term, to).acknowledged);
        require(index <= limit, "a heartbeat commits only committed and acknowledged entries")
    }

    /// Lets the leader `me` activate the witness or put it on standby. Holm chooses the mode by
    /// timeouts, on which safety does not depend.
    pub(crate) fn set_witness_mode(&mut self, me: Id, mode: WitnessMode) -> Check {
        let log = self.leading(me)?.log;
        let leadership = self.leadership_mut(log.term);
        leadership.witness_mode = mode;
        leadership.witness_end = log.index;
        Ok(())
    }

    /// Checks that the leader `me` may report redundancy: that any quorum can elect a leader,
    /// because a quorum without the witness has every entry that the witness may have.
    pub(crate) fn report_redundancy(&self, me: Id) -> Check {
        let Leadership { log, commit, witness_mode, witness_end, .. } = *self.leading(me)?;
        let data_quorum_has = |index| {
            self.is_quorum(log, |id| !self.members[id].is_witness && self.matched(me, id) >= index)
        };

        require(witness_mode == WitnessMode::Standby, "redundancy needs a witness on standby")?;
        require(data_quorum_has(commit), "a quorum of data voters has the committed entries")?;
        let rule = "a quorum of data voters has every entry that the witness may have";
        self.guard(Guard::RedundancyCoversWitness, data_quorum_has(witness_end), rule)
    }
}

/// The actions of the other members.
impl Cluster {
    /// Lets `me` begin its empty log with the entry `log`, which holds the initial `voters`. That
    /// entry has index 1 and term 1, or ends the snapshot from which a cluster is restored.
    pub(crate) fn bootstrap(&mut self, me: Id, log: Entry, voters: Configuration) -> Check {
        let root = Leadership { log, configurations: vec![(log, voters)], ..Leadership::default() };
        require(self.members[me].state.log.index == 0, "only an empty log is bootstrapped")?;
        let is_same = self.leaderships.values().next().is_none_or(|first| *first == root);
        require(is_same, "all logs begin with the same entry")?;

        self.leaderships.insert(log.term, root);
        self.latest_term = self.latest_term.max(log.term);
        self.committed = self.committed.max(log);

        if log.term > self.members[me].state.term {
            self.enter_term(me, log.term)?;
        }
        self.members[me].state.log = log;
        Ok(())
    }

    /// Lets the follower `me` accept its leader's entries up to `last` (§5.3). Only a conflict
    /// truncates the log. Committed entries match without a comparison.
    pub(crate) fn accept(&mut self, me: Id, last: Entry) -> Check {
        let leader = self.following(me)?;
        let Member { state, commit, .. } = &self.members[me];
        let term = state.term;
        let is_known = self.contains(state.log, last);
        let matches = (is_known && last.index <= *commit) || self.contains(leader.log, last);
        require(matches, "a follower accepts only the log of its term's leader")?;

        if !is_known {
            require(last.index <= self.progress(term, me).sent, "only sent entries arrive")?;
            self.members[me].state.log = last;
        }

        let verified = self.members[me].verified.entry(term).or_default();
        *verified = last.index.max(*verified);
        Ok(())
    }

    /// Lets `me` acknowledge the entries up to `index` to the leader of `term`.
    pub(crate) fn acknowledge(&mut self, me: Id, term: Term, index: Index) -> Check {
        let Member { disk, verified, commit, .. } = &self.members[me];
        require(verified.get(&term) >= Some(&index), "only accepted entries are acknowledged")?;
        require(disk.term >= term, "the term is durable before an acknowledgement")?;

        // A later leader may have replaced the entries while the response waited for the disk.
        let entry = self.prefix(self.leaderships[&term].log, index);
        let is_durable = self.contains(disk.log, entry) || index <= self.durable(me).min(*commit);
        let is_final = is_durable || self.is_superseded(entry, term, disk.term);
        require(is_final, "entries are durable before they are acknowledged")?;

        let progress = self.progress_mut(term, me);
        progress.acknowledged = progress.acknowledged.max(index);
        Ok(())
    }

    /// Lets the follower `me` advance its commit index to `index`.
    pub(crate) fn learn_commit(&mut self, me: Id, index: Index) -> Check {
        let leader = self.following(me)?;
        let member = &self.members[me];
        require(member.commit < index && index <= member.state.log.index, COMMIT_ADVANCES)?;
        require(index <= leader.commit, "a follower commits only what its leader has committed")?;

        // Beyond the entries compared since the start, the follower relies on its earlier
        // acknowledgement. That is unsafe during a repair: a corruption can undo a truncation, so
        // the salvaged log may differ from the acknowledged one.
        if index > member.verified_index() {
            let acknowledged = self.progress(member.state.term, me).acknowledged;
            require(index <= acknowledged, "a follower commits only matching entries")?;
            let rule = "during a repair, only entries verified since the restart are committed";
            self.guard(Guard::RepairCommitsVerified, !member.is_repairing, rule)?;
        }

        self.members[me].commit = index;
        Ok(())
    }

    /// Lets the follower `me` install a snapshot that ends with `last` (§7). A snapshot is a
    /// committed prefix, which an earlier leader may have sent.
    pub(crate) fn install(&mut self, me: Id, last: Entry) -> Check {
        self.following(me)?;
        let Member { state, commit, .. } = self.members[me];
        require(commit < last.index, COMMIT_ADVANCES)?;
        require(last.term <= state.term, "no entry is from a later term")?;
        require(self.contains(self.committed, last), "a snapshot holds only committed entries")?;

        if !self.contains(state.log, last) {
            self.members[me].state.log = last;
        }
        self.members[me].commit = last.index;
        Ok(())
    }

    /// Checks that `me` may apply the entries up to `index`.
    pub(crate) fn apply(&self, me: Id, index: Index) -> Check {
        let limit = self.members[me].commit.min(self.durable(me));
        require(index <= limit, "applied entries are committed and locally durable")
    }
}

const LEADER: &str = "only the term's leader takes this step";
const COMMIT_ADVANCES: &str = "the commit index only advances, and stays within the log";

impl Cluster {
    /// Requires that `me` is a leader, and returns its leadership.
    pub(crate) fn leading(&self, me: Id) -> Result<&Leadership, &'static str> {
        require(self.members[me].role == Role::Leader, LEADER)?;
        Ok(&self.leaderships[&self.members[me].state.term])
    }

    /// Like `leading`, for a leader that has committed an entry of its own term.
    pub(crate) fn established(&self, me: Id) -> Result<&Leadership, &'static str> {
        let leadership = self.leading(me)?;
        let has_committed = leadership.commit > leadership.inherited.index;
        require(has_committed, "a leader first commits an entry of its own term")?;
        Ok(leadership)
    }

    /// Requires that `me` follows the leader of its term, and returns that leadership.
    pub(crate) fn following(&self, me: Id) -> Result<&Leadership, &'static str> {
        let Member { state, role, has_followed, .. } = &self.members[me];
        self.is_running(me)?;
        require(*role == Role::Follower && *has_followed, "only a follower takes this step")?;

        let leadership = self.leaderships.get(&state.term);
        leadership
            .filter(|leadership| leadership.leader.is_some_and(|id| id != me))
            .ok_or("the term has a leader")
    }

    /// Returns the highest match index that the leader `me` may have for the member `id`.
    #[must_use]
    pub fn matched(&self, me: Id, id: Id) -> Index {
        let term = self.members[me].state.term;
        if id == me { self.durable(me) } else { self.progress(term, id).acknowledged }
    }

    /// Returns the messages between the leader of `term` and the member `id`.
    #[must_use]
    pub fn progress(&self, term: Term, id: Id) -> Progress {
        let leadership = self.leaderships.get(&term);
        leadership.and_then(|leadership| leadership.followers.get(id)).copied().unwrap_or_default()
    }

    pub(crate) fn progress_mut(&mut self, term: Term, id: Id) -> &mut Progress {
        let count = self.members.len();
        let followers = &mut self.leadership_mut(term).followers;
        followers.resize(count, Progress::default());
        &mut followers[id]
    }

    pub(crate) fn leadership_mut(&mut self, term: Term) -> &mut Leadership {
        self.leaderships.get_mut(&term).expect("a guard has found the term's leader")
    }
}
