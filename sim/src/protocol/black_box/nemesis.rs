//! Generates the faults and requests of a seed while it runs.
//!
//! Most bugs need a fault at a precise moment, such as a power cut just after a vote, which a
//! random time hardly ever hits. The nemesis therefore watches the members, and reacts to their
//! [moments]. Its reactions are ordinary steps with a time, so the schedule replays without it.
//!
//! Other bugs need a chain of leaders, each of which leaves something behind. So the nemesis lets
//! the cluster elect or commit between its reactions.
//!
//! Each seed uses its own few moments and faults (swarm testing: Groce and others, 2012).

mod faults;
mod late_messages;
mod moments;
mod settings;

pub(in crate::protocol) use moments::Sign;

use crate::common::random::Random;
use crate::protocol::{Protocol, Scope};
use faults::{EXCLUSIONS, FAULTS, Fault};
use holm_sim_core::core_sim::schedule::{Action, Plan};
use late_messages::Sent;
use moments::{KINDS, Kind, Moment, Watcher};
use settings::{ALWAYS, TIMEOUT};
use std::ops::RangeInclusive;

const NEMESIS_STREAM: u64 = 21;
/// The number of moments to which one seed reacts.
const BUDGETS: RangeInclusive<u64> = 4..=63;
/// The same for five members or more, among which a mistake needs more steps to do harm.
const LONG_BUDGETS: RangeInclusive<u64> = 8..=63;
/// The time for which a run continues after its last reaction, so that late messages arrive.
const AFTERMATH: u64 = 2 * TIMEOUT;
/// The longest wait for an election or a commit, after which the nemesis reacts anyway.
const PATIENCE: u64 = 2 * TIMEOUT;

/// What the nemesis wants done after an event.
#[derive(Default)]
pub(super) struct Reaction {
    /// Whether the faults in effect end in the next microsecond.
    pub(super) ends_faults: bool,
    /// New steps, all after the present time.
    pub(super) steps: Vec<(u64, Action)>,
    /// An earlier end for the time with faults.
    pub(super) faults_end: Option<u64>,
}

/// How one seed reacts to one kind of moment. Probabilities are in millionths.
struct Rule {
    changes_quorum: u64,
    /// The probability of one or two of the `faults`.
    adds_faults: u64,
    faults: Vec<Fault>,
    /// The probability that old messages arrive.
    adds_late_messages: u64,
}

/// The other choices that one seed makes alike at every moment.
struct Habits {
    /// The faults that keep members out of the quorum.
    exclusions: Vec<Fault>,
    /// The probability that a change of the quorum restarts the members that stay in it.
    reboots: u64,
    /// The probability that it excludes the leader or the candidate.
    failovers: u64,
    /// The probability that the excluded members still reach each other.
    splits: u64,
    /// The probability that an excluded leader gets commands at once.
    stranded_writes: u64,
    /// The probability that the disk of a new leader, or of one of its followers, stalls.
    stalls: u64,
    /// The probability that a new leader gets requests at once.
    early_requests: u64,
    /// The probability that a snapshot follows a commit.
    snapshots: u64,
    /// The probability that a leader is re-elected after a restart, and meets its old messages.
    reelections: u64,
    /// The reactions after which the nemesis waits for an election or a commit.
    fruitless_max: u64,
    /// The most writes at one time.
    burst: u64,
    /// The mean times between two requests, and between two random moments.
    request_gap: u64,
    random_gap: u64,
    /// Whether a quorum without a leader campaigns before its timers expire.
    is_impatient: bool,
}

pub(super) struct Nemesis {
    random: Random,
    members: u64,
    needs_ordered_links: bool,
    omits_restarts: bool,
    round_trip: u64,
    duplicate_delay: u64,
    /// The time until which the nemesis only makes requests, and adds no fault.
    calm_until: u64,
    /// The rule for each of the [`KINDS`].
    rules: Vec<Rule>,
    habits: Habits,
    /// The number of moments to which the nemesis may still react.
    budget: u64,
    /// The same for late messages. Their responses are moments too, so they would multiply.
    late_budget: u64,
    /// The reactions since a member has last won or committed, and the time of the latest one.
    fruitless: u64,
    reacted_at: u64,
    watcher: Watcher,
    sent: Vec<Sent>,
    /// The members outside the current quorum.
    excluded: Vec<u64>,
    next_request: u64,
    next_random: u64,
    next_campaign: u64,
    now: u64,
    reaction: Reaction,
}

