//! Checks the clients' history for linearizability (Herlihy and Wing 1990), one key at a time.
//! [`History`] records the invocation and response of each operation, and [`History::check`]
//! searches for a valid sequential order (Wing and Gong 1993). As in Lowe 2017, the search visits
//! each combination of linearized operations and state only once. An operation without a response
//! may have taken effect at any time after its invocation, or never.

mod explain;

use super::{Check, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// An operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The kind of operation.
    pub what: OperationKind,
    /// The logical time of the invocation.
    pub begun: u64,
    /// The logical time and the value of the response, if there was a response.
    pub ended: Option<(u64, u64)>,
}

/// An operation on a register that holds a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Sets the register and returns the old value.
    Put(u64),
    /// Adds to the register and returns the new value.
    Add(u64),
    /// Sets the register to a non-zero value and always returns 0.
    Set(u64),
    /// Sets the register to 0. Returns 1, or 0 if the register was already 0.
    Clear,
    /// Returns the register's value.
    Read,
}

/// The operations of all clients, by key.
#[derive(Clone, Debug, Default)]
pub struct History {
    keys: BTreeMap<u64, Vec<Operation>>,
    /// For each operation in `keys`, the details that a violation reports.
    details: BTreeMap<u64, Vec<Option<explain::Details>>>,
    clock: u64,
}

/// The request that invoked an operation, as the trace shows it.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The operation's number in the trace.
    pub number: u64,
    pub client: u64,
    /// The kind of request, such as `lease-read`.
    pub keyword: &'static str,
    /// The member that responded, or else the member that received the first attempt.
    pub member: u64,
    /// The simulated time of the invocation, in microseconds.
    pub micros: u64,
}

/// Identifies an operation in a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    key: u64,
    position: usize,
}

impl History {
    /// The checker's name.
    pub const NAME: &str = "linearizability";

    /// Records the invocation of an operation.
    pub fn begin(&mut self, key: u64, kind: OperationKind) -> Handle {
        self.clock += 1;
        let operations = self.keys.entry(key).or_default();
        operations.push(Operation { what: kind, begun: self.clock, ended: None });
        self.details.entry(key).or_default().push(None);
        Handle { key, position: operations.len() - 1 }
    }

    /// Like [`begin`](Self::begin), with the details that identify the operation in a violation.
    #[doc(hidden)]
    pub fn begin_request(&mut self, key: u64, kind: OperationKind, request: Request) -> Handle {
        let handle = self.begin(key, kind);
        *self.details_mut(handle) = Some((request, None));
        handle
    }

    /// Like [`end`](Self::end), with the responding member and the time in microseconds.
    #[doc(hidden)]
    pub fn end_request(&mut self, handle: Handle, response: u64, member: u64, micros: u64) {
        self.end(handle, response);
        if let Some((request, end)) = self.details_mut(handle) {
            request.member = member;
            *end = Some(micros);
        }
    }

    fn details_mut(&mut self, handle: Handle) -> &mut Option<explain::Details> {
        &mut self.details.get_mut(&handle.key).expect("a handle of this history")[handle.position]
    }

    /// Records the response to an operation.
    ///
    /// # Panics
    /// Panics if the handle belongs to another history.
    pub fn end(&mut self, handle: Handle, response: u64) {
        self.clock += 1;
        let operations = self.keys.get_mut(&handle.key).expect("a handle of this history");
        operations[handle.position].ended = Some((self.clock, response));
    }

