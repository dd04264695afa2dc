//! Executes the [outages](crate::common::outage) of a plan, and requires progress during each.

use super::liveness::PROBE_CLIENT;
use super::member::STALLED_WRITE_TIMEOUTS;
use super::network::index_of_member;
use super::operators::has_quorum;
use super::schedule::Action;
use super::{SimEvent, Simulation};
use crate::checkers::{Violation, describe};
use crate::common::excuse::Excuse;
use crate::common::outage::{DURATION_TIMEOUTS, FAILOVER_TIMEOUTS, Survivor, find_excuse};
use crate::common::schedule::deviation;
use crate::common::schedule::step::Naming;
use crate::common::units::MILLISECOND;
use holm_raft_core::{EntryId, MemberId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of ticks between two checks, which is also the latency of a slow disk.
const POLL_TICKS: u64 = 8;
/// The disk jobs, each with an iteration, that are allowed for one election.
const ELECTION_DISK_JOBS: u64 = 4;
/// The jobs of a slow disk that are allowed per timeout, so that two timeouts cover an election.
const ELECTION_SLOW_JOBS: u64 = 2;
/// The sum of the doubling waits and pauses before a successful handover, in delays of a duplicate.
const HANDOVER_DUPLICATE_DELAYS: u64 = 5;
/// A member needs a long catch-up if it is behind by more than this many full appends.
const LONG_CATCH_UP_APPENDS: u64 = 8;

/// The outages that are due. Faults are identified by their index in the plan.
#[derive(Default)]
pub(super) struct Outages {
    /// The faults of each outage that has not begun, by its planned time.
    waiting: BTreeMap<u64, Vec<usize>>,
    pub(super) active: Vec<usize>,
    began_at: u64,
    /// The leader at that time.
    first_leader: Option<u64>,
    /// For each member, the stall limits that its handovers before the outage allow it as a leader.
    backoff_stall_limits: Vec<u64>,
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
    /// The highest of `backoff_stall_limits` among the members that have led in this round.
    stall_limits: u64,
    /// Whether a leader has served its probe, or first needs retransmissions or a long catch-up.
    has_more_time: bool,
    catch_ups: BTreeMap<u64, CatchUp>,
}

/// How far a member with waiting requests has come.
struct CatchUp {
    committed: u64,
    /// The most bytes of one snapshot that the member has stored since `committed` rose. A transfer
    /// that keeps starting again is therefore no progress.
    snapshot_bytes: u64,
    /// The time at which either number last rose.
    advanced_at: u64,
}

impl Outages {
    pub(super) fn are_over(&self) -> bool {
        self.waiting.is_empty() && self.active.is_empty()
    }

    /// Postpones the deadline for progress until a message sent during a transient fault has
    /// arrived, because later messages queue behind it.
    pub(super) fn record_message(&mut self, sent_at: u64, arrives_at: u64) {
        if sent_at < self.disturbed_until {
            self.delayed_until = self.delayed_until.max(arrives_at);
        }
    }

    /// Records that `member` has stored so many bytes of a snapshot.
    pub(super) fn record_snapshot_bytes(&mut self, member: u64, stored: u64, now: u64) {
        if let Some(catch_up) = self.round.catch_ups.get_mut(&member)
            && stored > catch_up.snapshot_bytes
        {
            catch_up.snapshot_bytes = stored;
            catch_up.advanced_at = now;
        }
    }

    /// Records that a transient fault or a restart may prevent progress up to the time `until`.
    pub(super) fn record_disturbance(&mut self, until: u64) {
        self.disturbed_until = self.disturbed_until.max(until);
    }
}

impl Simulation {
    /// Begins an action whose time has come, or queues it if it is a persistent fault.
    pub(super) fn on_action_due(&mut self, action_idx: usize) {
        let mut leader = self.leader_number();
        if self.plan.settings.exact {
            leader = self.roles.leader_at(self.now, leader);
            self.end_due_faults();
        }

        if !self.plan.step(action_idx).is_persistent {
            self.resolve_step(action_idx, leader);
            return self.begin_action(action_idx);
        }

        if self.outages.are_over() {
            self.schedule_after(0, SimEvent::CheckOutage);
        }
        self.outages.waiting.entry(self.now).or_default().push(action_idx);
    }

    /// Ends the current outage (a set of persistent faults) if the cluster has made progress, or
    /// begins the next one. After the last outage, ends the phase with faults if that is overdue.
    pub(super) fn check_outage(&mut self) {
        if !self.outages.active.is_empty() && self.poll_progress() {
            for action_idx in std::mem::take(&mut self.outages.active) {
                self.end_action(action_idx);
            }
        } else if self.outages.active.is_empty()
            && self.now >= self.outages.disturbed_until
            && let Some((_, faults)) = self.outages.waiting.pop_first()
        {
            self.begin_outage(faults);
        }

        // A third of the stalled disks are only slow: each check releases their pending jobs.
        for action_idx in self.outages.active.clone() {
            if action_idx.is_multiple_of(3)
                && !self.plan.settings.exact
                && let Action::Stall { member, .. } = *self.plan.action(action_idx)
            {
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

    /// Returns the member number of the running leader, if there is one.
    pub(super) fn leader_number(&self) -> Option<u64> {
        self.leader().map(|member_idx| member_idx as u64 + 1)
    }

    /// Fixes the time and the members of a step that is about to begin.
    fn resolve_step(&mut self, action_idx: usize, leader: Option<u64>) {
        let (time, step) = &mut self.plan.steps[action_idx];
        let is_late = std::mem::replace(time, self.now) < self.now;
        let lacks_leader = step.naming == Naming::ByRole && leader.is_none();

        // A step that keeps its roles does not begin.
        if !(lacks_leader && self.plan.settings.exact) {
            step.resolve_roles(leader);
        }
        if lacks_leader {
            self.deviate(action_idx, deviation::NO_LEADER);
        } else if is_late {
            self.deviate(action_idx, deviation::OUTAGE_IS_LATE);
        }
    }

    /// Returns the faults of the current outage.
    fn outage_faults(&self) -> impl Iterator<Item = &Action> {
        self.outages.active.iter().map(|action_idx| self.plan.action(*action_idx))
    }

    /// Begins these faults of the plan, which persist until the cluster has made progress.
    fn begin_outage(&mut self, mut faults: Vec<usize>) {
        // The first fault may stop the leader, but all faults name the roles before the outage.
        let leader = self.leader_number();
        for action_idx in &faults {
            self.resolve_step(*action_idx, leader);
            self.begin_action(*action_idx);
        }

        // A fault whose preconditions do not hold has been skipped.
        faults.retain(|action_idx| self.active_faults.contains(action_idx));
        self.outages.active = faults;
        self.outages.began_at = self.now;
        self.outages.first_leader = leader;
        self.outages.round = Round { began_at: self.now, ..Round::default() };

        let factors = self.members.iter().map(|member| member.handovers.backoff_factor());
        self.outages.backoff_stall_limits = factors.map(|factor| factor - 1).collect();
    }

    /// Sends test requests to the members during an outage, and returns whether the outage may end:
    /// they were served for long enough, no progress is required, or their deadline has passed.
    /// A missed deadline is a liveness violation, unless a documented limit explains it.
    fn poll_progress(&mut self) -> bool {
        // No progress is required if an `Excuse`, a documented limit of the guarantees, applies.
        let survivors = self.survivors();
        let connected = self.network.connected_pairs();
        let are_connected =
            |a: u64, b: u64| connected.contains(&(a, b)) && connected.contains(&(b, a));
        if let Some(excuse) = find_excuse(&survivors, are_connected, |group| self.is_quorum(group))
        {
            excuse.count();
            for action_idx in self.outages.active.clone() {
                self.deviate(action_idx, deviation::NO_PROGRESS);
            }
            return true;
        }

        // The leader, and each data member that is connected to it, must serve requests.
        let leader = self.leader_number();
        let followers =
            survivors.iter().filter(|member| !member.is_witness).map(|member| member.node);
        let followers =
            followers.filter(|node| leader.is_some_and(|leader| are_connected(*node, leader)));
        let mut waiting: BTreeSet<u64> = followers.chain(leader).collect();
        waiting.retain(|member| !self.probe(*member));

        let timeout = self.election_timeout();
        let is_slow = self.is_replication_slow(&survivors);
        let client_timeout = self.client_timeout();
        let are_catching_up = self.are_catching_up(&waiting);
        let duplicate_time = self.time_for_late_duplicates();
        let stall_limits =
            self.leader().map_or(0, |leader| self.outages.backoff_stall_limits[leader]);
        let Outages { round, began_at, disturbed_until, delayed_until, .. } = &mut self.outages;
        round.timeout = round.timeout.max(timeout);
        round.stall_limits = round.stall_limits.max(stall_limits);
        round.has_more_time |= is_slow || leader.is_some_and(|leader| !waiting.contains(&leader));

        // All requests have completed. Further rounds follow until the outage is long enough.
        if leader.is_some() && waiting.is_empty() {
            let is_over = round.began_at >= *began_at + DURATION_TIMEOUTS * timeout;
            *round = Round { began_at: self.now, ..Round::default() };
            if is_over {
                self.count_outage();
            }
            return is_over;
        }

        // Requests still wait. Their deadline counts from the end of the last transient fault.
        let extra = if round.has_more_time {
            self.plan.settings.recovery_timeout
        } else {
            2 * client_timeout
        };
        let timeouts = FAILOVER_TIMEOUTS + round.stall_limits * STALLED_WRITE_TIMEOUTS;
        let bound = timeouts * round.timeout + extra + duplicate_time;
        let is_late = self.now > round.began_at.max(*disturbed_until).max(*delayed_until) + bound;

        let term = self.summaries.iter().flatten().map(|status| status.term.0).max().unwrap_or(0);
        let is_disrupted = term > *round.first_term.get_or_insert(term);
        if is_late
            && !Excuse::Overload.applies_if(are_catching_up)
            && !Excuse::NoPreVote.applies_if(!self.plan.settings.pre_vote && is_disrupted)
            && !Excuse::UnstableConnections.applies_if(self.needs_flapping_link(&waiting))
        {
            self.report_no_progress(waiting, bound);
        }

        is_late
    }

    /// Returns the time that late duplicates add to a handover. They restart the followers' timers,
    /// so the former leader may win again until its pause has outgrown their delay.
    fn time_for_late_duplicates(&self) -> u64 {
        let settings = &self.plan.settings;
        let has_handed_over =
            self.members.iter().any(|member| member.handovers.backoff_factor() > 1);
        if settings.duplicates > 0 && has_handed_over {
            HANDOVER_DUPLICATE_DELAYS * settings.duplicate_delay
        } else {
            0
        }
    }

    /// Records that requests still wait at the members `waiting` after `waited_micros`.
    fn report_no_progress(&mut self, waiting: BTreeSet<u64>, waited_micros: u64) {
        let faults = self.outages.active.iter().map(|idx| self.plan.step(*idx).text());
        let says = format!(
            "a majority is connected during {}, but after {} ms requests wait at {}",
            describe::list(faults),
            waited_micros / MILLISECOND,
            describe::members(waiting)
        );
        self.record_violation(Violation::found("liveness", says));
    }

    /// Returns whether `group` is a quorum of every configuration that may be in force.
    fn is_quorum(&self, group: &[Survivor]) -> bool {
        let is_in_group = |id: MemberId| {
            group.iter().any(|member| self.members[index_of_member(member.node)].me == id)
        };
        self.configurations_in_force().iter().all(|voters| has_quorum(voters, is_in_group))
    }

    /// Counts an outage that has ended with progress, and the rare situations that it included.
    fn count_outage(&mut self) {
        self.coverage.count_event("outages with progress");
        if self.highest_disk_latency() > 0 {
            self.coverage.count_event("outages on slow disks");
        }
        if self.outages.first_leader.is_none() || self.outages.first_leader == self.leader_number()
        {
            return;
        }

        if self.outage_faults().any(|fault| matches!(fault, Action::DropEntries { .. })) {
            self.coverage.count_event("failovers for lost entries");
        }
        if self.outage_faults().any(|fault| matches!(fault, Action::NoRelay { .. })) {
            self.coverage.count_event(match self.witness {
                Some(_) => "failovers across a witness",
                None => "failovers across a follower",
            });
        }
    }

    /// Returns whether an election, a commit or each waiting member depends on a flapping link.
    fn needs_flapping_link(&mut self, waiting: &BTreeSet<u64>) -> bool {
        // Find the pairs of members whose route avoids all flapping links.
        let mut pairs = self.network.connected_pairs();
        let mut has_flapping_link = false;
        for action_idx in &self.outages.active {
            let Action::Flap { a, b, .. } = *self.plan.action(*action_idx) else { continue };
            has_flapping_link = true;
            let is_flapping =
                |hop: &[usize]| [a, b].iter().all(|end| hop.contains(&index_of_member(*end)));
            pairs.retain(|&(from, to)| {
                let route = self.network.route(index_of_member(from), index_of_member(to));
                !route.is_some_and(|route| route.windows(2).any(is_flapping))
            });
        }

        let is_stable = |a, b| pairs.contains(&(a, b)) && pairs.contains(&(b, a));
        let leader = self.leader_number();
        let mut survivors = self.survivors();
        survivors.retain(|member| leader.is_none_or(|leader| is_stable(member.node, leader)));

        let none_waits = survivors.iter().all(|member| !waiting.contains(&member.node));
        has_flapping_link
            && (find_excuse(&survivors, is_stable, |group| self.is_quorum(group)).is_some()
                || (leader.is_some() && none_waits))
    }

    /// Returns whether each of `members` keeps receiving entries or a snapshot, but trails the
    /// leader's log by more entries than may be in flight. Also records each advance.
    fn are_catching_up(&mut self, members: &BTreeSet<u64>) -> bool {
        let settings = &self.plan.settings;
        let window = settings.append_entries_max * settings.inflight_appends_max;
        let committed =
            |member_idx: usize| self.summaries[member_idx].map_or(0, |status| status.committed.0);
        let Some(leader) = self.leader().and_then(|leader| self.summaries[leader]) else {
            return false;
        };

        let Round { catch_ups, timeout, .. } = &mut self.outages.round;
        let mut are_all_catching_up = true;
        for &member in members {
            let index = committed(index_of_member(member));
            let reached =
                |advanced_at| CatchUp { committed: index, snapshot_bytes: 0, advanced_at };
            let catch_up = catch_ups.entry(member).or_insert(reached(0));
            if index > catch_up.committed {
                *catch_up = reached(self.now);
            }

            are_all_catching_up &= index + window < leader.last.index.0
                && self.now <= catch_up.advanced_at + DURATION_TIMEOUTS * *timeout;
        }

        are_all_catching_up
    }

    /// Sends a write and a read to the member with the number `at`, once per round of an outage.
    /// Returns whether they have completed.
    fn probe(&mut self, at: u64) -> bool {
        let client = PROBE_CLIENT + at;
        let key = at % self.plan.settings.keys;

        if self.outages.round.probed.insert(at) {
            // If an application's state machine is under test, only the schedule may write.
            if self.guests.is_none() {
                self.enqueue(client, Action::AddTo { client, key, value: 1, at });
            }
            self.enqueue(client, Action::Read { client, key, at });
        }
        self.clients.is_idle(client)
    }

    /// Returns the running members of the cluster whose disks work.
    fn survivors(&self) -> Vec<Survivor> {
        let faults = || self.active_faults.iter().map(|action_idx| self.plan.action(*action_idx));
        let is_full = |node| {
            faults()
                .any(|fault| matches!(*fault, Action::FillDisk { member, .. } if member == node))
        };
        let numbers = |id: EntryId| (id.term.0, id.index.0);
        let in_force = self.configurations_in_force();

        self.members
            .iter()
            .filter(|member| self.configuration.contains(member.me) && member.reverted_at.is_none())
            .filter(|member| member.is_up() && member.stalls == 0 && !is_full(member.me.node.0))
            // A member with an empty disk does not vote.
            .filter(|member| member.log_model.last().max(member.log_model.lost) != EntryId::ZERO)
            .map(|member| Survivor {
                node: member.me.node.0,
                is_witness: member.is_witness,
                is_voter: in_force.iter().all(|configuration| configuration.is_voter(member.me)),
                last: numbers(member.log_model.last()),
                lost: numbers(member.log_model.lost),
            })
            .collect()
    }

    /// Returns the voters' longest election timeout, plus the disk jobs and iterations of an
    /// election, in microseconds.
    fn election_timeout(&self) -> u64 {
        let settings = &self.plan.settings;
        let voters = self.members.iter().filter(|member| self.configuration.is_voter(member.me));
        let timeouts =
            voters.map(|voter| self.election_timeout_of(index_of_member(voter.me.node.0)));

        timeouts.max().unwrap_or(0).max(settings.election_ticks_max.unwrap_or(0) * settings.tick)
            + ELECTION_DISK_JOBS * (settings.disk_high + settings.batch_window)
            + ELECTION_SLOW_JOBS * self.highest_disk_latency()
    }

    /// Returns whether messages are lost at random, or a member needs a snapshot or many appends.
    fn is_replication_slow(&self, survivors: &[Survivor]) -> bool {
        let settings = &self.plan.settings;
        let is_lossy = settings.loss + settings.reorders > 0
            || self
                .outage_faults()
                .any(|fault| ["lossy", "reorder", "flap"].contains(&fault.keyword()));

        let statuses =
            survivors.iter().filter_map(|member| self.summaries[index_of_member(member.node)]);
        let lowest_commit = statuses.map(|status| status.committed.0).min().unwrap_or(0);
        let long_backlog = LONG_CATCH_UP_APPENDS * settings.append_entries_max;
        let has_lagging_member = self.summaries.iter().flatten().any(|status| {
            status.start.index.0 > lowest_commit
                || status.last.index.0 > lowest_commit + long_backlog
        });

        is_lossy || has_lagging_member
    }
}
