//! Generates the [`Call`]s of a plan, on a random stream of their own. A quarter of the plans run
//! the built-in store. The others use the rest of the node's API, each part in some of the plans.

use super::Actions;
use crate::common::random::Random;
use crate::common::schedule::step::Naming;
use crate::node_sim::schedule::call::{Call, CallKind};
use crate::node_sim::schedule::wide_area::REGISTER_CLIENTS;
use crate::node_sim::schedule::{Action, BatchApi, Class, Plan, Step, streams};
use std::ops::RangeInclusive;

/// One in this many plans runs the store.
const STORE_SHARE: u64 = 4;
/// The first client number that no other workload or scenario uses.
const FIRST_CLIENT: u64 = 100;

const BATCH_APIS: [BatchApi; 5] = [
    BatchApi::Node,
    BatchApi::NodeIdempotent,
    BatchApi::Session,
    BatchApi::Leadership,
    BatchApi::LeadershipIdempotent,
];
const BATCH_SIZES: [u64; 5] = [0, 1, 2, 3, 9];
/// The longest time by which a call precedes the fault that it accompanies.
const HEAD_START_MICROS_MAX: u64 = 5_000;
/// The time between the start of a session and its revocation. The commit index on the disk must
/// cover the session's key, or the restarted member would refuse the token in any case.
const SESSION_AGE_MICROS: u64 = 2_500_000;
/// The times after a restart at which a revoked token is presented.
const AFTER_RESTART_MICROS: [u64; 3] = [2_000, 10_000, 30_000];

/// The state machine that the members replicate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Registers,
    Store,
}

struct Generator {
    random: Random,
    members: u64,
    faults_end: u64,
    last_client: u64,
    added: Actions,
}

impl Plan {
    /// Adds calls, and turns some or all of the register requests into calls.
    pub(super) fn add_calls(&mut self) {
        let mut generator = Generator::new(self);

        // The closing scenario of a wide-area plan needs registers.
        let uses_store = generator.random.one_in(STORE_SHARE) && !self.is_wide_area();
        self.add_calls_with(generator, if uses_store { State::Store } else { State::Registers });
    }

    /// Like [`add_calls`](Self::add_calls), for members that replicate `state`.
    pub(super) fn add_calls_for(&mut self, state: State) {
        self.add_calls_with(Generator::new(self), state);
    }

    fn add_calls_with(&mut self, mut generator: Generator, state: State) {
        const SHUTDOWNS_MAX: u64 = 3;
        const BATCHES_MAX: u64 = 8;
        const OVERLOADED_PROPOSALS: u64 = 4;
        const REMOTE_CALLS_MAX: u64 = 3;
        const REMOTE_COMMANDS: u64 = 6;

        let uses_store = state == State::Store;
        if uses_store {
            generator.use_store(self);
        } else {
            generator.use_plain_proposals(self);
            generator.use_other_calls(self);
            generator.revoke_before_power_cuts(self);
        }

        if generator.random.one_in(3) {
            generator.repeat(SHUTDOWNS_MAX, |_| Call::new(CallKind::ShutDown));
        }
        if !uses_store && generator.random.one_in(3) {
            let batch = |random: &mut Random| Call {
                api: random.pick(&BATCH_APIS),
                count: random.pick(&BATCH_SIZES),
                ..Call::new(CallKind::ProposeBatch)
            };
            generator.repeat(BATCHES_MAX, batch);
            generator.accompany_faults(self, batch);
        }
        if !uses_store && generator.random.one_in(2) {
            generator.accompany_faults(self, |_| Call {
                count: OVERLOADED_PROPOSALS,
                ..Call::new(CallKind::ProposeOverloaded)
            });
        }
        if !uses_store && generator.random.one_in(4) {
            let remote = |_: &mut Random| Call {
                count: REMOTE_COMMANDS,
                ..Call::new(CallKind::ProposeRemotely)
            };
            generator.repeat(REMOTE_CALLS_MAX, remote);
            generator.accompany_faults(self, remote);
        }

        self.extend(generator.added);
    }
}

impl Generator {
    const fn new(plan: &Plan) -> Self {
        Self {
            random: Random::new(plan.settings.seed, streams::CALLS),
            members: plan.settings.members,
            faults_end: plan.settings.faults_end,
            last_client: FIRST_CLIENT,
            added: Actions::new(),
        }
    }

    fn new_client(&mut self) -> u64 {
        self.last_client += 1;
        self.last_client
    }

