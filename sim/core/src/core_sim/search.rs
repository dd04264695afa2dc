//! Coverage-guided search. [`Search`] keeps the plans whose runs reached new situations, and
//! mutates those plans to reach states that purely random runs rarely reach.
//!
//! A *situation* is a coarse summary of a member's state when it receives a message: its role, the
//! message type, how the terms and logs compare, and the member's pending work. The coverage is a
//! bitmap with one bit for each pair of consecutive situations of a member.

use super::generate::wide_area::SLOWDOWN_FACTOR;
use super::member::Member;
use super::schedule::{Action, Class, Plan, SEED_MAX, Settings, Step, Variation};
use super::{Mode, Outcome, Simulation, Tracing};
use crate::common::random::Random;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::settings::AnySettings;
use crate::common::units::{MILLISECOND, PERMILLE, SECOND};
use holm_raft_core::{Body, Message, StatusSummary};
use std::cmp::Ordering;

/// The random stream of the search's own choices.
const SEARCH_STREAM: u64 = 11;
/// The number of plans in the corpus from which on plans are mutated.
const CORPUS_MIN: usize = 20;
/// The maximum number of plans in the corpus. The oldest plan is evicted first.
const CORPUS_MAX: usize = 500;
/// The settings that a mutation may copy from another plan.
const CROSSOVER_SETTINGS: [&str; 13] = [
    "batch_window",
    "disk_high",
    "snapshot_entries",
    "snapshot_chunk_bytes",
    "install_log_bytes_max",
    "segment_bytes",
    "padding",
    "loss",
    "duplicates",
    "duplicate_delay",
    "reorders",
    "pre_vote",
    "recent_entries",
];

/// A coverage-guided search for failing plans. The search is deterministic for a given seed.
pub struct Search {
    random: Random,
    /// The seed of the next plan that is generated from scratch.
    seed: u64,
    corpus: Vec<Plan>,
    coverage: Situations,
}

