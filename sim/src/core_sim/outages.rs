//! Executes the [outages](crate::common::outage) of a plan, and requires progress during each.

use super::action::Action;
use super::liveness::PROBE_CLIENT;
use super::network::index_of_member;
use super::operators::has_quorum;
use super::{SimEvent, Simulation};
use crate::checkers::{Violation, describe};
use crate::common::excuse::Excuse;
use crate::common::outage::{DURATION_TIMEOUTS, FAILOVER_TIMEOUTS, Survivor, Target, find_excuse};
use holm_raft_core::{EntryId, MemberId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of ticks between two checks, which is also the latency of a slow disk.
const POLL_TICKS: u64 = 8;

/// The outages that are due. Faults are identified by their index in the plan.
#[derive(Default)]
pub(super) struct Outages {
    /// The faults of each outage that has not begun, by its planned time.
    waiting: BTreeMap<u64, Vec<usize>>,
    pub(super) active: Vec<usize>,
    began_at: u64,
    /// The time until which transient faults last, or at which a member last started.
    disturbed_until: u64,
    /// The time at which the last message of a disturbance arrives. Later ones queue behind it.
    delayed_until: u64,
    round: Round,
}

/// One write and one read at each member that must serve them. Times are in microseconds.
#[derive(Default)]
struct Round {
    began_at: u64,
    probed: BTreeSet<u64>,
    /// The highest term of any member at the first poll.
    first_term: Option<u64>,
    /// The longest election timeout so far.
    timeout: u64,
    /// Whether a leader has served its probe, or first needs retransmissions or a long catch-up.
    has_more_time: bool,
    /// The commit index of each member, and the time at which it last rose.
    advanced: BTreeMap<u64, (u64, u64)>,
}

impl Outages {
    pub(super) fn are_over(&self) -> bool {
        self.waiting.is_empty() && self.active.is_empty()
    }

    pub(super) fn record_message(&mut self, sent_at: u64, arrives_at: u64) {
        if sent_at < self.disturbed_until {
            self.delayed_until = self.delayed_until.max(arrives_at);
        }
    }

    pub(super) fn record_disturbance(&mut self, until: u64) {
        self.disturbed_until = self.disturbed_until.max(until);
    }
}

impl Simulation {
    /// Begins an action whose time has come, or queues it if it is a persistent fault.
    pub(super) fn on_action_due(&mut self, action_idx: usize) {
        if self.plan.happenings[action_idx].1.persistence().is_none() {
            return self.begin_action(action_idx);
        }
        if self.outages.are_over() {
            self.schedule_after(0, SimEvent::CheckOutage);
        }
        self.outages.waiting.entry(self.now).or_default().push(action_idx);
    }

    /// Ends the current outage if the cluster has made progress, and begins the next.
    pub(super) fn check_outage(&mut self) {
        if !self.outages.active.is_empty() && self.poll_progress() {
            std::mem::take(&mut self.outages.active).into_iter().for_each(|it| self.end_action(it));
        } else if self.outages.active.is_empty()
            && self.now >= self.outages.disturbed_until
            && let Some((_, faults)) = self.outages.waiting.pop_first()
        {
            self.begin_outage(faults);
        }
        // A third of the stalled disks are only slow.
        for action_idx in self.outages.active.clone().into_iter().filter(|it| it % 3 == 0) {
            if let Action::Stall { member, .. } = self.plan.happenings[action_idx].1 {
                self.resume_disk(index_of_member(member));
                self.stall_disk(index_of_member(member));
            }
        }
        if !self.outages.are_over() {
            self.schedule_after(POLL_TICKS * self.plan.settings.tick, SimEvent::CheckOutage);
        } else if self.now >= self.plan.settings.faults_end && !self.faults_ended {
            self.plan.settings.faults_end = self.now;
            self.end_faults();
        }
    }

    fn begin_outage(&mut self, mut faults: Vec<usize>) {
        let leader = self.leader().unwrap_or(0) as u64 + 1;
        for action_idx in &faults {
            let (time, action) = &mut self.plan.happenings[*action_idx];
            *time = self.now;
            if action.persistence() == Some(Target::Leader) {
                *action = action.aimed_at(leader);
            }
            self.begin_action(*action_idx);
        }
        faults.retain(|action_idx| self.active_faults.contains(action_idx));
        (self.outages.active, self.outages.began_at) = (faults, self.now);
        self.outages.round = Round { began_at: self.now, ..Round::default() };
    }

    /// Probes the members, and returns whether the outage may end.
    fn poll_progress(&mut self) -> bool {
        let (survivors, connected) = (self.survivors(), self.network.connected_pairs());
        let are_connected =
            |a: u64, b: u64| connected.contains(&(a, b)) && connected.contains(&(b, a));
        if let Some(excuse) = find_excuse(&survivors, are_connected, |it| self.is_quorum(it)) {
            excuse.count();
            return true;
        }
        let leader = self.leader().map(|leader| leader as u64 + 1);
        let followers = survivors.iter().filter(|it| !it.is_witness).map(|it| it.node);
        let followers = followers.filter(|it| leader.is_some_and(|to| are_connected(*it, to)));
        let mut waiting: BTreeSet<u64> = followers.chain(leader).collect();
        waiting.retain(|member| !self.probe(*member));
        let (timeout, is_slow) = (self.election_timeout(), self.is_replication_slow(&survivors));
        let (attempt, are_catching_up) = (self.client_timeout(), self.are_catching_up(&waiting));
        let Outages { round, began_at, disturbed_until, delayed_until, .. } = &mut self.outages;
        round.timeout = round.timeout.max(timeout);
        round.has_more_time |= is_slow || leader.is_some_and(|it| !waiting.contains(&it));
        if leader.is_some() && waiting.is_empty() {
            let is_over = round.began_at >= *began_at + DURATION_TIMEOUTS * timeout;
            *round = Round { began_at: self.now, ..Round::default() };
            if is_over {
                self.coverage.count_event("outages with progress");
            }
            return is_over;
        }
        let extra = if round.has_more_time { self.plan.settings.patience } else { 2 * attempt };
        let bound = FAILOVER_TIMEOUTS * round.timeout + extra;
        let is_late = self.now > round.began_at.max(*disturbed_until).max(*delayed_until) + bound;
        let term = self.summaries.iter().flatten().map(|it| it.term.0).max().unwrap_or(0);
        let is_disrupted = term > *round.first_term.get_or_insert(term);
        if is_late
            && !Excuse::Overload.applies_if(are_catching_up)
            && !Excuse::NoPreVote.applies_if(self.plan.settings.pre_vote == 0 && is_disrupted)
            && !Excuse::UnstableConnections.applies_if(self.needs_flapping_link(&waiting))
            && !Excuse::QuorumWithFailedDisk.applies_if(self.needs_failed_disk(are_connected))
        {
            let faults = self.outages.active.iter().map(|it| self.plan.happenings[*it].1.text());
            let says = format!(
                "a majority is connected during {}, but after {} ms requests wait at {}",
                describe::list(faults),
                bound / 1_000,
                describe::members(waiting)
            );
            self.record_violation(Violation { checker: "liveness", says });
        }
        is_late
    }

    fn is_quorum(&self, group: &[Survivor]) -> bool {
        let is_in_group =
            |id: MemberId| group.iter().any(|it| self.members[index_of_member(it.node)].me == id);
        self.configurations_in_force().iter().all(|it| has_quorum(it, is_in_group))
    }

    /// Returns whether a healthy leader reaches a quorum only with a stalled or full disk.
    fn needs_failed_disk(&self, are_connected: impl Fn(u64, u64) -> bool) -> bool {
        let (mut group, leader) = (self.survivors(), self.leader().map_or(0, |it| it as u64 + 1));
        group.retain(|it| are_connected(it.node, leader));
        let mut faults = self.outages.active.iter().map(|it| self.plan.happenings[*it].1.keyword());
        faults.any(|keyword| ["stall", "slow-start", "fill"].contains(&keyword))
            && group.iter().any(|it| it.node == leader)
            && !self.is_quorum(&group)
    }

    /// Returns whether an election, a commit or each waiting member depends on a flapping link.
    fn needs_flapping_link(&mut self, waiting: &BTreeSet<u64>) -> bool {
        let mut pairs = self.network.connected_pairs();
        let mut has_flapping_link = false;
        for action_idx in &self.outages.active {
            let Action::Flap { a, b, .. } = self.plan.happenings[*action_idx].1 else { continue };
            has_flapping_link = true;
            let is_flapping =
                |hop: &[usize]| [a, b].iter().all(|end| hop.contains(&index_of_member(*end)));
            pairs.retain(|&(from, to)| {
                let route = self.network.route(index_of_member(from), index_of_member(to));
                !route.is_some_and(|route| route.windows(2).any(is_flapping))
            });
        }
        let is_stable = |a, b| pairs.contains(&(a, b)) && pairs.contains(&(b, a));
        let (mut survivors, leader) = (self.survivors(), self.leader().map(|it| it as u64 + 1));
        survivors.retain(|it| leader.is_none_or(|leader| is_stable(it.node, leader)));
        has_flapping_link
            && (find_excuse(&survivors, is_stable, |it| self.is_quorum(it)).is_some()
                || (leader.is_some() && survivors.iter().all(|it| !waiting.contains(&it.node))))
    }

    /// Returns whether all these members keep committing, but have a backlog of more than a window.
    fn are_catching_up(&mut self, members: &BTreeSet<u64>) -> bool {
        let settings = &self.plan.settings;
        let window = settings.append_entries_max * settings.inflight_appends_max;
        let committed =
            |member_idx: usize| self.summaries[member_idx].map_or(0, |it| it.committed.0);
        let Some(leader) = self.leader().and_then(|it| self.summaries[it]) else { return false };
        let Round { advanced, timeout, .. } = &mut self.outages.round;
        let is_catching_up = |member: &&u64| {
            let index = committed(index_of_member(**member));
            let last = advanced.entry(**member).or_insert((index, 0));
            *last = if index > last.0 { (index, self.now) } else { *last };
            index + window < leader.last.index.0
                && self.now <= last.1 + DURATION_TIMEOUTS * *timeout
        };
        members.iter().filter(is_catching_up).count() == members.len()
    }

    /// Sends a member the requests of this round, once. Returns whether they have completed.
    fn probe(&mut self, at: u64) -> bool {
        let (client, key) = (PROBE_CLIENT + at, at % self.plan.settings.keys);
        if self.outages.round.probed.insert(at) {
            // All commands for a guest must come from the schedule.
            if self.guests.is_none() {
                self.enqueue(client, Action::AddTo { client, key, value: 1, at });
            }
            self.enqueue(client, Action::Read { client, key, at });
        }
        self.clients.is_idle(client)
    }

    fn survivors(&self) -> Vec<Survivor> {
        let faults = || self.active_faults.iter().map(|it| &self.plan.happenings[*it].1);
        let is_full =
            |node| faults().any(|it| matches!(*it, Action::Fill { member, .. } if member == node));
        let numbers = |id: EntryId| (id.term.0, id.index.0);
        let members = self.members.iter().filter(|it| self.configuration.1.contains(it.me));
        members
            .filter(|it| it.is_up() && it.stalls == 0 && !is_full(it.me.node.0))
            // A member with an empty disk does not vote.
            .filter(|it| it.log_model.last().max(it.log_model.lost) != EntryId::ZERO)
            .map(|it| Survivor {
                node: it.me.node.0,
                is_witness: it.is_witness,
                is_voter: self.configuration.1.is_voter(it.me),
                last: numbers(it.log_model.last()),
                lost: numbers(it.log_model.lost),
            })
            .collect()
    }

    /// Returns the voters' longest election timeout, plus the disk jobs and iterations of an
    /// election, in microseconds.
    fn election_timeout(&self) -> u64 {
        let settings = &self.plan.settings;
        let voters = self.members.iter().filter(|it| self.configuration.1.is_voter(it.me));
        let ticks = voters.flat_map(|it| &it.running).map(|it| it.raft.effective_election_ticks());
        u64::from(ticks.max().unwrap_or(0)) * settings.tick
            + 4 * (settings.disk_high + settings.turn)
    }

    /// Returns whether messages are lost at random, or a member needs a snapshot or many appends.
    fn is_replication_slow(&self, survivors: &[Survivor]) -> bool {
        let settings = &self.plan.settings;
        let mut faults = self.outages.active.iter().map(|it| self.plan.happenings[*it].1.keyword());
        let summaries = || self.summaries.iter().flatten();
        let committed = survivors
            .iter()
            .filter_map(|it| Some(self.summaries[index_of_member(it.node)]?.committed.0));
        let lowest = committed.min().unwrap_or(0);
        settings.loss + settings.reorders > 0
            || faults.any(|keyword| ["lossy", "reorder", "flap"].contains(&keyword))
            || summaries().any(|it| {
                it.start.index.0 > lowest
                    || it.last.index.0 > lowest + 8 * settings.append_entries_max
            })
    }
}
