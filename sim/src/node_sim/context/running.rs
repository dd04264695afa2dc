//! Tracks the member whose task is running. Each poll changes it, so it bypasses `RunState`.

use std::cell::{Cell, RefCell};

std::thread_local! {
    /// The members of the spans that have been entered, innermost last.
    static ENTERED: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
    static IS_MUTED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn enter(member: u64) {
    ENTERED.with_borrow_mut(|members| members.push(member));
}

pub(crate) fn exit() {
    ENTERED.with_borrow_mut(Vec::pop);
}

/// Returns the member whose task is running, or 0 outside the members' machines.
pub(crate) fn current_member() -> u64 {
    ENTERED.with_borrow(|members| members.last().copied().unwrap_or(0))
}

/// Calls a checker's `work` within a member's task, and discards its log lines.
pub(crate) fn muted<T>(work: impl FnOnce() -> T) -> T {
    IS_MUTED.set(true);
    let result = work();
    IS_MUTED.set(false);
    result
}

pub(crate) fn is_muted() -> bool {
    IS_MUTED.get()
}