    /// Returns the number of operations, and the number of operations with a response.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        let operations = || self.keys.values().flatten();
        let completed = operations().filter(|operation| operation.ended.is_some());
        (operations().count() as u64, completed.count() as u64)
    }

    /// Returns the operations on each key, in invocation order.
    pub fn keys(&self) -> impl Iterator<Item = (u64, &[Operation])> {
        self.keys.iter().map(|(key, operations)| (*key, &operations[..]))
    }

    /// Checks that the operations on each key are linearizable.
    ///
    /// # Errors
    /// Fails if some key's operations have no valid sequential order.
    pub fn check(&self) -> Check {
        for (key, operations) in &self.keys {
            if let Verdict::Impossible { longest } = search(operations, STEPS_MAX) {
                let explanation = explain::explain(*key, operations, &self.details[key]);
                let says = explanation.unwrap_or_else(|| {
                    let count = operations.len();
                    format!(
                        "of the {count} operations on key {key}, at most {longest} can be ordered"
                    )
                });
                return Err(Violation::found(Self::NAME, says));
            }
        }
        Ok(())
    }
}

/// The search for a valid order is aborted after this many steps.
const STEPS_MAX: u64 = 2_000_000;
/// The steps per call for the first search, which does not track visited states.
const QUICK_STEPS_PER_CALL: u64 = 4;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Possible,
    /// No valid order exists.
    Impossible {
        /// The length of the longest valid partial order that the search found.
        longest: usize,
    },
    /// The search exceeded its step limit.
    Unknown,
}

/// Returns the operation with the earliest response that makes the history non-linearizable.
/// Returns `None` if the history is linearizable, or the search exceeds its step limit.
#[must_use]
pub fn first_violation(operations: &[Operation], steps_max: u64) -> Option<Operation> {
    let mut response_times: Vec<u64> =
        operations.iter().filter_map(|operation| Some(operation.ended?.0)).collect();
    response_times.sort_unstable();

    // Checks the history as it was after the first `response_count` responses.
    let search_prefix = |response_count: usize| {
        search(&as_of(operations, response_times[response_count - 1]), steps_max)
    };

    // Binary search for the smallest number of responses that has no valid order.
    let mut possible = 0;
    let mut impossible = response_times.len();
    if impossible == 0 || !matches!(search_prefix(impossible), Verdict::Impossible { .. }) {
        return None;
    }
    while possible + 1 < impossible {
        let middle = possible.midpoint(impossible);
        match search_prefix(middle) {
            Verdict::Possible => possible = middle,
            Verdict::Impossible { .. } => impossible = middle,
            Verdict::Unknown => return None,
        }
    }

    let end = response_times[impossible - 1];
    operations
        .iter()
        .find(|operation| operation.ended.is_some_and(|(ended, _)| ended == end))
        .copied()
}

/// Returns the history as it was at the logical time `now`.
fn as_of(operations: &[Operation], now: u64) -> Vec<Operation> {
    let invoked = operations.iter().filter(|operation| operation.begun < now);
    let truncate = |operation: &Operation| Operation {
        ended: operation.ended.filter(|(ended, _)| *ended <= now),
        ..*operation
    };
    invoked.map(truncate).collect()
}

/// Searches for a valid sequential order of operations on a register whose initial value is 0.
#[must_use]
pub fn search(operations: &[Operation], steps_max: u64) -> Verdict {
    let next = |state: &u64, operation: &Operation| apply(*state, operation.what);
    find_order(to_calls(operations), 0, next, steps_max)
}

fn to_calls(operations: &[Operation]) -> Vec<Call<Operation, u64>> {
    // A read without a response has no effect and constrains nothing.
    let is_relevant =
        |operation: &&Operation| operation.what != OperationKind::Read || operation.ended.is_some();
    let call = |what: &Operation| Call { what: *what, begun: what.begun, ended: what.ended };
    operations.iter().filter(is_relevant).map(call).collect()
}

/// The sequential model of the register: returns the next state and the response.
fn apply(state: u64, kind: OperationKind) -> (u64, u64) {
    match kind {
        OperationKind::Put(value) => (value, state),
        OperationKind::Add(value) => (state.wrapping_add(value), state.wrapping_add(value)),
        OperationKind::Set(value) => (value, 0),
        OperationKind::Clear => (0, u64::from(state != 0)),
        OperationKind::Read => (state, state),
    }
}

