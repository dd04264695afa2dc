//! Adds the features that are procedures of several steps. Times are in microseconds.
//!
//! A feature that takes long gets a gap in the schedule. The faults before the gap reach into it,
//! and clients keep sending requests throughout.

use super::faults::random_action;
use crate::common::random::Random;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::schedule::{
    Action, BatchApi, Class, LONG_TICK, Plan, Release, STATE_VERSION, SplitCause, StagedFile,
    StagingMistake,
};
use std::ops::RangeInclusive;

// Client numbers that no other workload uses.
const PUBLISHER: u64 = 80;
const SUBSCRIBERS: [u64; 2] = [81, 82];
const UPGRADER: u64 = 83;

impl Plan {
    pub(crate) fn add_events(&mut self, random: &mut Random) {
        const CAPACITIES: RangeInclusive<u64> = 1..=100;
        const TIMEOUTS_MS: RangeInclusive<u64> = 1..=8_000;
        const RECEIVER_OUTAGES: RangeInclusive<u64> = 100 * MILLISECOND..=30 * SECOND;

        // The built-in store has no outbox.
        if self.uses_store() {
            return;
        }

        self.settings.outbox_capacity = random.logarithmic(CAPACITIES);
        self.settings.outbox_rejects = random.one_in(2);

        let end = self.settings.faults_end;
        for _ in 0..random.logarithmic(8..=40) {
            let count = random.logarithmic(1..=7);
            let at = self.random_member(random);
            self.add(random.below(end), Action::Publish { client: PUBLISHER, count, at });

            let subscribe = Action::Subscribe {
                client: random.pick(&SUBSCRIBERS),
                count: random.logarithmic(1..=15),
                timeout: random.logarithmic(TIMEOUTS_MS),
                at: self.random_member(random),
            };
            self.add(random.below(end), subscribe);
        }

        if random.one_in(3) {
            let lasting = random.logarithmic(RECEIVER_OUTAGES);
            self.add(random.below(end), Action::FailReceiver { lasting });
        }
    }

    /// Adds up to three faults that begin together, and last for seconds, minutes or hours.
    pub(super) fn add_long_faults(&mut self, time: u64, random: &mut Random) {
        const KEYWORDS: [&str; 12] = [
            "cut",
            "partition",
            "isolate",
            "isolate-leader",
            "isolate-island",
            "drop-relayed",
            "kill",
            "power-cut",
            "pause",
            "stall",
            "fill-disk",
            "slow-disk",
        ];
        const DURATIONS: RangeInclusive<u64> = 4 * SECOND..=7_200 * SECOND;
        /// A fault that would take more ticks makes the ticks longer.
        const TICKS_MAX: u64 = 2_000;

        // The second draw makes the costly durations rare.
        let longest = random.logarithmic(16 * SECOND..=*DURATIONS.end());
        let lasting = random.logarithmic(*DURATIONS.start()..=longest);
        if lasting / TICKS_MAX > self.settings.tick {
            self.lengthen_ticks((lasting / TICKS_MAX).clamp(LONG_TICK, SECOND));
        }
        self.insert_gap(time, lasting, is_repeatable, random);

        let links = self.linked_pairs();
        for _ in 0..random.between(1, 3) {
            let fault = random_action(random.pick(&KEYWORDS), self, &links, random);
            self.add(time, fault.with("lasting", lasting));
        }

        // A relayed session outlasts its relay's fault, so only a new process needs a handshake.
        if !self.is_full_mesh() && random.one_in(3) {
            self.add(time, Action::DropRelayed { lasting });
        }
        for member in 1..=self.settings.members {
            if random.one_in(2) {
                self.add(
                    time + random.logarithmic(SECOND..=lasting),
                    Action::Kill { member, lasting: SECOND },
                );
            }
        }
    }

    /// Sets the tick, and keeps the timeouts in proportion.
    fn lengthen_ticks(&mut self, tick: u64) {
        const REQUEST_TICKS: u64 = 25;
        const RECOVERY_TICKS: u64 = 250;

        let settings = &mut self.settings;
        settings.tick = tick - tick % MILLISECOND;
        settings.election_ticks = 5;
        settings.heartbeat_ticks = 2;
        settings.request_timeout = settings.request_timeout.max(REQUEST_TICKS * settings.tick);
        settings.recovery_timeout = settings.recovery_timeout.max(RECOVERY_TICKS * settings.tick);
    }

