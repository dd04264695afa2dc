//! The exchange of the store's size limits between members, which is silent while nothing changes.
//!
//! A member announces its limit to a peer when the two connect, and when the limit changes. Two
//! learners never call each other, so that they need no session. The leader therefore announces the
//! limits of all members.

use crate::StateMachine;
use crate::cluster::members::{Member, MemberRole};
use crate::config::time::millis;
use crate::handle::Node;
use crate::handle::maintenance::{Request, join_all};
use crate::state::capacity::Limits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of an announcement. A disconnection ends the call earlier.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits that replace those that the recipient knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Announcement(Limits);

/// The limits that each peer has acknowledged, with the time at which they were sent.
#[derive(Default)]
pub(super) struct Announcer {
    acknowledged: BTreeMap<u64, (Limits, Instant)>,
}

impl Announcer {
    /// Updates the members whose limits count, and sends the limits to the peers that lack them.
    pub(super) async fn announce_changes<S: StateMachine>(&mut self, node: &Node<S>) {
        let now = Instant::now();
        let Ok(members) = node.members_local().await else { return };
        let members = members.without_witness();
        let (me, capacity) = (node.id(), &node.system.capacity);
        capacity.set_members(members.members.iter().map(|it| it.node).chain([me]).collect());
        let mut limits = capacity.known_limits();
        limits.retain(|id, _| *id == me || members.leader == Some(me));
        let recipients = self.recipients(me, &members.members, &limits, now);
        let calls: Vec<_> = recipients.iter().map(|to| announce(node, *to, &limits)).collect();
        for to in join_all(calls).await.into_iter().flatten() {
            self.acknowledged.insert(to, (limits.clone(), now));
        }
    }

    /// Returns the connected peers that have not acknowledged `limits` since they last connected.
    fn recipients(
        &mut self,
        me: u64,
        members: &[Member],
        limits: &Limits,
        now: Instant,
    ) -> Vec<u64> {
        let is_learner = |member: &Member| member.standing == MemberRole::Learner;
        let is_quiet = members.iter().any(|member| member.node == me && is_learner(member));
        self.acknowledged.retain(|id, (acknowledged, sent_at)| {
            let age_ms = millis(now.saturating_duration_since(*sent_at));
            let is_same_link = |peer: &Member| peer.node == *id && peer.reached_for_ms >= age_ms;
            acknowledged == limits && members.iter().any(is_same_link)
        });
        let peers = members.iter().filter(|peer| peer.node != me && peer.route().is_connected());
        let peers = peers.filter(|peer| !(is_quiet && is_learner(peer))).map(|peer| peer.node);
        peers.filter(|id| !self.acknowledged.contains_key(id)).collect()
    }
}

/// Sends `limits` to the member `to`, and returns that member's id if it has responded.
async fn announce<S: StateMachine>(node: &Node<S>, to: u64, limits: &Limits) -> Option<u64> {
    let request = Request::StoreLimits(Announcement(limits.clone()));
    let response = node.call_member::<Limits>(to, request, CALL_TIMEOUT).await.ok()?;
    // A member without a limit never announces that.
    let known = response.unwrap_or_default();
    let current = if known.contains_key(&to) { Limits::new() } else { [(to, None)].into() };
    // The response may be stale, because a later announcement may be handled before it.
    node.system.capacity.learn_limits(current, known);
    Some(to)
}

impl<S: StateMachine> Node<S> {
    /// Records the announced limits, and returns all known limits. A member without a limit of its
    /// own enforces none.
    pub(super) fn on_announcement(&self, Announcement(mut limits): Announcement) -> Limits {
        let capacity = &self.system.capacity;
        if capacity.has_limit() {
            limits.remove(&self.id());
            capacity.learn_limits(limits, Limits::new());
        }
        capacity.known_limits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::{IncarnationNumber, StorageKind};

    /// Returns two voters and two learners that have been connected for a minute.
    fn members() -> Vec<Member> {
        let member = |node| Member {
            node,
            incarnation: IncarnationNumber(node),
            standing: if node <= 2 { MemberRole::Voter } else { MemberRole::Learner },
            island: String::new(),
            address: None,
            relay: true,
            weight: 1,
            storage: StorageKind::Disk,
            key: None,
            matched: None,
            trails: None,
            reached: "direct".into(),
            reached_for_ms: 60_000,
        };
        (1..=4).map(member).collect()
    }

    #[test]
    fn only_changes_are_announced() {
        let (mut members, limits, start) =
            (members(), Limits::from([(1, Some(9))]), Instant::now());
        let mut announcer = Announcer::default();
        assert_eq!(announcer.recipients(3, &members, &limits, start), [1, 2], "from a learner");
        assert_eq!(announcer.recipients(1, &members, &limits, start), [2, 3, 4]);
        announcer.acknowledged = (2..=4).map(|id| (id, (limits.clone(), start))).collect();
        let later = start + Duration::from_secs(30);
        assert!(announcer.recipients(1, &members, &limits, later).is_empty());
        members[2].reached_for_ms = 100;
        assert_eq!(announcer.recipients(1, &members, &limits, later), [3], "it has reconnected");
        members[3].reached = "not connected".into();
        assert_eq!(announcer.recipients(1, &members, &[(1, Some(8))].into(), later), [2, 3]);
    }
}