/// A client's call on an arbitrary object, as input for [`find_order`].
#[derive(Clone, Debug)]
pub struct Call<O, A> {
    /// The operation.
    pub what: O,
    /// The logical time of the invocation.
    pub begun: u64,
    /// The logical time and the value of the response. A call without a response may or may not
    /// have taken effect.
    pub ended: Option<(u64, A)>,
}

/// Searches for a sequential order of `calls` that produces the observed responses and respects
/// real-time order. `next` is the object's sequential model: it maps a state and an operation to
/// the next state and the response.
pub fn find_order<O, A: PartialEq, S: Clone + Ord>(
    mut calls: Vec<Call<O, A>>,
    initial_state: S,
    next: impl Fn(&S, &O) -> (S, A),
    steps_max: u64,
) -> Verdict {
    calls.sort_by_key(|call| call.begun);

    // Most histories need little backtracking, so first try without the cost of tracking visited
    // states.
    let quick_steps_max = (calls.len() as u64 * QUICK_STEPS_PER_CALL).min(steps_max);
    let search = Search { calls: &calls, next: &next };
    match search.run(initial_state.clone(), quick_steps_max, None) {
        Verdict::Unknown => search.run(initial_state, steps_max, Some(BTreeSet::new())),
        verdict => verdict,
    }
}

/// A bit set of the calls that the search has linearized so far.
type CallSet = Vec<u64>;

/// The number of calls in each word of a [`CallSet`].
const WORD_BITS: usize = 64;

/// A call that can be linearized next.
struct Candidate<S> {
    position: usize,
    next_state: S,
    /// The order of preference among the candidates, lowest first.
    rank: usize,
}

/// A linearized call, with what is needed to backtrack over it.
struct Choice<S> {
    position: usize,
    previous_state: S,
    rank: usize,
}

/// The kinds of candidates, in order of preference.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    KeepsState,
    ChangesState,
    NoResponse,
}

struct Search<'a, O, A, F> {
    /// The calls in invocation order.
    calls: &'a [Call<O, A>],
    next: &'a F,
}

