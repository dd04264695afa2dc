//! An introduction connects two members when the log of one is too old to contain the other, and no
//! third member is left to send it the newer configuration.
//!
//! Whichever of the two may dial connects as a non-member, and they exchange credentials. The newer
//! member also sends its credential through the witness, which can't vouch itself. If the member
//! with the older log has no leader, it then admits the newer member temporarily in two cases:
//!
//! - A chain of endorsements leads from a member that it knows to the newer member.
//! - Its topology file lists the newer member's key, and that key is not retired (known to belong
//!   to a former member).
//!
//! Once the two are connected, the newer member sends its committed configuration, which lets the
//! remaining members connect too.

use super::{PeerAccess, witness_node};
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::topology::Member;
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::driver::context::schedule::RateLimit;
use crate::driver::peers::queries::Queries;
use crate::messages::control::ControlMessage;
use crate::messages::endorsement::{Credential, Introduction, Party};
use crate::messages::join_protocol::NOT_IN_TOPOLOGY_FILE;
use crate::messages::join_protocol::{JoinRequest, JoinResponse, decode, encode};
use crate::storage::links::{addresses_from_file, peer_for_member, peers_from_file};
use holm_raft_core::{Incarnation, Index, MemberId, NodeId, bug};
use holm_transport::{Dial, Epoch, NonMemberResponse, Peer, PublicKey, Timing};
use std::collections::{BTreeMap, BTreeSet};

/// The time without a leader after which a member searches for members that it does not know.
const ISOLATED_MS: u64 = 2_000;
/// The pause between two rounds of introduction requests, in ticks.
const PAUSE_TICKS: u32 = 100;
/// The number of ticks for which an admitted member may connect without appearing in a
/// configuration.
const ADMITTED_TICKS: u64 = 1_000;

/// The introductions in progress, and their results.
#[derive(Debug, Default)]
pub(super) struct Introductions {
    /// The temporarily admitted members, each with the tick at which its admission expires.
    pub(super) admitted: BTreeMap<NodeId, (u64, Peer)>,
    /// The addresses at which members responded, where these differ from their configured
    /// addresses.
    discovered_addresses: BTreeMap<NodeId, String>,
    /// The tick since which no leader is known.
    leaderless_since: Option<u64>,
    through_witness: RateLimit,
    /// The last tick at which a round of requests was in flight.
    requested_at: u64,
    /// The number of consecutive rounds that had a peer to contact.
    rounds: u32,
    /// The members with empty storage whose refusal was logged since a leader was last known.
    refused_by: BTreeSet<NodeId>,
    queries: Queries,
}

impl PeerAccess {
    /// Sends the committed configuration to a peer that has connected. The peer may also have
    /// changed what the other members know.
    pub(in crate::driver) fn on_connect(&mut self, cx: &Context, peer: NodeId) {
        self.send_confirmed_configuration(cx, |node| node == peer);
        self.introductions.queries.reset();
    }

    /// Advances introductions, in which two members exchange proofs of membership because the log
    /// of one is too old to contain the other. Expires temporary admissions, handles responses, and
    /// starts the next round of requests when it is due.
    pub(super) fn advance_introductions(&mut self, cx: &Context, is_forming: bool) {
        let ticks = cx.ticks();
        let state = &mut self.introductions;

        // A member that is bootstrapping a cluster cannot have a leader yet, and so does not count
        // as isolated.
        if cx.raft.leader().is_some() || is_forming {
            state.leaderless_since = None;
            state.refused_by.clear();
        } else {
            state.leaderless_since.get_or_insert(ticks);
        }

        let has_expired = |deadline: u64| cx.schedule.has_reached(deadline + 1);
        let expired =
            state.admitted.extract_if(.., |_, (deadline, _)| has_expired(*deadline)).count();
        if expired > 0 {
            self.update_peers(cx);
        }

        // This is independent of the rounds, which an unreachable address can prolong.
        let pause_ticks = u64::from(PAUSE_TICKS);
        if !cx.is_witness && self.introductions.through_witness.take_turn(&cx.schedule, pause_ticks)
        {
            self.introduce_through_witness(cx);
        }

        // The pause before the next round counts from the end of this one.
        if self.introductions.queries.is_in_flight() {
            self.introductions.requested_at = ticks;
        }
        let responses = self.introductions.queries.collect(cx, cx.config.tick * PAUSE_TICKS);
        for (address, response) in responses {
            self.on_introduction_response(cx, address, &response);
        }
        if self.introductions.queries.is_in_flight() {
            return;
        }

        let due_at = self.introductions.requested_at + pause_ticks;
        if ticks >= due_at && !cx.is_stopping() {
            self.introductions.requested_at = ticks;
            self.start_introduction_round(cx);
        }

        // Rounds without a peer to contact need no deadline of their own.
        if self.introductions.rounds > 0 || self.introductions.leaderless_since.is_some() {
            cx.schedule.wake_at(self.introductions.requested_at + pause_ticks);
        }
    }

