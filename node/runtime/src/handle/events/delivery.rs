//! [`Node::deliver`](crate::Node::deliver), the loop in which the leader passes an outbox's events
//! to a handler.

use super::progress::Progress;
use super::{Selector, outbox_selector};
use crate::cluster::error::Error;
use crate::config::stop::Stop;
use crate::driver::requests::memory_budget::MemoryBudget;
use crate::handle::read::{Consistency, ReadOptions, Watch};
use crate::handle::{Deadline, Handle, Leadership};
use crate::state::system::Command;
use holm_raft_core::bug;
use holm_raft_core::limit::Limit;
use holm_state::outbox::read::{
    BATCH_EVENTS_MAX, Batch, Gap, acknowledged, keeps_pending, next_batch,
};
use holm_state::{Outbox, StateMachine, StateResult};
use std::any::type_name;
use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

type HandlerFuture = Pin<Box<dyn Future<Output = StateResult<()>> + Send>>;

/// The application's function that builds an acknowledging command, which need not be `Sync`.
struct Acknowledgement<C>(Arc<Mutex<dyn Fn(u64) -> C + Send>>);

impl<C> Acknowledgement<C> {
    fn command(&self, position: u64) -> C {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)(position)
    }
}

/// The state of one call of [`Node::deliver`](crate::Node::deliver).
pub(crate) struct Delivery<S: StateMachine, E> {
    node: Handle,
    /// With a budget of its own, delivery can't be starved of watches by subscribers.
    watch_budget: Arc<MemoryBudget>,
    select: Selector<S, E>,
    acknowledgement: Acknowledgement<S::Command>,
    handler: Box<dyn FnMut(Batch<E>) -> HandlerFuture + Send>,
    /// The gap before the previous batch, if it had one.
    last_gap: Option<Gap>,
    has_reported_ignored_command: bool,
}

impl<S: StateMachine, E: Clone + Send + Sync + 'static> Delivery<S, E> {
    pub(crate) fn new<F: Future<Output = StateResult<()>> + Send + 'static>(
        node: &Handle,
        select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
        acknowledge: impl Fn(u64) -> S::Command + Send + 'static,
        mut handler: impl FnMut(Batch<E>) -> F + Send + 'static,
    ) -> Self {
        Self {
            node: node.clone(),
            watch_budget: MemoryBudget::new(Limit::Watches, 1),
            select: outbox_selector(select),
            acknowledgement: Acknowledgement(Arc::new(Mutex::new(acknowledge))),
            handler: Box::new(move |batch| -> HandlerFuture { Box::pin(handler(batch)) }),
            last_gap: None,
            has_reported_ignored_command: false,
        }
    }

    /// Delivers events whenever the member leads, until it has stopped.
    pub(crate) async fn run(mut self) -> Stop {
        // Only a witness and a stopped member can never lead.
        while let Ok(leadership) = Leadership::wait(&self.node).await {
            let progress = Progress::register(&self.node.report, type_name::<E>());
            let reporting = self.report_backlog(&progress);
            let keeping = self.keep_pending_events(&leadership);
            tokio::select! {
                biased;
                () = leadership.ended() => {}
                never = keeping => match never {},
                () = reporting => {}
                () = self.deliver_in_term(&leadership, &progress) => {}
            }
            bug!(DeliveryEndsWithFirstTerm => break);
        }
        self.node.stopped().await
    }

    /// Makes the outbox keep its unacknowledged events, as soon as all members support that. The
    /// first acknowledgement would do so too, but the receiver may be down until then.
    fn keep_pending_events<'a>(
        &self,
        leadership: &'a Leadership<S>,
    ) -> impl Future<Output = Infallible> + use<'a, S, E> {
        let node = self.node.clone();
        let select = Arc::clone(&self.select);
        let acknowledgement = Acknowledgement(Arc::clone(&self.acknowledgement.0));

        async move {
            let mut pause = BACKOFF_MIN;
            while try_to_keep(&node, leadership, &select, &acknowledgement).await != Ok(true) {
                tokio::time::sleep(pause).await;
                pause = BACKOFF_MAX.min(2 * pause);
            }
            std::future::pending().await
        }
    }

    /// Follows the outbox, also while the handler hangs. Completes only if the member is stopping.
    fn report_backlog<'a>(
        &self,
        progress: &'a Progress,
    ) -> impl Future<Output = ()> + use<'a, S, E> {
        let select = Arc::clone(&self.select);
        let mut previous = None;
        let budget = MemoryBudget::new(Limit::Watches, 1);
        let watch = Watch::new(&self.node, &budget, move |state: &S| {
            let outbox = select(state);
            let backlog = (acknowledged(&outbox), outbox.pending(), outbox.capacity());
            (previous.replace(backlog) != Some(backlog)).then_some(backlog)
        });

        async move {
            let Ok(mut watch) = watch else { return };
            let mut reported = None;
            while let Some((position, pending, capacity)) = watch.next().await {
                if reported.replace(position).is_some_and(|earlier| earlier < position) {
                    progress.record_acknowledgement();
                }
                progress.set_pending(pending, capacity);
            }
        }
    }

    /// Delivers one batch after another. Returns only if the member is stopping.
    async fn deliver_in_term(&mut self, leadership: &Leadership<S>, progress: &Progress) {
        let mut delivered = 0;
        let mut backoff = Backoff::new("delivery", progress);

        // A large first batch for a slow receiver could outlast every term.
        let mut count = 1;

        // A retry reads the outbox again, so that a command can acknowledge an event that the
        // handler never accepts.
        while let Some(batch) = self.wait_for_batch(delivered, count).await {
            let last = batch.events.last().map_or(delivered, |event| event.position);
            let attempted = batch.events.len();
            self.report_gap(batch.gap);

            bug!(DeliveryAcknowledgesFirst => self.acknowledge(leadership, progress, last).await);
            if let Err(error) = self.call_handler(batch).await {
                bug!(DeliverySkipsFailedBatch => delivered = last);

                // The receiver may accept only the start of a batch, and would get that forever.
                count = attempted.div_ceil(2);
                bug!(DeliveryRepeatsWholeBatch => count = BATCH_EVENTS_MAX);
                backoff.pause_after(error).await;
                continue;
            }
            backoff.reset();
            count = BATCH_EVENTS_MAX.min(2 * count);

            self.acknowledge(leadership, progress, last).await;
            delivered = last;
        }
    }

    /// Waits for up to `count` unacknowledged events after the position `delivered`.
    async fn wait_for_batch(&mut self, delivered: u64, count: usize) -> Option<Batch<E>> {
        let select = Arc::clone(&self.select);
        let watch = Watch::new(&self.node, &self.watch_budget, move |state: &S| {
            let outbox = select(state);
            (outbox.pending() > 0).then_some(outbox)
        });
        let mut watch = watch.ok()?;

        loop {
            let outbox = watch.next().await?;
            if acknowledged(&outbox) < delivered && !self.has_reported_ignored_command {
                self.has_reported_ignored_command = true;
                tracing::error!(
                    "the acknowledgement of events had no effect, so each leader will repeat \
                     them; apply its command with `Outbox::acknowledge`"
                );
            }

            if let Some(batch) = next_batch(&outbox, delivered, count) {
                return Some(batch);
            }
        }
    }

    /// Logs the first of a series of gaps.
    fn report_gap(&mut self, gap: Option<Gap>) {
        if self.last_gap.is_none()
            && let Some(Gap { after, .. }) = gap
        {
            tracing::error!(
                "the outbox has dropped the events after position {after} before it could keep \
                 them; deliver it from the start on every member, and upgrade any member of 0.1.6"
            );
        }
        self.last_gap = gap;
    }

    /// Calls the handler. A panic counts as a failure, because it would otherwise end delivery on a
    /// member that keeps leading.
    async fn call_handler(&mut self, batch: Batch<E>) -> Result<(), String> {
        let mut call = pin!(async move {
            let future = (self.handler)(batch);
            future.await.map_err(|error| error.to_string())
        });

        poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx))) {
            Ok(poll) => poll,
            Err(_) => Poll::Ready(Err("the handler panicked".to_owned())),
        })
        .await
    }

    /// Proposes an acknowledgement until it is applied. It is idempotent, and so needs no key.
    async fn acknowledge(
        &mut self,
        leadership: &Leadership<S>,
        progress: &Progress,
        position: u64,
    ) {
        let mut backoff = Backoff::new("acknowledgement", progress);
        loop {
            let command = self.acknowledgement.command(position);
            let Err(error) = leadership.propose(command).await else { return backoff.reset() };

            // The end of a leadership is no reason for a warning, and `run` is about to see it.
            if matches!(error, Error::NotLeader { .. } | Error::Stopped { .. }) {
                std::future::pending::<()>().await;
            }
            backoff.pause_after(error.to_string()).await;
        }
    }
}

