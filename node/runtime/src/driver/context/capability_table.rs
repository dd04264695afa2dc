//! The table of the peers' capabilities.
//!
//! A member queries each peer that connects. The response also has the confirmations of the other
//! voters, so a member learns about a voter that it has never met. The voters' confirmations are
//! saved in a file, and never enter the log, which would rule out a downgrade.

use crate::cluster::capabilities::{
    AgedConfirmation, Capabilities, Capability, MemberSupport, Presence, Survey,
};
use crate::cluster::member_info::MemberInfo;
use crate::messages::identity::{Identity, MachineName, Mismatch};
use crate::messages::maintenance::encode_capabilities;
use bytes::Bytes;
use holm_raft_core::{Configuration, Incarnation, MemberId, MemberRole, NodeId, bug};
use holm_transport::Neighbours;
use std::collections::{BTreeMap, BTreeSet};

/// The pause before a query is repeated doubles up to this many milliseconds.
const QUERY_PAUSE_MS_MAX: u64 = 2_000;
/// The number of confirmations above which those of former members are removed.
const CONFIRMATIONS_MAX: usize = 2 * Configuration::MEMBERS_MAX;

/// The latest confirmation of each member, and the state of the query to each connected peer.
#[derive(Default)]
pub(crate) struct CapabilityTable {
    pub(crate) own: Capabilities,
    pub(crate) machine: MachineName,
    confirmations: BTreeMap<MemberId, Confirmation>,
    connections: BTreeMap<NodeId, Connection>,
}

/// A member's own statement of its capabilities.
struct Confirmation {
    capabilities: Capabilities,
    /// The time on this member's clock. `None` for a confirmation from a file, which is the oldest.
    at_ms: Option<i128>,
}

#[derive(Default)]
struct Connection {
    /// The peer's incarnation and capabilities, once it has responded.
    confirmed: Option<(MemberId, Capabilities)>,
    /// `None` for a witness.
    identity: Option<Identity>,
    /// The reason why the peer's state machine can't share a log with this member's.
    mismatch: Option<Mismatch>,
    /// Whether to query the peer although it has responded.
    needs_refresh: bool,
    since_ms: u64,
    next_query_ms: u64,
}

impl Connection {
    /// Whether the peer has yet to state its capabilities, or its build lacks `version`.
    fn needs_contact(&self, version: u32) -> bool {
        let lacks_version = |peer: Capabilities| peer.version < version && !peer.is_too_old();
        self.needs_refresh || self.confirmed.is_none_or(|(_, peer)| lacks_version(peer))
    }
}

impl CapabilityTable {
    /// Creates the table of a member with the capabilities `own`, and the `saved` confirmations.
    pub(crate) fn new(own: Capabilities, machine: MachineName, saved: &[AgedConfirmation]) -> Self {
        let mut table = Self { own, machine, ..Self::default() };
        // Saved entries have no age, so the time has no effect.
        table.merge(saved, 0);
        table
    }

    /// Returns the capabilities that `node` has confirmed on its current connection.
    pub(crate) fn of_peer(&self, node: NodeId) -> Option<Capabilities> {
        let (_, capabilities) = self.connections.get(&node)?.confirmed?;
        Some(capabilities)
    }

    /// Returns the capabilities that `member` has last confirmed with this state machine.
    pub(crate) fn last_confirmed(&self, member: MemberId) -> Option<Capabilities> {
        if self.mismatch(member.node).is_some() {
            return None;
        }

        let remembered = self.confirmations.get(&member).map(|known| known.capabilities);
        self.of_peer(member.node).or(remembered)
    }

    /// Returns whether every data member has confirmed `capability`. An absent voter may have been
    /// downgraded since. So may a learner, but learners may never all be online at once.
    pub(crate) fn have_all_confirmed(
        &self,
        capability: Capability,
        me: MemberId,
        configuration: &Configuration,
    ) -> bool {
        let has_confirmed = |id: MemberId| {
            let is_absent_learner = configuration.role(id) == Some(MemberRole::Learner)
                && !self.connections.contains_key(&id.node);
            let is_current = is_absent_learner || self.of_peer(id.node).is_some();
            is_current && self.last_confirmed(id).is_some_and(|build| build.includes(capability))
        };

        let ids = configuration.members().map(|(member, _)| member.id);
        let mut peers = ids.filter(|id| *id != me && !configuration.is_witness(*id));
        self.own.includes(capability) && peers.all(has_confirmed)
    }

