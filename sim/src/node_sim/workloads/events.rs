//! The events workload. Clients publish events through the state's outbox, subscribers move between
//! the members, and each leader delivers the events to a slow and unreliable receiver.
//!
//! [`History`] has the invariants.

use super::clients::{NodeClient, tolerate};
use crate::node_sim::checkers::events::{AT_LEAST_ONCE, History, IN_ORDER, REAL_GAPS};
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::receiver;
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::{may_time_out, request};
use holm_runtime::Node;
use holm_runtime::handle::NodeInternals;
use holm_state::outbox::read::{GapCause, keeps_pending};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const OUTAGES: &str = "subscribers learn of outages";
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

    let mut outage = OutageCheck::new(node);
    while proceeds(position) {
        match timeout(patience, request!(patient node, events.next())).await {
            Ok(Some(Ok(event))) => {
                History::with(|history| history.check_event(position, &event));
                position = event.position;
            }
            Ok(Some(Err(gap))) if gap.cause == GapCause::Outage => outage.on_report(node),
            Ok(Some(Err(gap))) => {
                History::with(|history| history.check_gap(position, gap));
                position = gap.resumes_after;
            }
            Ok(None) => break,
            Err(_) => outage.on_silence(node),
        }
    }

    Consumers::with(|consumers| consumers.positions.insert(client, position));
    position
}

/// Checks that one subscription reports the outages of its member, and only those.
struct OutageCheck {
    started_at: Instant,
    /// The member's changes of leader and its timeout, if it had no leader at that time, and the
    /// outage is yet to be reported.
    unreported: Option<(u64, Duration)>,
}

impl OutageCheck {
    fn new(node: &Node<Register>) -> Self {
        Self { started_at: Instant::now(), unreported: Self::outage_of(node) }
    }

    fn outage_of(node: &Node<Register>) -> Option<(u64, Duration)> {
        let status = node.status_now();
        let has_outage = status.leader.is_none() && status.stopped.is_none();
        has_outage.then(|| (node.metrics().leader_changes, node.handle().default_timeout()))
    }

    fn on_report(&mut self, node: &Node<Register>) {
        count_event("outages reported to subscribers");
        self.unreported = None;

        let age = self.started_at.elapsed();
        let has_cause = age >= node.handle().request_timeout()
            && may_time_out(&Disturbances::of_run(), node.id(), age);
        ensure(has_cause, REAL_GAPS, || format!("member {} reports an outage wrongly", node.id()));
    }

    fn on_silence(&self, node: &Node<Register>) {
        let Some((_, limit)) = self.unreported else { return };
        let is_overdue =
            Self::outage_of(node) == self.unreported && self.started_at.elapsed() > 2 * limit;
        ensure(!is_overdue, OUTAGES, || {
            format!("member {} has no leader, but does not tell its subscriber", node.id())
        });
    }
}

/// Checks that the receiver and all subscribers reach the newest event.
pub(super) async fn check_at_end(members: &[Member]) {
    receiver::heal();
    let limit = Duration::from_micros(setting(|settings| settings.recovery_timeout));

    let Some((node, last)) = wait_for_delivery(members, limit).await else {
        return report!(AT_LEAST_ONCE, "no pending event is delivered for {limit:?}");
    };
    History::with(|history| history.check_delivered(history.last_position()));
    check_events_are_kept(&node, limit).await;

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

/// Checks that the delivery has made the outbox keep its events, as all members now support that.
async fn check_events_are_kept(node: &Node<Register>, limit: Duration) {
    // The delivery tries again after at most 10 s.
    let deadline = Instant::now() + limit + Duration::from_secs(10);
    while request!(idempotent node.read(|state| keeps_pending(state.outbox()))).await == Ok(false) {
        if Instant::now() > deadline {
            return report!(AT_LEAST_ONCE, "the outbox would still drop undelivered events");
        }
        sleep(POLL_INTERVAL).await;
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
