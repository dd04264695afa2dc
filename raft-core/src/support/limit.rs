//! Lets the node simulator lower the limits of all of Holm's crates, and count how often each is
//! hit. A simulated run is far too small to fill a window of 4 MiB, so the code behind such a limit
//! would never run.
//!
//! Code that enforces a limit calls one of these functions with the [`Limit`] and its real value.
//! Without `--cfg madsim`, each compiles to the plain comparison. The simulator's values are in
//! `sim/core/src/node_schedule/limits.rs`. The functions also take the name of an injected fault or
//! of a counted event.

mod names;

pub use names::Limit;

/// Returns the value of a limit.
#[inline]
pub fn value<T: TryFrom<u64>>(limit: impl Into<&'static str>, real: T) -> T {
    let lowered = hooks().and_then(|hooks| (hooks.lowered)(limit.into()));
    lowered.and_then(|lowered| T::try_from(lowered).ok()).unwrap_or(real)
}

/// Records that a limit has taken effect.
#[inline]
pub fn record_hit(limit: impl Into<&'static str>) {
    if let Some(hooks) = hooks() {
        (hooks.on_hit)(limit.into());
    }
}

/// Records a hit if `is_hit`, and returns `is_hit`.
#[inline]
pub fn is_hit(limit: impl Into<&'static str>, is_hit: bool) -> bool {
    if is_hit {
        record_hit(limit);
    }
    is_hit
}

/// Records how much of a bounded resource is in use, so that the simulator can detect a leak.
#[inline]
pub fn record_usage<T: TryInto<u64>>(limit: impl Into<&'static str>, amount: impl FnOnce() -> T) {
    if let Some(hooks) = hooks() {
        (hooks.on_usage)(limit.into(), amount().try_into().unwrap_or(u64::MAX));
    }
}

/// Returns whether `amount` is at or above a limit.
#[inline]
pub fn is_reached<T: TryFrom<u64> + TryInto<u64> + Copy + Ord>(
    limit: impl Into<&'static str>,
    amount: T,
    real: T,
) -> bool {
    let name = limit.into();
    record_usage(name, || amount);
    is_hit(name, amount >= value(name, real))
}

/// Returns whether `amount` is above a limit.
#[inline]
pub fn is_exceeded<T: TryFrom<u64> + TryInto<u64> + Copy + Ord>(
    limit: impl Into<&'static str>,
    amount: T,
    real: T,
) -> bool {
    let name = limit.into();
    record_usage(name, || amount);
    is_hit(name, amount > value(name, real))
}

/// The simulator's functions.
#[derive(Clone, Copy)]
pub struct Hooks {
    /// Returns the value of a limit in this run, or `None` for its real value.
    pub lowered: fn(&'static str) -> Option<u64>,
    /// Counts a hit.
    pub on_hit: fn(&'static str),
    /// Records the amount that is compared with a limit.
    pub on_usage: fn(&'static str, u64),
}

#[cfg(madsim)]
std::thread_local! {
    /// The hooks of the run on this thread.
    pub static HOOKS: core::cell::Cell<Option<Hooks>> = const { core::cell::Cell::new(None) };
}

#[inline]
fn hooks() -> Option<Hooks> {
    cfg_select! {
        madsim => HOOKS.get(),
        _ => None,
    }
}
