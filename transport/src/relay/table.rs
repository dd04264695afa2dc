//! Link-state routing. A [`RoutingTable`] stores the members' records, decides which records to
//! send to which neighbours, and finds the next hop to each member.
//!
//! Of two records from one member, all tables keep the one with the higher rank (sequence number,
//! then tie-breakers), so the tables converge regardless of the order of arrival. The next periodic
//! refresh replaces a lost record.
//!
//! While a member supports only the short [`Lifetime`], all members refresh their records every
//! second. Otherwise records are *long-lived*: after each change, the refreshes become less
//! frequent, and a record expires early only if its publisher is disconnected.
//!
//! The caller passes in the time, and calls `link_up` and `link_down` when a direct link changes,
//! `receive` for each received record, and `tick` at the table's `deadline`. After each call, the
//! caller sends the records that `drain` returns.
//!
//! With `m` members, a table holds at most `m` records of up to 255 neighbours each. After a
//! change, the next route lookup costs one O(m²) search, plus one search for each neighbour whose
//! frames are relayed. A refresh without a change costs no search. A record crosses each link at
//! most once in each direction, and is not forwarded at all in a full mesh. The records of one
//! member are forwarded at most every 20 ms.

use crate::config::Relaying;
use crate::peer::ProcessId;
use crate::relay::record::{Age, Lifetime, LinkStateRecord, NEIGHBOURS_MAX, RecordError};
use crate::status::Neighbours;
use bytes::{Bytes, BytesMut};
use holm_raft_core::probe::{self, Periodic, Probe};
use holm_raft_core::{MemberId, NodeId, bug};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The interval at which a member republishes its record after a change of any member's links.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// With long-lived records, each refresh multiplies the interval by this factor.
const REFRESH_BACKOFF: u32 = 8;
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The minimum interval between two records of one member, so that a flapping link cannot flood the
/// cluster.
pub(crate) const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The age at which a record expires. The age includes the time spent at each forwarding member, so
/// no record circulates forever.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(5);
/// The age at which a long-lived record expires, unless its publisher has been disconnected for
/// `AGE_MAX`.
const LONG_LIVED_AGE_MAX: Duration = Duration::from_secs(900);

/// One member's view of all links in the cluster, built from link-state records.
#[derive(Debug)]
pub(crate) struct RoutingTable {
    me: MemberId,
    start_id: u64,
    relaying: Relaying,
    /// The other members of the cluster. Records from any other node are rejected.
    peers: BTreeSet<NodeId>,
    /// The members to which this member has a direct link.
    links: BTreeSet<NodeId>,
    /// The neighbours to which another link has ended, or all of them if this member has lost one.
    doubtful_links: BTreeSet<NodeId>,
    /// The number of times that any member's links have changed.
    changes: u64,
    /// The sequence number of this member's latest record.
    sequence: u64,
    published_at: Option<Duration>,
    /// Whether this member must publish a new record.
    is_unpublished: bool,
    /// The current interval between refreshes of a long-lived record.
    refresh_interval: Duration,
    records: BTreeMap<NodeId, StoredRecord>,
    /// The long-lived records of at most `NEIGHBOURS_MAX` nodes that are not peers. Such a node may
    /// become a peer long before its next refresh.
    non_members: BTreeMap<NodeId, StoredRecord>,
    /// Whether links have changed since `disconnected_at` of the records was updated.
    is_connectivity_stale: bool,
    /// The forwarding state of each member's record.
    forwarding: BTreeMap<NodeId, ForwardState>,
    outbox: Vec<OutgoingRecord>,
    /// A cache of the routes computed since the last change, keyed by the member that the routes
    /// avoid.
    routes: BTreeMap<Option<NodeId>, BTreeMap<NodeId, Route>>,
}

/// A record of another member.
#[derive(Debug)]
struct StoredRecord {
    record: LinkStateRecord,
    received_at: Duration,
    /// The time at which the record reaches its maximum age.
    expires_at: Duration,
    /// The time since which no links lead to the publisher.
    disconnected_at: Option<Duration>,
    /// Whether the record has replaced a record of another process. The record may then date from
    /// before a restart, and must reach the publisher, which outranks it.
    has_replaced_process: bool,
}