    /// Runs a machine apart from its cluster. It may be cut off at either of its starts.
    pub(crate) fn add_split(&mut self, time: u64, random: &mut Random) {
        const DURATIONS: RangeInclusive<u64> = 10 * SECOND..=16 * SECOND;
        const DELAYS: RangeInclusive<u64> = SECOND..=8 * SECOND;
        /// Longer than the time for which a new founder listens.
        const ISOLATION: u64 = 4 * SECOND;

        let delay = random.logarithmic(DELAYS);
        let lasting = random.logarithmic(DURATIONS);
        self.insert_gap(
            time,
            delay + random.logarithmic(lasting..=3 * lasting),
            is_repeatable,
            random,
        );

        let mut member =
            if random.one_in(3) { self.settings.members } else { self.random_member(random) };
        if self.witness() == Some(member) || self.is_in_memory(member) {
            member = 1;
        }

        // No member dials an unknown machine, so only its own file can bring it in contact.
        let is_restored = member > self.founders() || random.one_in(4);
        let cause = if is_restored { SplitCause::Restore } else { SplitCause::StaleTopology };
        self.add(time + delay, Action::Split { member, cause, lasting });

        if !random.one_in(4) {
            let start = time + delay + lasting * random.below(2);
            self.add(start, Action::Isolate { member, lasting: ISOLATION });
        }
    }

    /// Gives one member after another a random build, and tries a feature while each is down.
    pub(crate) fn add_rolling_upgrade(&mut self, mut time: u64, random: &mut Random) {
        const PAUSES: RangeInclusive<u64> = 5 * SECOND / 2..=6 * SECOND;
        const DOWNTIMES: RangeInclusive<u64> = SECOND..=3 * SECOND;
        /// The time for a request before a member returns, and for the return itself.
        const MARGINS: RangeInclusive<u64> = SECOND / 2..=3 * SECOND;

        let mut member = random.between(1, self.founders());
        let mut version = 0;
        for _ in 0..random.between(2, 5) {
            let pause = random.logarithmic(PAUSES);
            let request_delay = random.in_range(DOWNTIMES);
            let lasting = request_delay + random.logarithmic(MARGINS);
            self.insert_gap(time, pause + lasting, suits_every_build, random);

            let release = if random.one_in(4) { Release::TooOld } else { Release::Current };
            let newest = u64::from(STATE_VERSION);
            let state_version = if random.one_in(2) { newest } else { random.below(newest) };
            self.add(time + pause, Action::Upgrade { member, release, state_version, lasting });

            let next = member % self.founders() + 1;
            let request = self.request_newer_feature(next, &mut version, random);
            self.add(time + pause + request_delay, request);

            time += pause + lasting;
            member = random.pick(&[member, next]);
        }
        self.insert_gap(time, *MARGINS.end(), suits_every_build, random);
    }

    /// Returns a request to the member `at` that not every build can apply. `version` is the
    /// latest version of the state that was requested.
    fn request_newer_feature(&self, at: u64, version: &mut u64, random: &mut Random) -> Action {
        let client = UPGRADER;
        if self.uses_store() {
            let kinds = [CallKind::StorePutTtl, CallKind::StoreRenew, CallKind::StoreDeletePrefix];
            return Call {
                client,
                at,
                seed: random.below(SECOND),
                ..Call::new(random.pick(&kinds))
            }
            .action();
        }

        if *version < STATE_VERSION.into() && random.one_in(2) {
            *version += 1;
            return Action::RaiseVersion { client, state_version: *version, at };
        }
        Action::ProposeBatch {
            client,
            api: random.pick(&[BatchApi::Node, BatchApi::Session]),
            count: 2,
            at,
        }
    }

    pub(crate) fn add_restore(&mut self, random: &mut Random) {
        use StagingMistake::{NoFile, None, OtherFile};

        let file = random.pick(&[StagedFile::Backup, StagedFile::Backup, StagedFile::Import]);
        let mistake = random.pick(&[None, None, None, NoFile, OtherFile]);
        if !self.has_action("restore") {
            self.add(0, Action::Restore { file, mistake });
        }
    }

    /// Postpones the steps from `time` on by `length`, and repeats some of the requests in the gap.
    fn insert_gap(
        &mut self,
        time: u64,
        length: u64,
        may_repeat: fn(&Action) -> bool,
        random: &mut Random,
    ) {
        const REQUESTS_MAX: u64 = 24;
        const FAULTS_END_MAX: u64 = 86_400 * SECOND;

        self.settings.faults_end = FAULTS_END_MAX.min(self.settings.faults_end + length);
        for (start, step) in &mut self.steps {
            if *start >= time && !matches!(step.action, Action::Restore { .. }) {
                *start = start.saturating_add(length);
            }
        }

        let actions = self.steps.iter().map(|(_, step)| step.action.clone());
        let requests: Vec<_> = actions.filter(may_repeat).collect();
        let requests: Vec<_> = requests.iter().collect();

        for _ in 0..(length / SECOND).min(REQUESTS_MAX).min(requests.len() as u64) {
            self.add(time + random.below(length), random.pick(&requests).clone());
        }
    }

    const fn random_member(&self, random: &mut Random) -> u64 {
        random.between(1, self.settings.members)
    }
}

/// Returns whether an action is a request, other than for a ticket, whose number must be unique.
fn is_repeatable(action: &Action) -> bool {
    action.class() == Class::Client && action.field("ticket").is_none()
}

/// Returns whether an action is a request that leaves all first uses of features for later.
fn suits_every_build(action: &Action) -> bool {
    ["put", "add-to", "read", "publish", "subscribe", "store-put", "store-read"]
        .contains(&action.keyword())
}
