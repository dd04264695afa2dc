//! Decides which members may connect to this member.
//!
//! Normally these are the members of the replicated configuration, authenticated by the keys in it.
//! A member that was offline for a long time may not know the newest members. If it refused them,
//! they could not bring it up to date. Members therefore send each other the newest configuration
//! that they know to be committed, which is called vouching. If a vouched configuration is newer
//! than the local log, its members may connect too; it has no effect on Raft itself. Only
//! authenticated peers can vouch, and a witness can't.
//!
//! If all members that the stale member knows have left, nobody can vouch. A newer member then
//! proves its own membership (`introductions`) with endorsements, which are authenticated
//! statements that it obtained from earlier members (`endorsing`).

mod endorsing;
mod introductions;

use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::placement::Placement;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::peers::overviews::Overviews;
use crate::messages::control::ControlMessage;
use crate::messages::endorsement::Chain;
use crate::storage::endorsements::EndorsementRecord;
use crate::storage::island::publish_island_addresses;
use crate::storage::links::configured_peers;
use endorsing::Endorsements;
use holm_raft_core::{Configuration, Index, MemberId, MemberRole, Message, NodeId, bug};
use holm_transport::{Peer, PublicKey, Reachability};
use introductions::Introductions;
use std::collections::{BTreeMap, BTreeSet};

/// The number of ticks for which a removed member may still connect, so that it learns of its
/// removal.
const REMOVED_GRACE_TICKS: u64 = 100;

/// The configurations whose members may connect.
#[derive(Debug, Default)]
pub(crate) struct PeerAccess {
    /// The newest configuration in the local log, committed or not.
    newest: Configuration,
    /// The newest committed configuration in the local log, with its index.
    committed: IndexedConfiguration,
    /// The previous committed configuration, with the tick at which its members lose access.
    previous: Option<(u64, Configuration)>,
    /// The index of the last configuration in the local log that includes this member.
    pub(super) last_membership_index: Option<Index>,
    /// A configuration that is newer than the local log and that a peer has vouched for, with its
    /// index.
    vouched: Option<IndexedConfiguration>,
    /// The newest configuration of the current epoch that is known to be committed, from the local
    /// log or from vouching, with its index.
    confirmed: IndexedConfiguration,
    /// The ids that a witness has had since startup.
    witness_ids: BTreeSet<NodeId>,
    endorsements: Endorsements,
    introductions: Introductions,
    /// Whether the topology file has been compared with an up-to-date configuration since startup.
    is_file_checked: bool,
}

/// A configuration, and the index of its log entry.
#[derive(Debug, Default, PartialEq, Eq)]
struct IndexedConfiguration {
    index: Index,
    configuration: Configuration,
}

/// The verdict on a configuration that a peer has vouched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VouchResult {
    /// The configuration is newer than all known ones, and was accepted.
    Newer,
    /// The configuration is already known or outdated.
    Known,
    /// The configuration assigns the given member a different key than the local log does.
    Forged(MemberId),
}

impl PeerAccess {
    /// Creates the access state for a transport that was started with the members of `newest`.
    pub(crate) fn new(newest: Configuration) -> Self {
        Self { newest, ..Self::default() }
    }

    /// Adds what the storage has recorded. The log may already hold this member's removal.
    pub(crate) fn with_stored(
        self,
        last_membership_index: Option<Index>,
        record: EndorsementRecord,
    ) -> Self {
        Self { last_membership_index, endorsements: Endorsements::new(record), ..self }
    }

    /// Records the newest configuration and the newest committed configuration of the local log.
    /// Returns whether the set of members that may connect has changed.
    fn update_from_log(
        &mut self,
        newest: &Configuration,
        committed_index: Index,
        committed: &Configuration,
    ) -> bool {
        // Drop the configuration that a peer has reported (`vouched`) once the local log has
        // reached it, or proves a newer one committed.
        let is_outdated = |index: Index| index <= committed_index || index < self.confirmed.index;
        let has_caught_up = self.vouched.take_if(|vouched| is_outdated(vouched.index)).is_some();

        let has_changed = self.newest != *newest;
        if has_changed {
            self.newest.clone_from(newest);
        }
        if committed_index > self.committed.index {
            self.committed =
                IndexedConfiguration { index: committed_index, configuration: committed.clone() };
        }
        has_changed || has_caught_up
    }