/// The time at which one member's record was last forwarded, and any newer record that is being
/// held back.
#[derive(Clone, Copy, Debug)]
struct ForwardState {
    forwarded_at: Duration,
    /// Set if a newer record arrived within `PUBLISH_INTERVAL_MIN` of `forwarded_at`: the neighbour
    /// that sent the record. Forwarding is delayed until the interval has passed. Only a
    /// misbehaving member publishes that fast.
    pending_from: Option<NodeId>,
}

/// An encoded record to be sent to one neighbour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutgoingRecord {
    pub(crate) to: NodeId,
    pub(crate) bytes: Bytes,
}

/// The effect of a received record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Update {
    /// The links have changed, or the record still has to be forwarded.
    Changed,
    /// The routes are unaffected.
    Unchanged,
    /// The record's publisher is not a member of the cluster.
    NonMember,
}

impl RoutingTable {
    pub(crate) fn new(me: MemberId, start_id: u64, relaying: Relaying) -> Self {
        Self {
            me,
            start_id,
            relaying,
            peers: BTreeSet::new(),
            links: BTreeSet::new(),
            doubtful_links: BTreeSet::new(),
            changes: 0,
            sequence: 0,
            published_at: None,
            is_unpublished: true,
            refresh_interval: REFRESH_INTERVAL,
            records: BTreeMap::new(),
            non_members: BTreeMap::new(),
            is_connectivity_stale: false,
            forwarding: BTreeMap::new(),
            outbox: Vec::new(),
            routes: BTreeMap::new(),
        }
    }

    /// Sets the other members of the cluster. Records from any other node are no longer used.
    pub(crate) fn set_peers(&mut self, peers: BTreeSet<NodeId>) {
        let removed: Vec<_> =
            self.records.extract_if(.., |node, _| !peers.contains(node)).collect();
        for (_, stored) in removed {
            self.set_aside(stored);
        }

        self.forwarding.retain(|node, _| peers.contains(node));
        self.peers = peers;
        self.invalidate_routes();
    }

    /// Keeps the newest link-state record of a node that is not a peer, because the node may become
    /// one minutes before it refreshes a long-lived record. A short-lived record is refreshed every
    /// second, and is not worth keeping.
    fn set_aside(&mut self, stored: StoredRecord) {
        let is_wanted = match self.non_members.get(&stored.record.node) {
            Some(other) => other.record.rank() < stored.record.rank(),
            None => self.non_members.len() < NEIGHBOURS_MAX,
        };
        if is_wanted && Lifetime::supported_by([stored.record.start_id]) == Lifetime::Long {
            self.non_members.insert(stored.record.node, stored);
        }
    }

    /// Adds the expiry time to a link-state record that arrives at `now`. The record is long-lived
    /// only if both this member and the publisher support that, which their start ids announce.
    fn to_stored(&self, record: LinkStateRecord, now: Duration) -> StoredRecord {
        let lifetime = Lifetime::supported_by([self.start_id, record.start_id]);
        let age_max = if lifetime == Lifetime::Long { LONG_LIVED_AGE_MAX } else { AGE_MAX };
        let expires_at = now + age_max.saturating_sub(record.age.duration());

        StoredRecord {
            record,
            received_at: now,
            expires_at,
            disconnected_at: None,
            has_replaced_process: false,
        }
    }

    /// Returns whether `node` is one of the other members.
    pub(crate) fn is_peer(&self, node: NodeId) -> bool {
        self.peers.contains(&node)
    }

    /// Records a new direct link to `node`, and queues all stored link-state records for the new
    /// neighbour.
    pub(crate) fn link_up(&mut self, node: NodeId, now: Duration) {
        self.links.insert(node);
        self.on_links_changed(now);

        let records: Vec<_> = self.records.values().map(|stored| stored.encode(now)).collect();
        self.outbox.extend(records.into_iter().map(|bytes| OutgoingRecord { to: node, bytes }));

        if self.is_unpublished && self.sequence > 0 {
            // The rate limit has delayed this member's new link-state record, but the new neighbour
            // needs one now. Send the current links under the last published sequence number.
            let bytes = encode_record(&self.own_record());
            self.outbox.push(OutgoingRecord { to: node, bytes });
        }
    }

