//! Runs the application's code on a thread that may block.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Starts `work` on a blocking thread, and returns a future for its result. A panic resumes in the
/// future. The work continues if the future is dropped.
pub(crate) fn run_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = T> + use<T, F> {
    #[allow(deprecated, reason = "madsim deprecates spawn_blocking and runs it inline")]
    let task = tokio::task::spawn_blocking(|| catch_unwind(AssertUnwindSafe(work)));
    async {
        match task.await {
            Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
            // The runtime is shutting down, and will drop this future.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Waits while the simulator injects `fault`. Simulated code has no thread that could block.
#[cfg(madsim)]
pub(crate) async fn simulate_hang(fault: &'static str) {
    const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
    while holm_raft_core::limit::value(fault, 0_u8) > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