/// One attempt of [`Delivery::keep_pending_events`]. Returns `false` beside a member of 0.1.6.
async fn try_to_keep<S: StateMachine, E: Send + Sync + 'static>(
    node: &Handle,
    leadership: &Leadership<S>,
    select: &Selector<S, E>,
    acknowledgement: &Acknowledgement<S::Command>,
) -> Result<bool, Error> {
    let select = Arc::clone(select);
    let options = ReadOptions { consistency: Consistency::Local, timeout: None };
    let outbox = node.read_with(options, move |state: &S| select(state)).await?.value;
    if keeps_pending(&outbox) {
        return Ok(true);
    }

    if !node.system.with_state(|state, _| state.apply_context().keeps_pending_events) {
        if !node.may_use_level_5(&Deadline::new(node.default_timeout())).await? {
            return Ok(false);
        }
        let _ = node.propose_system(&Command::RaiseProtocol).await?;
    }

    let _ = leadership.propose(acknowledgement.command(acknowledged(&outbox))).await?;
    Ok(true)
}

/// Spaces out the retries of an operation, and reports its failures.
struct Backoff<'a> {
    progress: &'a Progress,
    operation: &'static str,
    /// The previous pause, or `None` after a success.
    pause: Option<Duration>,
}

impl<'a> Backoff<'a> {
    const fn new(operation: &'static str, progress: &'a Progress) -> Self {
        Self { progress, operation, pause: None }
    }

    async fn pause_after(&mut self, error: String) {
        self.progress.record_error(&error);
        if self.pause.is_none() {
            tracing::warn!("the {} of events has failed, and is retried: {error}", self.operation);
        }

        let pause = self.pause.map_or(BACKOFF_MIN, |previous| BACKOFF_MAX.min(previous * 2));
        self.pause = Some(pause);
        tokio::time::sleep(pause).await;
    }

    fn reset(&mut self) {
        if self.pause.take().is_some() {
            tracing::info!("the {} of events works again", self.operation);
        }
    }
}
