//! One member's view of all links: a [`Table`] holds the members' records, decides which ones to
//! send to whom, and finds the next hop to each member.

use super::paths::{Route, shortest};
use super::record::{Age, NEIGHBOURS_MAX, Record, Unreadable};
use crate::config::Relaying;
use crate::status::Neighbours;
use bytes::{Bytes, BytesMut};
use holm_raft_core::{MemberId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often a member publishes its record if nothing has changed.
pub(crate) const REFRESH: Duration = Duration::from_secs(1);
/// The shortest time between two records: a link that flaps must not flood the others.
pub(crate) const SPACING: Duration = Duration::from_millis(20);
/// A record of this age is ignored. Its age includes the time at each member on the way, so no
/// record circulates forever.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(5);

/// One member's view of all links.
#[derive(Debug)]
pub(crate) struct Table {
    me: MemberId,
    start: u64,
    relaying: Relaying,
    /// The other members; records of anybody else are refused.
    known: BTreeSet<NodeId>,
    /// The members to which this one has a direct link.
    links: BTreeSet<NodeId>,
    /// The number of this member's latest record.
    number: u64,
    published_at: Option<Duration>,
    /// Whether a new record of this member is due.
    is_unpublished: bool,
    records: BTreeMap<NodeId, StoredRecord>,
    /// When each member's record was last forwarded.
    passed: BTreeMap<NodeId, Passed>,
    out: Vec<Flood>,
    /// The routes computed since the last change, by avoided member.
    routes: BTreeMap<Option<NodeId>, BTreeMap<NodeId, Route>>,
}

/// A record of another member.
#[derive(Debug)]
struct StoredRecord {
    record: Record,
    /// When it was published, by this member's clock; `None` if that was before this member
    /// started.
    made_at: Option<Duration>,
    /// When it expires.
    ends_at: Duration,
}

/// When a member's record was last forwarded.
#[derive(Clone, Copy, Debug)]
struct Passed {
    at: Duration,
    /// The neighbour that sent a newer one, which waits for `SPACING`. Only a misbehaving member
    /// publishes faster than that.
    waits: Option<NodeId>,
}

/// A record to be sent to one neighbour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flood {
    pub(crate) to: NodeId,
    pub(crate) bytes: Bytes,
}

/// The effect of a received record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Update {
    /// Links have changed, or the record has yet to be forwarded.
    Changed,
    /// Nothing new.
    Same,
    /// It names a non-member.
    Stranger,
}

impl Table {
    pub(crate) fn new(me: MemberId, start: u64, relaying: Relaying) -> Self {
        Self {
            me,
            start,
            relaying,
            known: BTreeSet::new(),
            links: BTreeSet::new(),
            number: 0,
            published_at: None,
            is_unpublished: true,
            records: BTreeMap::new(),
            passed: BTreeMap::new(),
            out: Vec::new(),
            routes: BTreeMap::new(),
        }
    }

    /// Sets the other members. Records of anybody else are dropped, and refused from now on.
    pub(crate) fn know(&mut self, known: BTreeSet<NodeId>) {
        self.records.retain(|node, _| known.contains(node));
        self.passed.retain(|node, _| known.contains(node));
        self.known = known;
        self.routes.clear();
    }

