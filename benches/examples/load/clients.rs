//! [`Clients`] add to counters, and write, delete and read keys. A client tries one member after
//! another until one responds, and records the invocation and the response of each operation. Each
//! key is used for only a few hundred operations, so that its history remains checkable.

use crate::{Random, TIMEOUT};
use holm::server::client::{Client, ClientRequest, ClientResponse, Endpoint, random_key};
use holm_sim::checkers::linearizable::{Handle, History, OperationKind};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::JoinHandle;

/// The number of keys in use at a time. Odd-numbered keys are counters.
const KEY_COUNT: usize = 16;
/// A key is replaced after this many operations.
const OPERATIONS_MAX: u64 = 400;
/// The largest amount that one operation adds to a counter.
const AMOUNT_MAX: u64 = 9;
/// One read in this many uses the leader's lease.
const LEASE_READ_ONE_IN: u64 = 4;

/// The history of all clients' operations, and the keys in use.
pub(crate) struct Recording {
    pub(crate) history: History,
    keys: [ActiveKey; KEY_COUNT],
    next_key: u64,
    value: u64,
}

/// A key in use, with the number of its operations so far.
struct ActiveKey {
    number: u64,
    operations: u64,
}

fn is_counter(key_number: u64) -> bool {
    key_number % 2 == 1
}

/// The number of invoked operations, and the number that received a response.
pub(crate) struct Counts {
    invoked: u64,
    answered: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} operations, {} answered", self.invoked, self.answered)
    }
}

/// The running client tasks.
pub(crate) struct Clients {
    recording: Arc<Mutex<Recording>>,
    stop_flag: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

impl Recording {
    fn new() -> Self {
        let keys = std::array::from_fn(|slot| ActiveKey { number: slot as u64, operations: 0 });
        Self { history: History::default(), keys, next_key: KEY_COUNT as u64, value: 0 }
    }

    /// Chooses a random operation, and records its invocation in the history.
    fn begin(&mut self, random: &mut Random) -> (Handle, ClientRequest, OperationKind) {
        let number = self.choose_key(random);

        // Half of the operations are reads. A quarter of the writes of a plain key delete it.
        let operation = match random.below(8) {
            0..4 => OperationKind::Read,
            _ if is_counter(number) => OperationKind::Add(1 + random.below(AMOUNT_MAX)),
            4..7 => {
                self.value += 1;
                OperationKind::Set(self.value)
            }
            _ => OperationKind::Clear,
        };

        let handle = self.history.begin(number, operation);
        (handle, build_request(number, operation, random), operation)
    }

