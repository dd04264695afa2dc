//! Calls to many members at once, and the rule for learners that are offline during such a survey.

use crate::StateMachine;
use crate::cluster::control::Call;
use crate::cluster::members::Members;
use crate::cluster::status::LinksStatus;
use crate::handle::{Deadline, Node};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

/// The outcome of [`Node::call_learner`].
pub(super) enum LearnerResponse {
    Response(Bytes),
    /// No chain of live links leads to the learner.
    Offline,
    /// The learner is online, but did not respond before the deadline.
    TimedOut,
}

impl<S: StateMachine> Node<S> {
    /// Repeats an idempotent call until the learner `node` responds or is found to be offline. A
    /// failed call alone proves little, because a session through relays takes time to start.
    pub(super) async fn call_learner(
        &self,
        (node, members): (u64, &Members),
        call: &Call,
        deadline: &Deadline,
    ) -> LearnerResponse {
        let is_relay = |id| members.members.iter().any(|member| member.node == id && member.relay);
        loop {
            if let Ok(response) = self.send_call(call.clone(), node, deadline.remaining()).await {
                return LearnerResponse::Response(response);
            }
            if !has_path(&self.status.borrow().links, (self.id(), node), is_relay) {
                return LearnerResponse::Offline;
            }
            if !self.pause_before_retry(deadline).await {
                return LearnerResponse::TimedOut;
            }
        }
    }
}

/// Returns whether the reported `links` lead from one member to another, directly or via relays.
fn has_path(links: &[LinksStatus], (from, to): (u64, u64), is_relay: impl Fn(u64) -> bool) -> bool {
    let (mut reached, mut pending) = (BTreeSet::from([from]), vec![from]);
    while let Some(node) = pending.pop() {
        let neighbors = links.iter().filter(|row| row.node == node).flat_map(|row| &row.links);
        pending.extend(neighbors.copied().filter(|next| reached.insert(*next) && is_relay(*next)));
    }
    reached.contains(&to)
}

/// Runs `futures` concurrently, and returns their outputs in the same order.
pub(super) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut slots: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(|context| {
        for (future, output) in slots.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *output = Some(value);
            }
        }
        if slots.iter().any(|(_, output)| output.is_none()) {
            return Poll::Pending;
        }
        Poll::Ready(slots.drain(..).filter_map(|(_, output)| output).collect())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_ignores_stale_rows_and_non_relays() {
        // Members 5 and 6 went offline together, so their rows still list each other.
        let rows = [(1, [2, 2]), (2, [1, 3]), (3, [2, 4]), (5, [2, 6]), (6, [5, 5])];
        let links = rows.map(|(node, links)| LinksStatus { node, links: links.into() });
        let reachable = (2..=6).filter(|to| has_path(&links, (1, *to), |node| node != 3));
        assert_eq!(Vec::from_iter(reachable), [2, 3]);
    }
}
