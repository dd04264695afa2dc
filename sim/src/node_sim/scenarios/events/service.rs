//! The service on each machine of the events scenario: a state with an outbox, and its delivery.

use super::history::{AT_LEAST_ONCE, History};
use crate::common::random::Random;
use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::report;
use crate::node_sim::schedule::streams;
use crate::node_sim::world::machines::{Machine, ServiceError};
use holm_runtime::{Config, Node, Outbox, Start, StateMachine, StateResult};
use holm_state::outbox::read::Batch;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::sleep;

/// The one-way latencies between a handler and the receiver of its events.
const LATENCIES_MS: [u64; 3] = [1, 20, 150];
/// One in this many requests to the receiver is lost.
const LOSS_PERIOD: u64 = 5;

/// How the service bounds its outbox.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Policy {
    pub(super) capacity: usize,
    pub(super) rejects_when_full: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Feed {
    pub(super) outbox: Outbox<u64>,
    policy: Policy,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Publish(u64),
    Delivered(u64),
}

impl StateMachine for Feed {
    type Command = Command;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, command: Command) {
        match command {
            Command::Publish(_) if self.policy.rejects_when_full && self.outbox.is_full() => {}
            Command::Publish(value) => {
                let position = self.outbox.push(value);
                History::with(|history| history.record_push(position, value));
            }
            Command::Delivered(position) => self.outbox.acknowledge(position),
        }
    }

    fn on_new_epoch(&mut self, floor: u64) {
        History::with(|history| history.record_restore(self.outbox.last_position()));
        self.outbox.on_new_epoch(floor);
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

pub(super) async fn start(machine: Machine, policy: Policy) -> Result<Node<Feed>, ServiceError> {
    let feed = Feed { outbox: Outbox::with_capacity(policy.capacity), policy };
    let builder = Node::builder(configure(machine.config)).environment(machine.edges);
    let node: Node<Feed> = builder.form_if_new(true).open(feed).await?;

    let mut seeds = Random::new(node.random(), streams::EVENTS);
    let handler = move |batch| send(batch, policy, Random::new(seeds.next(), streams::EVENTS));
    tokio::spawn(node.deliver(|feed| &feed.outbox, Command::Delivered, handler));
    Ok(node)
}

/// Sends a batch to the receiver. A failover can interrupt the request or the response.
async fn send(batch: Batch<u64>, policy: Policy, mut random: Random) -> StateResult<()> {
    let latency = Duration::from_millis(random.pick(&LATENCIES_MS));
    sleep(latency).await;
    if random.one_in(LOSS_PERIOD) {
        return Err("the request is lost".into());
    }

    if policy.rejects_when_full && batch.gap.is_some() {
        report!(AT_LEAST_ONCE, "events are lost, although a full outbox rejects commands");
    }
    History::with(|history| history.record_delivery(&batch, policy.capacity));

    sleep(latency).await;
    Ok(())
}

/// Long ticks and small files are cheap to simulate, and frequent snapshots carry the outbox.
pub(super) fn configure(config: Config) -> Config {
    Config {
        start: Start::Join,
        tick: Duration::from_millis(50),
        election_ticks: 5,
        heartbeat_ticks: 2,
        segment_bytes: 8 << 10,
        command_bytes_max: 1 << 9,
        snapshot_entries: 20,
        ..config
    }
}