    /// Returns all confirmations, without their ages.
    pub(crate) fn of_all(&self) -> Vec<AgedConfirmation> {
        let all = self.confirmations.iter();
        all.map(|(id, known)| ((id.node.0, id.incarnation.0), known.capabilities, None)).collect()
    }

    /// Whether `node` has confirmed, on its current connection, a release that is refused. A saved
    /// confirmation does not count, because it may precede an upgrade.
    pub(crate) fn is_too_old(&self, node: NodeId) -> bool {
        self.of_peer(node).is_some_and(Capabilities::is_too_old)
    }

    /// Whether `node` must take no part in this log, because of its release or its state machine.
    pub(crate) fn is_refused(&self, node: NodeId) -> bool {
        let Some(connection) = self.connections.get(&node) else { return false };
        connection.confirmed.is_some_and(|(_, peer)| peer.is_too_old())
            || connection.mismatch.is_some()
    }

    pub(crate) fn identity(&self, node: NodeId) -> Option<&Identity> {
        self.connections.get(&node)?.identity.as_ref()
    }

    pub(crate) fn identities(&self) -> impl Iterator<Item = (NodeId, &Identity)> {
        self.connections
            .iter()
            .filter_map(|(node, connection)| Some((*node, connection.identity.as_ref()?)))
    }

    /// Returns the identities of the peers that may share a log with this member.
    pub(crate) fn matching_identities(&self) -> impl Iterator<Item = &Identity> {
        let matching = self.connections.values().filter(|connection| connection.mismatch.is_none());
        matching.filter_map(|connection| connection.identity.as_ref())
    }

    /// Returns the reason, if any, why the state machine of `node` can't share this member's log.
    pub(crate) fn mismatch(&self, node: NodeId) -> Option<&Mismatch> {
        self.connections.get(&node)?.mismatch.as_ref()
    }

    /// Explains why `node` is refused, if it runs another state machine.
    pub(crate) fn describe_mismatch(&self, node: NodeId) -> Option<String> {
        let (other, own) = (&self.identity(node)?.machine, &self.machine);
        Some(match self.mismatch(node)? {
            Mismatch::Name => {
                format!("it runs {other}, not {own}; run the same program on all data members")
            }
            Mismatch::Types(edits) => format!("this build would misread its data: {edits}"),
        })
    }

    /// Records the state machine and initial data (`identity`) that `node` has stated in response
    /// to the query sent at `sent_ms`, unless that was on an earlier connection. Call it after
    /// [`confirm`](Self::confirm).
    ///
    /// A peer with a new database or another state machine is queried again until it has applied
    /// the cluster's log (is established), because only then is its identity final.
    pub(crate) fn set_identity(&mut self, node: NodeId, identity: Identity, sent_ms: u64) {
        if let Some(connection) = self.connections.get_mut(&node)
            && connection.since_ms <= sent_ms
        {
            connection.mismatch = self.machine.check(&identity.machine).err();
            let is_other_program = connection.mismatch.is_some();
            connection.needs_refresh =
                !identity.is_established && (identity.initial.is_some() || is_other_program);
            connection.identity = Some(identity);

            // Another program's versions say nothing about the build that will replace it.
            if is_other_program {
                self.confirmations.retain(|id, _| id.node != node);
            }
        }
    }

    pub(crate) fn on_connect(&mut self, node: NodeId, now: u64) {
        self.connections.insert(node, Connection { since_ms: now, ..Connection::default() });
    }

    pub(crate) fn on_disconnect(&mut self, node: NodeId) {
        self.connections.remove(&node);
        bug!(CapabilitiesForgotten => self.confirmations.retain(|id, _| id.node != node));
    }

