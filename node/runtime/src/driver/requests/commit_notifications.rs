//! Decides when a leader sends a *commit notification*, a message that only tells a follower the
//! new commit index.
//!
//! Appends and heartbeats carry that index too. A notification therefore only pays for its frame
//! and the follower's wake-up if a caller waits there, so each follower announces whether it has
//! [`Callers`]. Without any, the follower learns of a commit from the next message.

use crate::config::time::millis;
use crate::driver::context::Context;
use crate::messages::control::Callers;
use holm_raft_core::{Body, Index, Message, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The longest delay of a notification, which bounds the effect of a long heartbeat interval.
const DELAY_MS_MAX: u64 = 100;
/// The time for which a member counts as having callers after its last request or watch.
const CALLER_MS: u64 = 2_000;
/// The time for which it announces them beyond that. Each change costs a message to every voter,
/// which occasional local reads must not cause.
const ANNOUNCEMENT_DELAY_MS: u64 = 60_000;

/// A leader's notifications that have not been sent.
#[derive(Default)]
pub(crate) struct CommitNotifications {
    queued: BTreeMap<NodeId, Notification>,
    /// The peers that have announced that they have no callers.
    without_callers: BTreeSet<NodeId>,
}

struct Notification {
    message: Message,
    /// The tick at which the message is sent even to a follower without callers.
    due_at: u64,
}

impl CommitNotifications {
    pub(crate) fn set_callers(&mut self, peer: NodeId, callers: Callers) {
        match callers {
            Callers::Absent => self.without_callers.insert(peer),
            Callers::Possible => self.without_callers.remove(&peer),
        };
    }

    /// Queues a notification, in place of an earlier one for the same follower. `announced` is the
    /// commit index up to which all notifications have been queued before.
    pub(crate) fn queue(&mut self, cx: &Context, message: Message, announced: Index) {
        // A member acts on its committed configuration, whether it has callers or not.
        let (configuration_index, _) = cx.newest_configuration();
        let delay_ms = if configuration_index > announced { 0 } else { DELAY_MS_MAX };
        let mut due_at = cx.ticks() + delay_ms / millis(cx.config.tick);

        let follower = message.to.node;
        if let Some(earlier) = self.queued.get(&follower) {
            due_at = due_at.min(earlier.due_at);
        }
        self.queued.insert(follower, Notification { message, due_at });
    }

    /// Drops the notification for a follower to which another message takes the index `commit`.
    pub(crate) fn on_commit_sent(&mut self, follower: NodeId, commit: Index) {
        let is_covered = |queued: &Notification| match queued.message.body {
            Body::Committed { commit: queued } => queued <= commit,
            _ => false,
        };
        if self.queued.get(&follower).is_some_and(is_covered) {
            self.queued.remove(&follower);
        }
    }

    /// Sends the notifications for followers with callers, and those that may wait no longer.
    pub(crate) fn send_due(&mut self, cx: &mut Context) {
        if cx.is_stopping() || !cx.is_leader() {
            return self.send_all(cx);
        }

        let now = cx.ticks();
        let is_due = |follower: &NodeId, queued: &mut Notification| {
            now >= queued.due_at || !self.without_callers.contains(follower)
        };

        for (_, queued) in self.queued.extract_if(.., is_due) {
            cx.send_message(queued.message);
        }
    }

    /// Sends all notifications, because no heartbeat will follow soon.
    pub(crate) fn send_all(&mut self, cx: &mut Context) {
        while let Some((_, queued)) = self.queued.pop_first() {
            cx.send_message(queued.message);
        }
    }

    /// Returns the number of ticks until a notification may wait no longer.
    pub(crate) fn ticks_until_due(&self, cx: &Context) -> u32 {
        let due_at = self.queued.values().map(|queued| queued.due_at).min().unwrap_or(u64::MAX);
        u32::try_from(due_at.saturating_sub(cx.ticks())).unwrap_or(u32::MAX)
    }
}

/// A member's record of its own callers.
#[derive(Default)]
pub(crate) struct CallerMonitor {
    /// The uptime at the latest proposal, read or waiting watch.
    latest_ms: Option<u64>,
}

impl CallerMonitor {
    /// Records a proposal, a read or a waiting watch.
    pub(crate) fn on_caller(&mut self, cx: &Context) {
        self.latest_ms = Some(cx.uptime_ms());
    }

    pub(crate) fn callers(&self, cx: &Context) -> Callers {
        self.within(cx, CALLER_MS)
    }

    /// Returns what this member tells its peers.
    pub(crate) fn announced(&self, cx: &Context) -> Callers {
        self.within(cx, CALLER_MS + ANNOUNCEMENT_DELAY_MS)
    }

    fn within(&self, cx: &Context, period_ms: u64) -> Callers {
        let is_recent = self.latest_ms.is_some_and(|latest| cx.uptime_ms() < latest + period_ms);
        if is_recent { Callers::Possible } else { Callers::Absent }
    }
}