    /// Records that the direct link to `node` is down.
    pub(crate) fn link_down(&mut self, node: NodeId, now: Duration) {
        if self.links.remove(&node) {
            self.doubtful_links.extend(&self.links);
            self.on_links_changed(now);
        }
    }

    /// Processes an encoded record from the neighbour `from`. A record that is newer than the
    /// stored one is stored and forwarded. If the stored record is newer, it is sent back to
    /// `from`.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Duration,
    ) -> Result<Update, RecordError> {
        let record = LinkStateRecord::decode(bytes)?;

        // This member's own record has come back, possibly from before a restart.
        if record.node == self.me.node {
            self.handle_own_record(&record, now);
            return Ok(Update::Unchanged);
        }

        let new = self.to_stored(record, now);
        if !self.peers.contains(&new.record.node) {
            self.set_aside(new);
            return Ok(Update::NonMember);
        }
        if new.expires_at <= now {
            return Ok(Update::Unchanged);
        }

        let stored = self.records.get(&new.record.node);
        match stored.map(|stored| stored.record.rank().cmp(&new.record.rank())) {
            Some(std::cmp::Ordering::Equal) => Ok(Update::Unchanged),
            Some(std::cmp::Ordering::Greater) => {
                let bytes = stored.map(|stored| stored.encode(now)).unwrap_or_default();
                self.outbox.push(OutgoingRecord { to: from, bytes });
                Ok(Update::Unchanged)
            }
            Some(std::cmp::Ordering::Less) | None => Ok(self.store(from, new, now)),
        }
    }

    /// Stores a link-state record that is newer than its publisher's stored one, and forwards the
    /// record, either now or once `PUBLISH_INTERVAL_MIN` has passed. Returns `Changed` if the
    /// record's content has changed, or if its forwarding was delayed and needs an earlier `tick`.
    /// `from` is the neighbour that sent the record.
    fn store(&mut self, from: NodeId, mut stored: StoredRecord, now: Duration) -> Update {
        let node = stored.record.node;
        let content = |stored: &StoredRecord| {
            let LinkStateRecord { incarnation, start_id, relaying, neighbours, .. } =
                &stored.record;
            (*incarnation, *start_id, *relaying, neighbours.clone())
        };
        let previous = self.records.get(&node);
        let is_unchanged = previous.map(content) == Some(content(&stored));
        stored.has_replaced_process =
            previous.is_some_and(|previous| previous.record.start_id != stored.record.start_id);

        if let Some(previous) = previous {
            let lost = previous.record.neighbours.difference(&stored.record.neighbours);
            self.doubtful_links.extend(lost.filter(|lost| self.links.contains(lost)));
        }

        self.records.insert(node, stored);
        self.is_connectivity_stale = true;
        if !is_unchanged {
            self.on_topology_changed();
        }

        // If the publisher's previous record was forwarded too recently, `tick` forwards this one.
        if let Some(forwarding) = self.forwarding.get_mut(&node)
            && now < forwarding.forwarded_at + PUBLISH_INTERVAL_MIN
        {
            forwarding.pending_from = Some(from);
            return Update::Changed;
        }

        self.forward(node, from, now);
        if is_unchanged { Update::Unchanged } else { Update::Changed }
    }

    /// Forwards the record of `node` to this member's neighbours, except for those that already
    /// have it: the sender `from`, the publisher, and the publisher's direct neighbours.
    fn forward(&mut self, node: NodeId, from: NodeId, now: Duration) {
        self.forwarding.insert(node, ForwardState { forwarded_at: now, pending_from: None });
        let Some(stored) = self.records.get(&node) else { return };

        // A record that replaced one of another run may predate the publisher's restart. It must
        // then reach the publisher, which supersedes it with a higher sequence number.
        let has_record = |to: &NodeId| {
            !stored.has_replaced_process && (*to == node || stored.record.neighbours.contains(to))
        };
        for to in self.links.iter().copied().filter(|to| *to != from && !has_record(to)) {
            self.outbox.push(OutgoingRecord { to, bytes: stored.encode(now) });
        }
    }

    /// Handles a received link-state record that names this member as its publisher. If that record
    /// ranks as newer than this member's current one, it must date from before this member's
    /// restart, when sequence numbers were reset. This member then republishes with a higher
    /// sequence number, so that peers replace the stale record.
    fn handle_own_record(&mut self, record: &LinkStateRecord, now: Duration) {
        // A sequence number of 0 means that this run has published no record yet.
        if self.sequence == 0 || record.rank() > self.own_record().rank() {
            self.sequence = self.sequence.max(record.sequence);
            self.is_unpublished = true;
            self.publish_if_due(now);
        }
    }

    /// Expires old records, forwards records that were held back, and republishes this member's
    /// record if that is due.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.non_members.retain(|_, stored| stored.expires_at > now);
        self.adopt_records_of_new_peers(now);
        self.expire_records(now);
        self.forward_delayed_records(now);

        // Refreshes repair lost records, and back off for as long as no link changes.
        let interval = self.refresh_interval();
        if self.published_at.is_none_or(|published| now >= published + interval) {
            self.is_unpublished = true;
            self.refresh_interval = (interval * REFRESH_BACKOFF).min(REFRESH_INTERVAL_MAX);
        }
        self.publish_if_due(now);
    }

    /// Starts to use the link-state records that arrived before their publishers became peers.
    fn adopt_records_of_new_peers(&mut self, now: Duration) {
        let added = self.non_members.extract_if(.., |node, _| self.peers.contains(node));
        for (node, stored) in added.collect::<Vec<_>>() {
            if !self.records.contains_key(&node) {
                // Naming this member as the sender excludes no neighbour from the forwarding.
                self.store(self.me.node, StoredRecord { disconnected_at: None, ..stored }, now);
            }
        }
    }

    /// Removes the link-state records that are too old, or whose publishers have been disconnected
    /// for too long.
    fn expire_records(&mut self, now: Duration) {
        if std::mem::take(&mut self.is_connectivity_stale) {
            self.mark_disconnected(now);
        }

        let count_before = self.records.len();
        self.records.retain(|_, stored| stored.expiry() > now);
        if self.records.len() < count_before {
            self.invalidate_routes();
        }
    }

    /// Forwards the link-state records that the rate limit has held back and now allows.
    fn forward_delayed_records(&mut self, now: Duration) {
        let mut due = Vec::new();
        for (node, forwarding) in &self.forwarding {
            if let Some(from) = forwarding.pending_from
                && now >= forwarding.forwarded_at + PUBLISH_INTERVAL_MIN
            {
                due.push((*node, from));
            }
        }

        for (node, from) in due {
            self.forward(node, from, now);
        }
    }

    /// Returns the time from this member's latest link-state record to its refresh. The interval
    /// backs off only if all start ids announce support for long-lived records, because earlier
    /// releases expire every record after `AGE_MAX`.
    fn refresh_interval(&self) -> Duration {
        bug!(RefreshesWithoutBackoff => return REFRESH_INTERVAL);
        let start_ids = self.records.values().map(|stored| stored.record.start_id);
        let lifetime = Lifetime::supported_by(start_ids.chain([self.start_id]));

        // A neighbour whose record is missing may support only short-lived records.
        let are_long_lived = lifetime == Lifetime::Long
            && self.links.iter().all(|node| self.records.contains_key(node));
        if are_long_lived { self.refresh_interval } else { REFRESH_INTERVAL }
    }

    /// Notes in each link-state record since when no chain of links has led to its publisher, so
    /// that the record expires early. Members that do not relay count too: they forward records.
    fn mark_disconnected(&mut self, now: Duration) {
        let neighbours = |node| self.records.get(&node).map(|stored| &stored.record.neighbours);

        // Search outwards from this member, along the links that both of their ends list.
        let mut connected = self.links.clone();
        let mut queue = Vec::from_iter(self.links.clone());
        while let Some(node) = queue.pop() {
            for other in neighbours(node).into_iter().flatten().copied() {
                let is_mutual = || neighbours(other).is_some_and(|links| links.contains(&node));
                if !connected.contains(&other) && is_mutual() {
                    connected.insert(other);
                    queue.push(other);
                }
            }
        }

        for (node, stored) in &mut self.records {
            let since = stored.disconnected_at.unwrap_or(now);
            stored.disconnected_at = (!connected.contains(node)).then_some(since);
        }
    }

    /// Returns the time at which `tick` must be called next.
    pub(crate) fn deadline(&self) -> Duration {
        // The deadline is the earliest of three events: publishing this member's link-state record,
        // the expiry of a stored record, and a delayed forwarding.
        let wait = if self.is_unpublished { PUBLISH_INTERVAL_MIN } else { self.refresh_interval() };
        let publish_at = self.published_at.map_or(Duration::ZERO, |published| published + wait);

        let expiries = self.records.values().map(StoredRecord::expiry);
        let waiting =
            self.forwarding.values().filter(|forwarding| forwarding.pending_from.is_some());
        let forward_times =
            waiting.map(|forwarding| forwarding.forwarded_at + PUBLISH_INTERVAL_MIN);

        expiries.chain(forward_times).fold(publish_at, Duration::min)
    }

    /// Removes and returns the records that are waiting to be sent.
    pub(crate) fn drain(&mut self) -> Vec<OutgoingRecord> {
        std::mem::take(&mut self.outbox)
    }

    /// Removes and returns the neighbours whose links may have failed unnoticed.
    pub(crate) fn take_doubtful_links(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.doubtful_links)
    }

    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the next hop on the shortest route to `node` that does not pass through `avoided`,
    /// together with the current process of `node` if its record is known.
    pub(crate) fn next_hop(
        &mut self,
        node: NodeId,
        avoided: Option<NodeId>,
    ) -> Option<(NodeId, Option<ProcessId>)> {
        let next_hop = self.routes(avoided).get(&node)?.next_hop;
        Some((next_hop, self.process_of(node)))
    }

    /// Returns the relays on the shortest route to `node`, from the last to the first.
    pub(crate) fn relays_to(&mut self, node: NodeId) -> Vec<NodeId> {
        let routes = self.routes(None);
        let last_relay = |node: &NodeId| routes.get(node)?.last_relay;
        std::iter::successors(last_relay(&node), last_relay).collect()
    }

    /// Returns the shortest routes that do not pass through `avoided`.
    fn routes(&mut self, avoided: Option<NodeId>) -> &BTreeMap<NodeId, Route> {
        let Self { me, links, records, routes, .. } = self;
        routes.entry(avoided).or_insert_with(|| {
            let record = |node| records.get(&node).map(|stored| &stored.record);
            shortest_routes(me.node, links.iter().copied(), record, avoided)
        })
    }

    /// Returns the current process of `node`, according to its record.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<ProcessId> {
        let stored = self.records.get(&node)?;
        Some(ProcessId::new(stored.record.member(), stored.record.start_id))
    }

    /// Returns the direct links of every member, including this one, ordered by node id.
    pub(crate) fn link_matrix(&self, now: Duration) -> Vec<Neighbours> {
        let own = Neighbours { node: self.me.node, links: self.links.clone(), age: None };
        let others = self.records.values().map(|stored| Neighbours {
            node: stored.record.node,
            links: stored.record.neighbours.clone(),
            age: Some(stored.age(now)),
        });

        let mut rows: Vec<_> = others.chain([own]).collect();
        rows.sort_by_key(|row| row.node);
        rows
    }

    fn invalidate_routes(&mut self) {
        self.routes.clear();
        self.is_connectivity_stale = true;
    }

    /// Handles a change of any member's links. Records may have been lost or purged during the
    /// change, so the refreshes become frequent again.
    fn on_topology_changed(&mut self) {
        self.invalidate_routes();
        self.changes += 1;
        self.refresh_interval = REFRESH_INTERVAL;
    }

    /// Publishes a new record after a change of this member's links, if the rate limit allows.
    fn on_links_changed(&mut self, now: Duration) {
        self.on_topology_changed();
        self.is_unpublished = true;
        self.publish_if_due(now);
    }

    /// Queues a new record of this member for all neighbours, if one is needed and
    /// `PUBLISH_INTERVAL_MIN` has passed since the last.
    fn publish_if_due(&mut self, now: Duration) {
        let is_too_early =
            self.published_at.is_some_and(|published| now < published + PUBLISH_INTERVAL_MIN);
        if !self.is_unpublished || is_too_early {
            return;
        }

        probe::emit(|| Probe::Periodic(Periodic::LinkStateRecord));
        self.is_unpublished = false;
        self.published_at = Some(now);
        // Only a forged record can raise the sequence number to its maximum. Numbering then
        // restarts at 1, and peers ignore the new records until the forged one expires.
        self.sequence = self.sequence.checked_add(1).unwrap_or(1);

        let bytes = encode_record(&self.own_record());
        let outgoing = self.links.iter().map(|to| OutgoingRecord { to: *to, bytes: bytes.clone() });
        self.outbox.extend(outgoing);
    }

    /// Returns this member's current record.
    fn own_record(&self) -> LinkStateRecord {
        LinkStateRecord {
            node: self.me.node,
            incarnation: self.me.incarnation,
            start_id: self.start_id,
            sequence: self.sequence,
            relaying: self.relaying,
            neighbours: self.links.iter().copied().take(NEIGHBOURS_MAX).collect(),
            age: Age::default(),
        }
    }
}

