//! [`Subscription`], the ordered stream of an outbox's events on any member.

use super::{Selector, outbox_selector};
use crate::cluster::error::Error;
use crate::handle::{Handle, RETRY_PAUSE, WeakHandle};
use crate::{ReadOptions, StateMachine, Watch};
use holm_raft_core::bug;
use holm_state::Outbox;
use holm_state::outbox::read::{Event, Gap, GapCause, highest_position, next_after, outage_at};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// The events of an [`Outbox`], in order and each once. Created by
/// [`Node::subscribe`](crate::Node::subscribe). With the feature `stream`, a subscription is a
/// `Stream`. It does not keep the member running.
#[must_use = "a subscription does nothing until it is polled"]
pub struct Subscription<S: StateMachine, E> {
    node: WeakHandle,
    select: Selector<S, E>,
    /// Yields the outbox whenever it has a new event or a new epoch.
    watch: Watch<S, Outbox<E>>,
    position: u64,
    phase: Phase<E>,
    /// Completes when the member's next outage is to be reported, with its number.
    outage: Pin<Box<dyn Future<Output = u64> + Send + Sync>>,
}

enum Phase<E> {
    /// Waits for the member's outbox to change.
    Watching,
    /// Returns the events of a clone of the outbox.
    Reading(Outbox<E>),
    /// The position is beyond the member's outbox. A linearizable read shows whether the member
    /// lags or the position is wrong.
    CatchingUp(oneshot::Receiver<Option<Outbox<E>>>),
    Ended,
}

impl<S: StateMachine, E: Clone + Send + Sync + 'static> Subscription<S, E> {
    /// Implements [`Node::subscribe`](crate::Node::subscribe).
    pub(crate) fn new(
        node: &Handle,
        select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
        after: u64,
    ) -> Result<Self, Error> {
        let select = outbox_selector(node, select);

        let watched = Arc::clone(&select);
        let mut seen = None;
        let watch = Watch::new(node, &node.watch_budget, move |state: &S| {
            let outbox = watched(state);
            let highest = highest_position(&outbox);
            (seen.replace(highest) != Some(highest)).then_some(outbox)
        })?;

        let node = WeakHandle::downgrade(node);
        let outage = Box::pin(wait_for_long_outage(node.clone(), None));
        Ok(Self { node, select, watch, position: after, phase: Phase::Watching, outage })
    }

    /// Waits for the next event. Returns `None` once the member has stopped. This method is cancel
    /// safe: dropping the future loses no event.
    ///
    /// # Errors
    /// A [`Gap`] does not end the subscription, which continues after [`Gap::resumes_after`].
    ///
    /// # Panics
    /// If the closure that selects the outbox panics.
    pub async fn next(&mut self) -> Option<Result<Event<E>, Gap>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Returns the position after which a new subscription would continue this one.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Polls for the result of [`next`](Self::next), for use in a hand-written future or stream.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Event<E>, Gap>>> {
        // The caller may have another executor, which has neither timers nor tasks.
        let runtime = self.node.shared.runtime.clone();
        let _runtime = runtime.enter();

        if let Poll::Ready(item) = self.poll_outbox(cx) {
            return Poll::Ready(item);
        }

        bug!(SubscriptionHidesOutage => return Poll::Pending);
        let reported = ready!(self.outage.as_mut().poll(cx));
        self.outage = Box::pin(wait_for_long_outage(self.node.clone(), Some(reported)));
        Poll::Ready(Some(Err(outage_at(self.position))))
    }

    fn poll_outbox(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Event<E>, Gap>>> {
        loop {
            let is_caught_up = matches!(self.phase, Phase::CatchingUp(_));
            let outbox = match &mut self.phase {
                Phase::Watching => ready!(self.watch.poll_next(cx)),
                Phase::Reading(outbox) => Some(outbox.clone()),
                Phase::CatchingUp(read) => ready!(Pin::new(read).poll(cx)).ok().flatten(),
                Phase::Ended => None,
            };
            let Some(outbox) = outbox else {
                self.phase = Phase::Ended;
                return Poll::Ready(None);
            };

            match self.next_in(&outbox) {
                None => self.phase = Phase::Watching,
                Some(Err(gap)) if gap.cause == GapCause::UnknownPosition && !is_caught_up => {
                    bug!(SubscriptionMistakesLagForGap => return Poll::Ready(Some(Err(gap))));
                    self.phase = self.catch_up();
                }
                Some(item) => {
                    self.position = match &item {
                        Ok(event) => event.position,
                        Err(gap) => gap.resumes_after,
                    };
                    bug!(SubscriptionSkipsBacklog => self.position = outbox.last_position());
                    self.phase = Phase::Reading(outbox);
                    return Poll::Ready(Some(item));
                }
            }
        }
    }

    fn next_in(&self, outbox: &Outbox<E>) -> Option<Result<Event<E>, Gap>> {
        bug!(SubscriptionWithholdsNewest =>
            if self.position + 1 == outbox.last_position() { return None });
        next_after(outbox, self.position)
    }

    fn catch_up(&self) -> Phase<E> {
        let Some(node) = self.node.upgrade() else { return Phase::Ended };
        let read = read_outbox(WeakHandle::downgrade(&node), Arc::clone(&self.select));

        // A read holds a handle. Without its own task, it would keep the member running for as long
        // as the subscription is not polled.
        let (mut sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let outbox = tokio::select! {
                biased;
                () = sender.closed() => None,
                outbox = read => outbox,
            };

            // Sending fails if the subscription has been dropped.
            let _ = sender.send(outbox);
        });
        Phase::CatchingUp(receiver)
    }
}

/// Waits until an outage other than the `reported` one has lasted for a whole request timeout.
async fn wait_for_long_outage(node: WeakHandle, reported: Option<u64>) -> u64 {
    let outage = &node.shared.system.outage;
    loop {
        let number = outage.wait_for_other(reported).await;
        bug!(SubscriptionReportsEachElection => return number);

        // The subscription of a stopped member ends instead.
        let Some(limit) = node.upgrade().map(|node| node.default_timeout()) else {
            return std::future::pending().await;
        };
        if tokio::time::timeout(limit, outage.wait_for_end(number)).await.is_err() {
            return number;
        }
    }
}

/// Repeats a linearizable read of the outbox until it succeeds or the member stops.
async fn read_outbox<S: StateMachine, E: Send + Sync + 'static>(
    node: WeakHandle,
    select: Selector<S, E>,
) -> Option<Outbox<E>> {
    loop {
        let select = Arc::clone(&select);
        let read = move |state: &S| select(state);
        let result = node.upgrade()?.read_with(ReadOptions::default(), read).await;
        match result {
            Ok(outbox) => return Some(outbox.value),
            Err(Error::Stopped { .. }) => return None,
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

#[cfg(feature = "stream")]
impl<S: StateMachine, E: Clone + Send + Sync + 'static> futures_core::Stream
    for Subscription<S, E>
{
    type Item = Result<Event<E>, Gap>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_next(cx)
    }
}

impl<S: StateMachine, E> fmt::Debug for Subscription<S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("position", &self.position).finish_non_exhaustive()
    }
}
