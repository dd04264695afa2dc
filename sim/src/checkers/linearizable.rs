//! Linearizability (Herlihy and Wing 1990) of what clients saw, key by key: `History` records when
//! each operation began and ended, and `check` searches for a valid order (Wing and Gong 1993; as
//! in Lowe 2017, it visits each combination of completed operations and state only once).
//! An unanswered operation may have taken effect at any time, or never.

use super::{Check, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// An operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The kind of operation.
    pub what: What,
    /// When it began, counted over all operations.
    pub begun: u64,
    /// When it ended, and the answer.
    pub ended: Option<(u64, u64)>,
}

/// The effect of an operation on a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Sets it; returns the old value.
    Put(u64),
    /// Adds to it; returns the new value.
    Add(u64),
    /// Sets it to something other than 0; always returns 0.
    Set(u64),
    /// Sets it to 0; returns 1, or 0 if it was 0 already.
    Clear,
    /// Reads it.
    Read,
}

/// The operations of all clients, by key.
#[derive(Clone, Debug, Default)]
pub struct History {
    keys: BTreeMap<u64, Vec<Operation>>,
    moments: u64,
}

/// An operation in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    key: u64,
    at: usize,
}

impl History {
    /// The checker's name.
    pub const NAME: &str = "linearizability";

    /// Records that an operation begins.
    pub fn begin(&mut self, key: u64, what: What) -> Handle {
        self.moments += 1;
        let operations = self.keys.entry(key).or_default();
        operations.push(Operation { what, begun: self.moments, ended: None });
        Handle { key, at: operations.len() - 1 }
    }

    /// Records the answer to an operation.
    ///
    /// # Panics
    /// If the handle is from another history.
    pub fn end(&mut self, handle: Handle, answer: u64) {
        self.moments += 1;
        let operations = self.keys.get_mut(&handle.key).expect("a handle of this history");
        operations[handle.at].ended = Some((self.moments, answer));
    }

    /// The number of operations, and how many of them were answered.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        let all = self.keys.values().flatten();
        let (count, answered) = all.fold((0, 0), |(count, answered), operation| {
            (count + 1, answered + u64::from(operation.ended.is_some()))
        });
        (count, answered)
    }

    /// The operations on each key, in the order in which they began.
    pub fn keys(&self) -> impl Iterator<Item = (u64, &[Operation])> {
        self.keys.iter().map(|(key, operations)| (*key, &operations[..]))
    }

    /// Searches for a valid order on each key.
    ///
    /// # Errors
    /// If a key has none.
    pub fn check(&self) -> Check {
        for (key, operations) in &self.keys {
            if let Verdict::Impossible { longest } = search(operations, STEPS_MAX) {
                let says = format!(
                    "no order explains what clients saw of key {key}: {} operations, {longest} of \
                     them at most",
                    operations.len()
                );
                return Err(Violation { checker: Self::NAME, says });
            }
        }
        Ok(())
    }
}

/// The search gives up after this many steps.
const STEPS_MAX: u64 = 2_000_000;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is a valid order.
    Possible,
    /// No valid order.
    Impossible {
        /// The most operations that can be put into a valid order.
        longest: usize,
    },
    /// The search gave up.
    Unknown,
}

/// The operation that can't be explained: the first answer, in the order of answers, that no order
/// allows. `None` if all answers are possible, or the search gives up.
#[must_use]
pub fn culprit(operations: &[Operation], steps_max: u64) -> Option<Operation> {
    let mut ends: Vec<u64> = operations.iter().filter_map(|one| Some(one.ended?.0)).collect();
    ends.sort_unstable();
    // The history as it was after this many answers.
    let known = |answers: usize| {
        let now = ends[answers - 1];
        let begun = operations.iter().filter(|operation| operation.begun < now);
        let at_that_time = |one: &Operation| Operation {
            ended: one.ended.filter(|(ended, _)| *ended <= now),
            ..*one
        };
        search(&begun.map(at_that_time).collect::<Vec<_>>(), steps_max)
    };
    let (mut possible, mut impossible) = (0, ends.len());
    if impossible == 0 || !matches!(known(impossible), Verdict::Impossible { .. }) {
        return None;
    }
    while possible + 1 < impossible {
        let middle = possible.midpoint(impossible);
        match known(middle) {
            Verdict::Possible => possible = middle,
            Verdict::Impossible { .. } => impossible = middle,
            Verdict::Unknown => return None,
        }
    }
    let end = ends[impossible - 1];
    operations.iter().find(|one| one.ended.is_some_and(|(ended, _)| ended == end)).copied()
}