    /// Lets the members of the currently committed configuration connect until the tick `deadline`,
    /// even if they are removed.
    fn keep_previous(&mut self, deadline: u64) {
        self.previous = Some((deadline, self.committed.configuration.clone()));
    }

    /// Handles a peer's report that `configuration` is committed at `index` (the peer *vouches* for
    /// it). If the configuration is newer than all known committed ones, stores it so that its
    /// members may connect. The stored configuration takes precedence over an uncommitted local
    /// one, even one with a higher index.
    fn vouch(&mut self, index: Index, configuration: Configuration) -> VouchResult {
        // The index of the newest configuration that is already known to be committed.
        let known_index = self.vouched.as_ref().unwrap_or(&self.committed).index;
        if index <= known_index || index < self.confirmed.index || self.newest == configuration {
            return VouchResult::Known;
        }

        // A peer must not be able to change the key of a known member.
        for (member, _) in self.newest.members() {
            let vouched =
                configuration.member(member.id.node).filter(|vouched| vouched.id == member.id);
            if vouched.is_some_and(|vouched| member_key(&vouched.info) != member_key(&member.info))
            {
                return VouchResult::Forged(member.id);
            }
        }

        self.vouched = Some(IndexedConfiguration { index, configuration });
        // Members that were admitted temporarily on their own proof no longer need that admission:
        // the vouched configuration contains them, unless they were removed.
        self.introductions.admitted.clear();
        VouchResult::Newer
    }

    /// The highest index at which a configuration is known to be committed: the index of the one
    /// that a peer has reported (`vouched`), or of the newest one recorded so far (`confirmed`).
    fn committed_index(&self) -> Index {
        self.vouched.as_ref().map_or(Index(0), |vouched| vouched.index).max(self.confirmed.index)
    }

    /// Retires each of the given public keys that is not in the newest configuration. A peer with a
    /// retired key is not admitted merely because the topology file lists that key.
    fn retire_keys(&mut self, mut retired: Vec<PublicKey>) {
        let current = member_keys(&self.newest);
        retired.retain(|key| !current.contains(key));
        self.endorsements.retire(retired.into_iter());
    }

    /// Whether a known configuration contains `node` with the key that the peer presented. Insecure
    /// links have no keys, so the node id alone suffices there.
    pub(crate) fn is_known_peer(&self, node: NodeId, presented_key: Option<PublicKey>) -> bool {
        let known = self.configurations().filter_map(|members| members.member(node));
        known
            .map(|member| member_key(&member.info))
            .any(|known| presented_key.is_none_or(|_| presented_key == known))
    }

    /// Whether the peer `node` may be a witness. While the known configurations disagree, because
    /// the id changes hands, the result is `true`. So it is after the witness's removal, when its
    /// messages may still be queued.
    pub(crate) fn is_witness(&self, cx: &Context, node: NodeId) -> bool {
        let known = || self.configurations().chain([cx.raft.configuration()]);
        if known().any(|configuration| witness_node(configuration) == Some(node)) {
            return true;
        }

        known().all(|configuration| configuration.member(node).is_none())
            && (self.witness_ids.contains(&node)
                || cx.config.topology.witness().is_some_and(|witness| witness.id == node.0))
    }