impl<O, A: PartialEq, F> Search<'_, O, A, F> {
    /// Runs a depth-first search for a valid sequential order of the calls. At each depth, the
    /// candidates are tried by rank, the order of preference that `next_candidate` assigns. If
    /// `seen` is provided, the search skips combinations of linearized calls and state that it has
    /// already visited.
    fn run<S: Clone + Ord>(
        &self,
        initial_state: S,
        steps_max: u64,
        mut seen: Option<BTreeSet<(CallSet, S)>>,
    ) -> Verdict
    where
        F: Fn(&S, &O) -> (S, A),
    {
        let completed_count = self.calls.iter().filter(|call| call.ended.is_some()).count();
        let mut steps = 0;
        let mut longest = 0;

        // The partial order, and the state that it leads to.
        let mut order: Vec<Choice<S>> = Vec::new();
        let mut linearized: CallSet = vec![0; self.calls.len().div_ceil(WORD_BITS)];
        let mut linearized_responses = 0;
        let mut state = initial_state;
        let mut min_rank = 0;

        loop {
            if linearized_responses == completed_count {
                return Verdict::Possible;
            }
            steps += 1;
            if steps > steps_max {
                return Verdict::Unknown;
            }

            if let Some(Candidate { position, next_state, rank }) =
                self.next_candidate(&linearized, &state, min_rank)
            {
                set_bit(&mut linearized, position);
                let is_new = seen
                    .as_mut()
                    .is_none_or(|seen| seen.insert((linearized.clone(), next_state.clone())));
                if is_new {
                    let previous_state = std::mem::replace(&mut state, next_state);
                    order.push(Choice { position, previous_state, rank });
                    linearized_responses += usize::from(self.calls[position].ended.is_some());
                    longest = longest.max(order.len());
                    min_rank = 0;
                } else {
                    clear_bit(&mut linearized, position);
                    min_rank = rank + 1;
                }
            } else {
                // No call can come next, so backtrack: undo the last choice.
                let Some(Choice { position, previous_state, rank }) = order.pop() else {
                    return Verdict::Impossible { longest };
                };
                clear_bit(&mut linearized, position);
                linearized_responses -= usize::from(self.calls[position].ended.is_some());
                state = previous_state;
                min_rank = rank + 1;
            }
        }
    }

    /// Selects the next call to linearize, among the calls with a rank of at least `min_rank`.
    /// Calls that leave the state unchanged rank first, because choosing them is never wrong. Calls
    /// without a response rank last.
    fn next_candidate<S: PartialEq>(
        &self,
        linearized: &CallSet,
        state: &S,
        min_rank: usize,
    ) -> Option<Candidate<S>>
    where
        F: Fn(&S, &O) -> (S, A),
    {
        let count = self.calls.len();
        let mut earliest_response = u64::MAX;
        let mut best: Option<Candidate<S>> = None;

        // Skip the fully linearized prefix of a long history.
        let skipped = linearized.iter().take_while(|word| **word == u64::MAX).count() * WORD_BITS;
        for (position, call) in self.calls.iter().enumerate().skip(skipped) {
            if is_bit_set(linearized, position) {
                continue;
            }

            // A call that was invoked after another call's response must be ordered after that
            // call.
            if call.begun > earliest_response {
                break;
            }
            if let Some((end, _)) = call.ended {
                earliest_response = earliest_response.min(end);
            }

            // The model must produce the response that the client has seen.
            let (next_state, response) = (self.next)(state, &call.what);
            if call.ended.as_ref().is_some_and(|(_, actual)| *actual != response) {
                continue;
            }

            let priority = if call.ended.is_none() {
                Priority::NoResponse
            } else if next_state != *state {
                Priority::ChangesState
            } else {
                Priority::KeepsState
            };
            let rank = priority as usize * count + position;
            if rank >= min_rank && best.as_ref().is_none_or(|best| rank < best.rank) {
                best = Some(Candidate { position, next_state, rank });
                if priority == Priority::KeepsState {
                    break;
                }
            }
        }
        best
    }
}

fn is_bit_set(linearized: &CallSet, position: usize) -> bool {
    linearized[position / WORD_BITS] & (1 << (position % WORD_BITS)) != 0
}

fn set_bit(linearized: &mut CallSet, position: usize) {
    linearized[position / WORD_BITS] |= 1 << (position % WORD_BITS);
}