/// Searches for a valid order of operations on a number that begins at 0.
#[must_use]
pub fn search(operations: &[Operation], steps_max: u64) -> Verdict {
    // An unanswered read says nothing.
    let matters =
        |operation: &&Operation| operation.what != What::Read || operation.ended.is_some();
    let call = |operation: &Operation| {
        let Operation { what, begun, ended } = *operation;
        Call { what, begun, ended }
    };
    let calls: Vec<_> = operations.iter().filter(matters).map(call).collect();
    let next = |state: &u64, what: &What| match *what {
        What::Put(value) => (value, *state),
        What::Add(value) => (state.wrapping_add(value), state.wrapping_add(value)),
        What::Set(value) => (value, 0),
        What::Clear => (0, u64::from(*state != 0)),
        What::Read => (*state, *state),
    };
    find_order(calls, 0, next, steps_max)
}

/// A call of a client to any object, for [`find_order`].
#[derive(Clone, Debug)]
pub struct Call<O, A> {
    /// The operation.
    pub what: O,
    /// When it began, counted over all calls and answers.
    pub begun: u64,
    /// When it ended, and the answer. Without one it may have taken effect, or may still.
    pub ended: Option<(u64, A)>,
}

/// Searches for a sequential order of these calls that explains their answers and respects when
/// they began and ended. `next` models the object: it maps a state and a call to the next state and
/// the answer.
pub fn find_order<O, A: PartialEq, S: Clone + Ord>(
    mut calls: Vec<Call<O, A>>,
    first: S,
    next: impl Fn(&S, &O) -> (S, A),
    steps_max: u64,
) -> Verdict {
    calls.sort_by_key(|call| call.begun);
    // Most histories hardly branch, so first try without the cost of tracking visited states.
    let few = (calls.len() as u64 * 4).min(steps_max);
    let search = Searching { calls: &calls, next: &next };
    match search.run(first.clone(), few, None) {
        Verdict::Unknown => search.run(first, steps_max, Some(BTreeSet::new())),
        found => found,
    }
}

/// A bit for each completed call.
type Completed = Vec<u64>;

struct Searching<'a, O, A, F> {
    /// By when they began.
    calls: &'a [Call<O, A>],
    next: &'a F,
}

impl<O, A: PartialEq, F> Searching<'_, O, A, F> {
    /// Searches depth first, skipping the states recorded in `seen`.
    fn run<S: Clone + Ord>(
        &self,
        first: S,
        steps_max: u64,
        mut seen: Option<BTreeSet<(Completed, S)>>,
    ) -> Verdict
    where
        F: Fn(&S, &O) -> (S, A),
    {
        let answered = self.calls.iter().filter(|call| call.ended.is_some()).count();
        let mut done: Completed = vec![0; self.calls.len().div_ceil(64)];
        let (mut state, mut steps, mut longest, mut ended) = (first, 0, 0, 0);
        // The order so far, with the state before each call, and where to go on looking after it.
        let mut order: Vec<(usize, S, usize)> = Vec::new();
        let mut from = 0;
        loop {
            if ended == answered {
                return Verdict::Possible;
            }
            steps += 1;
            if steps > steps_max {
                return Verdict::Unknown;
            }
            if let Some((at, after, cursor)) = self.candidate(&done, &state, from) {
                set(&mut done, at);
                let is_new =
                    seen.as_mut().is_none_or(|seen| seen.insert((done.clone(), after.clone())));
                if is_new {
                    order.push((at, std::mem::replace(&mut state, after), cursor + 1));
                    ended += usize::from(self.calls[at].ended.is_some());
                    longest = longest.max(order.len());
                    from = 0;
                } else {
                    clear(&mut done, at);
                    from = cursor + 1;
                }
            } else {
                let Some((at, before, cursor)) = order.pop() else {
                    return Verdict::Impossible { longest };
                };
                clear(&mut done, at);
                ended -= usize::from(self.calls[at].ended.is_some());
                (state, from) = (before, cursor);
            }
        }
    }

    /// The best call that may come next, the state after it, and its place among the candidates:
    /// first those that change nothing, which can never be wrong, and last those without an answer.
    /// Begins with the place `from`.
    fn candidate<S: PartialEq>(
        &self,
        done: &Completed,
        state: &S,
        from: usize,
    ) -> Option<(usize, S, usize)>
    where
        F: Fn(&S, &O) -> (S, A),
    {
        let count = self.calls.len();
        let mut first_end = u64::MAX;
        let mut best: Option<(usize, S, usize)> = None;
        // Skip the completed beginning of a long history.
        let whole = done.iter().take_while(|word| **word == u64::MAX).count() * 64;
        for (at, call) in self.calls.iter().enumerate().skip(whole) {
            if is_set(done, at) {
                continue;
            }
            // A call that began after another one ended comes after it.
            if call.begun > first_end {
                break;
            }
            if let Some((end, _)) = call.ended {
                first_end = first_end.min(end);
            }
            let is_better = |place: usize| {
                place >= from && best.as_ref().is_none_or(|(.., known)| place < *known)
            };
            let (after, answer) = (self.next)(state, &call.what);
            if call.ended.as_ref().is_some_and(|(_, told)| *told != answer) {
                continue;
            }
            let class = if call.ended.is_none() { 2 } else { usize::from(after != *state) };
            let place = class * count + at;
            if is_better(place) {
                best = Some((at, after, place));
                if class == 0 {
                    break;
                }
            }
        }
        best
    }
}

