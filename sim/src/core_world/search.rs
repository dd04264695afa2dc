//! Guided search: [`Search`] keeps the plans whose runs reached a new situation, and mutates them
//! to reach states that random runs seldom do.

use super::happening::{Class, Happening};
use super::plan::{Plan, Settings};
use super::random::Random;
use super::situations::Situations;
use super::{Mode, Outcome, Simulation, Tracing};

/// The most plans that are kept; the oldest go first.
const KEPT_MAX: usize = 500;
/// Settings that a plan may copy from another one.
const EXCHANGED: [&str; 13] = [
    "turn",
    "disk_high",
    "snapshot_entries",
    "snapshot_chunk_bytes",
    "install_log_bytes_max",
    "segment_bytes",
    "padding",
    "loss",
    "repeats",
    "repeat_late",
    "reorders",
    "pre_vote",
    "recent_entries",
];

/// A search for plans that fail. Equal seeds lead to equal searches.
pub struct Search {
    random: Random,
    /// The seed of the next plan that is drawn and not varied.
    seed: u64,
    kept: Vec<Plan>,
    reached: Situations,
}

impl Search {
    /// A search that begins with the plan of this seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let (random, kept) = (Random::new(seed, 11), Vec::new());
        Self { random, seed, kept, reached: Situations::new(0) }
    }

    /// Runs the next plan.
    pub fn step(&mut self) -> (Plan, Outcome) {
        let plan = if self.kept.len() < 20 || self.random.one_in(3) {
            self.seed += 1;
            Plan::draw(self.seed - 1, Mode::Within)
        } else {
            self.varied()
        };
        let mut simulation = Simulation::new(plan.clone(), Tracing::Off, None);
        simulation.situations = Some(Situations::new(plan.islands.len()));
        let (outcome, situations) = simulation.run_observed();
        if situations.is_some_and(|run| self.reached.add(&run) > 0) {
            if self.kept.len() == KEPT_MAX {
                self.kept.remove(0);
            }
            self.kept.push(plan.clone());
        }
        (plan, outcome)
    }

    /// One of the kept plans, newer ones more often.
    fn pick(&mut self) -> Plan {
        let count = self.kept.len() as u64;
        let back = self.random.below(count).min(self.random.below(count));
        self.kept[self.kept.len() - 1 - usize::try_from(back).expect("a few")].clone()
    }

    fn varied(&mut self) -> Plan {
        let (mut plan, other) = (self.pick(), self.pick());
        plan.settings.seed = self.random.next() & !Settings::AS_VERSION_2;
        for _ in 0..self.random.below(4) {
            match self.random.below(4) {
                0 => self.leave_out(&mut plan),
                1 => self.splice(&mut plan, &other),
                2 => self.repeat(&mut plan),
                _ => {
                    let key = self.random.pick(&EXCHANGED);
                    let mut from = other.settings.clone();
                    if let (Some(value), Some(new)) = (plan.settings.value(key), from.value(key)) {
                        *value = *new;
                    }
                }
            }
        }
        plan.happenings.sort();
        plan
    }

    /// Removes some of the faults and operators' steps.
    fn leave_out(&mut self, plan: &mut Plan) {
        let random = &mut self.random;
        plan.happenings.retain(|(_, one)| one.class() == Class::Client || !random.one_in(4));
    }

    /// Copies the faults and operators' steps in a time span from another plan.
    fn splice(&mut self, plan: &mut Plan, other: &Plan) {
        let end = plan.settings.faults_end;
        let (from, length) = (self.random.below(end), self.random.between(100_000, 2_000_000));
        let within = |time: u64| (from..from + length).contains(&time);
        plan.happenings.retain(|(time, one)| one.class() == Class::Client || !within(*time));
        let taken = other
            .happenings
            .iter()
            .filter(|(time, one)| one.class() != Class::Client && within(*time) && *time < end);
        let members = plan.settings.members;
        plan.happenings.extend(taken.map(|(time, one)| (*time, among(one, members))));
    }

    /// Repeats a fault or step soon after, or soon before, some other one.
    fn repeat(&mut self, plan: &mut Plan) {
        let others = plan.happenings.iter().filter(|(_, one)| one.class() != Class::Client);
        let others: Vec<&(u64, Happening)> = others.collect();
        if others.is_empty() {
            return;
        }
        let (_, one) = self.random.pick(&others).clone();
        let (near, _) = *self.random.pick(&others);
        let far = self.random.pick(&[2_000, 30_000, 300_000]);
        let time = (near + self.random.below(2 * far)).saturating_sub(far);
        let mut again = one;
        if again.field("member").is_some() && self.random.one_in(2) {
            again = again.with("member", self.random.between(1, plan.settings.members));
        }
        plan.happenings.push((time.min(plan.settings.faults_end - 1), again));
    }
}

/// Adapts a happening to this number of members.
fn among(happening: &Happening, members: u64) -> Happening {
    let mut happening = happening.clone();
    for key in crate::schedule::MEMBERS {
        if let Some(member) = happening.field(key) {
            happening = happening.with(key, 1 + (member - 1) % members);
        }
    }
    happening
}