    /// Adds a client that makes up to `count_max` calls at random times and members. `request`
    /// draws the kind and its arguments.
    fn repeat(&mut self, count_max: u64, request: impl Fn(&mut Random) -> Call) {
        let client = self.new_client();
        for _ in 0..self.random.between(1, count_max) {
            let call = request(&mut self.random);
            let call = Call { client, at: self.random.between(1, self.members), ..call };
            self.added.push((self.random.below(self.faults_end), call.action()));
        }
    }

    /// Adds a call to most faults and operator actions: just before it, so that the request is in
    /// flight, or while it lasts. `request` draws the kind and its arguments.
    fn accompany_faults(&mut self, plan: &Plan, request: impl Fn(&mut Random) -> Call) {
        let is_disruptive =
            |action: &Action| !matches!(action.class(), Class::Client | Class::Clock);

        for (time, step) in plan.steps.iter().filter(|(_, step)| is_disruptive(&step.action)) {
            let duration = assumed_duration(step);

            // Two kinds of faults get fewer calls. On long links, a request is retried every 20 ms
            // for the many seconds without a leader. Persistent faults come several at a time.
            let is_persistent = step.is_persistent && duration.is_some();
            if (plan.is_wide_area() || is_persistent) && !self.random.one_in(5) {
                continue;
            }

            let time = match duration.filter(|_| self.random.one_in(3)) {
                Some(duration) => time + self.random.below(duration),
                None => time.saturating_sub(self.random.below(HEAD_START_MICROS_MAX)),
            };
            let affected = ["member", "to", "a"].into_iter().find_map(|key| step.action.field(key));
            let at = affected.unwrap_or_else(|| self.random.between(1, self.members));

            let call = Call { client: self.new_client(), at, ..request(&mut self.random) };
            self.added.push((time, call.action()));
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

        for (_, Step { action, .. }) in &mut plan.steps {
            if let Action::Put { client, key, value, at } = *action
                && self.random.one_in(2)
            {
                *action = Action::Propose { client, key, value, at };
            }
        }

        self.accompany_faults(plan, |random| {
            let count = random.in_range(BURST_PROPOSALS);
            let millis = random.pick(&TIMEOUTS_MS);
            let (kind, timeout) = match random.below(6) {
                0 => (CallKind::ProposeAndDrop, Some(millis)),
                1 => (CallKind::Pipeline, Some(millis)),
                2 => (CallKind::ProposeMany, Some(millis)),
                _ => (CallKind::ProposeMany, None),
            };
            Call { count, timeout, ..Call::new(kind) }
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
                self.repeat(count_max, |random| {
                    let count = random.between(1, if kind == Watch { 30 } else { 4 });
                    let offset = random.between(1, members - 1);
                    Call { count, offset, seed: count, ..Call::new(kind) }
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

        for (time, step) in &plan.steps {
            let Action::PowerCut { member: at, .. } = step.action else { continue };
            let lasting = assumed_duration(step).unwrap_or(0);
            let client = self.new_client();
            let revocation = time.saturating_sub(self.random.in_range(BEFORE_POWER_CUT_MICROS));
            self.added.push((
                revocation.saturating_sub(SESSION_AGE_MICROS),
                Action::UpdateSession { client, at },
            ));
            self.added.push((revocation, Action::LogOut { client, at }));

            for delay in AFTER_RESTART_MICROS {
                self.added.push((time + lasting + delay, Action::UpdateSession { client, at }));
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
        let call_of = |kind, random: &mut Random| Call {
            key: random.below(key_count),
            seed: random.below(REQUEST_SEEDS),
            ..Call::new(kind)
        };
        let request = |random: &mut Random| {
            let arguments = call_of(StorePut, random);
            Call { kind: random.pick(&kinds), ..arguments }
        };

        plan.steps.retain_mut(|(_, Step { action, .. })| {
            match (action.field("client"), action.field("at")) {
                (Some(client @ ..=REGISTER_CLIENTS), Some(at)) => {
                    *action = Call { client, at, ..request(&mut self.random) }.action();
                    true
                }
                (Some(_), _) => matches!(action, Action::BackUp { .. }),
                (None, _) => true,
            }
        });

        self.accompany_faults(plan, request);
        self.repeat(LISTINGS_MAX, |random| call_of(CallKind::StoreList, random));
        for _ in 0..WATCHERS {
            self.repeat(WATCHES_MAX, |random| call_of(CallKind::StoreWatch, random));
        }
    }
}

/// Returns the microseconds for which a fault is assumed to last. For a fault whose end only the
/// run decides, any short time would do, but the times of each seed's calls depend on these.
fn assumed_duration(step: &Step) -> Option<u64> {
    match step.action {
        Action::CorruptLog { .. } | Action::CrashPoint { .. } => Some(0),
        _ => Some(step.action.duration()? + u64::from(step.naming == Naming::ByRole)),
    }
}