    /// Whether this member has had no leader for so long that it searches for unknown members.
    fn is_isolated(&self, cx: &Context) -> bool {
        let is_long_ago = |since| (cx.ticks() - since) * millis(cx.config.tick) >= ISOLATED_MS;
        self.introductions.leaderless_since.is_some_and(is_long_ago)
    }

    /// Whether the log of the disconnected peer `node` may lack this member.
    fn needs_introduction(&self, cx: &Context, node: NodeId) -> bool {
        // The configuration at index 1 is the founding one, which all members know.
        let (index, newest) = cx.newest_configuration();
        let has_changed = index > Index(1) && newest.member(node).is_some();
        self.is_isolated(cx) || has_changed && !self.endorsements.is_known_to(node)
    }

    /// Sends this member's proof of membership through the witness to each disconnected member
    /// whose log may lack this member, and that has a link to some other member. The witness only
    /// forwards the proof, because it is not trusted to report the membership itself.
    fn introduce_through_witness(&self, cx: &Context) {
        bug!(WitnessForwardsNoIntroductions => return);
        let forwards = |node: &NodeId| cx.capabilities.of_peer(*node).is_some();
        let witness = self.configurations().filter_map(witness_node).find(forwards);
        let Some(witness) = witness else { return };
        let Some(pair) = cx.key_pair() else { return };

        let linked: BTreeSet<_> =
            cx.transport.link_matrix().into_iter().flat_map(|member| member.links).collect();
        for &node in linked.difference(&cx.connected_nodes()) {
            if node != cx.me.node
                && self.needs_introduction(cx, node)
                && let Some(member) = self.configurations().find_map(|known| known.member(node))
                && let Some(recipient) = Party::from_member(member)
                && let Some(introduction) =
                    Introduction::new(cx.me, pair, recipient, self.credential_for(cx, node))
            {
                cx.send_control(witness, &ControlMessage::Introduction(introduction.into()));
            }
        }
    }

    /// Handles an introduction: a member's proof of membership for a peer with an older log. The
    /// witness forwards it. The recipient admits the sender under the same conditions as on a
    /// direct connection.
    pub(in crate::driver) fn on_relayed(&mut self, cx: &Context, introduction: Box<Introduction>) {
        let sender = introduction.sender;
        let recipient = NodeId(introduction.recipient);

        if cx.is_witness {
            cx.send_control(recipient, &ControlMessage::Introduction(introduction));
        } else if cx.key_pair().is_some_and(|pair| introduction.is_authentic(pair)) {
            let key = PublicKey(sender.key);
            self.on_introduction(cx, NodeId(sender.node), Some(key), &introduction.credential);
        }
    }

    /// Sends this member's credential (its proof of membership) to each disconnected member whose
    /// log may not contain this member. If this member has had no leader for a long time, it sends
    /// the credential to all disconnected peers that it may dial, because an unknown new member may
    /// now listen at one of their addresses.
    fn start_introduction_round(&mut self, cx: &Context) {
        let connected_nodes = cx.connected_nodes();
        let is_isolated = self.is_isolated(cx);

        let targets = self.introduction_targets(cx, &connected_nodes);

        if is_isolated {
            // Resend the committed configuration to the connected peers. A peer with an older log
            // needs the configuration to accept the other members, and a relay may have dropped the
            // first copy.
            self.send_confirmed_configuration(cx, |node| connected_nodes.contains(&node));
        }

        self.send_credentials(cx, targets);
    }

