//! [`Node::deliver`](crate::Node::deliver), the loop in which the leader passes an outbox's events
//! to a handler.

use super::progress::Progress;
use super::retention::{Retention, RetentionTask};
use super::{Acknowledgement, Selector, outbox_selector};
use crate::cluster::error::Error;
use crate::config::stop::Stop;
use crate::driver::requests::memory_budget::MemoryBudget;
use crate::handle::read::Watch;
use crate::handle::{Handle, Leadership};
use holm_raft_core::bug;
use holm_raft_core::limit::Limit;
use holm_state::outbox::read::{
    BATCH_EVENTS_MAX, Batch, Gap, acknowledged, keeps_pending, next_batch,
};
use holm_state::{Outbox, StateMachine, StateResult};
use std::any::type_name;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

type HandlerFuture = Pin<Box<dyn Future<Output = StateResult<()>> + Send>>;

/// The state of one call of [`Node::deliver`](crate::Node::deliver).
pub(crate) struct Delivery<S: StateMachine, E> {
    node: Handle,
    /// With a budget of its own, delivery can't be starved of watches by subscribers.
    watch_budget: Arc<MemoryBudget>,
    select: Selector<S, E>,
    acknowledgement: Arc<Acknowledgement<S::Command>>,
    progress: Arc<Progress>,
    _retention: RetentionTask,
    handler: Box<dyn FnMut(Batch<E>) -> HandlerFuture + Send>,
    /// The gap before the previous batch, if it had one.
    last_gap: Option<Gap>,
}

impl<S: StateMachine, E: Clone + Send + Sync + 'static> Delivery<S, E> {
    pub(crate) fn new<F: Future<Output = StateResult<()>> + Send + 'static>(
        node: &Handle,
        select: impl Fn(&S) -> &Outbox<E> + Send + Sync + 'static,
        acknowledge: impl Fn(u64) -> S::Command + Send + 'static,
        mut handler: impl FnMut(Batch<E>) -> F + Send + 'static,
    ) -> Self {
        let first_command = postcard::to_stdvec(&acknowledge(0)).ok();
        let progress = Arc::new(Progress::register(&node.report, type_name::<E>(), first_command));
        let select = outbox_selector(node, select);
        let acknowledgement = Arc::new(Acknowledgement(Mutex::new(Box::new(acknowledge))));

        let retention = Retention {
            node: node.clone(),
            select: Arc::clone(&select),
            acknowledgement: Arc::clone(&acknowledgement),
            progress: Arc::clone(&progress),
        };
        Self {
            node: node.clone(),
            watch_budget: MemoryBudget::new(Limit::Watches, 1),
            select,
            acknowledgement,
            progress,
            _retention: retention.spawn(),
            handler: Box::new(move |batch| -> HandlerFuture { Box::pin(handler(batch)) }),
            last_gap: None,
        }
    }

    /// Delivers events whenever the member leads, until it has stopped.
    pub(crate) async fn run(mut self) -> Stop {
        let progress = Arc::clone(&self.progress);

        // Only a witness and a stopped member can never lead.
        while let Ok(leadership) = Leadership::wait(&self.node).await {
            let reporting = self.report_backlog(&progress);
            tokio::select! {
                biased;
                () = leadership.ended() => {}
                () = reporting => {}
                () = self.deliver_in_term(&leadership, &progress) => {}
            }
            progress.end_term();
            bug!(DeliveryEndsWithFirstTerm => break);
        }
        self.node.stopped().await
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
            let backlog = (
                acknowledged(&outbox),
                outbox.pending(),
                outbox.capacity(),
                keeps_pending(&outbox),
            );
            (previous.replace(backlog) != Some(backlog)).then_some(backlog)
        });

        async move {
            let Ok(mut watch) = watch else { return };
            let mut reported = None;
            while let Some((position, pending, capacity, keeps_pending)) = watch.next().await {
                if reported.replace(position).is_some_and(|earlier| earlier < position) {
                    progress.record_acknowledgement();
                }
                progress.set_pending(pending, capacity, keeps_pending);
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
            if acknowledged(&outbox) < delivered {
                self.progress.record_ignored_acknowledgement();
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
