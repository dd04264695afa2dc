//! The workload for clients that are not members. It runs the sessions, the failover and the
//! member's side of `Remote` over a transport that loses, delays, repeats and refuses requests.
//!
//! Invariants:
//! - A command takes effect at most once. (`Register` checks this.)
//! - Each result is true of all of a command's attempts. (`outcomes` checks this.)
//! - A query sees every command that was applied before the query started.
//! - Once the faults have ended, a client's next command succeeds, although an endpoint is down.
//! - A caller that cancels each call early still gets past a silent endpoint.

use super::clients::{NodeClient, tolerate};
use crate::common::random::Random;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::outcomes::{count_up_to, track};
use crate::node_sim::context::findings::{count_event, ensure, event_count};
use crate::node_sim::schedule::call::{Call, REPETITIONS_MAX};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::{Change, Command, Register};
use bytes::Bytes;
use holm_runtime::handle::NodeInternals;
use holm_runtime::handle::remote::failover::Attempt;
use holm_runtime::handle::remote::{
    Fault, RemoteClient, Request, Sending, Served, Transport, member, rejected,
};
use holm_runtime::{Applied, Error, Node};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// The register to which only this workload writes.
const REGISTER: u64 = 990;
/// The number of members that a client knows.
const ENDPOINTS: u64 = 3;
/// The timeout of a call. An attempt is hedged after a third of it.
const TIMEOUT: Duration = Duration::from_millis(600);
const STALENESS_MAX: Duration = Duration::from_millis(300);
/// The longest delay of a late request or response, which outlasts its call.
const DELAY_MS_MAX: u64 = 800;
/// The longest time after which a caller cancels its command.
const PATIENCE_MS_MAX: u64 = 1_500;
/// The timeout of the final command, in multiples of a member's request timeout.
const FINAL_TIMEOUT_FACTOR: u32 = 5;

/// A fault of one attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Injected {
    LostRequest,
    LateRequest,
    LostResponse,
    LateResponse,
    /// The response is lost, and a copy of the request arrives later.
    RepeatedRequest,
    ExpiredSession,
    RevokedToken,
}

const FAULTS: [Injected; 7] = [
    Injected::LostRequest,
    Injected::LateRequest,
    Injected::LostResponse,
    Injected::LateResponse,
    Injected::RepeatedRequest,
    Injected::ExpiredSession,
    Injected::RevokedToken,
];

struct FaultyTransport {
    /// The member behind each endpoint, if it was running when the client started.
    nodes: Vec<Option<Node<Register>>>,
    random: Mutex<Random>,
    has_faults: bool,
    /// Each request in transit holds a clone, so the channel closes after the last one.
    in_transit: mpsc::Sender<()>,
}

impl NodeClient {
    /// Runs a remote client whose two concurrent tasks propose `call.count` commands in total.
    pub(super) async fn propose_remotely(&self, number: u64, call: Call) {
        let operation = self.trace_call(call);
        let nodes = (0..ENDPOINTS).map(|offset| self.member_after(call.at, offset).running());
        let random = Mutex::new(Random::new(self.next_random(), number));
        let (in_transit, mut all_arrived) = mpsc::channel(1);
        let transport =
            FaultyTransport { nodes: nodes.collect(), random, has_faults: true, in_transit };

        let client = RemoteClient::default();
        let task = |numbers| self.run_remote_task(&client, &transport, call.at, numbers);
        let first = number * REPETITIONS_MAX;
        let middle = first + call.count / 2;
        tokio::join!(biased; task(first..middle), task(middle..first + call.count));
        self.trace_response(operation, call.count);

        // A late request must not arrive during the final checks.
        drop(transport);
        all_arrived.recv().await;
    }