    /// Returns the peers to contact now: those that have yet to state their capabilities, and
    /// those whose build lacks `version` of the application's state. Schedules the next contact
    /// with a backoff that starts at `pause_ms_min`. `now` is in milliseconds.
    pub(crate) fn take_due(&mut self, version: u32, now: u64, pause_ms_min: u64) -> Vec<NodeId> {
        let mut due = Vec::new();
        for (node, connection) in &mut self.connections {
            if !connection.needs_contact(version) || now < connection.next_query_ms {
                continue;
            }

            // A pause as long as the connection's age results in exponential backoff.
            let pause_ms = now.saturating_sub(connection.since_ms).max(pause_ms_min);
            connection.next_query_ms = now + pause_ms.min(QUERY_PAUSE_MS_MAX);
            due.push(*node);
        }
        due
    }

    /// Returns the time at which [`take_due`](Self::take_due) will next return a peer, if any.
    pub(crate) fn next_query_ms(&self, version: u32) -> Option<u64> {
        let open = self.connections.values().filter(|connection| connection.needs_contact(version));
        open.map(|connection| connection.next_query_ms).min()
    }

    /// Returns the response to a peer's query.
    pub(crate) fn response(&self, configuration: &Configuration, now: u64) -> Bytes {
        encode_capabilities(self.own, &self.of_voters(configuration, Some(now)))
    }

    /// Records the response to a query that was sent at `sent_ms`, unless that was on an earlier
    /// connection.
    pub(crate) fn confirm(&mut self, from: MemberId, capabilities: Capabilities, sent_ms: u64) {
        let Some(connection) = self.connections.get_mut(&from.node) else { return };
        if sent_ms < connection.since_ms {
            return;
        }

        connection.confirmed = Some((from, capabilities));
        connection.needs_refresh = false;
        bug!(FirstConfirmationKept => if self.confirmations.contains_key(&from) { return });
        self.confirmations.insert(from, Confirmation { capabilities, at_ms: Some(sent_ms.into()) });
    }

    /// Adds second-hand reports of the `voters`' capabilities, where they are newer than the known
    /// ones. Their ages count back from `sent_ms`, the time of this member's query, so that the
    /// time in transit never makes one look newer. A report without an age is the oldest.
    pub(crate) fn merge(&mut self, voters: &[AgedConfirmation], sent_ms: u64) {
        bug!(CapabilitiesForgotten => return);
        for &((node, incarnation), capabilities, age_ms) in voters {
            let member = MemberId::new(NodeId(node), Incarnation(incarnation));
            let at_ms = age_ms.map(|age_ms| i128::from(sent_ms) - i128::from(age_ms));
            if self.confirmations.get(&member).is_none_or(|known| known.at_ms < at_ms) {
                self.confirmations.insert(member, Confirmation { capabilities, at_ms });
            }
        }
    }

    /// Limits the table's size. Until then it keeps non-members, because the local log may lag.
    pub(crate) fn forget_former_members(&mut self, configuration: &Configuration) {
        if self.confirmations.len() > CONFIRMATIONS_MAX {
            self.confirmations.retain(|member, _| configuration.contains(*member));
        }
    }

    /// Returns the capabilities that each voter and joining member has last confirmed, with the age
    /// of that confirmation at `now`. The age is `None` if either time is unknown.
    pub(crate) fn of_voters(
        &self,
        configuration: &Configuration,
        now: Option<u64>,
    ) -> Vec<AgedConfirmation> {
        let voters = configuration.members().filter(|(_, role)| *role != MemberRole::Learner);
        let confirmation = |id: MemberId| {
            let Confirmation { capabilities, at_ms } = *self.confirmations.get(&id)?;
            let age_ms =
                now.zip(at_ms).and_then(|(now, at)| (i128::from(now) - at).try_into().ok());
            Some(((id.node.0, id.incarnation.0), capabilities, age_ms))
        };
        voters.filter_map(|(member, _)| confirmation(member.id)).collect()
    }

