//! What a member knows about its peers beyond the Raft protocol: the driver's measurements of each
//! link ([`PeerLink`]), and each peer's timeouts, priority and health ([`Announcement`]).
//!
//! Both inputs are optional, and safety depends on neither. A wrong or outdated value can only cost
//! time.

use crate::protocol::raft::Raft;
use crate::vocabulary::NodeId;
use alloc::collections::BTreeMap;

/// The rate that is assumed for a link until its rate is known: 128 kbit/s. The transmission time
/// of entries assumes at least half of this rate, even if the measured rate is lower.
pub(super) const ASSUMED_BYTES_PER_SECOND: u64 = 16_000;
/// The sync time of a disk that stores nothing, or of a quorum that does not exist.
pub(super) const NEVER: u64 = u64::MAX;
/// Entries in transit postpone the witness's activation and a handover by their transmission time,
/// and at most this margin. Without a bound, other traffic on the link could hide a stalled disk.
pub(super) const TRANSIT_MARGIN_MILLIS: u64 = 10_000;

/// The driver's measurements of the path to a connected peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct PeerLink {
    /// A high percentile of the recent round-trip times, in milliseconds.
    pub round_trip_millis: u64,
    /// The time since any bytes arrived from the peer, in milliseconds.
    pub silence_millis: u64,
    /// The delivery rate towards the peer, if known.
    pub bytes_per_second: Option<u64>,
    /// The number of bytes in flight that keeps the path busy.
    pub window_bytes: u64,
    /// Whether the path has a relay, whose queue would overflow beyond `window_bytes`.
    pub is_relayed: bool,
    /// Whether data for the peer is queued or in transit. Heartbeats may overtake that data.
    pub is_sending: bool,
    /// Whether a message from the peer has partly arrived.
    pub is_receiving: bool,
    /// Whether more data was recently queued for the peer than the path carries.
    pub is_congested: bool,
}

/// The timeouts, priority and health that a member tells its peers. The driver delivers
/// announcements outside the Raft protocol, from [`Raft::announcement`] to
/// [`Input::Announcement`](crate::Input::Announcement).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Announcement {
    /// The configured election timeout, in milliseconds.
    pub base_timeout_millis: u64,
    /// The effective election timeout, in milliseconds.
    pub effective_timeout_millis: u64,
    /// The longest heartbeat interval that suits the effective timeout, in milliseconds.
    pub heartbeat_millis: u64,
    /// The member's [idle interval](crate::Input::SetIdleHeartbeat) in milliseconds, unless it is
    /// never quiet.
    pub idle_heartbeat_millis: Option<u64>,
    /// The member's [priority](crate::Input::SetPriority).
    pub priority: u8,
    /// Whether the member is healthy and connected to a quorum.
    pub can_lead: bool,
    /// The target of a recent manual leadership transfer by this member.
    pub chosen_leader: Option<NodeId>,
    /// Whether a quorum can rely on the member to store entries. A driver may clear `can_lead`
    /// alone, for a problem that only matters in a leader.
    pub can_follow: bool,
    /// The time that the member's next sync is expected to take, in milliseconds, or `u64::MAX` if
    /// it stores nothing. Older versions announce none.
    pub sync_millis: Option<u64>,
    /// The same for the slowest disk of the member's fastest quorum. That quorum consists of the
    /// member and connected voters, without the leader that it follows.
    pub quorum_sync_millis: Option<u64>,
}

/// The latest measurements and announcements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Peers {
    links: BTreeMap<NodeId, PeerLink>,
    announcements: BTreeMap<NodeId, Announcement>,
}

impl Peers {
    pub(crate) const fn links(&self) -> &BTreeMap<NodeId, PeerLink> {
        &self.links
    }

    /// Whether the driver has measured any link.
    pub(crate) fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    pub(super) fn link(&self, peer: NodeId) -> Option<&PeerLink> {
        self.links.get(&peer)
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.links.contains_key(&peer)
    }

    pub(super) fn announcement(&self, peer: NodeId) -> Option<&Announcement> {
        self.announcements.get(&peer)
    }

    pub(super) fn announcements(&self) -> impl Iterator<Item = &Announcement> {
        self.announcements.values()
    }
}

impl Raft {
    /// Replaces the measurements of all links.
    pub(crate) fn on_links(&mut self, links: BTreeMap<NodeId, PeerLink>) {
        // The end of a congestion enlarges the follower's window.
        if self.core.peers.links.values().any(|link| link.is_congested) {
            self.mark_dirty();
        }
        self.core.peers.links = links;
    }

    /// Records or forgets a peer's announcement.
    pub(crate) fn on_announcement(&mut self, peer: NodeId, announcement: Option<Announcement>) {
        match announcement {
            Some(announcement) => self.core.peers.announcements.insert(peer, announcement),
            None => self.core.peers.announcements.remove(&peer),
        };
    }

    /// Returns a peer's latest announcement.
    #[must_use]
    pub fn announcement_of(&self, peer: NodeId) -> Option<Announcement> {
        self.core.peers.announcement(peer).copied()
    }

    /// Returns this member's current announcement. The driver sends it to the leader and, if this
    /// member is a voter, to the other voters. During an election, all peers need to know of a
    /// voter's slow disk.
    #[must_use]
    pub fn announcement(&self) -> Announcement {
        let core = &self.core;
        let millis = |ticks| core.config.millis(ticks);
        let me = core.config.me.node;
        let followed = self.leader().map(|leader| leader.node).filter(|leader| *leader != me);

        Announcement {
            base_timeout_millis: millis(core.config.election_ticks),
            effective_timeout_millis: millis(core.timeouts.effective_ticks()),
            heartbeat_millis: millis(self.requested_heartbeat_ticks()),
            idle_heartbeat_millis: core.idle_ticks().map(millis),
            priority: core.preference.priority(),
            can_lead: core.can_lead(),
            chosen_leader: core.preference.chosen_leader(),
            can_follow: core.can_store(me),
            sync_millis: Some(core.expected_sync_millis()),
            quorum_sync_millis: Some(core.offered_sync_millis(followed)),
        }
    }
}