impl Search {
    /// Returns a search that starts with the plan of `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        // The total coverage belongs to no run, so it tracks 0 members.
        let coverage = Situations::new(0);
        Self { random: Random::new(seed, SEARCH_STREAM), seed, corpus: Vec::new(), coverage }
    }

    /// Returns the next plan to run, either newly generated or mutated from the corpus.
    #[doc(hidden)]
    pub fn choose_plan(&mut self) -> Plan {
        const NEW_PLAN_ONE_IN: u64 = 3;

        if self.corpus.len() < CORPUS_MIN || self.random.one_in(NEW_PLAN_ONE_IN) {
            self.seed += 1;
            Plan::generate(self.seed - 1, Mode::Within).degraded()
        } else {
            self.mutated_plan()
        }
    }

    /// Runs a plan, which joins the corpus if its run reached a new situation.
    #[doc(hidden)]
    pub fn try_plan(&mut self, plan: &Plan) -> Outcome {
        let mut simulation = Simulation::new(plan.clone(), Tracing::Off, None);
        simulation.situations = Some(Situations::new(plan.islands.len()));
        let (outcome, situations) = simulation.run_observed();

        if situations.is_some_and(|run| self.coverage.merge(&run) > 0) {
            if self.corpus.len() == CORPUS_MAX {
                self.corpus.remove(0);
            }
            self.corpus.push(plan.clone());
        }
        outcome
    }

    /// Returns a random plan from the corpus, preferring newer ones.
    fn pick(&mut self) -> Plan {
        // The minimum of two draws favours low ages.
        let count = self.corpus.len() as u64;
        let age = self.random.below(count).min(self.random.below(count));
        self.corpus[self.corpus.len() - 1 - usize::try_from(age).expect("a few")].clone()
    }

    /// Returns a plan from the corpus with a new seed and up to three random mutations.
    fn mutated_plan(&mut self) -> Plan {
        const MUTATIONS_MAX: u64 = 3;
        const MUTATION_KINDS: u64 = 4;

        let mut plan = self.pick();
        let other = self.pick();
        plan.settings.seed = self.random.next() & SEED_MAX;

        for _ in 0..self.random.between(0, MUTATIONS_MAX) {
            match self.random.below(MUTATION_KINDS) {
                0 => self.remove_actions(&mut plan),
                1 => self.splice(&mut plan, &other),
                2 => self.duplicate_action(&mut plan),
                _ => self.copy_setting(&mut plan, &other),
            }
        }

        plan.steps.sort();
        plan
    }

    /// Copies one random setting from `other` to `plan`.
    fn copy_setting(&mut self, plan: &mut Plan, other: &Plan) {
        let key = self.random.pick(&CROSSOVER_SETTINGS);
        if !is_constrained(key, &plan.settings) {
            plan.settings.set(key, other.settings.get(key));
        }
    }

    /// Removes each fault and operator action from `plan` with a probability of 1/4.
    fn remove_actions(&mut self, plan: &mut Plan) {
        let random = &mut self.random;
        plan.steps.retain(|(_, Step { action, .. })| !is_mutable(action) || !random.one_in(4));
    }

    /// Replaces the faults and operator actions in a random time span of `plan` with those of
    /// `other`.
    fn splice(&mut self, plan: &mut Plan, other: &Plan) {
        let end = plan.settings.faults_end;
        let from = self.random.below(end);
        let length = self.random.between(100 * MILLISECOND, 2 * SECOND);
        let is_in_span = |time: u64| (from..from + length).contains(&time);

        plan.steps.retain(|(time, Step { action, .. })| !is_mutable(action) || !is_in_span(*time));

        let copied = other.steps.iter().filter(|(time, Step { action, .. })| {
            is_mutable(action) && is_in_span(*time) && *time < end
        });
        for (time, step) in copied.cloned() {
            insert_step(plan, time, step);
        }
    }

    /// Duplicates a random fault or operator action, and schedules the copy shortly before or after
    /// another one.
    fn duplicate_action(&mut self, plan: &mut Plan) {
        let others = plan.steps.iter().filter(|(_, Step { action, .. })| is_mutable(action));
        let others: Vec<&(u64, Step)> = others.collect();
        if others.is_empty() {
            return;
        }

        let (_, mut copy) = self.random.pick(&others).clone();
        let (anchor_time, _) = *self.random.pick(&others);

        // The copy starts within `spread` microseconds of the other action, before the faults end.
        let spread = self.random.pick(&[2, 30, 300]) * MILLISECOND;
        let time = (anchor_time + self.random.below(2 * spread)).saturating_sub(spread);

        // In half of the cases, the copy targets a random member.
        if copy.action.field("member").is_some() && self.random.one_in(2) {
            copy.action = copy.action.with("member", self.random.between(1, plan.settings.members));
        }
        let time = time.min(plan.settings.faults_end.saturating_sub(1));
        insert_step(plan, time, copy);
    }
}

/// Whether a mutation may remove or copy `action`. The settings of a plan are fitted to its slow
/// disks, and the pauses of its clients to its long faults.
fn is_mutable(action: &Action) -> bool {
    action.class() != Class::Client
        && !matches!(action, Action::SlowDisk { .. } | Action::PauseRetries { .. })
}

/// Whether the generator has fitted the setting `key` to a benchmark, slow disks or long links.
fn is_constrained(key: &str, settings: &Settings) -> bool {
    let has_benchmark = settings.benchmark_clients > 0;
    match key {
        "pre_vote" => has_benchmark || settings.variation >= Variation::Adaptive,
        "reorders" => settings.is_wide_area(),
        "snapshot_entries" | "snapshot_chunk_bytes" | "segment_bytes" | "padding" => has_benchmark,
        _ => false,
    }
}

/// Adds a step from another plan or time, within the members and the fault model of `plan`.
fn insert_step(plan: &mut Plan, time: u64, mut step: Step) {
    const OVERRUN_MAX: u64 = 2 * SECOND;

    let Settings { members, drift, faults_end, .. } = plan.settings;
    step.action.renumber(|member| 1 + (member - 1) % members);

    match &mut step.action {
        Action::ClockRate { permille, .. } => {
            *permille = (*permille).clamp(PERMILLE - drift, PERMILLE + drift);
        }
        Action::Slow { factor, .. } if plan.settings.is_wide_area() => {
            *factor = SLOWDOWN_FACTOR.min(*factor);
        }
        _ => {}
    }

    // Outages wait for all other faults, so a long one would prolong the run by hours.
    if let Some(lasting) = step.action.duration() {
        step.action = step.action.with("lasting", lasting.min(faults_end - time + OVERRUN_MAX));
    }
    plan.steps.push((time, step));
}

