//! A steady load, for the scenarios that measure a cluster. Each client stays at one member, has
//! one request in flight, and retries nothing.

use crate::node_sim::checkers::outcomes;
use crate::node_sim::checkers::witness::PADDING_BYTE;
use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::Findings;
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::{Error, Node};
use madsim::task::{JoinHandle, spawn_local};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// The client number of all commands, which no other client uses.
const CLIENT: u64 = 63;

/// Clients that send requests until they are stopped.
#[derive(Default)]
pub(crate) struct Load {
    clients: Vec<JoinHandle<()>>,
    shared: Rc<RefCell<Shared>>,
}

#[derive(Clone, Copy)]
pub(crate) enum Request {
    Write { padding_bytes: usize },
    Read,
}

#[derive(Default)]
struct Shared {
    successes: u32,
    /// The first failure of a request that began after the latest measurement did.
    failure: Option<String>,
    /// The number of measurements that have begun.
    measurements: u32,
    is_stopping: bool,
}

impl Load {
    /// Adds a client that repeats `request` at `node`, with a `pause` after each response.
    pub(crate) fn add_client(&mut self, node: Node<Register>, request: Request, pause: Duration) {
        let shared = Rc::clone(&self.shared);
        self.clients.push(spawn_local(async move {
            while !shared.borrow().is_stopping {
                let measurement = shared.borrow().measurements;
                let result = request.send(&node).await;
                shared.borrow_mut().record(measurement, result);
                sleep(pause).await;
            }
        }));
    }

    /// Returns the number of requests that succeed within the next `period`.
    pub(crate) async fn measure(&self, period: Duration) -> u32 {
        self.shared
            .replace_with(|old| Shared { measurements: old.measurements + 1, ..Shared::default() });
        sleep(period).await;
        self.shared.borrow().successes
    }

    /// Waits for the requests in flight. Fails if any request has failed that began after the
    /// latest measurement did.
    pub(crate) async fn stop(self) -> Result<(), String> {
        self.shared.borrow_mut().is_stopping = true;
        for client in self.clients {
            client.await.expect("no client panics");
        }
        self.shared.take().failure.map_or(Ok(()), Err)
    }
}

impl Shared {
    fn record(&mut self, measurement: u32, result: Result<(), String>) {
        match result {
            Ok(()) => self.successes += 1,
            Err(failure) if measurement == self.measurements => {
                self.failure.get_or_insert(failure);
            }
            Err(_) => {}
        }
    }
}

impl Request {
    /// Sends the request once. The error describes the failure.
    pub(crate) async fn send(self, node: &Node<Register>) -> Result<(), String> {
        let number = Findings::with(|findings| {
            findings.operations.started += 1;
            findings.operations.started
        });

        let describe =
            |kind, error: Error| format!("a {kind} fails at member {}: {error}", node.id());
        match self {
            Self::Read => request!(patient node.read(|_| ()))
                .await
                .map_err(|error| describe("read", error))?,
            Self::Write { padding_bytes } => {
                let mut command = Command::new(CLIENT, number, 0, Change::Put(number));
                command.padding = vec![PADDING_BYTE; padding_bytes];
                let result = outcomes::track(
                    node.id(),
                    command.id(),
                    request!(patient node.propose(command)),
                )
                .await;
                let _ = result.map_err(|error| describe("write", error))?;
            }
        }

        Findings::with(|findings| findings.operations.completed += 1);
        Ok(())
    }
}
