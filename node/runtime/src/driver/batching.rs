//! Sending more at once. `Batching` holds proposals back while a write of this leader is under way,
//! or while more keep arriving. Followers learn of a commit by the next entries, if those are about
//! to follow. Each message saved saves every member a turn. Nothing waits beyond the next tick.

use super::{Driver, Proposal};
use holm_raft_core::{Message, NodeId};
use std::collections::BTreeMap;

/// Flush when this many proposals wait.
const BATCH_PROPOSALS_MAX: usize = 1024;
/// Flush when the driver has yielded this often in a row and no proposal has arrived. A request on
/// a socket takes more than one yield to get here.
const QUIET_YIELDS: usize = 3;
/// Flush after this many yields, even if proposals keep arriving.
const YIELDS_MAX: usize = 16;

/// What is held back.
#[derive(Default)]
pub(crate) struct Batching {
    /// Proposals of this member's callers, in the order in which they came.
    pub(super) proposals: Vec<Proposal>,
    /// The commit index to send to each follower.
    commits: BTreeMap<NodeId, Message>,
    waited: Waited,
    /// How many proposals waited before each yield for this batch.
    yields: Vec<usize>,
}

/// How long something has been held back.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Waited {
    #[default]
    Briefly,
    /// A tick has passed.
    ForATick,
}

impl Batching {
    pub(super) const fn ticked(&mut self) {
        self.waited = Waited::ForATick;
    }

    /// Whether the proposals may wait for further ones.
    fn may_wait(&self) -> bool {
        self.waited == Waited::Briefly && self.proposals.len() < BATCH_PROPOSALS_MAX
    }

    /// Decides whether other tasks run once more before the batch is proposed.
    fn yields_again(&mut self) -> bool {
        let count = self.proposals.len();
        let is_quiet = self.yields.ends_with(&[count; QUIET_YIELDS]);
        let again = self.may_wait() && !is_quiet && self.yields.len() < YIELDS_MAX;
        if again {
            self.yields.push(count)
        } else {
            self.yields.clear()
        }
        again
    }

    /// Whether the driver yields before its next turn, and takes that even without an input.
    pub(super) const fn is_yielding(&self) -> bool {
        !self.yields.is_empty()
    }

    /// Queues the commit index for a follower, until the end of this turn or later.
    pub(super) fn commit(&mut self, message: Message) {
        self.commits.insert(message.to.node, message);
    }

    /// Entries are sent to a follower. They hold a commit index at least as high.
    pub(super) fn sends_entries(&mut self, to: NodeId) {
        self.commits.remove(&to);
    }
}

impl Driver {
    /// Gives the proposals to the core, unless a write of this leader is under way: then they
    /// would not be durable any sooner, as the log syncs one write at a time.
    pub(super) fn propose_batch(&mut self) {
        let count = self.batching.proposals.len();
        let writes = self.raft.leader() == Some(self.me) && self.wal.is_syncing();
        if count == 0 || writes && self.batching.may_wait() {
            self.batching.yields.clear();
            return;
        }
        // A single caller has nobody to wait for.
        let is_alone = count == 1 && !self.waiting.has_proposals() && !self.batching.is_yielding();
        if !is_alone && self.batching.yields_again() {
            return;
        }
        let proposals = std::mem::replace(&mut self.batching.proposals, Vec::with_capacity(count));
        self.propose(proposals);
    }

    /// At the end of a turn: sends followers the commit index and notes it, unless entries are
    /// about to follow. That is likely while callers are being answered: most propose again.
    pub(super) fn send_commits(&mut self) {
        let answering = self.applying.is_behind() && self.applying.callers() > 0;
        let soon = answering || !self.batching.proposals.is_empty();
        let waited = std::mem::replace(&mut self.batching.waited, Waited::Briefly);
        if soon && waited == Waited::Briefly {
            return;
        }
        for message in std::mem::take(&mut self.batching.commits).into_values() {
            self.send_message(message);
        }
        // The next sync is likely to take the note along.
        if !self.wal.is_syncing() || waited == Waited::ForATick {
            self.note_commit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::room::Room;
    use crate::state::answer::ReplyTo;
    use crate::state::envelope::{self, Once};
    use bytes::Bytes;
    use holm_raft_core::{Body, Incarnation, Index, MemberId, Term};
    use std::sync::Arc;

    fn proposal(room: &Arc<Room>) -> Proposal {
        let command =
            Arc::new((envelope::Body::Command(Bytes::new()), room.take(1).expect("room")));
        let (once, deadline) = (Once::Anyway, tokio::time::Instant::now());
        let reply: ReplyTo<()> = tokio::sync::oneshot::channel().0;
        Proposal { command, once, deadline, reply: Box::new(reply) }
    }

    #[test]
    fn proposals_wait_for_a_write_until_the_next_tick_or_until_the_batch_is_full() {
        let room = Room::new(BATCH_PROPOSALS_MAX);
        let mut batching = Batching::default();
        batching.proposals.push(proposal(&room));
        assert!(batching.may_wait());
        batching.ticked();
        assert!(!batching.may_wait(), "a tick has passed");
        batching.waited = Waited::Briefly;
        batching.proposals.extend((2..BATCH_PROPOSALS_MAX).map(|_| proposal(&room)));
        assert!(batching.may_wait());
        batching.proposals.push(proposal(&room));
        assert!(!batching.may_wait(), "the batch is full");
    }

    #[test]
    fn the_driver_yields_until_no_more_proposals_arrive_but_not_for_ever() {
        let room = Room::new(BATCH_PROPOSALS_MAX);
        let mut batching = Batching::default();
        for (arriving, expected) in [(0, QUIET_YIELDS), (5, 5 + QUIET_YIELDS), (99, YIELDS_MAX)] {
            batching.proposals = vec![proposal(&room)];
            let mut yields = 0;
            while batching.yields_again() {
                batching.proposals.extend((yields < arriving).then(|| proposal(&room)));
                yields += 1;
            }
            assert_eq!((yields, batching.is_yielding()), (expected, false));
        }
        batching.ticked();
        assert!(!batching.yields_again(), "a tick has passed");
    }

    #[test]
    fn only_the_highest_commit_index_is_sent_and_entries_replace_it() {
        let member = |node| MemberId::new(NodeId(node), Incarnation(1));
        let notice = |to, commit| {
            let body = Body::Committed { commit: Index(commit) };
            Message { from: member(1), to: member(to), term: Term(1), body }
        };
        let mut batching = Batching::default();
        for (to, commit) in [(2, 5), (3, 5), (2, 6)] {
            batching.commit(notice(to, commit));
        }
        batching.sends_entries(NodeId(3));
        let left: Vec<Message> = batching.commits.into_values().collect();
        assert_eq!(left, [notice(2, 6)]);
    }
}