    /// Proposes the commands with these `numbers` in turn, and then sends a query.
    async fn run_remote_task(
        &self,
        client: &RemoteClient,
        transport: &FaultyTransport,
        first_member: u64,
        numbers: Range<u64>,
    ) {
        for number in numbers.take_while(|_| self.should_continue()) {
            let command = Command::new(self.id(), number, REGISTER, Change::Put(number));
            let proposal = propose(client, transport, &command, TIMEOUT);
            let proposal = track(first_member, command.id(), proposal);

            // The shorter limits cancel the call, at any point of its attempts.
            let patience = Duration::from_millis(self.next_random() % PATIENCE_MS_MAX);
            match timeout(patience, proposal).await {
                Ok(Ok(_)) => count_event("remote commands"),
                Ok(Err(_)) => {}
                Err(_) => count_event("cancelled remote commands"),
            }
        }

        let bound = self.next_random().is_multiple_of(3).then_some(STALENESS_MAX);
        let required = count_up_to(bound.map_or(u64::MAX, log_time::last_index_before));
        if let Ok(served) = client.query(transport, Bytes::new(), bound, TIMEOUT).await {
            let applied = value_of(&served);
            ensure(applied >= required, "linearizability", || {
                format!("a remote query sees {applied} of {required} earlier commands")
            });
        }
    }
}

/// Checks that a client recovers from the faults of its transport, in runs with remote clients.
pub(super) async fn check_at_end(seed: u64, members: &[Member]) {
    let has_remote_clients = event_count("remote commands") > 0;
    if !has_remote_clients {
        return;
    }
    let Some(node) = configured(members).find_map(Member::running) else { return };

    // The first endpoint stays down, so the client must fail over.
    let nodes = vec![None, Some(node.clone())];
    let random = Mutex::new(Random::new(seed, REGISTER));
    let (in_transit, mut all_arrived) = mpsc::channel(1);
    let mut transport = FaultyTransport { nodes, random, has_faults: true, in_transit };
    let client = RemoteClient::default();

    // This command may fail, and leave the session in any state.
    let command = Command::new(0, u64::MAX - 2, REGISTER, Change::Put(0));
    let _ = track(node.id(), command.id(), propose(&client, &transport, &command, TIMEOUT)).await;

    // This one is held to the same standard as a member's own proposal.
    transport.has_faults = false;
    let command = Command::new(0, u64::MAX - 1, REGISTER, Change::Put(0));
    let limit = node.handle().request_timeout() * FINAL_TIMEOUT_FACTOR;
    let result =
        track(node.id(), command.id(), propose(&client, &transport, &command, limit)).await;
    tolerate(node.id(), result);

    check_cancelling_caller(&transport).await;

    // A late request must not arrive during the remaining checks.
    drop(transport);
    all_arrived.recv().await;
}

/// Checks that a caller that cancels before any hedge reaches the second endpoint.
async fn check_cancelling_caller(transport: &FaultyTransport) {
    const PATIENCE: Duration = Duration::from_millis(100);

    let transport = SilentFirst { inner: transport, is_passed: AtomicBool::new(false) };
    let client = RemoteClient::default();
    for _ in 0..transport.endpoint_count() {
        let _ = timeout(PATIENCE, client.query(&transport, Bytes::new(), None, TIMEOUT)).await;
    }

    ensure(transport.is_passed.into_inner(), "liveness", || {
        "a remote client whose caller cancels stays with a silent endpoint".to_owned()
    });
}

/// A transport whose first endpoint never responds.
struct SilentFirst<'a> {
    inner: &'a FaultyTransport,
    is_passed: AtomicBool,
}

impl Transport for SilentFirst<'_> {
    fn endpoint_count(&self) -> usize {
        self.inner.endpoint_count()
    }

    fn send<'a>(&'a self, request: &'a Request, attempt: Attempt) -> Sending<'a> {
        if attempt.endpoint == 0 {
            return Box::pin(std::future::pending());
        }

        self.is_passed.store(true, Ordering::Relaxed);
        self.inner.send(request, attempt)
    }
}

