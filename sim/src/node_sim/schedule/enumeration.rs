//! Enumerates the faults of a run: one plan for each call of a disk or a network, and each fault.
//!
//! A random crash rarely falls between two particular operations. A run is deterministic, so the
//! calls of a run without the fault are also those of each repetition, up to its fault.
//!
//! Each method of the simulated disk reaches the device through one hook, so every method is
//! numbered. Of the network, only dials, listens and accepts are numbered, because other faults
//! break its streams. Any call may get an error, but only a call that changes a disk gets a crash.
//!
//! An interrupted command of the operator is repeated as the manual says. After the fault, the
//! steps of an exact schedule need not run as written.

use super::generate::short::PROCEDURES;
use super::{CallFault, Plan, streams};
use crate::common::random::Random;
use crate::trace::{Trace, TraceEvent};
use std::collections::BTreeMap;
use std::fmt;

/// The number of consecutive seeds that have each procedure once.
pub(crate) const PROCEDURE_COUNT: u64 = PROCEDURES.len() as u64;

/// Ends the note in a trace that names the call with the fault.
pub(crate) const HIT_NOTE: &str = "meets the fault";

/// The methods that change nothing durable. A crash there equals one at the next change.
const PASSIVE_METHODS: [&str; 12] = [
    "accept",
    "copy_to",
    "dial",
    "free_bytes",
    "hand_over",
    "list",
    "listen",
    "open",
    "read",
    "reclaim",
    "used_bytes",
    "will_overwrite",
];

/// A numbered call, as a note in the trace states it.
pub(crate) struct NumberedCall<'a> {
    pub(crate) number: u64,
    /// `member N`, or the operator's command.
    pub(crate) caller: &'a str,
    pub(crate) method: &'a str,
    /// Empty unless the call is about one file.
    pub(crate) file: &'a str,
}

impl fmt::Display for NumberedCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, caller, method, file } = self;
        write!(f, "call {number} by {caller}: {method}({file})")
    }
}

impl<'a> NumberedCall<'a> {
    fn parse(note: &'a str) -> Option<Self> {
        let (number, rest) = note.strip_prefix("call ")?.split_once(" by ")?;
        let (caller, rest) = rest.split_once(": ")?;
        let (method, file) = rest.strip_suffix(')')?.split_once('(')?;
        Some(Self { number: number.parse().ok()?, caller, method, file })
    }

    /// Returns what similar calls have in common: the method, and the file without its numbers.
    pub(crate) fn kind(&self) -> String {
        let is_word = |part: &&str| !part.contains(|character: char| character.is_ascii_digit());
        let words: Vec<_> = self.file.split(['-', '.']).filter(is_word).collect();
        format!("{}({})", self.method, words.join(" "))
    }

    fn faults(&self) -> &'static [CallFault] {
        use CallFault::{Error, Kill, KillThenPowerCut, PowerCut};

        if PASSIVE_METHODS.contains(&self.method) {
            return &[Error];
        }
        &[Kill, PowerCut, Error, KillThenPowerCut]
    }
}

impl Plan {
    /// Returns the plan whose trace numbers the calls, none of which has a fault.
    pub(crate) fn with_numbered_calls(&self) -> Self {
        self.with_call_fault(CallFault::Kill, 0)
    }

    pub(crate) fn with_call_fault(&self, fault: CallFault, call: u64) -> Self {
        let mut plan = self.clone();
        plan.settings.call_fault = fault;
        plan.settings.faulty_call = call;
        plan
    }
}

/// Lists each fault with the number of its call, given a `trace` with numbered calls.
///
/// Most calls are appends and syncs. The list therefore begins with one call of each kind, in
/// random order, and continues with a second one, so that any prefix is a broad sample.
pub(crate) fn list_faults(trace: &Trace, seed: u64) -> Vec<(CallFault, u64)> {
    let random = &mut Random::new(seed, streams::ENUMERATION);
    let calls = trace.lines().iter().filter_map(|line| parse(&line.what));

    // The same call at another step of a procedure follows another change.
    let mut previous_kinds = BTreeMap::new();
    let mut by_kind = BTreeMap::<_, Vec<_>>::new();
    for call in calls {
        let previous = if PASSIVE_METHODS.contains(&call.method) {
            None
        } else {
            previous_kinds.insert(call.caller, call.kind())
        };
        by_kind.entry((call.kind(), previous)).or_default().push(call);
    }

    let mut ranked = Vec::new();
    for similar in by_kind.values_mut() {
        similar.sort_by_cached_key(|_| random.next());
        for (round, call) in similar.iter().enumerate() {
            for fault in call.faults() {
                ranked.push(((round, random.next()), (*fault, call.number)));
            }
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, fault)| fault).collect()
}

fn parse(event: &TraceEvent) -> Option<NumberedCall<'_>> {
    let TraceEvent::Note { says } = event else { return None };
    NumberedCall::parse(says)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_each_fault_once_and_rare_calls_first() {
        let mut trace = Trace::recording();
        let reads = [("read", "segment-01.wal"), ("read", "segment-02.wal")].repeat(10);
        let calls = reads.into_iter().chain([("rename", "history.new")]);
        for (number, (method, file)) in (1..).zip(calls) {
            let says = NumberedCall { number, caller: "member 1", method, file }.to_string();
            trace.record(0, || TraceEvent::Note { says });
        }

        let faults = list_faults(&trace, 0);

        let mut numbers: Vec<_> = faults.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers[..5].iter().filter(|number| **number == 21).count(), 4);
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=20).chain([21; 4]).collect::<Vec<_>>());
    }
}
