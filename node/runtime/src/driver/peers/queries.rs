//! The requests that a member sends as a non-member, to an address with which it has no link.

use crate::driver::context::Context;
use crate::storage::links::non_member_identity;
use holm_raft_core::Backoff;
use holm_transport::{NonMemberError, NonMemberResponse, Timing, request_as_non_member};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The queries of one kind. Dropping them cancels those in flight.
///
/// A query that reaches a process costs a whole handshake, and its result rarely changes before an
/// operator acts. The pause before the next query to that address therefore grows.
#[derive(Debug, Default)]
pub(super) struct Queries {
    in_flight: Vec<Query>,
    /// For each address that was reached, its backoff and the earliest tick of its next query.
    pauses: BTreeMap<String, (Backoff, u64)>,
}

#[derive(Debug)]
struct Query {
    address: String,
    outcome: oneshot::Receiver<Result<NonMemberResponse, NonMemberError>>,
}

impl Queries {
    /// Sends `request` to `address` in a background task, unless the pause for that address lasts.
    pub(super) fn send(&mut self, cx: &Context, address: String, request: Vec<u8>, timing: Timing) {
        if self.pauses.get(&address).is_some_and(|(_, due_at)| cx.ticks() < *due_at) {
            return;
        }

        let (mut reply, outcome) = oneshot::channel();
        self.in_flight.push(Query { address: address.clone(), outcome });

        let caller = non_member_identity(&cx.config, &cx.env, cx.me);
        let network = Arc::clone(&cx.env.network);
        let wake = cx.wake_on_drop();
        tokio::task::spawn(async move {
            let query = request_as_non_member(&*network, &address, caller, &request, timing);
            tokio::select! { biased;
                () = reply.closed() => {}
                outcome = query => {
                    // The send fails if the driver has stopped.
                    let _ = reply.send(outcome);
                }
            }
            drop(wake);
        });
    }

    /// Returns the responses that have arrived, each with its address. `interval` is the caller's
    /// usual time between two queries.
    pub(super) fn collect(
        &mut self,
        cx: &Context,
        interval: Duration,
    ) -> Vec<(String, NonMemberResponse)> {
        let mut responses = Vec::new();
        for mut query in std::mem::take(&mut self.in_flight) {
            match query.outcome.try_recv() {
                Ok(Ok(response)) => {
                    self.pause(cx, &query.address, interval);
                    responses.push((query.address, response));
                }
                Ok(Err(error)) => {
                    tracing::debug!(node = cx.config.node, "a query has failed: {error}");
                    if error.is_refusal {
                        self.pause(cx, &query.address, interval);
                    }
                }
                Err(TryRecvError::Empty) => self.in_flight.push(query),
                Err(TryRecvError::Closed) => {}
            }
        }
        responses
    }

    fn pause(&mut self, cx: &Context, address: &str, interval: Duration) {
        let (backoff, due_at) = self.pauses.entry(address.to_owned()).or_default();

        // The caller waits for its interval anyway.
        *due_at = cx.schedule.tick_after(backoff.next_pause(interval).saturating_sub(interval));
    }

    /// Lets the next query to `address` follow at the caller's usual interval.
    pub(super) fn end_pause(&mut self, address: &str) {
        self.pauses.remove(address);
    }

    /// Ends all pauses, because the results may have changed.
    pub(super) fn reset(&mut self) {
        self.pauses.clear();
    }

    pub(super) const fn is_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }
}
