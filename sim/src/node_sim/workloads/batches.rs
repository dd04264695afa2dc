//! The workload for `propose_batch`, through a node, a client session or a leadership.
//!
//! Invariants:
//! - Between two entries, and in each transaction of a database, the state has all commands of a
//!   batch or none. (`outcomes` checks this, and that the replies are true and in order.)
//! - A retry under the batch's idempotency key gets the same replies.

use super::clients::{NodeClient, tolerate};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time::time_at;
use crate::node_sim::checkers::outcomes::{REPLY_MATCHES, track_batch};
use crate::node_sim::context::conditions::is_exact;
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::context::{cluster, limits};
use crate::node_sim::schedule::BatchApi;
use crate::node_sim::schedule::call::{Call, REPETITIONS_MAX};
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use holm_runtime::{Applied, Error, Node, ProposeOptions};
use std::time::Duration;
use tokio::time::timeout;

/// The register to which only this workload writes.
const REGISTER: u64 = 996;
/// The time for which a member may take to confirm that it leads.
const LEAD_TIMEOUT: Duration = Duration::from_millis(20);

impl NodeClient {
    /// Proposes a batch of `call.count` commands, and retries it if it has an idempotency key.
    /// `number`, the request's position in the schedule, keeps the commands' ids unique.
    pub(crate) async fn propose_batch(&self, number: u64, call: Call) {
        // Only a leader gets a leadership.
        let needs_leader =
            matches!(call.api, BatchApi::Leadership | BatchApi::LeadershipIdempotent);
        let leader = cluster::leader().filter(|_| needs_leader && !is_exact());
        let Some(node) = self.connect(leader.unwrap_or(call.at)) else { return };

        let first_number = number * REPETITIONS_MAX;
        let command = |position| {
            Command::new(self.id(), first_number + position, REGISTER, Change::Add(position + 1))
        };
        let commands: Vec<Command> = (0..call.count).map(command).collect();
        let api = call.api;
        let has_key = matches!(api, BatchApi::NodeIdempotent | BatchApi::LeadershipIdempotent);
        let key = has_key.then(|| format!("batch {} {number}", self.id()).into());
        let options = ProposeOptions { key, timeout: None };

        let operation = self.trace_call(call);
        let proposal = propose(&node, commands.clone(), api, options.clone());
        let ids: Vec<_> = commands.iter().map(Command::id).collect();
        match track_batch(node.id(), &ids, proposal).await {
            Ok(applied) => {
                count_event("batches");
                self.trace_response(operation, call.count);
                if options.key.is_some() {
                    self.retry_batch(call.at, commands, options, &applied).await;
                }
            }
            Err(Error::NotLeader { .. }) if needs_leader => {}
            Err(error) => self.check_error(node.id(), &error),
        }
    }

    /// Repeats an acknowledged batch at the next member, which must return the `first` replies
    /// unless the idempotency key has expired.
    async fn retry_batch(
        &self,
        member_id: u64,
        commands: Vec<Command>,
        options: ProposeOptions,
        first: &Applied<Vec<u64>>,
    ) {
        let Some(node) = self.member_after(member_id, 1).running() else { return };
        let retry =
            request!(idempotent node.propose_batch_with(commands.clone(), options.clone())).await;
        let Some(retry) = tolerate(node.id(), retry) else { return };
        count_event("batches retried");

        let age = time_at(retry.index.0).saturating_sub(time_at(first.index.0));
        let is_late = Duration::from_millis(age) >= limits::retention();
        ensure(retry == *first || Excuse::RetentionOver.applies_if(is_late), REPLY_MATCHES, || {
            let member = node.id();
            let index = first.index;
            format!("member {member} answered a retry of the batch at index {index} differently")
        });
    }
}

/// Proposes a batch through `api`, or through the node if it does not get a leadership in time.
async fn propose(
    node: &Node<Register>,
    commands: Vec<Command>,
    api: BatchApi,
    options: ProposeOptions,
) -> Result<Applied<Vec<u64>>, Error> {
    let leadership = match api {
        BatchApi::Leadership | BatchApi::LeadershipIdempotent => {
            timeout(LEAD_TIMEOUT, request!(patient node.lead())).await.ok().and_then(Result::ok)
        }
        _ => None,
    };

    let session = node.client();
    match (leadership, options.key.is_some()) {
        (Some(leadership), true) => {
            request!(once node, leadership.propose_batch_with(commands, options)).await
        }
        (Some(leadership), false) => request!(once node, leadership.propose_batch(commands)).await,
        (None, true) => {
            request!(idempotent node.propose_batch_with(commands.clone(), options.clone())).await
        }
        (None, false) if api == BatchApi::Session => {
            request!(once node, session.propose_batch(commands)).await
        }
        (None, false) => request!(once node.propose_batch(commands)).await,
    }
}
