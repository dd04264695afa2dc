//! The slow, limited and unreliable receiver to which each leader delivers its events.

use super::application::Callback;
use super::register::{Change, Command, Register};
use crate::common::random::Random;
use crate::node_sim::checkers::events::{AT_LEAST_ONCE, History};
use crate::node_sim::context::RunState;
use crate::node_sim::context::builds;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::report;
use crate::node_sim::schedule::streams;
use holm_runtime::{Node, StateResult};
use holm_state::outbox::read::Batch;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

/// The one-way latencies between a handler and the receiver.
const LATENCIES_MS: RangeInclusive<u64> = 1..=4_000;
/// One in this many requests to the receiver is lost.
const LOSS_PERIOD: u64 = 5;
/// The numbers of events after which a receiver refuses the rest of a batch, also once healed.
const EVENT_LIMITS: [usize; 3] = [1, 3, usize::MAX];

#[derive(Default)]
struct Receiver {
    /// The number of `fail-receiver` faults in progress.
    faults: u64,
    is_healed: bool,
}

impl RunState for Receiver {}

/// Starts the delivery in a member's process.
pub(super) fn spawn_delivery(node: &Node<Register>) {
    let mut seeds = Random::new(node.random(), streams::EVENTS);
    let latency_ms_max = seeds.logarithmic(LATENCIES_MS);
    let handler =
        move |batch| send(batch, latency_ms_max, Random::new(seeds.next(), streams::EVENTS));

    let acknowledge = |position| Command::new(0, 0, 0, Change::Delivered(position));
    tokio::spawn(node.deliver(Register::outbox, acknowledge, handler));
}

/// Sends a batch to the receiver. A failover can interrupt the request or the response.
async fn send(mut batch: Batch<u64>, latency_ms_max: u64, mut random: Random) -> StateResult<()> {
    Register::default().enter(Callback::Deliver(batch.events.len(), batch.gap.is_some()));

    let is_healed = Receiver::with(|receiver| receiver.is_healed);
    let latency = Duration::from_millis(if is_healed { 0 } else { random.below(latency_ms_max) });
    sleep(latency).await;

    let is_down = Receiver::with(|receiver| receiver.faults > 0);
    if is_down || !is_healed && random.one_in(LOSS_PERIOD) {
        return Err("the request is lost".into());
    }

    // Beside an older release, only `is_full` prevents a loss.
    let must_keep = setting(|settings| settings.outbox_rejects) || !builds::had_old_release();
    if batch.gap.is_some() && must_keep {
        report!(AT_LEAST_ONCE, "the outbox has dropped undelivered events");
    }

    let events_max =
        Random::new(setting(|settings| settings.seed), streams::EVENTS).pick(&EVENT_LIMITS);
    let is_complete = batch.events.len() <= events_max;
    batch.events.truncate(events_max);
    History::with(|history| history.record_delivery(&batch));

    sleep(latency).await;
    if is_complete { Ok(()) } else { Err("too many requests".into()) }
}

/// Makes the receiver refuse every batch until `outage` completes.
pub(crate) async fn fail(outage: impl Future<Output = ()>) {
    Receiver::with(|receiver| receiver.faults += 1);
    outage.await;
    Receiver::with(|receiver| receiver.faults -= 1);
}

/// Makes the receiver fast and reliable for the rest of the run.
pub(crate) fn heal() {
    Receiver::with(|receiver| receiver.is_healed = true);
}
