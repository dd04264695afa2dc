//! [`Clients`] send the workload's operations to the members, and record them in the history.
//!
//! Most clients try one member after another until one responds. A member that is cut off soon
//! has all of those waiting for it. Some clients are therefore pinned to one member and give up
//! early, so that both sides of a partition keep receiving requests.

use crate::Random;
use crate::history::History;
use crate::workload::{Workload, result_of};
use holm::server::client::{Access, Client, Endpoint};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// One client in this many is pinned.
const PINNED_ONE_IN: u64 = 4;
const PINNED_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout of the other clients. A retry after `idempotency_retention_s` could apply a write
/// twice, so this is shorter.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The running client tasks.
pub(crate) struct Clients {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

struct Shared {
    workload: Mutex<Workload>,
    history: Arc<History>,
    stop_flag: AtomicBool,
}

/// The state of one client.
struct Task {
    number: u64,
    endpoints: Vec<Endpoint>,
    timeout: Duration,
    random: Random,
}

impl Clients {
    /// Spawns `count` clients.
    pub(crate) fn start(
        access: &Access,
        endpoints: &[Endpoint],
        count: u64,
        history: Arc<History>,
        random: &mut Random,
    ) -> Self {
        let workload = Mutex::new(Workload::new());
        let shared = Arc::new(Shared { workload, history, stop_flag: AtomicBool::new(false) });

        let mut pins = endpoints.iter().cloned().cycle();
        let mut tasks = Vec::new();
        for number in 1..=count {
            let (endpoints, timeout) = if number.is_multiple_of(PINNED_ONE_IN) {
                (vec![pins.next().expect("a cycle has no end")], PINNED_TIMEOUT)
            } else {
                (endpoints.to_vec(), RETRY_TIMEOUT)
            };
            let task = Task { number, endpoints, timeout, random: random.fork() };
            tasks.push(tokio::spawn(task.run(Client::with(access.clone()), Arc::clone(&shared))));
        }
        Self { shared, tasks }
    }

    /// Whether a client has failed. [`Self::stop`] returns the error.
    pub(crate) fn have_failed(&self) -> bool {
        self.tasks.iter().any(JoinHandle::is_finished)
    }

    /// Lets each client finish its current operation.
    pub(crate) async fn stop(mut self) -> Result<(), String> {
        self.shared.stop_flag.store(true, Ordering::Relaxed);
        for task in &mut self.tasks {
            task.await.map_err(|error| format!("a client panicked: {error}"))??;
        }
        Ok(())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Shared {
    fn workload(&self) -> MutexGuard<'_, Workload> {
        self.workload.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Task {
    /// Sends random operations and records them, until the clients are stopped.
    async fn run(mut self, client: Client, shared: Arc<Shared>) -> Result<(), String> {
        while !shared.stop_flag.load(Ordering::Relaxed) {
            let step = shared.workload().next(&mut self.random);
            let first = self.random.below(self.endpoints.len() as u64);
            self.endpoints.rotate_left(usize::try_from(first).expect("few"));

            let call = shared.history.request(self.number, &step.request, step.operation)?;
            let sent = client.send_with_retries(&self.endpoints, &step.request, self.timeout).await;
            let Ok(response) = sent else {
                shared.workload().abandon(&step);
                continue;
            };

            // An unexpected response ends the test, but belongs in the history first.
            let result = result_of(&step, &response);
            shared.history.response(&call, &response, result.clone().unwrap_or(None))?;
            if result?.is_none() {
                shared.workload().abandon(&step);
            }
        }
        Ok(())
    }
}
