//! The table of features. A run draws a few of them, and uses each many times.

use super::requests::Draft;
use crate::common::random::Random;
use crate::node_sim::schedule::call::CallKind::*;

/// One in this many runs has about half of all features, so that any two of them meet.
const WIDE_RUN_ONE_IN: u64 = 8;
/// One in this many runs replicates the built-in store.
const STORE_ONE_IN: u64 = 5;

/// The state machine that the members replicate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Registers,
    Store,
}

#[derive(Clone, Copy)]
pub(super) struct Feature {
    /// The state machine that the feature needs, if any.
    pub(super) state: Option<State>,
    pub(super) add: fn(&mut Draft),
}

const fn any(add: fn(&mut Draft)) -> Feature {
    Feature { state: None, add }
}

const fn registers(add: fn(&mut Draft)) -> Feature {
    Feature { state: Some(State::Registers), add }
}

const fn store(add: fn(&mut Draft)) -> Feature {
    Feature { state: Some(State::Store), add }
}

/// The features that fit into any span of time. Requests accompany the steps of earlier rows.
pub(super) const BRIEF: [Feature; 19] = [
    any(Draft::change_members),
    any(|draft| draft.calls(4, &[ShutDown])),
    registers(Draft::use_registers),
    registers(|draft| draft.calls(40, &[Propose, ProposeMany, ProposeAndDrop, Pipeline])),
    registers(|draft| draft.calls(12, &[ProposeOverloaded, Pipeline])),
    registers(|draft| draft.calls(30, &[ProposeBatch])),
    registers(|draft| draft.calls(10, &[ProposeRemotely])),
    registers(|draft| draft.calls(30, &[Watch, Rpc, Rpc])),
    registers(|draft| draft.calls(16, &[Inspect, Inspect, ChangeSecrets])),
    registers(Draft::use_tickets),
    registers(Draft::use_claims),
    registers(Draft::use_sessions),
    registers(Draft::revoke_keys),
    registers(|draft| draft.plan.add_events(&mut draft.random)),
    store(|draft| draft.calls(60, &[StorePutTtl, StoreRenew, StoreTransact, StoreRead])),
    store(|draft| draft.calls(40, &[StoreTransact, StoreDeletePrefix, StoreFill, StoreFenced])),
    store(|draft| draft.calls(24, &[StoreList, StoreList, StoreWatch])),
    any(Draft::back_up),
    any(Draft::restore),
];

/// The features that need a gap in the schedule, in which the requests of the others are repeated.
const LENGTHY: [Feature; 3] = [
    any(|draft| {
        let time = draft.time();
        draft.plan.add_long_faults(time, &mut draft.random);
    }),
    any(|draft| {
        let time = draft.time();
        draft.plan.add_split(time, &mut draft.random);
    }),
    any(|draft| {
        // At the start, the workloads have used nothing that rules out an older build.
        let time = if draft.random.one_in(6) { draft.time() } else { 0 };
        draft.plan.add_rolling_upgrade(time, &mut draft.random);
    }),
];

/// Draws a run's state machine, and its features in the order of the table.
pub(super) fn draw(random: &mut Random) -> (State, Vec<Feature>) {
    let state = if random.one_in(STORE_ONE_IN) { State::Store } else { State::Registers };
    let is_possible = |feature: &Feature| feature.state.is_none_or(|needed| needed == state);
    let mut features: Vec<_> = BRIEF.into_iter().chain(LENGTHY).filter(is_possible).collect();

    let is_wide = random.one_in(WIDE_RUN_ONE_IN);
    let count = if is_wide { features.len() as u64 / 2 } else { random.between(2, 3) };
    while features.len() as u64 > count {
        let position = random.below(features.len() as u64);
        features.remove(usize::try_from(position).expect("small value"));
    }
    (state, features)
}
