//! The result of checking the recorded histories: [`Verdict`].

use crate::clients::Recording;
use holm_sim::checkers::linearizable::{self, Operation, OperationKind, first_violation, search};
use std::fmt;

/// The linearizability search aborts after this many steps, which counts as a failure.
const STEPS_MAX: u64 = 20_000_000;

/// The result of checking all key histories for linearizability.
#[derive(Default)]
pub(crate) struct Verdict {
    operations: u64,
    answered: u64,
    key_count: u64,
    longest: usize,
    undecided: Vec<u64>,
    violations: Vec<Violation>,
}

/// A key whose history is not linearizable.
struct Violation {
    name: u64,
    /// The first operation that violates linearizability, if the search has found it.
    offender: Option<Operation>,
    /// The number of operations in the history.
    count: usize,
}

/// Checks the history of each key for linearizability.
pub(crate) fn check(recording: &Recording) -> Verdict {
    let (operations, answered) = recording.history.counts();
    let mut verdict = Verdict { operations, answered, ..Verdict::default() };

    for (name, operations) in recording.history.keys() {
        verdict.key_count += 1;
        verdict.longest = verdict.longest.max(operations.len());

        match search(operations, STEPS_MAX) {
            linearizable::Verdict::Possible => {}
            linearizable::Verdict::Unknown => verdict.undecided.push(name),
            linearizable::Verdict::Impossible { .. } => {
                let offender = first_violation(operations, STEPS_MAX);
                verdict.violations.push(Violation { name, offender, count: operations.len() });
            }
        }
    }
    verdict
}

impl Verdict {
    pub(crate) fn is_success(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

impl fmt::Display for Verdict {
    /// Writes the totals, each key whose history is undecided or not linearizable, and the verdict.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, answered, key_count, longest, .. } = self;
        writeln!(
            f,
            "{operations} operations on {key_count} keys, {answered} answered; the longest history \
             has {longest}"
        )?;

        for name in &self.undecided {
            writeln!(f, "UNDECIDED: the history of load-{name} takes too long to search")?;
        }
        for violation in &self.violations {
            write!(f, "{violation}")?;
        }

        let summary = if self.is_success() { "every history is linearizable" } else { "FAILED" };
        f.write_str(summary)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, offender, count } = self;
        writeln!(f, "NOT LINEARIZABLE: load-{name}, {count} operations")?;

        if let Some(Operation { what: operation, begun, ended: Some((ended, response)) }) = offender
        {
            let response = match operation {
                OperationKind::Set(_) => "done".into(),
                OperationKind::Clear if *response == 0 => "not found".into(),
                OperationKind::Clear => "removed".into(),
                OperationKind::Put(_) | OperationKind::Add(_) | OperationKind::Read => {
                    response.to_string()
                }
            };
            writeln!(
                f,
                "  first violation: {operation:?}, begun as event {begun}, answered as event \
                 {ended}: {response}"
            )?;
        }
        Ok(())
    }
}
