//! The workload for overlapping proposals: plain ones, those with a short timeout, those whose
//! future is dropped, those that share a client session or its entries, and those that are
//! retried under overload.
//!
//! Invariants:
//! - A command takes effect at most once, whichever member forwards it, and whatever happens to the
//!   leader. (`Register` checks this.)
//! - Each result is true. (`outcomes` checks this.)
//! - A proposal that has ended no longer counts as pending.
//! - A proposal with an idempotency key is retried if it is lost with its connection.

use super::clients::{NodeClient, check_error, tolerate};
use crate::node_sim::checkers::outcomes::{is_applied, track};
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::schedule::call::{Call, CallKind, REPETITIONS_MAX};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::network::{ConnectionFailure, Net};
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Applied, Batcher, Client, Error, Node, ProposeOptions};
use madsim::task::JoinHandle;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The register to which only this workload writes.
const REGISTER: u64 = 997;
/// The time between two proposals of a burst.
const INTERVAL: Duration = Duration::from_millis(1);
/// The number of commands that a batcher gets at once.
const BURST_COMMANDS: u64 = 5;
/// The number of table keys that a burst may start at, on each side of the point where `u64` wraps.
const KEY_RANGE: u64 = 40;

/// The API through which a command is proposed.
enum Proposer {
    Node(Box<Node<Register>>),
    Session(Arc<Client<Register>>),
    Batcher(Batcher<Register>),
}

/// The way in which the wait for a result is limited.
#[derive(Clone, Copy)]
enum Limit {
    Default,
    Timeout(Duration),
    DropAfter(Duration),
    Overload,
}

impl NodeClient {
    /// Makes `call.count` overlapping proposals, and waits for all of them. Without a session,
    /// every second one goes to another member. Some are abandoned after `call.timeout` ms.
    pub(crate) async fn propose_many(&self, number: u64, call: Call) {
        if call.kind == CallKind::Pipeline && setting(|settings| settings.batchers) {
            return self.propose_shared(number, call).await;
        }

        let operation = self.trace_call(call);
        let session = self.connect(call.at).map(|node| Arc::new(node.client()));
        let duration = Duration::from_millis(call.timeout.unwrap_or(0));

        let mut tasks = Vec::new();
        for position in 0..call.count {
            let offset = if position % 2 == 0 { 0 } else { position.div_ceil(2) };
            let proposer = match call.kind {
                CallKind::Pipeline => session.clone().map(Proposer::Session),
                _ => self.member_after(call.at, offset).running().map(Box::new).map(Proposer::Node),
            };

            // A session's proposals take turns: awaited, dropped, and with a short timeout.
            let limit = match (call.kind, position % 3) {
                (CallKind::ProposeAndDrop, _) | (CallKind::Pipeline, 1) => {
                    Limit::DropAfter(duration)
                }
                (CallKind::ProposeMany, _) if call.timeout.is_some() => Limit::Timeout(duration),
                (CallKind::Pipeline, 2) if !duration.is_zero() => Limit::Timeout(duration),
                (CallKind::ProposeOverloaded, _) => Limit::Overload,
                _ => Limit::Default,
            };

            // The keys lie around the point where `u64` wraps, and so at both ends of the table.
            let key = (self.next_random() % (2 * KEY_RANGE)).wrapping_sub(KEY_RANGE);
            let command_number = number * REPETITIONS_MAX + position;
            let command = Command::new(self.id(), command_number, REGISTER, Change::Mark(key));
            if let Some(proposer) = proposer {
                tasks.push(madsim::task::spawn_local(proposer.propose(command, limit)));
            }
            sleep(INTERVAL).await;
        }

        self.trace_response(operation, count_acknowledged(tasks).await);
    }

    /// Proposes `call.count` bursts through one batcher. As in a session, the commands of a burst
    /// take turns: awaited, dropped, and with a short timeout.
    async fn propose_shared(&self, number: u64, call: Call) {
        let Some(node) = self.connect(call.at) else { return };
        let operation = self.trace_call(call);
        let batcher = node.batcher();
        let duration = Duration::from_millis(call.timeout.unwrap_or(0));
        let limits = [Limit::Default, Limit::DropAfter(duration), Limit::Timeout(duration)];

        let propose = |position, limit| {
            let command_number = number * REPETITIONS_MAX + position;
            let command = Command::new(self.id(), command_number, REGISTER, Change::Add(1));
            madsim::task::spawn_local(Proposer::Batcher(batcher.clone()).propose(command, limit))
        };

        // The first commands open the session, and introduce batches to the cluster.
        let first = (0..BURST_COMMANDS).map(|position| propose(position, Limit::Default));
        let mut acknowledged = count_acknowledged(first.collect()).await;

        let mut tasks = Vec::new();
        let end = (call.count * BURST_COMMANDS).min(REPETITIONS_MAX);
        for (position, limit) in (BURST_COMMANDS..end).zip(limits.into_iter().cycle()) {
            if position.is_multiple_of(BURST_COMMANDS) {
                sleep(INTERVAL).await;
            }
            tasks.push(propose(position, limit));
        }

        acknowledged += count_acknowledged(tasks).await;
        self.trace_response(operation, acknowledged);
    }
}

