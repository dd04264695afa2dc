//! The exchange of the store's size limits between members, which is silent while nothing changes.
//!
//! A member announces its limit to a peer when the two connect, and when the limit changes. Two
//! learners never call each other, so that they need no session. The leader therefore announces the
//! limits of all members.

use super::maintenance::{Request, join_all};
use crate::cluster::members::{Member, MemberRole};
use crate::config::time::millis;
use crate::handle::Handle;
use crate::state::capacity::{Limits, MemberLimits};
use bytesize::ByteSize;
use holm_state::usage::LimitCause;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of an announcement. A disconnection ends the call earlier.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// [`Limits`] in a request or a response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    bytes: BTreeMap<u64, Option<u64>>,
    causes: BTreeMap<u64, LimitCause>,
    disk_bytes: BTreeMap<u64, u64>,
}

impl Announcement {
    fn new(limits: &Limits) -> Self {
        let bytes = limits.iter().map(|(node, own)| (*node, own.memory.map(|(bytes, _)| bytes)));
        let causes =
            limits.iter().filter_map(|(node, own)| own.memory.map(|(_, cause)| (*node, cause)));
        let disk_bytes = limits.iter().filter_map(|(node, own)| Some((*node, own.disk_bytes?)));
        Self { bytes: bytes.collect(), causes: causes.collect(), disk_bytes: disk_bytes.collect() }
    }

    fn into_limits(self) -> Limits {
        let of_member = |node, bytes: Option<u64>| MemberLimits {
            memory: bytes.zip(self.causes.get(node).copied()),
            disk_bytes: self.disk_bytes.get(node).copied(),
        };
        self.bytes.iter().map(|(node, bytes)| (*node, of_member(node, *bytes))).collect()
    }
}

/// The limits that each peer has acknowledged, with the time at which they were sent.
#[derive(Default)]
pub(crate) struct Announcer {
    acknowledged: BTreeMap<u64, (Limits, Instant)>,
    leader: Option<u64>,
    /// The learner about whose limit this member has last warned.
    limiting_learner: Option<u64>,
}

impl Announcer {
    /// Updates the members whose limits on the store's size count, and sends the limits to the
    /// peers that lack them.
    pub(crate) async fn announce_changes(&mut self, node: &Handle) {
        let now = Instant::now();
        let Ok(members) = node.members_local().await else { return };
        let roles = members.members.iter().map(|member| (member.node, member.standing));
        let mut roles: BTreeMap<_, _> = roles.collect();
        roles.entry(node.id()).or_insert(MemberRole::Learner);

        let members = members.without_witness();
        let me = node.id();
        let capacity = &node.system.capacity;

        // The last leader may have announced this member as offline, and so without a limit.
        if self.leader != members.leader {
            self.leader = members.leader;
            self.acknowledged.retain(|id, _| Some(*id) != members.leader);
        }

        // The leader marks offline members, so that an absent learner does not limit the store.
        let is_leader = members.leader == Some(me);
        let peers = members.members.iter().filter(|member| member.node != me);
        let offline = peers.filter(|peer| is_leader && !peer.route().is_connected());
        capacity.set_members(roles, offline.map(|peer| peer.node).collect());

        let mut limits = capacity.known_limits();
        self.warn_about_learner(&members.members, &limits);

        // Only the leader announces the limits of other members.
        limits.retain(|id, _| *id == me || is_leader);
        let recipients = self.recipients(me, &members.members, &limits, now);
        let calls: Vec<_> = recipients.iter().map(|to| announce(node, *to, &limits)).collect();
        for to in join_all(calls).await.into_iter().flatten() {
            self.acknowledged.insert(to, (limits.clone(), now));
        }
    }

