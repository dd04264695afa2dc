//! The thread that runs the member: its log, links and state. Heartbeats and acknowledgements do
//! not wait behind a slow HTTP request there, and a single thread needs no wake-ups between
//! threads.

use std::io;
use std::thread::{self, JoinHandle};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle as Task;

/// A runtime on a thread of its own. Dropping it ends the thread and all its tasks.
pub(super) struct MemberThread {
    handle: Handle,
    /// `None` only while it is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl MemberThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name("holm-member".to_owned()).spawn(move || {
            // Ends when the sender is dropped.
            let _ = runtime.block_on(ended);
        })?;
        Ok(Self { handle, running: Some((end, thread)) })
    }

    #[cfg(test)]
    pub(super) fn runtime(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs `future` on this thread, with all tasks that it spawns: see [`run_on`].
    pub(super) async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        run_on(&self.handle, future).await
    }
}

/// Which threads serve HTTP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum ThreadLayout {
    // Shared with at most two cores, where other threads can hardly run beside the member's.
    #[default]
    Auto,
    // The member's thread serves HTTP without TLS, and the main thread does the slow work.
    Shared,
    // A pool with one thread for each core serves HTTP.
    Separate,
}

impl ThreadLayout {
    pub(super) fn is_shared(self) -> bool {
        match self {
            Self::Auto => thread::available_parallelism().map_or(1, usize::from) <= 2,
            Self::Shared => true,
            Self::Separate => false,
        }
    }
}

/// Runs `future` on another runtime and waits for it. It is cancelled if nobody waits any more.
///
/// # Panics
/// If `future` panics, or the runtime is gone.
pub(super) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> T {
    let mut task = AbortOnDrop(runtime.spawn(future));
    match (&mut task.0).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

struct AbortOnDrop<T>(Task<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Drop for MemberThread {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.running.take() {
            drop(end);
            // If it panicked, the panic hook has said so.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test]
    async fn futures_and_the_tasks_they_spawn_run_on_the_thread_and_end_with_it() {
        let name = || thread::current().name().map(str::to_owned);
        let member = MemberThread::start().expect("a thread");
        let held = Arc::new(());
        let kept = Arc::clone(&held);
        let (own, spawned) = member
            .run(async move {
                let spawned = tokio::task::spawn(async move { name() }).await;
                tokio::task::spawn(async move {
                    std::future::pending::<()>().await;
                    drop(kept);
                });
                (name(), spawned.expect("no panic"))
            })
            .await;
        assert_eq!(
            (own.as_deref(), spawned.as_deref()),
            (Some("holm-member"), Some("holm-member"))
        );
        assert_eq!(Arc::strong_count(&held), 2);
        drop(member);
        assert_eq!(Arc::strong_count(&held), 1, "what still ran was dropped");
    }

    #[tokio::test]
    async fn a_future_that_nobody_waits_for_is_dropped() {
        let member = MemberThread::start().expect("a thread");
        let (begin, begun) = oneshot::channel();
        let (held, dropped) = oneshot::channel::<()>();
        let runs = member.run(async move {
            begin.send(()).expect("the test waits for it");
            std::future::pending::<()>().await;
            drop(held);
        });
        tokio::select! {
            biased;
            () = runs => unreachable!("it never ends"),
            begun = begun => begun.expect("it began"),
        }
        assert!(dropped.await.is_err(), "it was dropped, and with it the sender");
    }
}
