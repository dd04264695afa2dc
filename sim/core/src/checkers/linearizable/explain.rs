//! Explains a history that is not linearizable: names the first response that no order allows, the
//! responses that were possible instead, and the few operations that decide between them.

use super::{
    Operation, OperationKind, Request, STEPS_MAX, Verdict, apply, as_of, find_order,
    first_violation, search, to_calls,
};
use crate::checkers::describe::{alternatives, seconds};
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The number of other responses that are tested.
const CANDIDATES_MAX: usize = 32;
/// The step limit for the test of one other response.
const CANDIDATE_STEPS_MAX: u64 = STEPS_MAX / 20;
/// The number of concurrent writes that a message lists.
const CONCURRENT_WRITES_MAX: usize = 3;

/// The client's view of an operation: its request, and the time of its response in microseconds.
pub(super) type Details = (Request, Option<u64>);

/// Explains why the operations on `key` are not linearizable. `details` has one item for each
/// operation. Returns `None` if a search exceeds its step limit.
pub(super) fn explain(
    key: u64,
    operations: &[Operation],
    details: &[Option<Details>],
) -> Option<String> {
    let violating = first_violation(operations, STEPS_MAX)?;
    let position = operations.iter().position(|operation| *operation == violating)?;
    let (response_time, _) = violating.ended?;
    let prefix = as_of(operations, response_time);

    let describe = |position: usize| describe_operation(&operations[position], details[position]);
    let relevant: Vec<String> = relevant(&prefix, position).into_iter().map(describe).collect();
    let relevant = if relevant.is_empty() {
        "no other operation precedes or overlaps it".to_owned()
    } else {
        format!("relevant operations: {}", relevant.join("; "))
    };

    Some(format!(
        "on key {key}, {}, but could only have returned {}; {relevant}",
        describe(position),
        alternatives(possible_responses(&prefix, position)),
    ))
}

/// Returns the responses of the operation at `position` with which the history is linearizable. A
/// response stays in the result if excluding it would take too long.
fn possible_responses(operations: &[Operation], position: usize) -> Vec<u64> {
    // No valid order exists, so the search tries the operation in every state that can precede it.
    // Collect the responses in those states. The invocation time identifies the operation.
    let begun = operations[position].begun;
    let candidates = RefCell::new(BTreeSet::new());
    let next = |state: &u64, operation: &Operation| {
        let (next_state, response) = apply(*state, operation.what);
        if operation.begun == begun {
            candidates.borrow_mut().insert(response);
        }
        (next_state, response)
    };
    find_order(to_calls(operations), 0, next, STEPS_MAX);

    // Test a candidate by substituting it for the actual response.
    let actual = operations[position].ended.map(|(_, response)| response);
    let mut operations = operations.to_vec();
    let mut is_possible = |response: u64| {
        let ended = &mut operations[position].ended;
        *ended = ended.map(|(time, _)| (time, response));
        !matches!(search(&operations, CANDIDATE_STEPS_MAX), Verdict::Impossible { .. })
    };

    let candidates = candidates.into_inner().into_iter();
    let candidates = candidates.filter(|response| Some(*response) != actual).enumerate();
    let possible =
        candidates.filter(|(n, response)| *n >= CANDIDATES_MAX || is_possible(*response));
    possible.map(|(_, response)| response).collect()
}

/// Returns the positions of the operations that bear on the response of the operation at
/// `position`: the write of the returned value, the last write and the last operation that
/// completed before the invocation, and the latest concurrent writes.
fn relevant(operations: &[Operation], position: usize) -> BTreeSet<usize> {
    let Operation { begun, ended, .. } = operations[position];
    let others = || (0..operations.len()).filter(move |other| *other != position);
    let writes = || others().filter(|other| operations[*other].what != OperationKind::Read);
    let end = |other: &usize| operations[*other].ended.map_or(u64::MAX, |(time, _)| time);

    let wrote_response = |other: &usize| {
        let written = match operations[*other] {
            Operation { what: OperationKind::Put(value) | OperationKind::Set(value), .. } => {
                Some(value)
            }
            Operation { what: OperationKind::Clear, .. } => Some(0),
            Operation { ended, .. } => ended.map(|(_, sum)| sum),
        };
        // An addition returns the value that it found, plus its own operand.
        let found = ended.map(|(_, response)| match operations[position].what {
            OperationKind::Add(operand) => response.wrapping_sub(operand),
            _ => response,
        });
        written == found
    };

    let mut relevant = BTreeSet::new();
    relevant.extend(writes().rfind(wrote_response));
    relevant.extend(writes().filter(|other| end(other) < begun).max_by_key(end));
    relevant.extend(others().filter(|other| end(other) < begun).max_by_key(end));
    relevant.extend(writes().rev().filter(|other| end(other) > begun).take(CONCURRENT_WRITES_MAX));
    relevant
}