    /// Warns once if a learner's limit on the store's size is less than half of every voter's,
    /// because the lowest limit applies to the whole cluster.
    fn warn_about_learner(&mut self, members: &[Member], limits: &Limits) {
        let limit_and_id = |member: &Member| {
            let (bytes, _) = limits.get(&member.node)?.memory?;
            Some((bytes, member.node))
        };
        let learners = members.iter().filter(|member| member.standing == MemberRole::Learner);
        let voters = members.iter().filter(|member| member.standing != MemberRole::Learner);
        let Some((bytes, learner)) = learners.filter_map(limit_and_id).min() else { return };
        let Some((voter_bytes, _)) = voters.filter_map(limit_and_id).min() else { return };

        if bytes < voter_bytes / 2 && self.limiting_learner != Some(learner) {
            self.limiting_learner = Some(learner);
            let limit = ByteSize(bytes);
            let hint = "raise its limit, or remove it";
            tracing::warn!("learner {learner} limits the cluster's store to {limit}; {hint}");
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
        // A peer whose route is newer than its acknowledgement may have restarted, and lost the
        // limits.
        self.acknowledged.retain(|id, (acknowledged, sent_at)| {
            let age_ms = millis(now.saturating_duration_since(*sent_at));
            let is_same_link = |peer: &Member| peer.node == *id && peer.reached_for_ms >= age_ms;
            acknowledged == limits && members.iter().any(is_same_link)
        });

        // Two learners never call each other, so that they need no transport session.
        let is_learner = |member: &Member| member.standing == MemberRole::Learner;
        let is_self_learner = members.iter().any(|member| member.node == me && is_learner(member));
        let peers = members.iter().filter(|peer| peer.node != me && peer.route().is_connected());
        let peers = peers.filter(|peer| !(is_self_learner && is_learner(peer)));
        peers.map(|peer| peer.node).filter(|id| !self.acknowledged.contains_key(id)).collect()
    }
}

/// Sends `limits` to the member `to`, and returns that member's id if it has responded.
async fn announce(node: &Handle, to: u64, limits: &Limits) -> Option<u64> {
    let request = Request::StoreLimits(Announcement::new(limits));
    let response = node.call_member(to, request, CALL_TIMEOUT).await.ok()?;

    // A member without a limit never announces that, so infer it from the missing entry.
    let reported = response.map(Announcement::into_limits).unwrap_or_default();
    let current = if reported.contains_key(&to) {
        Limits::new()
    } else {
        [(to, MemberLimits::default())].into()
    };

    // The reported limits only fill gaps, because a later announcement may have overtaken them.
    node.system.capacity.learn_limits(current, reported);
    Some(to)
}

impl Handle {
    /// Records the announced limits, and returns all known limits. A member without a limit of its
    /// own enforces none.
    pub(crate) fn on_announcement(&self, announcement: Announcement) -> Announcement {
        let capacity = &self.system.capacity;
        let mut limits = announcement.into_limits();
        if capacity.has_limit() {
            // A peer's copy of this member's own limit may be outdated.
            limits.remove(&self.id());
            capacity.learn_limits(limits, Limits::new());
        }
        Announcement::new(&capacity.known_limits())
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
    fn announcement_keeps_its_encoding() {
        let decode = |bytes| postcard::from_bytes::<Announcement>(bytes).unwrap().into_limits();
        let limits = |memory, disk_bytes| Limits::from([(1, MemberLimits { memory, disk_bytes })]);
        let both = limits(Some((9, LimitCause::MemoryPressure)), Some(7));
        let encoded = postcard::to_stdvec(&Announcement::new(&both)).unwrap();
        assert_eq!(encoded, [1, 1, 1, 9, 1, 1, 1, 1, 1, 7]);
        assert_eq!(decode(&encoded), both);
    }

    #[test]
    fn only_changes_are_announced() {
        let (mut members, limits, start) =
            (members(), Limits::from([(1, MemberLimits::default())]), Instant::now());
        let mut announcer = Announcer::default();
        assert_eq!(announcer.recipients(3, &members, &limits, start), [1, 2], "from a learner");
        assert_eq!(announcer.recipients(1, &members, &limits, start), [2, 3, 4]);
        announcer.acknowledged = (2..=4).map(|id| (id, (limits.clone(), start))).collect();
        let later = start + Duration::from_secs(30);
        assert!(announcer.recipients(1, &members, &limits, later).is_empty());
        members[2].reached_for_ms = 100;
        assert_eq!(announcer.recipients(1, &members, &limits, later), [3], "it has reconnected");
        members[3].reached = "not connected".into();
        assert_eq!(announcer.recipients(1, &members, &Limits::new(), later), [2, 3]);
    }
}
