//! The context of a run: its conditions, its findings, and the state of each checker.
//!
//! State machines, networks and probes are called by the code under test, so they can't be passed a
//! reference. Each run therefore has its own thread, and the context is that thread's.

pub(crate) mod activity;
pub(crate) mod builds;
pub(crate) mod cluster;
pub(crate) mod conditions;
pub(crate) mod configurations;
pub(crate) mod disturbances;
pub(crate) mod findings;
pub(crate) mod limits;
pub(crate) mod running;
pub(crate) mod state_faults;
pub(crate) mod timeline;
pub(crate) mod usage;

use crate::common::excuse;
use crate::common::outcome::Tracing;
use findings::{Findings, has_violation};
use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The stack size of a run's thread.
const STACK_BYTES: usize = 8 << 20;

std::thread_local! {
    /// One `RefCell<T>` for each [`RunState`] that the run has used.
    static CONTEXT: RefCell<Vec<(TypeId, Rc<dyn Any>)>> = RefCell::default();
}

/// A type of which each run has one value, initially the default.
pub(crate) trait RunState: Default + 'static {
    /// Calls `access` with the run's value. The closure may access the values of other types.
    fn with<T>(access: impl FnOnce(&mut Self) -> T) -> T {
        access(&mut state().borrow_mut())
    }

    /// Takes the run's value, and leaves the default.
    fn take() -> Self {
        Self::with(std::mem::take)
    }
}

/// Returns the run's value of the type `T`, which is created at its first use.
fn state<T: RunState>() -> Rc<RefCell<T>> {
    CONTEXT.with_borrow_mut(|states| {
        let id = TypeId::of::<T>();
        let (_, state) = match states.iter().position(|(other, _)| *other == id) {
            Some(position) => &states[position],
            None => states.push_mut((id, Rc::<RefCell<T>>::default())),
        };
        Rc::clone(state).downcast().expect("the state has this type")
    })
}

/// Calls `run` in a new context, and returns its findings. `run` must catch its panics. The new
/// thread also resets the standard library's hash keys.
pub(crate) fn isolate(tracing: Tracing, run: impl FnOnce() + Send + 'static) -> Findings {
    let run = move || {
        Findings::with(|findings| *findings = Findings::new(tracing));
        run();

        cluster::trace_lost_messages();
        let mut findings = Findings::take();
        findings.deviations.count(&mut findings.coverage);
        excuse::collect(&mut findings.coverage);

        // A state's destructor may use the context, which is inaccessible once the thread ends.
        drop(CONTEXT.take());
        findings
    };

    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    thread.expect("the thread starts").join().expect("panics are caught")
}

/// Polls `condition` at each `interval` until it holds, the timeout passes or an invariant is
/// violated. Returns whether the condition holds.
pub(crate) async fn wait_until(
    timeout: Duration,
    interval: Duration,
    mut condition: impl FnMut() -> bool,
) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() && !has_violation() && Instant::now() < deadline {
        sleep(interval).await;
    }
    condition()
}