    /// Returns the id and the address of each disconnected peer that needs an introduction.
    fn introduction_targets(
        &self,
        cx: &Context,
        connected_nodes: &BTreeSet<NodeId>,
    ) -> BTreeSet<(NodeId, String)> {
        let is_target = |node| {
            node != cx.me.node
                && !connected_nodes.contains(&node)
                && self.needs_introduction(cx, node)
        };

        // Only an isolated member contacts non-members. Decoding the addresses is worth avoiding.
        let mut members = cx.raft.configuration().members();
        if !self.is_isolated(cx) && !members.any(|(member, _)| is_target(member.id.node)) {
            return BTreeSet::new();
        }

        // `Dial::Dial` means that the topology allows this member to dial the peer.
        let peers = self.allowed_peers(cx).into_iter().chain(peers_from_file(&cx.config));
        let targets = peers.filter(|peer| is_target(peer.node) && peer.dial == Dial::Dial);
        targets.filter_map(|peer| Some((peer.node, peer.address?))).collect()
    }

    /// Sends this member's proof of membership to each of the `targets`, a member id and an
    /// address, in background tasks. Housekeeping collects the responses.
    fn send_credentials(&mut self, cx: &Context, targets: BTreeSet<(NodeId, String)>) {
        // Earlier rounds may have failed because a link or the name lookup is slow.
        let rounds = &mut self.introductions.rounds;
        let timing = Timing::default().after_failures(*rounds);
        *rounds = if targets.is_empty() { 0 } else { rounds.saturating_add(1) };

        for (node, address) in targets {
            let request = encode(&JoinRequest::Credential(self.credential_for(cx, node)));
            self.introductions.queries.send(cx, address, request, timing);
        }
    }

    /// Builds the credential with which this member proves its membership to `node`: its
    /// incarnation, member info, epoch, confirmed configuration index, and the endorsement chain
    /// for that node.
    fn credential_for(&self, cx: &Context, node: NodeId) -> Credential {
        let find_member =
            |node| self.configurations().find_map(|configuration| configuration.member(node));
        // Take this member's info from a known configuration, or else from the topology file.
        let info = match find_member(cx.me.node).filter(|member| member.id == cx.me) {
            Some(member) => Some(member.info.clone()),
            None => cx
                .config
                .topology
                .member(cx.config.node)
                .map(|member| MemberInfo::from(member).encode()),
        };

        let record = &self.endorsements.record;
        let chain = record.chains.get(&node.0).cloned();
        let stored_incarnation = chain.as_ref().map(|chain| chain.recipient.incarnation);
        Credential {
            incarnation: cx.me.incarnation.0,
            info: info.unwrap_or_default().into(),
            epoch: epoch_of(cx.raft.configuration()).0,
            index: self.confirmed.index.0,
            // The incarnation that this member expects `node` to have.
            recipient: stored_incarnation.or_else(|| Some(find_member(node)?.id.incarnation.0)),
            chain,
        }
    }

    /// Handles the credential (proof of membership) of a node that has connected as a non-member
    /// and authenticated with `key`. If the node is admitted or is already allowed as a peer,
    /// returns this member's own credential.
    pub(in crate::driver) fn on_introduction(
        &mut self,
        cx: &Context,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
    ) -> Option<Credential> {
        // Before the first tick, neither the commit index nor the retired keys are loaded.
        if cx.ticks() == 0 {
            return None;
        }

        self.admit(cx, node, key, credential)?;
        Some(self.credential_for(cx, node))
    }

    /// Handles the response of the node at `address`, to which this member has sent its credential
    /// (its proof of membership). Admits the responder as a peer if it proves its own membership.
    /// Remembers the address if it differs from the responder's configured one.
    fn on_introduction_response(
        &mut self,
        cx: &Context,
        address: String,
        response: &NonMemberResponse,
    ) {
        let credential = match decode(&response.answer) {
            Some(JoinResponse::Credential(credential)) => credential,
            Some(JoinResponse::Later(why)) if why == NOT_IN_TOPOLOGY_FILE => {
                let peer = response.by.node;
                if self.is_isolated(cx) && self.introductions.refused_by.insert(peer) {
                    tracing::warn!(node = cx.config.node, "member {peer} refuses the link: {why}");
                }
                return;
            }
            _ => return,
        };

        let Some(peer) = self.admit(cx, response.by.node, response.key, &credential) else {
            return;
        };

        // A credential shows that the peer has admitted this member, which may not last until the
        // next dial is due.
        let epoch = epoch_of(cx.raft.configuration());
        if epoch.is_compatible_with(Epoch(credential.epoch)) {
            cx.transport.redial(peer.node);
        }

        if peer.address.as_ref() != Some(&address) {
            self.introductions.discovered_addresses.insert(peer.node, address);
            let mut addresses = addresses_from_file(&cx.config);
            addresses.extend(self.introductions.discovered_addresses.clone());
            cx.transport.set_fallback_addresses(addresses);
        }
    }