    /// All configurations whose members may connect, in order of precedence: a newer one that a
    /// peer has reported as committed (`vouched`), the newest in the local log, the newest known to
    /// be committed from any source (`confirmed`), the newest committed in the local log, and its
    /// predecessor during the grace period for removed members. If two contain the same member or
    /// key, the first one wins.
    fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        let vouched = self.vouched.as_ref().map(|vouched| &vouched.configuration);
        let previous = self.previous.as_ref().map(|(_, configuration)| configuration);
        let committed = [&self.confirmed.configuration, &self.committed.configuration];
        let committed = committed.into_iter().filter(|committed| !committed.is_empty());
        vouched.into_iter().chain([&self.newest]).chain(committed).chain(previous)
    }

    /// Updates which peers may connect, following the replicated configuration.
    ///
    /// Passes the allowed peers to the transport, and publishes which member owns which keys
    /// (`Placement`). Retires the public keys of removed members, so that the topology file cannot
    /// readmit them. When a newer configuration is known to be committed (*confirmed*), sends it to
    /// all peers. Also advances the two mechanisms by which a member proves its membership to a
    /// peer with an older log: introductions and endorsements.
    pub(crate) fn advance(&mut self, cx: &mut Context, is_forming: bool, overviews: &Overviews) {
        let (committed_index, committed) = cx.committed_configuration();
        let is_new = committed_index > self.committed.index;
        // Several configurations may be committed between two ticks, so collect the public keys of
        // both the committed and the newest one before they are replaced. Keys that have left the
        // configuration are retired below.
        let previous_keys =
            is_new.then(|| [&self.committed.configuration, &self.newest].map(member_keys).concat());
        if is_new && !self.committed.configuration.is_empty() {
            // Removed members may connect a little longer, so that they learn of their removal.
            self.keep_previous(cx.ticks() + cx.exchange_ticks(REMOVED_GRACE_TICKS));
        }

        // A witness's messages may still be queued after its removal, so remember its id.
        let witnesses: Vec<NodeId> = self.configurations().filter_map(witness_node).collect();
        self.witness_ids.extend(witnesses);

        let has_expired = |(deadline, _): &mut (u64, _)| cx.schedule.has_reached(*deadline + 1);
        let grace_expired = self.previous.take_if(has_expired).is_some();
        let has_changed = self.update_from_log(cx.raft.configuration(), committed_index, committed);
        let is_newly_confirmed = self.update_confirmed(cx);
        if has_changed || grace_expired || is_newly_confirmed {
            self.update_peers(cx);
        }

        self.check_own_removal(cx);
        if let Some(previous_keys) = previous_keys {
            self.retire_keys(previous_keys);
            let IndexedConfiguration { index, configuration } = &self.committed;
            cx.report.write().placement = Placement::from_configuration(*index, configuration);
        }

        if is_newly_confirmed {
            // Some peers may have no other connection through which they could learn of the
            // configuration.
            self.send_confirmed_configuration(cx, |_| true);
        }

        self.retire_file_only_keys(cx);
        self.advance_introductions(cx, is_forming);
        self.endorsements.advance(cx, &self.confirmed, overviews);
    }

    /// Updates `confirmed`, the newest configuration that is known to be committed, from the local
    /// log or from a peer's report (`vouched`). Only configurations of the current epoch count; a
    /// disaster recovery or a restore starts a new epoch. Returns whether `confirmed` has changed.
    fn update_confirmed(&mut self, cx: &Context) -> bool {
        let (last, newest) = cx.newest_configuration();

        // A leader appends a configuration only after the previous one is committed. The second
        // newest configuration is therefore committed, even if a power failure has lost the commit
        // index.
        let previous = cx.raft.configuration_at(Index(last.0.saturating_sub(1)));
        let committed = cx.committed_configuration();
        let vouched = self.vouched.as_ref().map(|vouched| (vouched.index, &vouched.configuration));
        let candidates = [previous, committed].into_iter().chain(vouched);

        // A disaster recovery is the exception: it adds a configuration even if the previous one is
        // uncommitted. The recovery also starts a new epoch, so ignore configurations of other
        // epochs. A member with an empty log has no epoch yet, and accepts any configuration that
        // contains it.
        let is_of_this_epoch = |other: &Configuration| {
            epoch_of(other) == epoch_of(newest) || newest.is_empty() && other.contains(cx.me)
        };
        let newer = candidates.filter(|(index, configuration)| {
            *index > self.confirmed.index && is_of_this_epoch(configuration)
        });
        let Some((index, configuration)) = newer.max_by_key(|(index, _)| *index) else {
            return false;
        };

        let confirmed = IndexedConfiguration { index, configuration: configuration.clone() };
        let previous_confirmed = std::mem::replace(&mut self.confirmed, confirmed).configuration;
        // Update the list of members to which this member may have to prove its membership.
        self.endorsements.update_recipients(cx, &self.confirmed, &previous_confirmed);
        true
    }

    /// Retires the public keys that the topology file lists but the replicated configuration does
    /// not, since they may belong to removed members. A peer with a retired key is not admitted
    /// merely because the file lists it. Runs once per process, as soon as this member has a leader
    /// and knows of no newer configuration.
    fn retire_file_only_keys(&mut self, cx: &Context) {
        // A configuration that a peer has reported (`vouched`) or a temporarily admitted peer would
        // show that the local log is behind.
        let is_current = cx.raft.leader().is_some()
            && self.committed.configuration.contains(cx.me)
            && self.vouched.is_none()
            && self.introductions.admitted.is_empty();

        if is_current && !self.is_file_checked {
            self.is_file_checked = true;
            self.retire_keys(
                cx.config.topology.members.iter().filter_map(|member| member.key).collect(),
            );
        }
    }

    /// Starts a graceful shutdown if the local log has committed this member's removal. This is how
    /// a removed leader stops.
    fn check_own_removal(&mut self, cx: &mut Context) {
        let (newest_index, configuration) = cx.newest_configuration();
        if configuration.contains(cx.me) {
            self.last_membership_index = Some(newest_index);
            return;
        }

        // A configuration without this member is a removal only if it is newer than one that
        // included this member. An older one predates this member's joining.
        let IndexedConfiguration { index, configuration: committed } = &self.committed;
        let is_newer = self.last_membership_index.is_some_and(|last| last < *index);
        if is_newer && !committed.contains(cx.me) {
            let stop = removal_reason(cx.me, node_id_holder(committed, cx.me), *index);
            cx.begin_shutdown(stop, None);
        }
    }

    /// Sends the selected peers the newest configuration that is known to be committed.
    ///
    /// Learners do not vouch to each other through relays, because the relays vouch themselves.
    /// With 60 learners, each change would otherwise send 3,500 copies through the voters.
    pub(crate) fn send_confirmed_configuration(
        &self,
        cx: &Context,
        is_selected: impl Fn(NodeId) -> bool,
    ) {
        let IndexedConfiguration { index, configuration } = &self.confirmed;
        if configuration.is_empty() {
            return;
        }

        let is_learner = |node| {
            let mut members = configuration.members();
            members.any(|(member, role)| member.id.node == node && *role == MemberRole::Learner)
        };
        let message = ControlMessage::Members(*index, configuration.clone());
        for peer in cx.transport.peers().into_iter().filter(|peer| is_selected(peer.node)) {
            let is_relayed = matches!(peer.reached, Reachability::Via(_));
            if !(is_relayed && is_learner(cx.me.node) && is_learner(peer.node)) {
                cx.send_control(peer.node, &message);
            }
        }
    }

    /// Handles a configuration that a peer reports as committed at `index`. Stops this member if
    /// the configuration shows that it was removed. Otherwise, if the configuration is new, allows
    /// its members to connect.
    pub(crate) fn on_vouched_configuration(
        &mut self,
        cx: &Context,
        from: MemberId,
        index: Index,
        configuration: Configuration,
    ) -> Result<(), Stop> {
        let node = cx.config.node;
        // Ignore a configuration from another epoch, that is, from a separately formed, restored or
        // recovered cluster. Handshakes normally refuse such peers, but cannot while one side has
        // an empty log.
        if !epoch_of(cx.raft.configuration()).is_compatible_with(epoch_of(&configuration)) {
            return Ok(());
        }
        self.check_vouched_removal(cx, index, &configuration)?;

        match self.vouch(index, configuration) {
            VouchResult::Known => {}
            VouchResult::Forged(member) => tracing::warn!(
                node,
                from = from.node.0,
                member = %member,
                "ignored a configuration that changes the key of a known member; no correct \
                 member sends one, so check the sender"
            ),
            VouchResult::Newer => {
                tracing::debug!(
                    node,
                    %from,
                    index = index.0,
                    "allowing connections from members that are not in the local log yet"
                );
                self.update_peers(cx);
            }
        }
        Ok(())
    }

    /// Fails if a peer's committed configuration shows that this member was removed: the
    /// configuration lacks this member, and is newer than the last local configuration that
    /// includes it. A removed member receives no more entries, so its own log may never show the
    /// removal.
    fn check_vouched_removal(
        &self,
        cx: &Context,
        index: Index,
        committed: &Configuration,
    ) -> Result<(), Stop> {
        let mut is_newer = self.last_membership_index.is_some_and(|last| last < index);
        bug!(OlderRosterBelieved => is_newer = self.last_membership_index.is_some());
        if is_newer && !committed.contains(cx.me) {
            return Err(removal_reason(cx.me, node_id_holder(committed, cx.me), index));
        }
        Ok(())
    }

    /// Passes the list of allowed peers to the transport. Also passes the cluster's epoch, the
    /// number that identifies the cluster's history, to the transport and to the shared system
    /// state.
    fn update_peers(&self, cx: &Context) {
        let epoch = epoch_of(cx.raft.configuration());
        cx.transport.change_epoch(epoch);
        cx.system.set_epoch(epoch);

        publish_island_addresses(&cx.config, &cx.env, self.configurations());
        if let Err(error) = cx.transport.set_peers(self.allowed_peers(cx)) {
            tracing::warn!(node = cx.config.node, "the member list is inconsistent: {error}");
        }
    }

    /// Returns the peers that may connect: the temporarily admitted members, then the members of
    /// each known configuration in order of precedence. If two peers have the same id or key, the
    /// first one wins.
    fn allowed_peers(&self, cx: &Context) -> Vec<Peer> {
        let mut allowed: BTreeMap<_, Peer> = BTreeMap::new();
        let mut add = |peer: Peer| {
            let is_taken = |key| allowed.values().any(|other| other.key == Some(key));
            if !peer.key.is_some_and(is_taken) {
                allowed.entry(peer.node).or_insert(peer);
            }
        };

        for (_, peer) in self.introductions.admitted.values() {
            add(peer.clone());
        }

        // Until the log has a configuration that includes this member, the peers of the topology
        // file are allowed too.
        let is_member = self.newest.contains(cx.me);
        // For an empty configuration, `configured_peers` returns the peers of the topology file.
        let file_fallback = Some(Configuration::default()).filter(|_| !is_member);
        for configuration in self.configurations().chain(&file_fallback) {
            match configured_peers(&cx.config, configuration) {
                Ok(peers) => {
                    for peer in peers {
                        add(peer);
                    }
                }
                Err(error) => {
                    tracing::warn!(node = cx.config.node, "a configuration is unusable: {error}");
                }
            }
        }
        allowed.into_values().collect()
    }

    /// Whether to drop this append or snapshot message. A new member accepts no log entries until
    /// it has stored the endorsements that prove its membership to peers with older logs.
    pub(crate) fn should_defer_replication(&mut self, cx: &Context, message: &Message) -> bool {
        self.endorsements.should_defer_replication(cx, message)
    }

    /// Handles a request for endorsement chains. Sends the member `from` one chain for each member
    /// id in `requested`, with which `from` can prove its membership to that member.
    pub(crate) fn on_chain_request(&self, cx: &Context, from: MemberId, requested: &BTreeSet<u64>) {
        // An empty request asks for the configuration, which was lost in transit.
        if requested.is_empty() {
            self.send_confirmed_configuration(cx, |node| node == from.node);
        }
        self.endorsements.on_chain_request(cx, &self.confirmed, from, requested);
    }

    /// Stores an endorsement chain that a peer has issued for this member.
    pub(crate) fn on_chain(&mut self, cx: &Context, chain: Chain) {
        self.endorsements.on_chain(cx, chain);
    }
}

