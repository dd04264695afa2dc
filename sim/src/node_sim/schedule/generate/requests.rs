//! Generates the requests of the features, and times half of them to meet a fault. Times are in
//! microseconds.

use super::SLOW_MEMBER;
use super::faults::random_action;
use super::features::{Feature, State};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::actions::AnyAction;
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::schedule::{Action, BatchApi, Class, Plan, Settings, streams};
use std::ops::RangeInclusive;

/// The number of clients of the registers, and those that use client sessions. The others give
/// each write an idempotency key.
const REGISTER_CLIENTS: u64 = 8;
const SESSION_CLIENTS: [u64; 2] = [4, 8];
/// The clients that use sealed session tokens.
const USERS: RangeInclusive<u64> = 30..=35;
/// The highest client number that a workload or a scenario reserves.
const RESERVED_CLIENTS: u64 = 100;
/// The longest time by which a request precedes the fault that it meets.
const HEAD_START_MAX: u64 = 5_000;
/// The number of features up to which each gets all of its requests.
const DENSE_FEATURES_MAX: u64 = 3;

/// A plan that has its faults, and is getting its requests.
pub(super) struct Draft {
    pub(super) plan: Plan,
    pub(super) random: Random,
    /// The factor by which the features have fewer requests than usual.
    thinning: u64,
    last_client: u64,
    store_keys: u64,
}

impl Plan {
    /// Adds a steady load on `state`, and then the steps of each feature.
    pub(super) fn with_requests(self, state: State, features: &[Feature]) -> Self {
        let mut random = Random::new(self.settings.seed, streams::REQUESTS);
        let store_keys = random.pick(&[8, 24, 60, 200]);

        // Requests are costly on long links, and a short run has little time for them.
        let is_sparse = self.settings.short || self.is_wide_area();
        let thinning = (features.len() as u64).div_ceil(DENSE_FEATURES_MAX) + u64::from(is_sparse);
        let thinning = thinning.max(1);
        let mut draft =
            Draft { plan: self, random, thinning, last_client: RESERVED_CLIENTS, store_keys };

        match state {
            State::Registers => draft.add_register_load(),
            State::Store => draft.add_store_load(),
        }
        for feature in features {
            (feature.add)(&mut draft);
        }
        draft.plan
    }
}

impl Draft {
    /// Returns any time during the faults.
    pub(super) const fn time(&mut self) -> u64 {
        self.random.below(self.plan.settings.faults_end)
    }

    const fn member(&mut self) -> u64 {
        self.random.between(1, self.plan.settings.members)
    }

    const fn new_client(&mut self) -> u64 {
        self.last_client += 1;
        self.last_client
    }

    /// Returns about `count` times, each with a member. Half of them are just before a fault or an
    /// operator's action, so that a request is in flight, or while it lasts.
    fn moments(&mut self, count: u64) -> Vec<(u64, u64)> {
        let steps = self.plan.steps.iter().map(|(time, step)| (*time, &step.action));
        let faults: Vec<_> = steps
            .filter(|(_, action)| action.class() != Class::Client)
            .map(|(time, action)| {
                let affected = ["member", "to", "a"].into_iter().find_map(|key| action.field(key));
                (time, action.duration().unwrap_or(0), affected)
            })
            .collect();

        let mut moments = Vec::new();
        for _ in 0..self.random.between(count / 2, count * 3 / 2).div_ceil(self.thinning) {
            if faults.is_empty() || self.random.one_in(2) {
                moments.push((self.time(), self.member()));
                continue;
            }

            let (start, duration, affected) = self.random.pick(&faults);
            let time = if self.random.one_in(3) {
                start + self.random.below(duration)
            } else {
                start.saturating_sub(self.random.below(HEAD_START_MAX))
            };
            let at = affected.filter(|_| !self.random.one_in(3)).unwrap_or_else(|| self.member());
            moments.push((time.min(self.plan.settings.faults_end), at));
        }
        moments
    }

    /// Adds about `count` calls of these kinds. Each has its own client, so none waits for another.
    pub(super) fn calls(&mut self, count: u64, kinds: &[CallKind]) {
        for (time, at) in self.moments(count) {
            let kind = self.random.pick(kinds);
            let call = Call { client: self.new_client(), at, ..self.arguments(kind) };
            self.plan.add(time, call.action());
        }
    }

