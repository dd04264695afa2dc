//! The consumers of an [`Outbox`]: subscriptions on any member, and delivery by the leader. Both
//! watch the state, and add nothing to the protocol.

mod delivery;
mod progress;
mod subscription;

pub(crate) use delivery::Delivery;
pub use subscription::Subscription;

use crate::handle::Handle;
use holm_state::outbox::read::has_changed_epoch;
use holm_state::{Outbox, StateMachine};
use std::sync::{Arc, Once};

/// Clones the outbox of a state, which takes constant time.
type Selector<S, E> = Arc<dyn Fn(&S) -> Outbox<E> + Send + Sync>;

/// Wraps the application's accessor, and detects an outbox that was not told of a new epoch.
fn outbox_selector<S: StateMachine, E: Clone + 'static>(
    node: &Handle,
    select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
) -> Selector<S, E> {
    let system = Arc::clone(&node.system);
    Arc::new(move |state: &S| {
        let outbox = select(state);
        if system.epoch() != 0 && outbox.last_position() > 0 && !has_changed_epoch(outbox) {
            warn_of_missed_epoch();
        }
        outbox.clone()
    })
}

fn warn_of_missed_epoch() {
    // The mistake is in the program, so one warning covers all its subscriptions.
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "the cluster was restored, recovered or imported, and an outbox that existed then \
             may reuse positions; call `Outbox::on_new_epoch` from the state machine's \
             `on_new_epoch`"
        );
    });
}