fn clear_bit(linearized: &mut CallSet, position: usize) {
    linearized[position / WORD_BITS] &= !(1 << (position % WORD_BITS));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks operations given as (kind, invocation time, response time, response).
    fn verdict(operations: &[(OperationKind, u64, u64, u64)]) -> Verdict {
        let operation =
            |(what, begun, ended, response): &(OperationKind, u64, u64, u64)| Operation {
                what: *what,
                begun: *begun,
                ended: (*ended < u64::MAX).then_some((*ended, *response)),
            };
        search(&operations.iter().map(operation).collect::<Vec<_>>(), 100_000)
    }

    const NEVER: u64 = u64::MAX;

    #[test]
    fn linearizable_histories_are_accepted() {
        use OperationKind::{Add, Clear, Put, Read, Set};
        for history in [
            &[][..],
            &[(Put(5), 1, 2, 0), (Read, 3, 4, 5)],
            // Two concurrent writes; either order is possible.
            &[(Put(5), 1, 4, 7), (Put(7), 2, 3, 0), (Read, 5, 6, 5)],
            &[(Put(5), 1, 4, 0), (Put(7), 2, 3, 5), (Read, 5, 6, 7)],
            // A write without a response that a read observes.
            &[(Put(5), 1, NEVER, 0), (Read, 2, 3, 0), (Read, 4, 5, 5)],
            // A write without a response that no read observes.
            &[(Put(5), 1, NEVER, 0), (Read, 2, 3, 0), (Read, 4, 5, 0)],
            &[(Add(2), 1, 6, 2), (Add(3), 2, 5, 5), (Read, 3, 4, 2), (Read, 7, 8, 5)],
            &[(Set(5), 1, 2, 0), (Clear, 3, 6, 1), (Clear, 4, 5, 0), (Read, 7, 8, 0)],
            &[(Set(5), 1, NEVER, 0), (Clear, 3, 4, 0), (Read, 5, 6, 5), (Set(7), 7, 8, 0)],
        ] {
            assert_eq!(verdict(history), Verdict::Possible, "{history:?}");
        }
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        use OperationKind::{Add, Clear, Put, Read, Set};
        for history in [
            // A removed value comes back, and a missing one is removed.
            &[(Set(5), 1, 2, 0), (Clear, 3, 4, 1), (Read, 5, 6, 5)][..],
            &[(Set(5), 1, 2, 0), (Clear, 3, 4, 1), (Clear, 5, 6, 1)],
            // A stale read.
            &[(Put(5), 1, 2, 0), (Read, 3, 4, 0)],
            // A write that is seen, and then disappears.
            &[(Put(5), 1, NEVER, 0), (Read, 2, 3, 5), (Read, 4, 5, 0)],
            // Two readers who see two writes in different orders.
            &[
                (Put(5), 1, 20, 0),
                (Put(7), 2, 19, 0),
                (Read, 3, 4, 5),
                (Read, 5, 6, 7),
                (Read, 7, 8, 5),
            ],
            // A command that took effect twice.
            &[(Add(2), 1, 2, 2), (Read, 3, 4, 4)],
            // A lost update.
            &[(Add(2), 1, 4, 2), (Add(3), 2, 3, 3), (Read, 5, 6, 5)],
            // A read of a value that was never written.
            &[(Read, 1, 2, 9)],
        ] {
            assert!(matches!(verdict(history), Verdict::Impossible { .. }), "{history:?}");
        }
    }

    #[test]
    fn long_history_is_decided_quickly() {
        let mut operations = Vec::new();
        for round in 0..100_u64 {
            for client in 0..10 {
                let begun = round * 20 + client;
                let sum = round * 10 + client + 1;
                operations.push(Operation {
                    what: OperationKind::Add(1),
                    begun,
                    ended: Some((round * 20 + 19 - client, sum)),
                });
            }
        }
        assert_eq!(search(&operations, 1_000_000), Verdict::Possible);
        operations[900].ended = Some((operations[900].begun + 10, 3));
        assert!(matches!(search(&operations, 1_000_000), Verdict::Impossible { .. }));
    }

    #[test]
    fn first_violation_finds_stale_read() {
        let completed = |what, begun, ended, response| Operation {
            what,
            begun,
            ended: Some((ended, response)),
        };
        let mut operations: Vec<Operation> = (0..50)
            .map(|number| completed(OperationKind::Add(1), 2 * number, 2 * number + 1, number + 1))
            .collect();
        assert_eq!(first_violation(&operations, 100_000), None);
        operations.push(completed(OperationKind::Read, 200, 201, 50));
        let stale = completed(OperationKind::Read, 202, 203, 49);
        operations.extend([stale, completed(OperationKind::Read, 204, 205, 50)]);
        assert_eq!(first_violation(&operations, 100_000), Some(stale));
        assert_eq!(first_violation(&[], 100_000), None);
    }

    #[test]
    fn check_names_the_failing_key() {
        let mut history = History::default();
        let first = history.begin(1, OperationKind::Put(5));
        let second = history.begin(2, OperationKind::Put(6));
        history.end(first, 0);
        history.end(second, 0);
        let read = history.begin(1, OperationKind::Read);
        assert_eq!(history.check(), Ok(()));
        history.end(read, 6);
        assert!(history.check().expect_err("6 was never written to key 1").says.contains("key 1"));
        assert_eq!(history.counts(), (3, 3));
    }
}
