//! [`Notes`], which the collections tell Holm.

use super::with_value;
use std::cell::Cell;
use std::time::Duration;

std::thread_local! {
    static NOTES: Cell<Notes> = const { Cell::new(Notes::NONE) };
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