async fn count_acknowledged(tasks: Vec<JoinHandle<bool>>) -> u64 {
    let mut acknowledged = 0;
    for task in tasks {
        acknowledged += u64::from(task.await.expect("the task runs outside the members"));
    }
    acknowledged
}

impl Proposer {
    /// Proposes a command once, and returns whether it was acknowledged.
    async fn propose(self, command: Command, limit: Limit) -> bool {
        let (member, event) = match &self {
            Self::Node(node) => (node.id(), "plain proposals"),
            Self::Session(session) => (session.node().id(), "overlapping commands in sessions"),
            Self::Batcher(batcher) => (batcher.node().id(), "commands through a batcher"),
        };

        let id = command.id();
        let proposal = track(member, id, async {
            match (&self, limit) {
                (Self::Node(node), Limit::Timeout(duration)) => {
                    let node = node.with_request_timeout(duration);
                    request!(once node.propose(command)).await
                }
                (Self::Node(node), Limit::Overload) => propose_overloaded(node, command).await,
                (Self::Node(node), _) => request!(once node.propose(command)).await,
                (Self::Session(session), Limit::Timeout(duration)) => {
                    let node = session.node().with_request_timeout(duration);
                    request!(once node, session.propose_within(duration, command)).await
                }
                (Self::Session(session), _) => {
                    request!(once session.node(), session.propose(command)).await
                }
                (Self::Batcher(batcher), Limit::Timeout(duration)) => {
                    let node = batcher.node().with_request_timeout(duration);
                    request!(once node, batcher.propose_within(duration, command)).await
                }
                (Self::Batcher(batcher), _) => {
                    request!(once batcher.node(), batcher.propose(command)).await
                }
            }
        });
        let result = match limit {
            Limit::DropAfter(duration) => timeout(duration, proposal).await.ok(),
            Limit::Default | Limit::Timeout(_) | Limit::Overload => Some(proposal.await),
        };

        match &result {
            Some(Ok(_)) => count_event(event),
            Some(Err(error)) => check_error(id.client, member, error),
            None => count_event("proposals whose future was dropped"),
        }
        matches!(result, Some(Ok(_)))
    }
}

/// Proposes a command with an idempotency key. Once any member has applied the command, fills
/// this member's inbox before each retry. The refused retry must not be reported as a definite
/// failure.
async fn propose_overloaded(
    node: &Node<Register>,
    command: Command,
) -> Result<Applied<u64>, Error> {
    let id = command.id();
    let key = Some(format!("overloaded {} {}", id.client, id.number).into());
    let options = ProposeOptions { key, timeout: None };
    let mut proposal = pin!(request!(patient node.propose_with(command, options)));

    // The first poll starts the first attempt, and the second poll receives its result.
    const FIRST_ATTEMPT_POLLS: u64 = 2;
    let mut polls = 0;
    poll_fn(|cx| {
        polls += 1;
        if polls > FIRST_ATTEMPT_POLLS {
            // Any request serves as a filler: polled once and dropped, it stays in the inbox. A
            // full inbox refuses it at once, which ends the loop.
            while is_applied(id) && pin!(node.handle().members_local()).poll(cx).is_pending() {}
        }
        proposal.as_mut().poll(cx)
    })
    .await
}

/// Checks that no member counts a proposal as pending after all clients have finished.
pub(super) async fn check_at_end(members: &[Member]) {
    for member in members {
        let Some(node) = member.running() else { continue };
        if node.metrics().proposals_pending > 0 {
            // The member's own proposals end within the timeout.
            sleep(member.request_timeout()).await;
            let pending = node.metrics().proposals_pending;
            ensure(pending == 0, "ended proposals are not pending", || {
                format!("member {} has {pending} pending proposals, but no caller", member.node)
            });
        }
    }
}

/// Resets a follower's connection to its leader while a proposal with an idempotency key is in
/// flight. No election follows, so only the follower's own retry can complete the proposal.
pub(super) async fn check_disconnection(net: &Net, members: &[Member]) {
    let follower = configured(members).filter_map(Member::running).find_map(|node| {
        let status = node.status_now();
        let leader = status.members.iter().find(|peer| Some(peer.node) == status.leader)?;
        leader.route().is_direct().then_some((node, leader.node))
    });
    let Some((node, leader)) = follower else { return };

    let member = node.id();
    let command = Command::new(0, u64::MAX, REGISTER, Change::Put(0));
    let timeout = node.handle().request_timeout() * 5;
    let node = node.with_request_timeout(timeout);
    let options = ProposeOptions { key: Some("disconnection".into()), timeout: None };

    // The cut keeps the proposal in flight until the reset discards it.
    net.cut(member, leader);
    let reset = async {
        sleep(5 * INTERVAL).await;
        net.fail(member, leader, ConnectionFailure::Reset);
        net.heal(member, leader);
    };
    let start = tokio::time::Instant::now();
    let proposal =
        track(member, command.id(), request!(patient node.propose_with(command, options)));
    let (result, ()) = tokio::join!(biased; proposal, reset);
    tolerate(member, result);

    // A fast clock ends the wait up to 10% early.
    ensure(start.elapsed() * 11 / 10 < timeout, "a lost proposal is retried", || {
        format!("a proposal at member {member} timed out after a reset of its link to {leader}")
    });
}
