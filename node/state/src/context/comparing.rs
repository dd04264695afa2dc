//! Whether a state is being serialized only for a comparison.

use super::with_value;
use std::cell::Cell;

std::thread_local! {
    static IS_COMPARING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, which serializes a state only to compare it with that of another member.
pub(crate) fn while_comparing<T>(work: impl FnOnce() -> T) -> T {
    with_value(&IS_COMPARING, true, work)
}

/// Returns whether the caller runs within [`while_comparing`].
pub(crate) fn is_comparing() -> bool {
    IS_COMPARING.get()
}
