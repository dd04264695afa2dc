//! Generates the [`Call`]s of a plan, on a random stream of their own. A quarter of the plans run
//! the built-in store. The others use the rest of the node's API, each part in some of the plans.

use super::Actions;
use crate::common::random::Random;
use crate::node_sim::action::{Action, Class};
use crate::node_sim::plan::step::{Call, CallKind, Step};
use crate::node_sim::plan::wide_area::REGISTER_CLIENTS;
use crate::node_sim::plan::{Plan, streams};
use std::ops::RangeInclusive;

/// One in this many plans runs the store.
const STORE_SHARE: u64 = 4;
/// The first client number that no other workload or scenario uses.
const FIRST_CLIENT: u64 = 100;

/// The number of ways to propose a batch, among which a call's `key` selects.
const BATCH_APIS: u64 = 5;
const BATCH_SIZES: [u64; 5] = [0, 1, 2, 3, 9];
/// The longest time by which a call precedes the fault that it accompanies.
const HEAD_START_MICROS_MAX: u64 = 5_000;
/// The time between the start of a session and its revocation.
const SESSION_AGE_MICROS: u64 = 100_000;
/// The times after a restart at which a revoked token is presented.
const AFTER_RESTART_MICROS: [u64; 3] = [2_000, 10_000, 30_000];

struct Generator {
    random: Random,
    members: u64,
    faults_end: u64,
    last_client: u64,
    added: Actions,
}

impl Plan {
    /// Adds calls, which are the requests that `Action` does not list, and turns some or all of the
    /// register requests into calls.
    pub(super) fn add_calls(&mut self) {
        const SHUTDOWNS_MAX: u64 = 3;
        const BATCHES_MAX: u64 = 8;
        const OVERLOADED_PROPOSALS: u64 = 4;

        let mut generator = Generator {
            random: Random::new(self.settings.seed, streams::CALLS),
            members: self.settings.members,
            faults_end: self.settings.faults_end,
            last_client: FIRST_CLIENT,
            added: Actions::new(),
        };

        // The closing scenario of a wide-area plan needs registers.
        let uses_store = generator.random.one_in(STORE_SHARE) && !self.is_wide_area();
        if uses_store {
            generator.use_store(self);
        } else {
            generator.use_plain_proposals(self);
            generator.use_other_calls(self);
            generator.revoke_before_power_cuts(self);
        }

        if generator.random.one_in(3) {
            generator.repeat(CallKind::ShutDown, SHUTDOWNS_MAX, |_| (0, 0));
        }
        if !uses_store && generator.random.one_in(3) {
            let arguments =
                |random: &mut Random| (random.below(BATCH_APIS), random.pick(&BATCH_SIZES));
            generator.repeat(CallKind::ProposeBatch, BATCHES_MAX, arguments);
            generator.accompany_faults(self, |random| {
                let (variant, count) = arguments(random);
                (CallKind::ProposeBatch, variant, count)
            });
        }
        if !uses_store && generator.random.one_in(2) {
            generator
                .accompany_faults(self, |_| (CallKind::ProposeOverloaded, 0, OVERLOADED_PROPOSALS));
        }

        self.happenings.extend(generator.added);
    }
}

impl Generator {
    fn new_client(&mut self) -> u64 {
        self.last_client += 1;
        self.last_client
    }

    /// Adds a client that makes up to `count_max` calls at random times and members. `arguments`
    /// draws the key and the value.
    fn repeat(
        &mut self,
        kind: CallKind,
        count_max: u64,
        arguments: impl Fn(&mut Random) -> (u64, u64),
    ) {
        let client = self.new_client();
        for _ in 0..self.random.between(1, count_max) {
            let (key, value) = arguments(&mut self.random);
            let call = Call { kind, client, key, value, at: self.random.between(1, self.members) };
            self.added.push((self.random.below(self.faults_end), Step::Call(call).encode()));
        }
    }

    /// Adds a call to most faults and operator actions: just before it, so that the request is in
    /// flight, or while it lasts. `request` draws the kind, the key and the value.
    fn accompany_faults(
        &mut self,
        plan: &Plan,
        request: impl Fn(&mut Random) -> (CallKind, u64, u64),
    ) {
        let is_disruptive =
            |action: &Action| !matches!(action.class(), Class::Client | Class::Clock);

        for (time, fault) in plan.happenings.iter().filter(|(_, action)| is_disruptive(action)) {
            // Two kinds of faults get fewer calls. On long links, a request is retried every 20 ms
            // for the many seconds without a leader. Persistent faults come several at a time.
            if (plan.is_wide_area() || fault.persistence().is_some()) && !self.random.one_in(5) {
                continue;
            }

            let time = match fault.duration().filter(|_| self.random.one_in(3)) {
                Some(duration) => time + self.random.below(duration),
                None => time.saturating_sub(self.random.below(HEAD_START_MICROS_MAX)),
            };
            let affected = ["member", "to", "a"].into_iter().find_map(|key| fault.field(key));
            let at = affected.unwrap_or_else(|| self.random.between(1, self.members));

            let (kind, key, value) = request(&mut self.random);
            let call = Call { kind, client: self.new_client(), key, value, at };
            self.added.push((time, Step::Call(call).encode()));
        }
    }

