//! What Holm and the collections in an application's state tell each other, although the
//! collections' methods have no such argument.

use std::cell::Cell;
use std::thread::LocalKey;
use std::time::Duration;

std::thread_local! {
    static APPLY_CONTEXT: Cell<ApplyContext> =
        const { Cell::new(ApplyContext { epoch_floor: 0, keeps_pending_events: true }) };
    static NOTES: Cell<Notes> = const { Cell::new(Notes::NONE) };
    static IS_COMPARING: Cell<bool> = const { Cell::new(false) };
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

/// What the collections have noted about themselves. Notes never affect the state.
#[derive(Clone, Copy, Debug)]
pub struct Notes {
    /// The earliest expiry that was set, decoded, or left by a call of `expire`.
    pub expiry: Option<Duration>,
    /// `true` after a push beyond the capacity of an outbox that keeps its pending events, and
    /// `false` after an acknowledgement.
    pub has_backlog: Option<bool>,
}

impl Notes {
    const NONE: Self = Self { expiry: None, has_backlog: None };

    /// Runs `work`, and also returns the notes of the collections that it has used.
    pub fn collect<T>(work: impl FnOnce() -> T) -> (T, Self) {
        with_value(&NOTES, Self::NONE, || (work(), NOTES.get()))
    }

    pub(crate) fn add_expiry(expiry: Option<Duration>) {
        let notes = NOTES.get();
        NOTES.set(Self { expiry: earliest(notes.expiry, expiry), ..notes });
    }

    pub(crate) fn set_backlog(has_backlog: bool) {
        NOTES.set(Self { has_backlog: Some(has_backlog), ..NOTES.get() });
    }
}

/// Returns the earlier of two expiries, where `None` stands for "never".
#[must_use]
pub fn earliest(first: Option<Duration>, second: Option<Duration>) -> Option<Duration> {
    first.into_iter().chain(second).min()
}

/// Runs `work`, which serializes a state only to compare it with that of another member.
pub(crate) fn while_comparing<T>(work: impl FnOnce() -> T) -> T {
    with_value(&IS_COMPARING, true, work)
}

/// Returns whether the caller runs within [`while_comparing`].
pub(crate) fn is_comparing() -> bool {
    IS_COMPARING.get()
}

/// Gives `variable` a value until `work` returns or panics.
pub(crate) fn with_value<V: Copy, T>(
    variable: &'static LocalKey<Cell<V>>,
    value: V,
    work: impl FnOnce() -> T,
) -> T {
    struct Restore<V: Copy + 'static>(&'static LocalKey<Cell<V>>, V);

    impl<V: Copy> Drop for Restore<V> {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }

    let _restore = Restore(variable, variable.replace(value));
    work()
}