    /// Temporarily allows a node that has authenticated with `key` to connect, if its credential or
    /// the topology file proves that it is a member. Returns the node as a peer if it is now
    /// allowed.
    fn admit(
        &mut self,
        cx: &Context,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
    ) -> Option<Peer> {
        let peers = self.allowed_peers(cx);
        let is_same = |peer: &&Peer| peer.node == node && (key.is_none() || peer.key == key);
        if let Some(peer) = peers.iter().find(is_same) {
            return Some(peer.clone());
        }

        let is_own_key = key.is_some() && key == cx.key_pair().map(|pair| pair.public());
        // A member that has a leader needs no introductions, because it will receive the current
        // configuration through the log.
        if cx.raft.leader().is_some() || node == cx.me.node || is_own_key {
            return None;
        }

        let epoch = epoch_of(cx.raft.configuration());
        // Refuse a node from another epoch, that is, from a separately formed, restored or
        // recovered cluster.
        if !epoch.is_compatible_with(Epoch(credential.epoch)) {
            return None;
        }

        let endorsed_member = self.endorsed_member(cx, node, key, credential, &peers);
        let (member, proof) = match endorsed_member {
            Some(member) => (member, "its credential"),
            None => {
                (self.member_from_topology_file(cx, node, key, credential)?, "the topology file")
            }
        };

        tracing::info!(
            node = cx.config.node,
            member = node.0,
            proof,
            "admitted a member that is not in the local log yet"
        );
        let peer = peer_for_member(&cx.config, member);
        self.introductions.admitted.insert(node, (cx.ticks() + ADMITTED_TICKS, peer.clone()));
        self.update_peers(cx);
        Some(peer)
    }

    /// Verifies the credential (proof of membership) of `node`, which has authenticated with `key`.
    /// Returns the node's topology entry if the credential proves that the node is in a
    /// configuration newer than any that this member knows to be committed. The credential's chain
    /// of endorsements must start at one of the known `peers`.
    fn endorsed_member(
        &self,
        cx: &Context,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
        peers: &[Peer],
    ) -> Option<Member> {
        bug!(EndorsementsIgnored => return None);
        let committed_index = self.committed_index();
        let is_proven = match cx.key_pair() {
            Some(pair) => {
                let id = MemberId::new(node, Incarnation(credential.incarnation));
                // A witness is not trusted to endorse a member.
                let endorsers = || peers.iter().filter(|peer| !self.is_witness(cx, peer.node));
                let is_known = |key| endorsers().any(|peer| peer.key == Some(key));
                let chain = credential.chain.as_ref()?;
                chain.proves(
                    cx.me,
                    pair,
                    Party::new(id, key?),
                    Epoch(credential.epoch),
                    committed_index,
                    is_known,
                )
            }
            // Insecure links have no keys, so the credential cannot be verified. Trust it if it
            // names a newer configuration and is addressed to this incarnation of this member.
            None => {
                credential.index > committed_index.0
                    && credential.recipient == Some(cx.me.incarnation.0)
            }
        };

        let info = MemberInfo::decode(&credential.info).ok().filter(|_| is_proven)?;
        Some(MemberInfo { key, ..info }.into_topology_member(node.0))
    }

    /// Returns the entry of `node` in the topology file, if the file alone justifies letting this
    /// unknown node connect. All of these conditions must hold:
    ///
    /// - The node's key matches the file, and is not retired. Files often still list removed
    ///   members, so the keys of removed members are recorded as retired.
    /// - The node's credential names a newer configuration than this member knows.
    /// - This member has had no leader for a long time, and is not connected to the node.
    fn member_from_topology_file(
        &self,
        cx: &Context,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
    ) -> Option<Member> {
        bug!(TopologyFileIgnored => return None);
        let member = cx.config.topology.member(node.0)?;
        let retired = &self.endorsements.record.retired;
        // Insecure links have no keys, so there is no key to check.
        let is_trusted = key.is_none_or(|key| member.key == Some(key) && !retired.contains(&key.0));
        let is_ahead = credential.index > self.committed_index().0;
        let is_needed = self.is_isolated(cx) && !cx.connected_nodes().contains(&node);
        (is_trusted && is_ahead && is_needed).then(|| member.clone())
    }
}
