//! Background load for a cluster: [`Clients`].

use super::{POLL_INTERVAL, RUNTIME, TestCluster, WAIT_TIMEOUT, poll};
use holm::server::client::{Client, ClientRequest, Endpoint};
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;

/// Clients that increment the counter `hits` until they are stopped or dropped. Each client starts
/// at a different member, and retries a failed attempt on the next member.
pub(crate) struct Clients {
    state: Arc<Mutex<State>>,
    tasks: JoinSet<()>,
}

#[derive(Clone, Debug, Default)]
struct State {
    endpoints: Vec<Endpoint>,
    acknowledged: [i64; Clients::COUNT],
    failed_attempts: usize,
    is_stopping: bool,
}

impl Clients {
    pub(crate) const COUNT: usize = 3;

    pub(crate) fn start(cluster: &TestCluster) -> Self {
        let state = State { endpoints: cluster.endpoints(), ..State::default() };
        let mut clients = Self { state: Arc::new(state.into()), tasks: JoinSet::new() };
        for index in 0..Self::COUNT {
            clients.tasks.spawn_on(run(index, Arc::clone(&clients.state)), RUNTIME.handle());
        }
        clients.wait_for_progress();
        clients
    }

    /// Returns a client's increment with this sequence number, including its idempotency key.
    pub(crate) fn increment(client: usize, sequence: i64) -> ClientRequest {
        ClientRequest::add("hits", 1, Some(format!("client-{client}-{sequence}")))
    }

    /// Moves the clients to these members.
    pub(crate) fn move_to(&self, cluster: &TestCluster, ids: impl IntoIterator<Item = u64>) {
        let endpoints = ids.into_iter().map(|id| cluster.endpoint(id).clone());
        self.state.lock().unwrap().endpoints = endpoints.collect();
        self.wait_for_progress();
    }

    /// Waits until each client has five more acknowledgements.
    #[track_caller]
    pub(crate) fn wait_for_progress(&self) {
        let state = || self.state.lock().unwrap().clone();
        let targets = state().acknowledged.map(|count| count + 5);
        poll(state, |state| state.acknowledged.iter().zip(&targets).all(|(now, min)| now >= min));
    }

    pub(crate) fn acknowledged(&self) -> i64 {
        self.state.lock().unwrap().acknowledged.iter().sum()
    }

    pub(crate) fn failed_attempts(&self) -> usize {
        self.state.lock().unwrap().failed_attempts
    }

    /// Completes the increments in flight, and returns the number of all increments.
    pub(crate) fn stop(mut self) -> i64 {
        self.wait_for_progress();
        self.state.lock().unwrap().is_stopping = true;
        for _ in 0..Self::COUNT {
            poll(|| self.tasks.try_join_next(), Option::is_some).unwrap().unwrap();
        }
        self.acknowledged()
    }
}

async fn run(index: usize, state: Arc<Mutex<State>>) {
    let (client, mut target) = (Client::new(), index);
    loop {
        // The pause leaves CPU time for the members.
        tokio::time::sleep(POLL_INTERVAL).await;
        let State { endpoints, acknowledged, .. } = state.lock().unwrap().clone();
        let request = Clients::increment(index, acknowledged[index]);
        let endpoint = &endpoints[target % endpoints.len()];
        let response = client.send(endpoint, &request, WAIT_TIMEOUT / 3).await;
        let mut state = state.lock().unwrap();
        if let Some(response) = response.ok().filter(|response| !response.is_retryable()) {
            assert_eq!(response.status, 200, "{response:?}");
            state.acknowledged[index] += 1;
            if state.is_stopping {
                break;
            }
        } else {
            state.failed_attempts += 1;
            target += 1;
        }
    }
}