impl StoredRecord {
    fn age(&self, now: Duration) -> Duration {
        self.record.age.duration() + now.saturating_sub(self.received_at)
    }

    /// Returns the time at which the record is removed.
    fn expiry(&self) -> Duration {
        self.disconnected_at.map_or(self.expires_at, |since| self.expires_at.min(since + AGE_MAX))
    }

    /// Encodes the record with its current age.
    fn encode(&self, now: Duration) -> Bytes {
        let age = Age::from_duration(self.age(now));
        encode_record(&LinkStateRecord { age, ..self.record.clone() })
    }
}

fn encode_record(record: &LinkStateRecord) -> Bytes {
    let mut out = BytesMut::new();
    record.encode(&mut out);
    out.freeze()
}

/// A route to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The neighbour that is the next hop.
    pub(crate) next_hop: NodeId,
    /// The number of links on the way: 1 for a neighbour.
    pub(crate) hops: usize,
    /// The member before the destination, or `None` for a neighbour.
    last_relay: Option<NodeId>,
}

/// Returns the shortest route from `me` to every reachable member, never passing through `avoided`.
/// `links` are the live direct links of `me` in ascending order, and `record` looks up a member's
/// link-state record. Each pair of members is visited at most once.
///
/// A link counts only if the records of both ends list it: one end may not have noticed yet that
/// the link is down, or may still list a link from before the other end's restart. Only members
/// with relaying enabled can be intermediate hops. A direct link from `me` to the destination is
/// always used, regardless of the records.
///
/// Among equally short routes, the one with the lowest next hop wins. Latency is ignored, so that
/// routes change only when links go up or down.
pub(crate) fn shortest_routes<'a>(
    me: NodeId,
    links: impl Iterator<Item = NodeId> + Clone,
    record: impl Fn(NodeId) -> Option<&'a LinkStateRecord>,
    avoided: Option<NodeId>,
) -> BTreeMap<NodeId, Route> {
    let lists_link =
        |node, other| record(node).is_some_and(|link_state| link_state.neighbours.contains(&other));

    let direct = links.filter(|link| Some(*link) != avoided);
    let direct = direct.map(|next_hop| (next_hop, Route { next_hop, hops: 1, last_relay: None }));
    let bidirectional = direct.clone().filter(|(link, _)| lists_link(*link, me));

    // At each distance, the queue is ordered by next hop, so the first route to reach a member has
    // the lowest next hop.
    let mut queue: VecDeque<(NodeId, Route)> = bidirectional.collect();
    let mut routes: BTreeMap<NodeId, Route> = queue.iter().copied().collect();

    while let Some((node, Route { next_hop, hops, .. })) = queue.pop_front() {
        let Some(link_state) =
            record(node).filter(|link_state| link_state.relaying == Relaying::On)
        else {
            continue;
        };

        for neighbour in link_state.neighbours.iter().copied() {
            let should_skip =
                neighbour == me || Some(neighbour) == avoided || routes.contains_key(&neighbour);
            if !should_skip && lists_link(neighbour, node) {
                let route = Route { next_hop, hops: hops + 1, last_relay: Some(node) };
                routes.insert(neighbour, route);
                queue.push_back((neighbour, route));
            }
        }
    }

    // A direct link overrides the search, even if the neighbour's record does not list it yet.
    routes.extend(direct);
    routes
}