impl Nemesis {
    /// Returns the nemesis of a seed, and its plan, which has no steps yet.
    pub(super) fn new<P: Protocol>(seed: u64, scope: Scope) -> (Self, Plan) {
        let mut random = Random::new(seed, NEMESIS_STREAM);
        let mut plan = settings::draw_plan::<P>(seed, scope, &mut random);
        let budget =
            random.logarithmic(if plan.settings.members < 5 { BUDGETS } else { LONG_BUDGETS });
        plan.settings.faults_end = 2 * AFTERMATH + budget * TIMEOUT;

        let changes_quorums = !random.one_in(6);
        let redelivers = !random.one_in(4) && !P::NEEDS_ORDERED_LINKS;
        let round_trip = settings::round_trip(&plan.settings);
        let mut nemesis = Self {
            members: plan.settings.members,
            needs_ordered_links: P::NEEDS_ORDERED_LINKS,
            omits_restarts: scope.omits_restarts,
            round_trip,
            duplicate_delay: plan.settings.duplicate_delay,
            calm_until: 0,
            rules: KINDS
                .map(|kind| Rule::draw(kind, changes_quorums, redelivers, &mut random))
                .into(),
            habits: Habits::draw(changes_quorums, round_trip, &mut random),
            budget,
            late_budget: 2 * budget,
            fruitless: 0,
            reacted_at: 0,
            watcher: Watcher::default(),
            sent: Vec::new(),
            excluded: Vec::new(),
            next_request: 0,
            next_random: TIMEOUT,
            next_campaign: 0,
            now: 0,
            reaction: Reaction::default(),
            random,
        };

        if changes_quorums {
            nemesis.change_quorum(Moment { kind: Kind::Random, member: 1, head: None }, &[]);
        }
        (nemesis, plan)
    }

    /// Returns the reaction to the `signs` of an event. `leaders` claim to lead, the newest last.
    pub(super) fn react(&mut self, now: u64, signs: &[Sign], leaders: &[u64]) -> Reaction {
        self.now = now;
        let mut moments = self.watcher.classify(signs, leaders);
        if now >= self.next_random {
            self.next_random = now + self.random.between(1, 2 * self.habits.random_gap);
            let any = self.random.between(1, self.members);
            let member = leaders.last().copied().filter(|_| self.random.one_in(2)).unwrap_or(any);
            moments.push(Moment { kind: Kind::Random, member, head: None });
        }

        self.add_periodic_requests(leaders);
        if now >= self.calm_until {
            self.add_campaign_if_due(leaders);
        }
        for moment in moments {
            self.add_requests(moment, leaders);
            self.apply_rule(moment, leaders);
        }

        self.remember_messages(signs);
        std::mem::take(&mut self.reaction)
    }

    fn add_periodic_requests(&mut self, leaders: &[u64]) {
        if self.now < self.next_request {
            return;
        }

        self.next_request = self.now + self.random.between(1, 2 * self.habits.request_gap);
        for &leader in leaders {
            if self.random.one_in(3) { self.read(leader) } else { self.write(leader) }
        }
    }

    /// Saves the wait for an election timeout, so that a run has many leaders in a short time.
    fn add_campaign_if_due(&mut self, leaders: &[u64]) {
        if self.now < self.next_campaign || !self.habits.is_impatient || self.budget == 0 {
            return;
        }

        self.next_campaign = self.now + 2 * self.round_trip;
        let quorum = self.quorum();
        if !leaders.last().is_some_and(|leader| quorum.contains(leader)) {
            let member = self.random.pick(&quorum);
            self.add(0, Action::Campaign { member });
        }
    }

    /// Adds the requests and snapshots that are most likely to reveal a bug at this moment.
    fn add_requests(&mut self, Moment { kind, member, .. }: Moment, leaders: &[u64]) {
        match kind {
            // A new leader may not know yet what is committed.
            Kind::Wins if self.random.happens(self.habits.early_requests) => {
                if self.random.one_in(2) {
                    self.read(member);
                }
                self.write(member);
            }
            Kind::Commits => {
                // A deposed leader lacks this command.
                for deposed in leaders.iter().filter(|leader| **leader != member) {
                    self.read(*deposed);
                }

                if self.random.happens(self.habits.snapshots) {
                    let any = self.random.between(1, self.members);
                    let member = self.random.pick(&[member, member, any]);
                    self.add(self.round_trip / 2, Action::Snapshot { member });
                }
            }
            _ => {}
        }
    }

    fn read(&mut self, at: u64) {
        self.add(0, Action::Read { client: 2, key: 0, at });
    }

    fn write(&mut self, at: u64) {
        for _ in 0..self.random.between(1, self.habits.burst) {
            self.add(0, Action::Put { client: 1, key: 0, value: 0, at });
        }
    }

