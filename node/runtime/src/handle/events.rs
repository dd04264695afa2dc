//! The consumers of an [`Outbox`]: subscriptions on any member, and delivery by the leader. Both
//! watch the state, and add nothing to the protocol.

mod delivery;
mod progress;
mod retention;
mod subscription;

pub(crate) use delivery::Delivery;
pub use subscription::Subscription;

use crate::handle::Handle;
use holm_state::Outbox;
use std::sync::{Arc, Mutex, PoisonError};

/// Clones the outbox of a state, which takes constant time.
type Selector<S, E> = Arc<dyn Fn(&S) -> Outbox<E> + Send + Sync>;

fn outbox_selector<S: 'static, E: Clone + 'static>(
    node: &Handle,
    select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
) -> Selector<S, E> {
    let system = Arc::clone(&node.system);
    Arc::new(move |state: &S| {
        // The outbox itself may learn of a restore only at its next push.
        let mut outbox = select(state).clone();
        outbox.on_new_epoch(system.with_state(|system, _| system.apply_context().epoch_floor));
        outbox
    })
}

/// The application's function that builds an acknowledging command, which need not be `Sync`.
struct Acknowledgement<C>(Mutex<Box<dyn Fn(u64) -> C + Send>>);

impl<C> Acknowledgement<C> {
    fn command(&self, position: u64) -> C {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)(position)
    }
}
