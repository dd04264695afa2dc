//! Detects a state machine that implements `advance` but not `due`, and in which nothing would
//! therefore expire while the cluster is idle.
//!
//! Rust can't tell whether a method is overridden, so the default methods record that they ran.

use crate::context::with_value;
use crate::machine::{Position, StateMachine};
use std::any::TypeId;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The error for such a state machine.
pub const MISSING_DUE: &str = "the state machine implements `advance` but not `due`, so nothing \
    would expire while the cluster is idle; return the next expiry from `due`, or `None` if \
    nothing expires";

std::thread_local! {
    /// The type whose default method ran last. A wrapper may call that of another type.
    static LAST_DEFAULT: Cell<Option<TypeId>> = const { Cell::new(None) };
}

/// Called by the default `advance` and `due` of the state machine or database `T`.
#[inline]
pub(crate) fn record_default<T: ?Sized + 'static>() {
    LAST_DEFAULT.set(Some(TypeId::of::<T>()));
}

/// Runs `call`, a call of one of those methods of `T`. Also returns whether that is the default.
pub(crate) fn observe<T: 'static, R>(call: impl FnOnce() -> R) -> (R, bool) {
    with_value(&LAST_DEFAULT, None, || {
        let result = call();
        (result, LAST_DEFAULT.get() == Some(TypeId::of::<T>()))
    })
}

/// Checks a state in memory, without changing it.
///
/// # Errors
/// [`MISSING_DUE`].
pub fn check_due<S: StateMachine>(state: &S) -> Result<(), &'static str> {
    // Either method may rely on `on_upgrade`, and panic here. Such a method is no default.
    let is_default = |call: &mut dyn FnMut()| {
        catch_unwind(AssertUnwindSafe(|| observe::<S, _>(call).1)).unwrap_or(false)
    };
    if !is_default(&mut || _ = state.due()) {
        return Ok(());
    }

    let mut copy = S::restore(state.snapshot());
    if is_default(&mut || copy.advance(Position::default())) { Ok(()) } else { Err(MISSING_DUE) }
}
