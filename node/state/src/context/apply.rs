//! [`ApplyContext`], which Holm tells the collections.

use super::with_value;
use std::cell::Cell;

std::thread_local! {
    static APPLY_CONTEXT: Cell<ApplyContext> =
        const { Cell::new(ApplyContext { epoch_floor: 0, keeps_pending_events: true }) };
}

/// The rules under which a log entry is applied. They are replicated state, so an entry that an
/// earlier release has written keeps its effect.
#[derive(Clone, Copy, Debug)]
pub struct ApplyContext {
    /// New positions and revisions lie above this number, which a restore or recovery raises.
    pub epoch_floor: u64,
    /// Whether an acknowledgement makes an outbox keep its unacknowledged events.
    pub keeps_pending_events: bool,
}

impl ApplyContext {
    pub(crate) fn current() -> Self {
        APPLY_CONTEXT.get()
    }

    /// Runs `work`, which changes the application's state under these rules.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> T {
        with_value(&APPLY_CONTEXT, self, work)
    }
}