    /// Returns the number of a random key for the next operation. Replaces the key once its history
    /// is as long as can be checked.
    fn choose_key(&mut self, random: &mut Random) -> u64 {
        let slot = usize::try_from(random.below(KEY_COUNT as u64)).expect("few");
        let key = &mut self.keys[slot];
        let number = key.number;

        key.operations += 1;
        if key.operations == OPERATIONS_MAX {
            // The replacement must be of the same kind.
            if is_counter(self.next_key) != is_counter(number) {
                self.next_key += 1;
            }
            *key = ActiveKey { number: self.next_key, operations: 0 };
            self.next_key += 1;
        }
        number
    }
}

/// Builds the HTTP request for an operation on key `number`. Writes carry an idempotency key.
fn build_request(number: u64, operation: OperationKind, random: &mut Random) -> ClientRequest {
    let name = format!("load-{number}");
    let idempotency_key = Some(random_key());

    match operation {
        OperationKind::Add(amount) => {
            ClientRequest::add(&name, i64::try_from(amount).expect("small"), idempotency_key)
        }
        OperationKind::Set(value) => ClientRequest::put(&name, value.to_string(), idempotency_key),
        OperationKind::Clear => ClientRequest::delete(&name, idempotency_key),
        OperationKind::Put(_) | OperationKind::Read => {
            let kind = if is_counter(number) { "counters" } else { "kv" };
            // All clocks are correct here, so lease reads must be linearizable, too.
            let lease =
                if random.below(LEASE_READ_ONE_IN) == 0 { "?consistency=lease" } else { "" };
            ClientRequest::get(format!("/v1/{kind}/{name}{lease}"))
        }
    }
}

/// Extracts an operation's result from the HTTP response. Returns `None` if the outcome is unknown,
/// and an error for an unexpected response.
fn result_of(
    operation: OperationKind,
    request: &ClientRequest,
    response: &ClientResponse,
) -> Result<Option<u64>, String> {
    let unexpected = || format!("{operation:?} got the response {response:?}");
    let text = || String::from_utf8_lossy(&response.body).into_owned();

    match (response.status.as_u16(), operation) {
        (503 | 504, _) => Ok(None),
        (200, OperationKind::Set(_)) => Ok(Some(0)),
        (200, OperationKind::Clear) => Ok(Some(1)),
        (404, OperationKind::Clear | OperationKind::Read) => Ok(Some(0)),
        (200, OperationKind::Read) if request.path.starts_with("/v1/kv/") => {
            text().parse().map(Some).map_err(|_| unexpected())
        }
        (200, OperationKind::Add(_) | OperationKind::Read) => {
            let value =
                response.json::<serde_json::Value>().and_then(|body| body["value"].as_u64());
            value.map(Some).ok_or_else(unexpected)
        }
        _ => Err(unexpected()),
    }
}

impl Clients {
    /// Spawns `count` clients, which share one recording of their operations.
    pub(crate) fn start(endpoints: &[Endpoint], count: u64, random: &mut Random) -> Self {
        let recording = Arc::new(Mutex::new(Recording::new()));
        let stop_flag = Arc::new(AtomicBool::new(false));

        let spawn_client = |_| {
            tokio::task::spawn(run_client(
                endpoints.to_vec(),
                random.fork(),
                Arc::clone(&recording),
                Arc::clone(&stop_flag),
            ))
        };
        let tasks = (0..count).map(spawn_client).collect();
        Self { recording, stop_flag, tasks }
    }

    pub(crate) fn counts(&self) -> Counts {
        let (invoked, answered) = lock(&self.recording).history.counts();
        Counts { invoked, answered }
    }

    /// Returns an error if a client has exited early.
    pub(crate) fn check(&self) -> Result<(), String> {
        let ended = self.tasks.iter().any(JoinHandle::is_finished);
        if ended { Err("a client exited early".into()) } else { Ok(()) }
    }

    /// Lets each client finish its current operation, and returns the recorded history.
    pub(crate) async fn stop(self) -> Result<Recording, String> {
        self.stop_flag.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.map_err(|error| format!("a client panicked: {error}"))??;
        }

        let recording = Arc::into_inner(self.recording).expect("the clients have ended");
        Ok(recording.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The loop of one client: sends random operations to random members, and records their results,
/// until `stop_flag` is set.
async fn run_client(
    mut endpoints: Vec<Endpoint>,
    mut random: Random,
    recording: Arc<Mutex<Recording>>,
    stop_flag: Arc<AtomicBool>,
) -> Result<(), String> {
    let client = Client::new();
    while !stop_flag.load(Ordering::Relaxed) {
        let (handle, request, operation) = lock(&recording).begin(&mut random);

        let first = random.below(endpoints.len() as u64);
        endpoints.rotate_left(usize::try_from(first).expect("few"));
        let Ok(response) = client.send_with_retries(&endpoints, &request, TIMEOUT).await else {
            // The outcome is unknown, so the operation stays open in the history.
            continue;
        };

        if let Some(result) = result_of(operation, &request, &response)? {
            lock(&recording).history.end(handle, result);
        }
    }
    Ok(())
}

fn lock(recording: &Mutex<Recording>) -> MutexGuard<'_, Recording> {
    recording.lock().unwrap_or_else(PoisonError::into_inner)
}