    /// Lists the capabilities and the reachability of all members except the witness, from which a
    /// caller decides whether a feature may be used. `links` are each member's direct connections,
    /// and `in_use` the capabilities that the cluster already requires.
    ///
    /// If a voter is absent, also queries the other voters again, because they may have seen it
    /// more recently.
    pub(crate) fn survey(
        &mut self,
        me: MemberId,
        configuration: &Configuration,
        links: &[Neighbours],
        in_use: Capabilities,
    ) -> Survey {
        let info = |node| MemberInfo::decode(&configuration.member(node)?.info).ok();
        // A connection through relays takes time to start, so the links decide who is online.
        let online = reachable(links, me.node, |node| info(node).is_some_and(|info| info.relay));

        let support = |id: MemberId| {
            let current = if id.node == me.node { Some(self.own) } else { self.of_peer(id.node) };
            let presence = match current {
                Some(_) => Presence::Confirmed,
                None if online.contains(&id.node) => Presence::Pending,
                None if self.connections.contains_key(&id.node) => Presence::Pending,
                None => Presence::Offline,
            };
            let remembered = self.confirmations.get(&id).map(|known| known.capabilities);
            let capabilities = current.or(remembered).unwrap_or_default();

            // A joining member that has never been seen can't have caught up, so it has no vote.
            let is_learner = match configuration.role(id) {
                Some(MemberRole::Joining) => remembered.is_none(),
                role => role == Some(MemberRole::Learner),
            };
            MemberSupport { node: id.node.0, is_learner, presence, capabilities }
        };

        let others = configuration.members().map(|(member, _)| member.id).filter(|id| *id != me);
        let data_members =
            [me].into_iter().chain(others).filter(|id| !configuration.is_witness(*id));
        let members: Vec<_> = data_members.map(support).collect();

        let is_absent_voter =
            |member: &MemberSupport| !member.is_learner && member.presence != Presence::Confirmed;
        if members.iter().any(is_absent_voter) {
            for voter in configuration.data_voters() {
                if let Some(connection) = self.connections.get_mut(&voter) {
                    connection.needs_refresh = true;
                }
            }
        }

        Survey { in_use, members, has_quorum: self.has_quorum(me, configuration) }
    }

    /// Whether this member and the connected peers that have responded form a quorum.
    fn has_quorum(&self, me: MemberId, configuration: &Configuration) -> bool {
        let responses = self.connections.values().filter_map(|connection| connection.confirmed);
        let peers = responses.map(|(id, _)| id);
        let roles: Vec<_> = peers.chain([me]).filter_map(|id| configuration.role(id)).collect();

        // A joint configuration needs a majority of both the old and the new voters (§6).
        [MemberRole::is_old_voter, MemberRole::is_new_voter].into_iter().all(|votes| {
            let voters = configuration.members().filter(|(_, role)| votes(*role)).count();
            roles.iter().filter(|role| votes(**role)).count() > voters / 2
        })
    }
}

/// Returns the members to which the reported `links` lead, directly or through relays.
fn reachable(
    links: &[Neighbours],
    from: NodeId,
    is_relay: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let mut reached = BTreeSet::from([from]);
    let mut pending = vec![from];

    while let Some(node) = pending.pop() {
        let neighbors = links.iter().filter(|row| row.node == node).flat_map(|row| &row.links);
        for &neighbor in neighbors {
            if reached.insert(neighbor) && is_relay(neighbor) {
                pending.push(neighbor);
            }
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_election_timeout_does_not_postpone_query() {
        let mut table = CapabilityTable::default();
        table.on_connect(NodeId(2), 0);
        assert_eq!([0, 1_999, 2_000].map(|now| table.take_due(0, now, 60_000).len()), [1, 0, 1]);
    }

    #[test]
    fn path_ignores_stale_rows_and_non_relays() {
        // Members 5 and 6 went offline together, so their rows still list each other.
        let rows = [(1, [2, 2]), (2, [1, 3]), (3, [2, 4]), (5, [2, 6]), (6, [5, 5])];
        let links = rows.map(|(node, links)| Neighbours {
            node: NodeId(node),
            age: Default::default(),
            links: links.map(NodeId).into(),
        });
        assert_eq!(reachable(&links, NodeId(1), |node| node.0 != 3), [1, 2, 3].map(NodeId).into());
    }
}
