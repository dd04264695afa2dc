//! Excuses: the documented limits under which a checker or a generator may skip a situation.
//!
//! Each excuse quotes the sentence of the manual that allows it. `xtask/tests/tidy/guarantees.rs`
//! verifies the quotations, and a sweep reports how often each excuse applied.

use super::coverage::Coverage;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Declares each excuse as `Name: "file, from the repository's root", "quotation";`.
macro_rules! excuses {
    ($($name:ident: $file:literal, $quotation:literal;)+) => {
        /// A documented limit of Holm's guarantees.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[cfg_attr(not(madsim), allow(dead_code, reason = "some are only for the node simulator"))]
        pub(crate) enum Excuse {
            $(#[doc = $quotation] $name,)+
        }
    };
}

excuses! {
    // Limits on the results of operations.
    ClockDrift: "docs/guide/guarantees.md", "no monotonic clock runs more than 10 % fast or slow";

    // Limits on faults, and on progress during faults.
    OnlyWitnessUpToDate: "docs/guide/guarantees.md",
        "A connected majority elects a leader only if one of its data voters has every entry that \
         the witness has acknowledged";
}

/// The prefix of the excuses' counters in [`Coverage::others`].
pub(crate) const PREFIX: &str = "excuse: ";

thread_local! {
    /// The counts of the run on this thread.
    static COUNTS: RefCell<BTreeMap<Excuse, u64>> = const { RefCell::new(BTreeMap::new()) };
}

impl Excuse {
    /// Returns `condition`, and counts the excuse if it holds. Evaluate this last, so that it
    /// counts only what would otherwise have been reported or injected.
    pub(crate) fn applies_if(self, condition: bool) -> bool {
        if condition {
            self.count();
        }
        condition
    }

    /// Counts one use in the current run. A plan is generated before its run, so a generator's
    /// excuse is counted where the plan is executed.
    pub(crate) fn count(self) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(self).or_default() += 1);
    }
}

/// Discards this thread's counts, at the start of a run.
pub(crate) fn reset() {
    COUNTS.take();
}

/// Moves this thread's counts into `coverage`, at the end of a run.
pub(crate) fn collect(coverage: &mut Coverage) {
    let counts = COUNTS.take().into_iter();
    coverage.others.extend(counts.map(|(excuse, count)| (format!("{PREFIX}{excuse:?}"), count)));
}