fn witness_node(configuration: &Configuration) -> Option<NodeId> {
    configuration.witness().map(|witness| witness.node)
}

fn member_key(info: &[u8]) -> Option<PublicKey> {
    MemberInfo::decode(info).ok().and_then(|info| info.key)
}

fn member_keys(configuration: &Configuration) -> Vec<PublicKey> {
    configuration.members().filter_map(|(member, _)| member_key(&member.info)).collect()
}

/// Returns the member that has the node id of `me` in the committed configuration, if any.
fn node_id_holder(committed: &Configuration, me: MemberId) -> Option<MemberId> {
    committed.member(me.node).map(|member| member.id)
}

/// Builds the stop reason for a member that was removed, or replaced by `holder`, in the
/// configuration committed at `index`.
pub(crate) fn removal_reason(me: MemberId, holder: Option<MemberId>, index: Index) -> Stop {
    let node = me.node;
    let index = index.0;
    Stop::Removed(match holder {
        Some(other) => format!(
            "this is member {me}, but according to the members set at index {index}, {other} \
             has replaced it; this storage is no longer usable: delete it"
        ),
        None => format!(
            "member {node} was removed from the cluster: it is not among the members set at \
             index {index}; to rejoin, move its data directory aside and add it again"
        ),
    })
}

#[cfg(test)]
mod tests;