    fn arguments(&mut self, kind: CallKind) -> Call {
        use BatchApi::*;
        const TIMEOUTS_MS: [u64; 4] = [1, 3, 10, 100];
        const SEEDS: u64 = 1_000_000;

        let Self { plan, random, .. } = self;
        let Settings { members, keys, .. } = plan.settings;
        let count = match kind {
            CallKind::ProposeBatch => random.pick(&[0, 1, 2, 3, 9]),
            CallKind::Watch => random.between(1, 30),
            _ => random.between(2, 6),
        };
        let has_timeout = kind != CallKind::ProposeMany || random.one_in(4);

        // Only the second half of the registers is set.
        let key = if kind.needs_store() {
            random.below(self.store_keys)
        } else {
            random.between(keys / 2, keys - 1)
        };

        Call {
            key,
            value: random.between(1, 99),
            seed: random.below(SEEDS),
            count,
            offset: random.between(1, members - 1),
            timeout: has_timeout.then(|| random.pick(&TIMEOUTS_MS)),
            api: random.pick(&[Node, NodeIdempotent, Session, Leadership, LeadershipIdempotent]),
            ..Call::new(kind)
        }
    }

    /// Adds the writes that make the log grow, and some reads.
    fn add_register_load(&mut self) {
        const REQUESTS_PER_SECOND: [u64; 3] = [12, 24, 48];
        const REQUESTS_MAX: u64 = 120;

        let Settings { mode, members, faults_end, short, .. } = self.plan.settings;
        let count = match mode {
            Mode::BeyondDrift => members * faults_end / 30_000,
            _ if short => REQUESTS_MAX / 2,
            _ => REQUESTS_MAX.min(self.random.pick(&REQUESTS_PER_SECOND) * faults_end / 1_000_000),
        };
        for _ in 0..count {
            let (time, at) = (self.time(), self.member());
            self.add_register_request(time, at);
        }
    }

    pub(super) fn use_registers(&mut self) {
        for (time, at) in self.moments(100) {
            self.add_register_request(time, at);
        }
    }

    /// Adds one read or write. Clients add to the first half of the registers, and set the rest.
    /// Beyond the drift that leases tolerate, each member has a client that mostly reads by lease.
    fn add_register_request(&mut self, time: u64, at: u64) {
        let Settings { mode, keys, .. } = self.plan.settings;
        let random = &mut self.random;
        let is_beyond_drift = mode == Mode::BeyondDrift;
        let client = if is_beyond_drift { at } else { random.between(1, REGISTER_CLIENTS) };
        let key = random.below(keys);
        let value = random.between(1, 99);

        let read_percent = match mode {
            // A write would block this client for as long as its member is isolated.
            Mode::BeyondDrift if client == SLOW_MEMBER => 100,
            Mode::BeyondDrift => 70,
            Mode::Within | Mode::BeyondDisks => 30,
        };

        let action = match random.below(100) {
            roll if roll < read_percent / 5 => Action::MonotonicRead { client, at },
            roll if roll < read_percent * 3 / 5 && !is_beyond_drift => {
                Action::Read { client, key, at }
            }
            roll if roll < read_percent => Action::LeaseRead { client, key, at },
            _ if SESSION_CLIENTS.contains(&client) && !is_beyond_drift => {
                Action::PutInSession { client, key: random.between(keys / 2, keys - 1), value, at }
            }
            _ if key < keys / 2 => Action::AddTo { client, key, value, at },
            _ => Action::Put { client, key, value, at },
        };
        self.plan.add(time, action);
    }

    /// Adds requests to the store. A plan omits some kinds, and favours others.
    fn add_store_load(&mut self) {
        use CallKind::*;

        let mut kinds = vec![StorePut, StorePut, StoreRead];
        for kind in [StorePut, StoreDelete, StoreAdd, StorePutTtl, StoreTransact, StoreRead] {
            kinds.extend(std::iter::repeat_n(kind, self.random.pick(&[0, 1, 2, 4])));
        }
        self.calls(100, &kinds);
    }

