//! The events workload. Clients publish events through the state's outbox, subscribers move between
//! the members, and each leader delivers the events to a slow and unreliable receiver.
//!
//! [`History`] has the invariants.

use super::clients::{NodeClient, tolerate};
use crate::node_sim::checkers::events::{AT_LEAST_ONCE, History, IN_ORDER};
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::{ensure, report};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::receiver;
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::Node;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Consumers {
    /// The position that each subscribing client has reached.
    positions: BTreeMap<u64, u64>,
}

impl RunState for Consumers {}

impl NodeClient {
    /// Proposes `count` events once. The state machine records those that take effect.
    pub(super) async fn publish(&self, number: u64, count: u64, member_id: u64) {
        let Some(node) = self.connect(member_id) else { return };
        let command = Command::new(self.id(), number, 0, Change::Publish(count));
        tolerate(member_id, request!(once node.propose(command)).await);
    }

    /// Resumes the client's subscription on a member, for up to `calls` items.
    pub(super) async fn subscribe(&self, calls: u64, patience: Duration, member_id: u64) {
        let Some(node) = self.connect(member_id) else { return };
        let mut calls = 0..calls;
        follow(&node, self.id(), patience, |_| self.should_continue() && calls.next().is_some())
            .await;
    }
}

/// Checks a client's next items while `proceeds` accepts its position, and returns that position.
/// A call that takes longer than `patience` is cancelled.
async fn follow(
    node: &Node<Register>,
    client: u64,
    patience: Duration,
    mut proceeds: impl FnMut(u64) -> bool,
) -> u64 {
    let reached = Consumers::with(|consumers| consumers.positions.get(&client).copied());
    let mut position = reached.unwrap_or_else(|| History::with(|history| history.last_undone()));
    let Some(mut events) = tolerate(node.id(), node.subscribe(Register::outbox, position)) else {
        return position;
    };

    while proceeds(position) {
        match timeout(patience, request!(patient node, events.next())).await {
            Ok(Some(Ok(event))) => {
                History::with(|history| history.check_event(position, &event));
                position = event.position;
            }
            Ok(Some(Err(gap))) => {
                History::with(|history| history.check_gap(position, gap));
                position = gap.resumes_after;
            }
            Ok(None) => break,
            Err(_) => {}
        }
    }

    Consumers::with(|consumers| consumers.positions.insert(client, position));
    position
}

/// Checks that the receiver and all subscribers reach the newest event.
pub(super) async fn check_at_end(members: &[Member]) {
    receiver::heal();
    let limit = Duration::from_micros(setting(|settings| settings.recovery_timeout));

    let Some((node, last)) = wait_for_delivery(members, limit).await else {
        return report!(AT_LEAST_ONCE, "no pending event is delivered for {limit:?}");
    };
    History::with(|history| history.check_delivered(history.last_position()));

    for client in Consumers::with(|consumers| consumers.positions.clone()).into_keys() {
        let deadline = Instant::now() + limit;
        let is_behind = |position| position != last && Instant::now() < deadline;

        // A subscription is refused while other readers use up a lowered limit on watches.
        while is_behind(follow(&node, client, POLL_INTERVAL, is_behind).await) {
            sleep(POLL_INTERVAL).await;
        }
        ensure(Instant::now() < deadline, IN_ORDER, || {
            format!("client {client} does not reach event {last}")
        });
    }
}

/// Waits until no event is pending. Returns a node that says so, and the newest position. A limited
/// receiver needs time for each event, so `limit` applies to each decrease of the backlog.
async fn wait_for_delivery(members: &[Member], limit: Duration) -> Option<(Node<Register>, u64)> {
    let mut fewest = usize::MAX;
    let mut deadline = Instant::now() + limit;
    while Instant::now() <= deadline {
        if let Some(node) = configured(members).find_map(Member::running)
            && let Ok(pending) =
                request!(idempotent node.read(|state| state.outbox().pending())).await
            && pending < fewest
        {
            if pending == 0 {
                return Some((node, History::with(|history| history.last_position())));
            }
            fewest = pending;
            deadline = Instant::now() + limit;
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}