/// Describes an operation and its response. Without `details`, the times are the history's logical
/// times.
fn describe_operation(operation: &Operation, details: Option<Details>) -> String {
    let (keyword, operand) = match operation.what {
        OperationKind::Put(value) => ("put", format!(" of {value}")),
        OperationKind::Add(value) => ("add", format!(" of {value}")),
        OperationKind::Set(value) => ("set", format!(" of {value}")),
        OperationKind::Clear => ("clear", String::new()),
        OperationKind::Read => ("read", String::new()),
    };

    let (request, start, end) = match details {
        Some((Request { number, client, keyword, member, micros }, end)) => (
            format!("client {client}'s {keyword}{operand} at member {member} (op {number}, "),
            seconds(micros),
            end.map(seconds),
        ),
        None => (
            format!("the {keyword}{operand} ("),
            format!("event {}", operation.begun),
            operation.ended.map(|(time, _)| format!("event {time}")),
        ),
    };

    match end.zip(operation.ended) {
        Some((end, (_, response))) => format!("{request}{start} to {end}) returned {response}"),
        None => format!("{request}from {start}) got no response"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Handle, History};
    use super::*;

    /// Starts operation `number` of the client with the same number, at `number` seconds.
    fn begin(history: &mut History, number: u64, kind: OperationKind) -> Handle {
        let keyword = if kind == OperationKind::Read { "lease-read" } else { "put" };
        let request =
            Request { number, client: number, keyword, member: 1, micros: number * 1_000_000 };
        history.begin_request(4, kind, request)
    }

    fn complete(history: &mut History, number: u64, kind: OperationKind, response: u64) {
        let handle = begin(history, number, kind);
        history.end_request(handle, response, 2, number * 1_000_000 + 500);
    }

    #[test]
    fn stale_read_names_values_and_writes() {
        let mut history = History::default();
        for (number, value, previous) in [(1, 3, 0), (2, 5, 3), (3, 6, 5), (4, 7, 6)] {
            complete(&mut history, number, OperationKind::Put(value), previous);
        }
        begin(&mut history, 5, OperationKind::Put(9));
        complete(&mut history, 6, OperationKind::Read, 5);
        complete(&mut history, 7, OperationKind::Put(8), 7);
        assert_eq!(
            history.check().expect_err("5 was overwritten").says,
            "on key 4, client 6's lease-read at member 2 (op 6, 6.000000 s to 6.000500 s) returned \
             5, but could only have returned 7 or 9; relevant operations: client 2's put of 5 at \
             member 2 (op 2, 2.000000 s to 2.000500 s) returned 3; client 4's put of 7 at member 2 \
             (op 4, 4.000000 s to 4.000500 s) returned 6; client 5's put of 9 at member 1 (op 5, \
             from 5.000000 s) got no response"
        );
    }

    #[test]
    fn read_after_newer_read_names_it() {
        let mut history = History::default();
        begin(&mut history, 1, OperationKind::Put(5));
        complete(&mut history, 2, OperationKind::Read, 5);
        complete(&mut history, 3, OperationKind::Read, 0);
        let message = history.check().expect_err("the write disappears").says;
        assert!(message.contains("returned 0, but could only have returned 5; "), "{message}");
        assert!(message.ends_with("(op 2, 2.000000 s to 2.000500 s) returned 5"), "{message}");
    }

    #[test]
    fn lost_update_excludes_taken_sum() {
        let mut history = History::default();
        let [first, second] = [2, 3].map(|value| history.begin(4, OperationKind::Add(value)));
        history.end(first, 2);
        history.end(second, 3);
        assert_eq!(
            history.check().expect_err("one addition must see the other").says,
            "on key 4, the add of 3 (event 2 to event 4) returned 3, but could only have returned \
             5; relevant operations: the add of 2 (event 1 to event 3) returned 2"
        );
    }
}