    /// In two thirds of the plans, removes the idempotency key from some writes, and adds bursts of
    /// proposals around the faults.
    fn use_plain_proposals(&mut self, plan: &mut Plan) {
        const BURST_PROPOSALS: RangeInclusive<u64> = 2..=6;
        const TIMEOUTS_MS: [u64; 4] = [1, 3, 10, 100];

        if self.random.one_in(3) {
            return;
        }

        for (_, action) in &mut plan.happenings {
            if let Action::Put { client, key, value, at } = *action
                && self.random.one_in(2)
            {
                *action =
                    Step::Call(Call { kind: CallKind::Propose, client, key, value, at }).encode();
            }
        }

        self.accompany_faults(plan, |random| {
            let count = random.in_range(BURST_PROPOSALS);
            let millis = random.pick(&TIMEOUTS_MS);
            match random.below(6) {
                0 => (CallKind::ProposeAndDrop, millis, count),
                1 => (CallKind::Pipeline, millis, count),
                2 => (CallKind::ProposeMany, millis, count),
                _ => (CallKind::ProposeMany, 0, count),
            }
        });
    }

    /// Adds each of the remaining kinds of calls to a third of the plans.
    fn use_other_calls(&mut self, plan: &Plan) {
        use CallKind::{ChangeSecrets, Inspect, RevokeKey, Rpc, Watch, Withdraw};
        let members = self.members;
        let kinds = [
            (Watch, 4),
            (Inspect, 8),
            (Rpc, 20),
            (ChangeSecrets, 4),
            (Withdraw, 4),
            (RevokeKey, 3),
        ];

        for (kind, count_max) in kinds {
            // The checkers of session tokens assume that no key is revoked.
            if self.random.one_in(3) && !(kind == RevokeKey && plan.uses_session_tokens()) {
                self.repeat(kind, count_max, |random| {
                    let repetitions = random.between(1, if kind == Watch { 30 } else { 4 });
                    let peer_offset = random.between(1, members - 1);
                    (peer_offset, repetitions)
                });
            }
        }
    }

    /// In plans with session tokens, revokes a session just before each power cut, and presents the
    /// token to the restarted member, which may not know yet that the revocation was committed.
    fn revoke_before_power_cuts(&mut self, plan: &Plan) {
        const BEFORE_POWER_CUT_MICROS: RangeInclusive<u64> = 20_000..=150_000;

        if !plan.uses_session_tokens() {
            return;
        }

        for (time, action) in &plan.happenings {
            let Action::PowerCut { member: at, lasting } = *action else { continue };
            let client = self.new_client();
            let revocation = time.saturating_sub(self.random.in_range(BEFORE_POWER_CUT_MICROS));
            self.added.push((
                revocation.saturating_sub(SESSION_AGE_MICROS),
                Action::Browse { client, at },
            ));
            self.added.push((revocation, Action::LogOut { client, at }));

            for delay in AFTER_RESTART_MICROS {
                self.added.push((time + lasting + delay, Action::Browse { client, at }));
            }
        }
    }

    /// Turns the register requests into requests to the store, removes the other requests except
    /// backups, and adds readers that list and watch keys.
    fn use_store(&mut self, plan: &mut Plan) {
        const REQUEST_SEEDS: u64 = 1_000_000;
        const LISTINGS_MAX: u64 = 12;
        const WATCHERS: u64 = 2;
        const WATCHES_MAX: u64 = 4;

        use CallKind::{
            StoreAdd, StoreDelete, StoreDeletePrefix, StoreFenced, StoreFill, StorePut,
            StorePutTtl, StoreRead, StoreRenew, StoreTransact,
        };
        let weights = [
            (StorePut, 4),
            (StoreDelete, 2),
            (StoreAdd, 3),
            (StorePutTtl, 3),
            (StoreRenew, 3),
            (StoreTransact, 4),
            (StoreDeletePrefix, 1),
            (StoreFill, 1),
            (StoreFenced, 1),
            (StoreRead, 4),
        ];

        // Swarm testing: a plan omits some kinds, and favours others.
        let mut kinds = vec![StorePut, StoreRead];
        for (kind, weight) in weights {
            kinds.extend(std::iter::repeat_n(kind, weight * self.random.pick(&[0, 1, 1, 1, 2])));
        }

        let key_count = self.random.pick(&[8, 24, 60, 200]);
        let arguments =
            |random: &mut Random| (random.below(key_count), random.below(REQUEST_SEEDS));
        let request = |random: &mut Random| {
            let (key, value) = arguments(random);
            (random.pick(&kinds), key, value)
        };

        plan.happenings.retain_mut(|(_, action)| {
            match (action.field("client"), action.field("at")) {
                (Some(client @ ..=REGISTER_CLIENTS), Some(at)) => {
                    let (kind, key, value) = request(&mut self.random);
                    *action = Step::Call(Call { kind, client, key, value, at }).encode();
                    true
                }
                (Some(_), _) => matches!(action, Action::BackUp { .. }),
                (None, _) => true,
            }
        });

        self.accompany_faults(plan, request);
        self.repeat(CallKind::StoreList, LISTINGS_MAX, arguments);
        for _ in 0..WATCHERS {
            self.repeat(CallKind::StoreWatch, WATCHES_MAX, arguments);
        }
    }
}