/// The size of the bitmap. Different pairs of situations may hash to the same bit.
const BITS: usize = 1 << 16;
/// The size of one word of the bitmap.
const WORD_BITS: usize = 64;

/// The situation coverage of one run, or the union of many runs.
#[derive(Clone)]
pub(super) struct Situations {
    bitmap: Vec<u64>,
    /// The hash of each member's previous situation.
    last: Vec<u64>,
}

impl Situations {
    pub(super) fn new(members: usize) -> Self {
        Self { bitmap: vec![0; BITS / WORD_BITS], last: vec![0; members] }
    }

    /// Merges the coverage of `other` into this one, and returns the number of new bits.
    pub(super) fn merge(&mut self, other: &Self) -> u32 {
        let mut new_bits = 0;
        for (word, other) in self.bitmap.iter_mut().zip(&other.bitmap) {
            new_bits += (other & !*word).count_ones();
            *word |= other;
        }
        new_bits
    }

    /// Records the situation in which `member` is about to receive `message`: a hash of the message
    /// kind and a coarse summary of the member's state. Sets the coverage bit for the pair of this
    /// situation and the member's previous one.
    pub(super) fn record_delivery(
        &mut self,
        member_idx: usize,
        member: &Member,
        message: &Message,
    ) {
        let Some(running) = &member.running else { return };
        let summary = running.raft.status_summary();

        let kind = message.body.name();
        let mut situation = kind.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)));

        let compared = [message.term.cmp(&summary.term), compare_logs(message, &summary)];
        for part in [
            // The first letter and the length identify the role.
            u64::from(summary.role.as_bytes()[0]) + summary.role.len() as u64,
            // The two comparisons, as digits in base 3.
            compared.iter().fold(0, |sum, order| {
                sum * 3 + u64::from(order.is_gt()) + 2 * u64::from(order.is_lt())
            }),
            // The numbers of uncommitted and of unsynced entries, capped to keep the summary
            // coarse.
            (summary.last.index.0 - summary.committed.0).min(3),
            (summary.last.index.0 - summary.durable.0).min(2),
            u64::from(running.raft.configuration().is_joint()),
            u64::from(member.stalls > 0) * 2 + u64::from(running.raft.is_full()),
            u64::from(running.truncations.min(2)),
        ] {
            situation = mix(situation ^ part);
        }

        // The rotation makes the hash depend on the order of the two situations.
        let pair = mix(self.last[member_idx].rotate_left(1) ^ situation);
        let bit = usize::try_from(pair % BITS as u64).expect("a few bits");
        self.bitmap[bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
        self.last[member_idx] = situation;
    }
}

/// Compares the log position in `message` with the end of the receiver's log.
fn compare_logs(message: &Message, summary: &StatusSummary) -> Ordering {
    match &message.body {
        Body::PreVote { last } | Body::Vote { last, .. } => last.cmp(&summary.last),
        Body::Append { prev, .. } => prev.cmp(&summary.last),
        Body::Snapshot(chunk) => chunk.meta.last.index.cmp(&summary.last.index),
        Body::Appended { matched } => matched.cmp(&summary.last.index),
        _ => Ordering::Equal,
    }
}

/// Mixes the bits of `word`, as one step of a hash function.
const fn mix(word: u64) -> u64 {
    const SALT: u64 = 0x2545_f491_4f6c_dd1d;
    const MULTIPLIER: u64 = 0x9fb2_1c65_1e98_df25;

    let word = (word ^ SALT).wrapping_mul(MULTIPLIER);
    word ^ (word >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutation_of_degraded_plans_is_valid() {
        let mut search = Search::new(1);
        search.corpus =
            (0..200).map(|seed| Plan::generate(seed, Mode::Within).degraded()).collect();

        for _ in 0..500 {
            let plan = search.mutated_plan();
            assert!(plan.validate().is_ok(), "{}", plan.text());
        }
    }

    #[test]
    fn duplicate_without_fault_phase_is_at_zero() {
        let mut plan = Plan::generate(1, Mode::Within);
        plan.settings.faults_end = 0;
        let count = plan.steps.len();
        Search::new(1).duplicate_action(&mut plan);
        assert_eq!(plan.steps.get(count).map(|(time, _)| *time), Some(0));
    }
}