    /// Adds operator actions of a few kinds.
    pub(super) fn change_members(&mut self) {
        let keywords: Vec<_> = Action::random_keywords(Class::Operator).collect();
        let keywords = [(); 4].map(|()| self.random.pick(&keywords));
        let links = self.plan.linked_pairs();

        for (time, _) in self.moments(12) {
            let keyword = self.random.pick(&keywords);
            let action = random_action(keyword, &self.plan, &links, &mut self.random);
            self.plan.add(time, action);
        }
    }

    /// Issues tickets, which several clients race to present, sometimes at 90% of the TTL.
    pub(super) fn use_tickets(&mut self) {
        const TTLS_MS: [u64; 4] = [1_000, 1_000, 2_000, 60_000];
        const SPREADS: [u64; 3] = [1_000, 50_000, 1_000_000];

        for (ticket, (issued_at, at)) in (1..).zip(self.moments(10)) {
            let client = self.new_client();
            let millis = self.random.pick(&TTLS_MS);
            self.plan.add(issued_at, Action::IssueTicket { client, ticket, millis, at });

            let race = issued_at + self.random.pick(&[10_000, 100_000, 500_000, millis * 900]);
            for _ in 0..self.random.between(2, 3) {
                let spread = self.random.pick(&SPREADS);
                let time = race + self.random.below(spread);
                let (client, at) = (self.new_client(), self.member());
                if time < self.plan.settings.faults_end {
                    self.plan.add(time, Action::PresentTicket { client, ticket, at });
                }
            }
        }
        self.calls(8, &[CallKind::Withdraw]);
    }

    /// Adds claims on only one or two keys, so that the claimants compete.
    pub(super) fn use_claims(&mut self) {
        const TTLS_MS: [u64; 4] = [100, 200, 400, 1_000];
        const DURATIONS: RangeInclusive<u64> = 100_000..=1_500_000;

        let keys = self.random.between(1, 2);
        for (time, at) in self.moments(16) {
            let client = self.new_client();
            let key = self.random.below(keys);
            let millis = self.random.pick(&TTLS_MS);
            let lasting = self.random.in_range(DURATIONS);
            self.plan.add(time, Action::Claim { client, key, millis, at, lasting });
        }
    }

    pub(super) fn use_sessions(&mut self) {
        for (time, at) in self.moments(60) {
            let client = self.random.in_range(USERS);
            let action = match self.random.below(8) {
                0 => Action::LogOut { client, at },
                1 => Action::RotateKeys { client: self.new_client(), at },
                _ => Action::UpdateSession { client, at },
            };
            self.plan.add(time, action);
        }
        self.revoke_before_power_cuts();
    }

    /// Revokes a session just before each power cut, and presents the token to the restarted
    /// member, which may not know yet that the revocation was committed.
    fn revoke_before_power_cuts(&mut self) {
        const BEFORE_POWER_CUT: RangeInclusive<u64> = 20_000..=150_000;
        /// The commit index on the disk must cover the session's key, or the restarted member would
        /// refuse the token in any case.
        const SESSION_AGE: u64 = 2_500_000;
        const AFTER_RESTART: [u64; 3] = [2_000, 10_000, 30_000];

        for (time, step) in self.plan.steps.clone() {
            let Action::PowerCut { member: at, lasting } = step.action else { continue };
            let client = self.new_client();
            let revocation = time.saturating_sub(self.random.in_range(BEFORE_POWER_CUT));
            let update = Action::UpdateSession { client, at };

            self.plan.add(revocation.saturating_sub(SESSION_AGE), update.clone());
            self.plan.add(revocation, Action::LogOut { client, at });
            self.plan.extend(AFTER_RESTART.map(|delay| (time + lasting + delay, update.clone())));
        }
    }

    pub(super) fn revoke_keys(&mut self) {
        // The checkers of session tokens assume that no key is revoked.
        if !self.plan.uses_session_tokens() {
            self.calls(8, &[CallKind::RevokeKey]);
        }
    }

    pub(super) fn back_up(&mut self) {
        for (time, at) in self.moments(8) {
            let client = self.new_client();
            self.plan.add(time, Action::BackUp { client, at });
        }
    }

    /// Creates the cluster from a file, during the faults.
    pub(super) fn restore(&mut self) {
        self.plan.add_restore(&mut self.random);
        self.plan.settings.faults_during_formation = true;
    }
}
