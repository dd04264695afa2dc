//! The consumers of an [`Outbox`]: subscriptions on any member, and delivery by the leader. Both
//! watch the state, and add nothing to the protocol.

mod delivery;
mod progress;
mod subscription;

pub(crate) use delivery::Delivery;
pub use subscription::Subscription;

use holm_state::Outbox;
use std::sync::Arc;

/// Clones the outbox of a state, which takes constant time.
type Selector<S, E> = Arc<dyn Fn(&S) -> Outbox<E> + Send + Sync>;

fn outbox_selector<S: 'static, E: Clone + 'static>(
    select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
) -> Selector<S, E> {
    Arc::new(move |state: &S| select(state).clone())
}
