//! The dedicated thread that runs the member's log, peer links and state machine. On this thread,
//! heartbeats and acknowledgements never wait behind a slow HTTP request, and the member's tasks
//! need no cross-thread wake-ups.

pub use holm_runtime::config::settings::ThreadLayout;
use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle as Task;

/// A single-threaded tokio runtime on a dedicated thread. Dropping it cancels all its tasks and
/// joins the thread.
pub(crate) struct MemberThread {
    handle: Handle,
    /// The shutdown sender and the thread handle. `None` only during `drop`.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl MemberThread {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();

        let (shutdown_sender, shutdown) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name("holm-member".to_owned()).spawn(move || {
            // Run the tasks until the shutdown sender is dropped.
            let _ = runtime.block_on(shutdown);
            shut_down_runtime(runtime);
        })?;
        Ok(Self { handle, running: Some((shutdown_sender, thread)) })
    }

    #[cfg(test)]
    pub(crate) fn runtime(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs `future`, and all tasks that it spawns, on this thread. See [`run_on`].
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        run_on(&self.handle, future).await
    }
}

/// Ends a runtime before the process exits. Dropping it would wait for all blocking work, including
/// a lookup at a silent name server. Abandoning disk work is as safe as a crash.
pub fn shut_down_runtime(runtime: tokio::runtime::Runtime) {
    const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_millis(250);
    runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
}

/// Runs `future` on another runtime and waits for its result. Dropping the returned future cancels
/// the task.
///
/// # Panics
/// If `future` panics or the runtime has shut down.
pub(crate) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> T {
    let mut task = AbortOnDrop(runtime.spawn(future));
    match (&mut task.0).await {
        Ok(output) => output,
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
        if let Some((shutdown_sender, thread)) = self.running.take() {
            drop(shutdown_sender);
            // If the thread panicked, the panic hook has already logged the panic.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test]
    async fn tasks_run_on_thread_and_end_with_it() {
        let name = || thread::current().name().map(str::to_owned);
        let member = MemberThread::start().expect("a thread");
        let counter = Arc::new(());
        let task_counter = Arc::clone(&counter);
        let (own_name, spawned_name) = member
            .run(async move {
                let spawned_name = tokio::task::spawn(async move { name() }).await;
                tokio::task::spawn(async move {
                    std::future::pending::<()>().await;
                    drop(task_counter);
                });
                (name(), spawned_name.expect("no panic"))
            })
            .await;
        assert_eq!(
            (own_name.as_deref(), spawned_name.as_deref()),
            (Some("holm-member"), Some("holm-member"))
        );
        assert_eq!(Arc::strong_count(&counter), 2);
        drop(member);
        assert_eq!(Arc::strong_count(&counter), 1, "what still ran was dropped");
    }

    #[tokio::test]
    async fn dropping_run_future_cancels_task() {
        let member = MemberThread::start().expect("a thread");
        let (start_sender, started) = oneshot::channel();
        let (counter, dropped) = oneshot::channel::<()>();
        let task = member.run(async move {
            start_sender.send(()).expect("the test waits for it");
            std::future::pending::<()>().await;
            drop(counter);
        });
        tokio::select! {
            biased;
            () = task => unreachable!("it never ends"),
            started = started => started.expect("it began"),
        }
        assert!(dropped.await.is_err(), "it was dropped, and with it the sender");
    }
}
