//! The [`Workload`] adds to counters, and writes, deletes and reads keys. Each key is used for only
//! a few hundred operations, so that its history remains checkable.

use crate::Random;
use holm::server::client::{ClientRequest, ClientResponse, random_key};
use holm_sim::checkers::linearizable::OperationKind;

/// The number of keys in use at a time. Odd-numbered keys are counters.
const KEY_COUNT: usize = 16;
/// A key is replaced after this many operations.
const OPERATIONS_MAX: u64 = 400;
/// A key is also replaced after this many writes with an unknown outcome, each of which can double
/// the search.
const UNKNOWN_WRITES_MAX: u64 = 5;
/// The largest amount that one operation adds to a counter.
const AMOUNT_MAX: u64 = 9;
/// One read in this many uses the leader's lease.
const LEASE_READ_ONE_IN: u64 = 4;

/// The source of all clients' operations.
pub(crate) struct Workload {
    keys: [ActiveKey; KEY_COUNT],
    next_key: u64,
    value: u64,
}

/// An operation on a key, and the HTTP request for it.
pub(crate) struct Step {
    key: u64,
    pub(crate) operation: OperationKind,
    pub(crate) request: ClientRequest,
}

/// A key in use, with the number of its operations so far.
struct ActiveKey {
    number: u64,
    operations: u64,
    unknown_writes: u64,
}

impl ActiveKey {
    fn new(number: u64) -> Self {
        Self { number, operations: 0, unknown_writes: 0 }
    }
}

fn is_counter(key_number: u64) -> bool {
    key_number % 2 == 1
}

impl Workload {
    pub(crate) fn new() -> Self {
        let keys = std::array::from_fn(|slot| ActiveKey::new(slot as u64));
        Self { keys, next_key: KEY_COUNT as u64, value: 0 }
    }

    /// Chooses a random operation on a random key.
    pub(crate) fn next(&mut self, random: &mut Random) -> Step {
        let key = self.choose_key(random);

        // Half of the operations are reads. A quarter of the writes of a plain key delete it.
        let operation = match random.below(8) {
            0..4 => OperationKind::Read,
            _ if is_counter(key) => OperationKind::Add(1 + random.below(AMOUNT_MAX)),
            4..7 => {
                self.value += 1;
                OperationKind::Set(self.value)
            }
            _ => OperationKind::Clear,
        };

        Step { key, operation, request: build_request(key, operation, random) }
    }

    /// Notes that the outcome of `step` is unknown.
    pub(crate) fn abandon(&mut self, step: &Step) {
        if step.operation != OperationKind::Read
            && let Some(key) = self.keys.iter_mut().find(|key| key.number == step.key)
        {
            key.unknown_writes += 1;
        }
    }

    /// Returns the number of a random key for the next operation. Replaces the key once its history
    /// is as large as can be checked.
    fn choose_key(&mut self, random: &mut Random) -> u64 {
        let slot = usize::try_from(random.below(KEY_COUNT as u64)).expect("few");
        let key = &mut self.keys[slot];

        if key.operations >= OPERATIONS_MAX || key.unknown_writes >= UNKNOWN_WRITES_MAX {
            // The replacement must be of the same kind.
            if is_counter(self.next_key) != is_counter(key.number) {
                self.next_key += 1;
            }
            *key = ActiveKey::new(self.next_key);
            self.next_key += 1;
        }

        key.operations += 1;
        key.number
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
pub(crate) fn result_of(step: &Step, response: &ClientResponse) -> Result<Option<u64>, String> {
    let Step { key, operation, .. } = *step;
    let unexpected = || format!("{operation:?} got the response {response:?}");
    let text = || String::from_utf8_lossy(&response.body).into_owned();

    match (response.status.as_u16(), operation) {
        (503 | 504, _) => Ok(None),
        (200, OperationKind::Set(_)) => Ok(Some(0)),
        (200, OperationKind::Clear) => Ok(Some(1)),
        (404, OperationKind::Clear | OperationKind::Read) => Ok(Some(0)),
        (200, OperationKind::Read) if !is_counter(key) => {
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