    /// Whether this is another member.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.known.contains(&node)
    }

    /// A direct link is up: both ends send each other all their records.
    pub(crate) fn link_up(&mut self, node: NodeId, now: Duration) {
        self.links.insert(node);
        self.changed(now);
        let all: Vec<_> = self.records.values().map(|held| held.bytes(now)).collect();
        self.out.extend(all.into_iter().map(|bytes| Flood { to: node, bytes }));
        if self.is_unpublished && self.number > 0 {
            // The new record must wait for `SPACING`, so send the previous one.
            let bytes = encoded(&self.own());
            self.out.push(Flood { to: node, bytes });
        }
    }

    /// A direct link is down.
    pub(crate) fn link_down(&mut self, node: NodeId, now: Duration) {
        if self.links.remove(&node) {
            self.changed(now);
        }
    }

    /// A record has arrived from a neighbour.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Duration,
    ) -> Result<Update, Unreadable> {
        let record = Record::take(bytes)?;
        if record.node == self.me.node {
            self.own_record_returned(&record, now);
            return Ok(Update::Same);
        }
        if !self.known.contains(&record.node) {
            return Ok(Update::Stranger);
        }
        if record.age.duration() >= AGE_MAX {
            return Ok(Update::Same);
        }
        let held = self.records.get(&record.node);
        match held.map(|held| held.record.rank().cmp(&record.rank())) {
            Some(std::cmp::Ordering::Equal) => Ok(Update::Same),
            Some(std::cmp::Ordering::Greater) => {
                let bytes = held.map(|held| held.bytes(now)).unwrap_or_default();
                self.out.push(Flood { to: from, bytes });
                Ok(Update::Same)
            }
            Some(std::cmp::Ordering::Less) | None => Ok(self.take(from, record, now)),
        }
    }

    /// Stores a newer record, and forwards it, now or after `SPACING`.
    fn take(&mut self, from: NodeId, record: Record, now: Duration) -> Update {
        let node = record.node;
        let age = record.age.duration();
        let ends_at = now + AGE_MAX.saturating_sub(age);
        let held = StoredRecord { record, made_at: now.checked_sub(age), ends_at };
        let says = |held: &StoredRecord| {
            let Record { incarnation, start, relaying, neighbours, .. } = &held.record;
            (*incarnation, *start, *relaying, neighbours.clone())
        };
        let before = self.records.get(&node).map(says);
        let same = before == Some(says(&held));
        self.records.insert(node, held);
        if !same {
            self.routes.clear();
        }
        match self.passed.get_mut(&node).filter(|passed| now < passed.at + SPACING) {
            Some(passed) => {
                passed.waits = Some(from);
                Update::Changed
            }
            None => {
                self.pass_on(node, from, now);
                if same { Update::Same } else { Update::Changed }
            }
        }
    }

    /// Forwards a record to those neighbours that did not get it from `from` or from its publisher.
    fn pass_on(&mut self, node: NodeId, from: NodeId, now: Duration) {
        self.passed.insert(node, Passed { at: now, waits: None });
        let Some(held) = self.records.get(&node) else { return };
        let heard = |to: &NodeId| *to != from && *to != node;
        let published = |to: &NodeId| held.record.neighbours.contains(to);
        for to in self.links.iter().copied().filter(|to| heard(to) && !published(to)) {
            self.out.push(Flood { to, bytes: held.bytes(now) });
        }
    }

    /// A record of this member has come back. If it outranks the current one, it is from an earlier
    /// start: publish again with a higher number.
    fn own_record_returned(&mut self, record: &Record, now: Duration) {
        if self.number == 0 || record.rank() > self.own().rank() {
            self.number = self.number.max(record.number);
            self.is_unpublished = true;
            self.publish_if_due(now);
        }
    }

    /// Does the periodic work.
    pub(crate) fn tick(&mut self, now: Duration) {
        let before = self.records.len();
        self.records.retain(|_, held| held.ends_at > now);
        if self.records.len() < before {
            self.routes.clear();
        }
        let due = |(node, passed): (&NodeId, &Passed)| {
            passed.waits.filter(|_| now >= passed.at + SPACING).map(|from| (*node, from))
        };
        for (node, from) in self.passed.iter().filter_map(due).collect::<Vec<_>>() {
            self.pass_on(node, from, now);
        }
        if self.published_at.is_none_or(|published| now >= published + REFRESH) {
            self.is_unpublished = true;
        }
        self.publish_if_due(now);
    }

    /// When `tick` has something to do.
    pub(crate) fn deadline(&self) -> Duration {
        let wait = if self.is_unpublished { SPACING } else { REFRESH };
        let publish = self.published_at.map_or(Duration::ZERO, |published| published + wait);
        let ends = self.records.values().map(|held| held.ends_at);
        let waiting = self.passed.values().filter(|passed| passed.waits.is_some());
        let passes = waiting.map(|passed| passed.at + SPACING);
        ends.chain(passes).fold(publish, Duration::min)
    }

    /// Takes the records to be sent.
    pub(crate) fn drain(&mut self) -> Vec<Flood> {
        std::mem::take(&mut self.out)
    }

    /// The next hop to a member, and the member's current process. The route does not pass through
    /// `avoided`.
    pub(crate) fn next_hop(
        &mut self,
        node: NodeId,
        avoided: Option<NodeId>,
    ) -> Option<(NodeId, Option<(MemberId, u64)>)> {
        let Self { me, links, records, routes, .. } = self;
        let routes = routes.entry(avoided).or_insert_with(|| {
            let record = |node| records.get(&node).map(|held| &held.record);
            shortest(me.node, links.iter().copied(), record, avoided)
        });
        let via = routes.get(&node)?.via;
        Some((via, self.process(node)))
    }

    /// The current process of a member, according to its record.
    pub(crate) fn process(&self, node: NodeId) -> Option<(MemberId, u64)> {
        let held = self.records.get(&node)?;
        Some((held.record.member(), held.record.start))
    }

    /// Who has links to whom, this member included, ordered by id.
    pub(crate) fn matrix(&self, now: Duration) -> Vec<Neighbours> {
        let own = Neighbours { node: self.me.node, links: self.links.clone(), age: None };
        let others = self.records.values().map(|StoredRecord { record, made_at, .. }| Neighbours {
            node: record.node,
            links: record.neighbours.clone(),
            age: Some(made_at.map_or(now, |made| now.saturating_sub(made))),
        });
        let mut rows: Vec<_> = others.chain([own]).collect();
        rows.sort_by_key(|row| row.node);
        rows
    }

    fn changed(&mut self, now: Duration) {
        self.routes.clear();
        self.is_unpublished = true;
        self.publish_if_due(now);
    }

    fn publish_if_due(&mut self, now: Duration) {
        let early = self.published_at.is_some_and(|published| now < published + SPACING);
        if !self.is_unpublished || early {
            return;
        }
        (self.is_unpublished, self.published_at) = (false, Some(now));
        // Only a forged record can have the highest number. After it, numbering restarts at 1,
        // which is ignored until the forged record expires.
        self.number = self.number.checked_add(1).unwrap_or(1);
        let bytes = encoded(&self.own());
        let floods = self.links.iter().map(|to| Flood { to: *to, bytes: bytes.clone() });
        self.out.extend(floods);
    }

    /// This member's current record.
    fn own(&self) -> Record {
        Record {
            node: self.me.node,
            incarnation: self.me.incarnation,
            start: self.start,
            number: self.number,
            relaying: self.relaying,
            neighbours: self.links.iter().copied().take(NEIGHBOURS_MAX).collect(),
            age: Age::default(),
        }
    }
}

impl StoredRecord {
    /// Its bytes, with its current age.
    fn bytes(&self, now: Duration) -> Bytes {
        let left = self.ends_at.saturating_sub(now);
        encoded(&Record { age: Age::of(AGE_MAX.saturating_sub(left)), ..self.record.clone() })
    }
}

fn encoded(record: &Record) -> Bytes {
    let mut out = BytesMut::new();
    record.put(&mut out);
    out.freeze()
}