    fn apply_rule(&mut self, moment: Moment, leaders: &[u64]) {
        if self.now < self.calm_until {
            return;
        }

        let adds_late_messages = self.rules[moment.kind as usize].adds_late_messages;
        if self.budget > 0 && self.late_budget > 0 && self.random.happens(adds_late_messages) {
            self.late_budget -= 1;
            self.add_late_messages(moment);
        }

        let may_reelect =
            moment.kind == Kind::Commits && !self.needs_ordered_links && !self.omits_restarts;
        if may_reelect && self.budget > 0 && self.random.happens(self.habits.reelections) {
            return self.reelect(moment.member);
        }

        // Members that sync at the same speed hide which of them a commit has waited for.
        if moment.kind == Kind::Wins && self.budget > 0 && self.random.happens(self.habits.stalls) {
            let any = self.random.pick(&self.quorum());
            let member = self.random.pick(&[moment.member, any]);
            self.add_random_fault(Fault::Stall, member);
        }

        // Faults that follow each other without an election or a commit make no chain.
        if matches!(moment.kind, Kind::Wins | Kind::Commits) {
            self.fruitless = 0;
        }
        if self.fruitless >= self.habits.fruitless_max && self.now < self.reacted_at + PATIENCE {
            return;
        }

        // An excluded member's moments, such as its vain campaigns, affect no quorum.
        let is_idle = self.excluded.contains(&moment.member) && moment.kind != Kind::Random;
        let rule = &self.rules[moment.kind as usize];
        let changes_quorum =
            !is_idle && !self.reaction.ends_faults && self.random.happens(rule.changes_quorum);
        let adds_faults = self.random.happens(rule.adds_faults);
        if self.budget == 0 || !(changes_quorum || adds_faults) {
            return;
        }

        if changes_quorum {
            self.change_quorum(moment, leaders);
        }
        if adds_faults {
            for _ in 0..self.random.pick(&[1, 1, 2]) {
                let fault = self.random.pick(&self.rules[moment.kind as usize].faults);
                self.add_random_fault(fault, moment.member);
            }
        }

        self.fruitless += 1;
        self.reacted_at = self.now;
        self.budget -= 1;
        if self.budget == 0 {
            self.reaction.faults_end = Some(self.now + AFTERMATH);
        }
    }

    /// Adds a step. A replay begins it before the other events of its time, so even a step without
    /// a delay must wait for the next microsecond.
    fn add(&mut self, delay: u64, action: Action) {
        self.reaction.steps.push((self.now + delay.max(1), action));
    }
}

impl Rule {
    fn draw(kind: Kind, changes_quorums: bool, redelivers: bool, random: &mut Random) -> Self {
        // Frequent moments would use up the budget before anything else has happened.
        let percentages: &[u64] = match kind {
            Kind::Acknowledges | Kind::Campaigns | Kind::Restarts => &[0, 0, 0, 10, 30],
            Kind::Votes | Kind::Wins => &[0, 15, 30, 60],
            Kind::Commits | Kind::Restores => &[0, 30, 60, 100],
            Kind::Random => &[50, 100],
        };
        let count = random.pick(&[1, 1, 2, 4, 8]);
        let faults = (0..count).map(|_| random.pick(&FAULTS)).collect();

        // Further faults beside a bare quorum mostly stop it, so they are rare there.
        let is_spared = changes_quorums && !random.one_in(6);
        let mut probability =
            |is_zero| if is_zero { 0 } else { random.pick(percentages) * (ALWAYS / 100) };
        Self {
            changes_quorum: probability(!changes_quorums),
            adds_faults: probability(is_spared),
            faults,
            adds_late_messages: probability(!redelivers),
        }
    }
}

impl Habits {
    fn draw(changes_quorums: bool, round_trip: u64, random: &mut Random) -> Self {
        let count = random.pick(&[1, 2, 8]);
        Self {
            exclusions: (0..count).map(|_| random.pick(&EXCLUSIONS)).collect(),
            reboots: random.pick(&[0, 0, ALWAYS / 3, ALWAYS]),
            failovers: random.pick(&[ALWAYS / 2, ALWAYS * 9 / 10]),
            splits: random.pick(&[0, ALWAYS / 2, ALWAYS]),
            stranded_writes: random.pick(&[0, ALWAYS / 2, ALWAYS]),
            stalls: random.pick(&[0, 0, 0, ALWAYS / 2]),
            early_requests: random.pick(&[0, ALWAYS / 2, ALWAYS, ALWAYS]),
            snapshots: random.pick(&[0, 0, ALWAYS / 5, ALWAYS]),
            reelections: if random.one_in(16) { ALWAYS / 2 } else { 0 },
            fruitless_max: random.pick(&[1, 1, 1, 2, 4]),
            burst: random.pick(&[1, 2, 3, 6]),
            request_gap: random.pick(&[2 * round_trip, TIMEOUT, 4 * TIMEOUT]),
            random_gap: random.pick(&[6 * round_trip, TIMEOUT, 2 * TIMEOUT]),
            is_impatient: random.one_in(2) || (changes_quorums && !random.one_in(4)),
        }
    }
}
