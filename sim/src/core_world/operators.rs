//! The operators: they change the membership, transfer leadership, take snapshots, repair damaged
//! logs from other members, and replace members that lost their disks.
//!
//! They follow Holm's rules: a majority of every configuration that may be in force must keep its
//! disks and be reachable, or nothing more could be committed.

use super::member::Stop;
use super::{Due, Simulation};
use crate::checkers::quorum::decide;
use crate::trace::What;
use holm_raft_core::{
    Body, Configuration, Entry, EntryId, EntryKind, Event, Leave, Member, MemberId, Standing, Step,
};

/// The interval between checks, in microseconds.
const EVERY: u64 = 200_000;

/// A request of an operator to the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberChange {
    Add(usize),
    Learn(usize),
    Join(usize),
    Remove(usize),
    RemoveLeader,
    Swap { joins: usize, leaves: usize },
}

impl Simulation {
    /// The leader; the one of the latest term if there are several.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |at: &usize| {
            let glance = self.glances[*at]?;
            (glance.role == "leader" && self.members[*at].is_up()).then_some((glance.term, *at))
        };
        (0..self.members.len()).filter_map(|at| leads(&at)).max().map(|(_, at)| at)
    }

    /// Asks the leader for a change.
    pub(super) fn request_change(&mut self, request: MemberChange) {
        let Some(leader) = self.leader() else { return };
        let member = |at: usize| self.members[at].configured();
        let node = |at: usize| self.members[at].me.node;
        let steps = match request {
            MemberChange::Add(at) => vec![Step::Voter(member(at))],
            MemberChange::Learn(at) => vec![Step::Learner(member(at))],
            MemberChange::Join(at) => vec![Step::Joining(member(at))],
            MemberChange::Remove(at) => vec![Step::Remove(node(at))],
            MemberChange::RemoveLeader => vec![Step::Remove(node(leader))],
            MemberChange::Swap { joins, leaves } => {
                let mut steps = vec![Step::Voter(member(joins)), Step::Remove(node(leaves))];
                let next = |at: usize| (at + 1) % self.members.len();
                let (joins, leaves) = (next(joins), next(leaves));
                if !self.plan.settings.is_version_2() && self.is_learner(leader, joins) {
                    steps.extend([Step::Voter(member(joins)), Step::Remove(node(leaves))]);
                }
                steps
            }
        };
        let random = self.chance.at(leader, self.now);
        let leave = if random.one_in(4) { Leave::Asked } else { Leave::Automatic };
        self.ask_leader(leader, steps, leave);
    }

    /// Whether a member is a learner, according to this leader.
    fn is_learner(&self, leader: usize, at: usize) -> bool {
        let running = self.members[leader].running.as_ref();
        let standing =
            running.and_then(|running| running.raft.configuration().standing(self.members[at].me));
        standing == Some(Standing::Learner)
    }

    /// Passes a change to the leader, unless the remaining members would lose their majority.
    fn ask_leader(&mut self, leader: usize, steps: Vec<Step>, leave: Leave) {
        let Some(running) = &self.members[leader].running else { return };
        let Ok(next) = running.raft.configuration().change(&steps, leave) else { return };
        let left = next.left().unwrap_or_else(|_| next.clone());
        let few = |one: &Configuration| one.voters().count() < 2;
        if few(&left)
            || ![next, left].iter().all(|after| has_quorum(after, |id| self.is_available(id)))
        {
            return;
        }
        let (set_at, _) = running.raft.configuration_at(running.raft.glance().last.index);
        let number = self.members[leader].next_request();
        let event = Event::Change { number, expected: Some(set_at), steps, leave };
        self.handle(leader, event);
        // Write it at once: decisions about the next lost disk depend on what is in force now.
        self.act(leader);
    }

    pub(super) fn transfer(&mut self, to: usize) {
        if let Some(leader) = self.leader() {
            let to = self.members[to].me.node;
            self.handle(leader, Event::Transfer { to });
        }
    }

    pub(super) fn snapshot(&mut self, at: usize) {
        if !self.members[at].is_up() {
            return;
        }
        let Some(running) = &mut self.members[at].running else { return };
        match running.snapshot_now(&mut self.checkers) {
            Ok(()) => self.act(at),
            Err(stop) => self.stop(at, stop),
        }
    }

    /// Whether a member still has its log, and can be reached.
    fn is_available(&self, id: MemberId) -> bool {
        let main = self.main_component();
        (0..self.members.len()).any(|at| {
            let member = &self.members[at];
            let whole = !member.doubtful && member.shadow.acked.last != EntryId::ZERO;
            let whole = whole && member.shadow.lost == EntryId::ZERO;
            member.me == id && whole && self.component[at] == main && self.kept_down != Some(at)
        })
    }

    /// The component with most of the founding members.
    pub(super) fn main_component(&self) -> usize {
        let voters = usize::try_from(self.plan.settings.voters).expect("bounded by the settings");
        let size = |component: usize| {
            self.component.iter().take(voters).filter(|of| **of == component).count()
        };
        let all = self.component.iter().copied();
        all.max_by_key(|component| (size(*component), usize::MAX - component)).unwrap_or(0)
    }

    /// Whether the others have a majority in every configuration that may be in force, if this
    /// member forgets its promises.
    pub(super) fn can_do_without(&self, at: usize) -> bool {
        let stays = |id: MemberId| self.members[at].me != id && self.is_available(id);
        self.configurations_in_force().iter().all(|one| has_quorum(one, stays))
    }

    /// The latest applied configuration, and newer ones in any log or on their way to one.
    fn configurations_in_force(&self) -> Vec<Configuration> {
        let (set_at, applied) = &self.configuration;
        let logs = self.members.iter().map(|member| &member.shadow);
        let held = logs.flat_map(|log| log.entries(set_at.next(), log.last().index));
        // Schedules of version 2 run as they did, without these.
        let is_new = !self.plan.settings.is_version_2();
        let under_way = self.in_transit.iter().filter(|_| is_new);
        let sent = under_way.flat_map(|flight| match &flight.message.body {
            Body::Append { entries, .. } => &entries[..],
            _ => &[],
        });
        let is_later =
            |entry: &&Entry| entry.kind == EntryKind::Configuration && entry.id.index > *set_at;
        let later = held.chain(sent).filter(is_later);
        let mut all = vec![applied.clone()];
        all.extend(later.filter_map(|entry| Configuration::decode(entry.data.clone()).ok()));
        all
    }

    /// The periodic work of operators: members that lost their disk are replaced step by step, and
    /// joint configurations are left.
    pub(super) fn operate(&mut self) {
        self.schedule_after(EVERY, Due::Operate);
        let Some(leader) = self.leader() else { return };
        let Some(running) = &self.members[leader].running else { return };
        let configuration = running.raft.configuration();
        if configuration.is_joint() {
            if self.calm || self.chance.at(leader, self.now).one_in(4) {
                let number = self.members[leader].next_request();
                self.handle(leader, Event::LeaveJoint { number });
                self.act(leader);
            }
            return;
        }
        if let Some((step, name)) = self.next_step(configuration) {
            self.coverage.other(name);
            self.ask_leader(leader, vec![step], Leave::Automatic);
        }
    }

    /// The next step to replace a member that lost its disk.
    fn next_step(&self, configuration: &Configuration) -> Option<(Step, &'static str)> {
        let known = |at: &usize| configuration.member(self.members[*at].me.node);
        let lost = |at: &usize| known(at).is_some_and(|member| member.id != self.members[*at].me);
        let learns = |at: &usize| {
            let me = self.members[*at].me;
            was_wiped(me) && configuration.standing(me) == Some(Standing::Learner)
        };
        let main = self.main_component();
        let reached = |at: &usize| self.members[*at].is_up() && self.component[*at] == main;
        let all = || (0..self.members.len()).filter(reached);
        if let Some(at) = all().find(lost) {
            return Some((Step::Learner(self.members[at].configured()), "stranger let in"));
        }
        let at = all().find(learns)?;
        Some((Step::Voter(self.members[at].configured()), "stranger made a voter"))
    }

    /// Whether all members that lost their disk have been replaced.
    pub(super) fn all_are_back(&self, configuration: &Configuration) -> bool {
        !configuration.is_joint() && self.next_step(configuration).is_none()
    }

    /// Repairs a damaged log: from its own newest snapshot if that covers the damage, or from other
    /// members. Returns which.
    pub(super) fn repair_log(&mut self, at: usize) -> Result<&'static str, Stop> {
        let settings = self.plan.settings.clone();
        if self.members[at].give_up_damage(&settings, &self.checkers)? {
            let says = format!("{} drops the damaged entries, which its snapshot has", at + 1);
            self.trace.say(self.now, || What::Note { says });
            return Ok("damage given up");
        }
        let salvage = match self.members[at].plan_salvage(&settings)? {
            Some(salvage) if salvage.lost().is_none() => salvage,
            salvage => match (self.repair_from_others(at), salvage) {
                (Err(Stop::Lost(_)), Some(salvage)) => salvage,
                (repaired, _) => return repaired.map(|()| "damage repaired"),
            },
        };
        let (kept, lost) = (salvage.kept(), salvage.lost());
        let says = format!("{} rebuilds its log up to {kept}", at + 1);
        self.trace.say(self.now, || What::Note { says });
        self.members[at].salvage(salvage)?;
        Ok(if lost.is_some() { "log salvaged with a loss" } else { "log salvaged without a loss" })
    }

    /// Repairs a damaged log from the entries of other members.
    fn repair_from_others(&mut self, at: usize) -> Result<(), Stop> {
        let leader = self.leader();
        let (before, rest) = self.members.split_at_mut(at);
        let Some((damaged, after)) = rest.split_first_mut() else { return Ok(()) };
        let others = before.iter().chain(after.iter());
        let offers: Vec<_> = others
            .filter(|member| member.is_up() && !member.doubtful)
            .map(|member| {
                let leads = leader.is_some_and(|leader| leader as u64 + 1 == member.me.node.0);
                let running = member.running.as_ref().filter(|_| leads);
                let committed = running.map(|running| running.raft.glance().committed);
                super::member::Offer { log: &member.shadow, committed }
            })
            .collect();
        let repaired = damaged.repair(&offers);
        let node = at as u64 + 1;
        let says = format!("{node} repairs its log: {:?}", repaired.as_ref().err());
        self.trace.say(self.now, || What::Note { says });
        repaired
    }
}

/// Whether it is no longer the first incarnation.
fn was_wiped(id: MemberId) -> bool {
    id.incarnation.0 != id.node.0 * 1_000
}

/// Whether the available members have a majority in each half, even while new members become voters
/// one by one. In the worst case, exactly the unavailable ones have become voters.
fn has_quorum(configuration: &Configuration, is_available: impl Fn(MemberId) -> bool) -> bool {
    let promoted = configuration.members().map(|(member, standing): &(Member, Standing)| {
        let joins = *standing == Standing::Joining && !is_available(member.id);
        (member.clone(), if joins { Standing::Voter } else { *standing })
    });
    let promoted = Configuration::with_standings(promoted);
    configuration.is_empty()
        || (decide(configuration, &is_available) && decide(&promoted, &is_available))
}