fn is_set(done: &Completed, at: usize) -> bool {
    done[at / 64] & (1 << (at % 64)) != 0
}

fn set(done: &mut Completed, at: usize) {
    done[at / 64] |= 1 << (at % 64);
}

fn clear(done: &mut Completed, at: usize) {
    done[at / 64] &= !(1 << (at % 64));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operations as (what, begun, ended, answer).
    fn verdict(operations: &[(What, u64, u64, u64)]) -> Verdict {
        let operation = |(what, begun, ended, answer): &(What, u64, u64, u64)| Operation {
            what: *what,
            begun: *begun,
            ended: (*ended < u64::MAX).then_some((*ended, *answer)),
        };
        search(&operations.iter().map(operation).collect::<Vec<_>>(), 100_000)
    }

    const NEVER: u64 = u64::MAX;

    #[test]
    fn what_can_be_ordered_is_ordered() {
        use What::{Add, Clear, Put, Read, Set};
        for history in [
            &[][..],
            &[(Put(5), 1, 2, 0), (Read, 3, 4, 5)],
            // Two concurrent writes; either order is possible.
            &[(Put(5), 1, 4, 7), (Put(7), 2, 3, 0), (Read, 5, 6, 5)],
            &[(Put(5), 1, 4, 0), (Put(7), 2, 3, 5), (Read, 5, 6, 7)],
            // An unanswered write that is seen.
            &[(Put(5), 1, NEVER, 0), (Read, 2, 3, 0), (Read, 4, 5, 5)],
            // An unanswered write that is never seen.
            &[(Put(5), 1, NEVER, 0), (Read, 2, 3, 0), (Read, 4, 5, 0)],
            &[(Add(2), 1, 6, 2), (Add(3), 2, 5, 5), (Read, 3, 4, 2), (Read, 7, 8, 5)],
            &[(Set(5), 1, 2, 0), (Clear, 3, 6, 1), (Clear, 4, 5, 0), (Read, 7, 8, 0)],
            &[(Set(5), 1, NEVER, 0), (Clear, 3, 4, 0), (Read, 5, 6, 5), (Set(7), 7, 8, 0)],
        ] {
            assert_eq!(verdict(history), Verdict::Possible, "{history:?}");
        }
    }

    #[test]
    fn what_cannot_be_ordered_is_found() {
        use What::{Add, Clear, Put, Read, Set};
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
    fn a_long_history_of_many_clients_is_searched_quickly_right_or_wrong() {
        let mut operations = Vec::new();
        for round in 0..100_u64 {
            for client in 0..10 {
                let begun = round * 20 + client;
                let sum = round * 10 + client + 1;
                operations.push(Operation {
                    what: What::Add(1),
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
    fn the_first_answer_that_no_order_allows_is_named() {
        let answered =
            |what, begun, ended, answer| Operation { what, begun, ended: Some((ended, answer)) };
        let mut operations: Vec<Operation> =
            (0..50).map(|nth| answered(What::Add(1), 2 * nth, 2 * nth + 1, nth + 1)).collect();
        assert_eq!(culprit(&operations, 100_000), None);
        operations.push(answered(What::Read, 200, 201, 50));
        let stale = answered(What::Read, 202, 203, 49);
        operations.extend([stale, answered(What::Read, 204, 205, 50)]);
        assert_eq!(culprit(&operations, 100_000), Some(stale));
        assert_eq!(culprit(&[], 100_000), None);
    }

    #[test]
    fn keys_are_searched_one_by_one_and_the_wrong_one_is_named() {
        let mut history = History::default();
        let one = history.begin(1, What::Put(5));
        let two = history.begin(2, What::Put(6));
        history.end(one, 0);
        history.end(two, 0);
        let read = history.begin(1, What::Read);
        assert_eq!(history.check(), Ok(()));
        history.end(read, 6);
        assert!(history.check().expect_err("nobody wrote 6").says.contains("key 1"));
        assert_eq!(history.counts(), (3, 3));
    }
}