async fn propose(
    client: &RemoteClient,
    transport: &FaultyTransport,
    command: &Command,
    limit: Duration,
) -> Result<Applied<u64>, Error> {
    let encoded = postcard::to_stdvec(command).expect("commands are encodable");
    let served = client.propose(transport, encoded.into(), limit).await?;
    Ok(Applied { reply: value_of(&served), index: served.index })
}

impl Transport for FaultyTransport {
    fn endpoint_count(&self) -> usize {
        self.nodes.len()
    }

    fn send<'a>(&'a self, request: &'a Request, attempt: Attempt) -> Sending<'a> {
        let mut random = self.random.lock().expect("not poisoned");
        let fault = (self.has_faults && random.one_in(2)).then(|| random.pick(&FAULTS));
        let delay = Duration::from_millis(random.below(DELAY_MS_MAX));

        Box::pin(async move {
            let exchange = self.exchange(request, attempt, fault, delay);
            timeout(attempt.timeout, exchange).await.unwrap_or_else(|_| Err(no_response()))
        })
    }
}

impl FaultyTransport {
    async fn exchange(
        &self,
        request: &Request,
        attempt: Attempt,
        fault: Option<Injected>,
        delay: Duration,
    ) -> Result<Served, Fault> {
        let Some(node) = &self.nodes[attempt.endpoint] else {
            return Err(Fault::NotSent("the member is down".to_owned()));
        };

        let request_delay = match fault {
            Some(Injected::LostRequest) => return Err(no_response()),
            Some(Injected::RevokedToken) => {
                return Err(rejected("unauthorized", "the token is unknown").into());
            }
            Some(Injected::ExpiredSession) if request.is_write() => {
                return Err(Error::SessionExpired.into());
            }
            Some(Injected::LateRequest) => delay,
            _ => Duration::ZERO,
        };
        let response = self.deliver(node, request, attempt, request_delay).await;

        match fault {
            Some(Injected::LostResponse) => return Err(no_response()),
            Some(Injected::RepeatedRequest) => {
                let _lost_response = self.deliver(node, request, attempt, delay);
                return Err(no_response());
            }
            Some(Injected::LateResponse) => sleep(delay).await,
            _ => {}
        }
        response.map_err(|_| no_response())?.map_err(Fault::from)
    }

    /// Passes a request to `node` after `delay`, even if the client has abandoned it by then.
    fn deliver(
        &self,
        node: &Node<Register>,
        request: &Request,
        attempt: Attempt,
        delay: Duration,
    ) -> oneshot::Receiver<Result<Served, Error>> {
        let (respond, response) = oneshot::channel();
        let node = node.clone();
        let request = request.clone();
        let in_transit = self.in_transit.clone();

        madsim::task::spawn_local(async move {
            sleep(delay).await;
            let _ = respond.send(serve(&node, request, attempt.member_timeout).await);
            drop(in_transit);
        });
        response
    }
}

/// Serves a request as the HTTP routes do. The only query is for the number of applied commands.
async fn serve(
    node: &Node<Register>,
    request: Request,
    limit: Option<Duration>,
) -> Result<Served, Error> {
    let Served { history, index, value } = match request {
        Request::OpenSession { history } => {
            member::open_session(node.handle(), history, limit).await?
        }
        Request::Command { position, command } => {
            let command: Command = postcard::from_bytes(&command).expect("the client encoded it");
            member::propose(node, position, command, limit).await?
        }
        Request::Query { history, max_staleness, .. } => {
            member::query(node, history, max_staleness, limit, Register::applied).await?
        }
    };
    Ok(Served { history, index, value: postcard::to_stdvec(&value).expect("a number").into() })
}

fn value_of(served: &Served) -> u64 {
    postcard::from_bytes(&served.value).expect("`serve` encoded a number")
}

fn no_response() -> Fault {
    Fault::NoResponse("no response".to_owned())
}
