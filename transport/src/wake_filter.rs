//! Polls only those of a task's event sources that have woken it.
//!
//! A `select!` polls all its branches at each wake-up, although usually just one has an event.
//! Separate tasks would avoid that too, but could not borrow the same state.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Gives one event source a waker of its own, and skips the source until it has used that waker.
#[derive(Debug)]
pub struct WakeFilter {
    signal: Arc<Signal>,
    /// The source's waker, which raises `signal`.
    waker: Waker,
}

#[derive(Debug)]
struct Signal {
    is_raised: AtomicBool,
    task: Mutex<Waker>,
}

impl WakeFilter {
    /// Polls `source`, unless it was pending and has not woken the task since. Every call must pass
    /// the same source.
    pub fn poll<T>(
        &mut self,
        context: &Context<'_>,
        source: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        // The task registers first, so that it misses no event after the check below.
        self.signal.task().clone_from(context.waker());
        if !self.signal.is_raised.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }

        // A source that is ready has not kept the waker, so its next event would go unnoticed.
        let result = source(&mut Context::from_waker(&self.waker));
        if result.is_ready() {
            self.signal.is_raised.store(true, Ordering::Release);
        }
        result
    }

    /// Whether the next [`poll`](Self::poll) would reach the source.
    #[must_use]
    pub fn may_be_ready(&self) -> bool {
        self.signal.is_raised.load(Ordering::Acquire)
    }
}

impl Default for WakeFilter {
    fn default() -> Self {
        let task = Mutex::new(Waker::noop().clone());
        let signal = Arc::new(Signal { is_raised: AtomicBool::new(true), task });
        Self { waker: Waker::from(Arc::clone(&signal)), signal }
    }
}

impl Signal {
    fn task(&self) -> MutexGuard<'_, Waker> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_raised.store(true, Ordering::Release);

        // A runtime may drop the task while waking it, which can use this waker again. The lock
        // must be free by then.
        let task = self.task().clone();
        task.wake();
    }
}

/// Runs `future` behind a [`WakeFilter`]. That allocates, so it pays only for a long-lived branch.
pub(crate) async fn when_woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut filter = WakeFilter::default();
    poll_fn(|context| filter.poll(context, |context| future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[derive(Default)]
    struct Task {
        is_woken: AtomicBool,
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.is_woken.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn pending_source_is_skipped_until_it_wakes_latest_task() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let mut filter = WakeFilter::default();
        let mut source_polls = 0;
        let mut poll = |waker: &Waker| {
            filter.poll(&Context::from_waker(waker), |context| {
                source_polls += 1;
                receiver.poll_recv(context)
            })
        };

        let task = Arc::new(Task::default());
        assert_eq!(poll(Waker::noop()), Poll::Pending);
        assert_eq!(poll(&Arc::clone(&task).into()), Poll::Pending);

        sender.send('a').unwrap();
        sender.send('b').unwrap();
        assert!(task.is_woken.load(Ordering::Relaxed));
        assert_eq!(poll(Waker::noop()), Poll::Ready(Some('a')));
        assert_eq!(poll(Waker::noop()), Poll::Ready(Some('b')));
        assert_eq!(source_polls, 3, "the second poll is skipped");
    }
}
