//! Requests, issues and stores endorsements. An endorsement chain lets this member prove its
//! membership to a peer whose log does not contain it yet. For each other member, this member
//! either learns that the other member's log contains it, or requests a chain from its peers.
//!
//! A witness neither issues nor receives chains, because a chain does not state its subject's kind.

use super::{IndexedConfiguration, witness_node};
use crate::cluster::member_info::epoch_of;
use crate::driver::context::Context;
use crate::driver::peers::overviews::Overviews;
use crate::messages::control::ControlMessage;
use crate::messages::endorsement::{Chain, Party};
use crate::storage::endorsements::{EndorsementRecord, FILE_NAME};
use crate::storage::member_files::Update;
use holm_raft_core::{Body, Configuration, Index, MemberId, Message, NodeId, bug};
use holm_transport::{PublicKey, Reachability};
use std::collections::BTreeSet;

/// The pause after the first request for endorsement chains, in ticks. The pause doubles with each
/// request.
const REQUEST_TICKS_MIN: u64 = 4;
const REQUEST_TICKS_MAX: u64 = 6_400;
/// The maximum number of ticks for which a new member ignores log replication while it waits for
/// endorsement chains. The wait is bounded because the peers may have none.
const DEFER_TICKS: u64 = 200;
/// The number of ticks after which a waiting new member asks for the configuration again.
const CONFIGURATION_RETRY_TICKS: u64 = DEFER_TICKS / 8;
/// The maximum number of retired keys that are stored.
const RETIRED_MAX: usize = 1_024;

/// This member's endorsement chains, and the state of requesting and saving them.
#[derive(Debug, Default)]
pub(super) struct Endorsements {
    pub(super) record: EndorsementRecord,
    needs_save: bool,
    /// The other members of the confirmed configuration. Empty if this member is not in that
    /// configuration.
    recipients: Vec<Party>,
    request_at: u64,
    request_pause: u64,
    last_requested_node: Option<NodeId>,
    /// The tick at which this member first ignored log replication to wait for chains.
    deferred_at: Option<u64>,
}

impl Endorsements {
    /// Whether the log of `node` is known to contain this member. A *direct* endorsement chain,
    /// which is empty, records that this member needs no proof of membership for `node`.
    pub(super) fn is_known_to(&self, node: NodeId) -> bool {
        self.record.chains.get(&node.0).is_some_and(Chain::is_direct)
    }

    /// Returns the stored endorsement chain that proves this member's membership to `recipient`.
    fn chain(&self, recipient: Party) -> Option<&Chain> {
        self.record.chains.get(&recipient.node).filter(|chain| chain.recipient == recipient)
    }

    /// Stores the chain for its recipient, and schedules a save if the chain is new.
    fn store(&mut self, chain: Chain) {
        if self.chain(chain.recipient) != Some(&chain) {
            self.record.chains.insert(chain.recipient.node, chain);
            self.needs_save = true;
        }
    }

    /// Marks the public keys of former members as retired, and schedules a save. A peer with a
    /// retired key is not admitted merely because the topology file lists that key. Only the last
    /// `RETIRED_MAX` keys are kept.
    pub(super) fn retire(&mut self, keys: impl Iterator<Item = PublicKey>) {
        let retired = &mut self.record.retired;
        for key in keys {
            if !retired.contains(&key.0) {
                retired.push(key.0);
                self.needs_save = true;
            }
        }
        retired.drain(..retired.len().saturating_sub(RETIRED_MAX));
    }

    pub(super) fn new(record: EndorsementRecord) -> Self {
        Self { record, ..Self::default() }
    }

    /// Recomputes the *recipients*: the other members, to which this member may have to prove its
    /// membership with an endorsement chain. Called when the newest configuration that is known to
    /// be committed has changed from `previous` to `confirmed`. Drops the chains for former
    /// members, and all chains if the cluster's epoch has changed.
    pub(super) fn update_recipients(
        &mut self,
        cx: &Context,
        confirmed: &IndexedConfiguration,
        previous: &Configuration,
    ) {
        let IndexedConfiguration { index, configuration } = confirmed;
        self.recipients.clear();

        // Endorsements are authenticated with the members' keys, which insecure links lack.
        let is_encrypted = cx.key_pair().is_some();
        let epoch = epoch_of(configuration).0;
        // After a restart, the stored record may be newer than the confirmed configuration.
        let is_outdated = epoch == self.record.epoch && index.0 < self.record.index;
        if !is_encrypted || !configuration.contains(cx.me) || is_outdated {
            return;
        }

        if epoch != self.record.epoch {
            self.record.chains.clear();
        }
        self.record.epoch = epoch;
        self.record.index = index.0;

        for (member, _) in configuration.members().filter(|(member, _)| member.id != cx.me) {
            let Some(recipient) = Party::from_member(member) else { continue };
            self.recipients.push(recipient);
            // The recipient's log already contains this member if both founded the cluster (index
            // 1), or if the recipient joined later. An empty, direct chain records that fact.
            if *index == Index(1) || previous.contains(cx.me) && !previous.contains(member.id) {
                self.store(Chain::direct(recipient));
            }
        }
        self.record.chains.retain(|_, chain| self.recipients.contains(&chain.recipient));

        // Request missing chains on the next tick, and reset the backoff.
        self.request_at = 0;
        self.request_pause = REQUEST_TICKS_MIN;
    }

    /// Whether to drop this append or snapshot message because this member is new and still lacks
    /// endorsement chains, the proofs of its membership for peers with older logs.
    ///
    /// A new member accepts no log entries until its chains are durable, so that it cannot become a
    /// voter without them. The leader retransmits the message. The wait is bounded by
    /// `DEFER_TICKS`.
    pub(super) fn should_defer_replication(&mut self, cx: &Context, message: &Message) -> bool {
        let is_replication = matches!(message.body, Body::Append { .. } | Body::Snapshot { .. });
        // Insecure links have no keys to authenticate a chain, and a witness receives none.
        if !is_replication || cx.key_pair().is_none() || cx.is_witness {
            return false;
        }

        // This member needs one chain per other member (`recipients`), except for the leader, which
        // already knows this member. Without recipients, the configuration is not known yet.
        let is_covered =
            |party: &Party| party.node == message.from.node.0 || self.chain(*party).is_some();
        let has_chains = !self.recipients.is_empty() && self.recipients.iter().all(is_covered);
        let is_ready = has_chains && !self.needs_save && cx.files.is_saved(FILE_NAME);

        // The first dropped message starts the bounded wait.
        let deferred_at = *self.deferred_at.get_or_insert(cx.ticks());
        let is_overdue = cx.ticks() >= self.request_at.max(deferred_at) + CONFIGURATION_RETRY_TICKS;
        if self.recipients.is_empty() && is_overdue {
            // The configuration was lost in transit. An empty request asks for it again.
            self.request_at = cx.ticks();
            cx.send_control(message.from.node, &ControlMessage::ChainRequest(BTreeSet::new()));
        }

        !is_ready && cx.ticks() < deferred_at + cx.exchange_ticks(DEFER_TICKS)
    }

    /// Maintains the endorsement chains with which this member proves its membership to peers with
    /// older logs: drops unneeded chains, requests missing ones, and saves changes.
    pub(super) fn advance(
        &mut self,
        cx: &Context,
        confirmed: &IndexedConfiguration,
        overviews: &Overviews,
    ) {
        // `recipients` are the other members. Nothing is needed if all their logs contain this one.
        if self.recipients.iter().any(|recipient| !self.is_known_to(NodeId(recipient.node))) {
            self.drop_unneeded_chains(cx, confirmed, overviews);
            self.request_chains(cx, &confirmed.configuration);
        }
        self.save(cx);
    }

    /// Drops the endorsement chains (proofs of this member's membership) that are no longer needed.
    /// A peer needs no proof once its match index has reached the `confirmed` configuration,
    /// because its log then contains this member. An empty, direct chain records that fact.
    fn drop_unneeded_chains(
        &mut self,
        cx: &Context,
        confirmed: &IndexedConfiguration,
        overviews: &Overviews,
    ) {
        let Some(overview) = overviews.current(cx, &cx.raft.status()) else { return };

        for recipient in self.recipients.clone() {
            let matched = overview.matched.get(&NodeId(recipient.node));
            if matched.is_some_and(|matched| *matched >= confirmed.index.0) {
                self.store(Chain::direct(recipient));
            }
        }
    }

    /// Requests the endorsement chains (proofs of this member's membership) that are missing, or
    /// that are not known to start at a member that their recipient knows (not *anchored*). Asks
    /// one connected member at a time, in round-robin order with exponential backoff.
    fn request_chains(&mut self, cx: &Context, confirmed: &Configuration) {
        if !cx.schedule.has_reached(self.request_at) {
            return;
        }

        let is_missing =
            |party: &&Party| !self.chain(**party).is_some_and(|chain| chain.is_anchored);
        let missing: BTreeSet<_> =
            self.recipients.iter().filter(is_missing).map(|party| party.node).collect();
        if missing.is_empty() {
            return;
        }

        // Any other connected member can issue chains, except the witness.
        let peers =
            cx.transport.peers().into_iter().filter(|peer| peer.reached != Reachability::Not);
        let mut peers: Vec<NodeId> = peers.map(|peer| peer.node).collect();
        peers.retain(|node| self.recipients.iter().any(|party| party.node == node.0));
        peers.retain(|node| witness_node(confirmed) != Some(*node));
        let next =
            peers.iter().find(|node| Some(**node) > self.last_requested_node).or(peers.first());
        let Some(&next) = next else { return };

        cx.send_control(next, &ControlMessage::ChainRequest(missing));
        self.last_requested_node = Some(next);
        self.request_at = cx.ticks() + self.request_pause;
        cx.schedule.wake_at(self.request_at);
        self.request_pause = (2 * self.request_pause).min(REQUEST_TICKS_MAX);
    }

    /// Handles a request from the peer `from` for endorsement chains, with which the peer can prove
    /// its membership to the members in `requested`. For each of those members, sends this member's
    /// own chain followed by a statement that the peer is in the `confirmed` (committed)
    /// configuration. Ignores a peer that is not in that configuration.
    pub(super) fn on_chain_request(
        &self,
        cx: &Context,
        confirmed: &IndexedConfiguration,
        from: MemberId,
        requested: &BTreeSet<u64>,
    ) {
        let Some(pair) = cx.key_pair() else { return };
        let is_sender =
            |party: &&Party| party.node == from.node.0 && party.incarnation == from.incarnation.0;
        let Some(&subject) = self.recipients.iter().find(is_sender) else { return };

        // The statement names the cluster's epoch and the configuration's index.
        for &recipient in self.recipients.iter().filter(|party| requested.contains(&party.node)) {
            // Without a chain of its own, this member starts one that the recipient may not accept.
            let mut chain = self.chain(recipient).cloned().unwrap_or(Chain::unanchored(recipient));
            bug!(EndorsementsNotChained => chain = Chain::direct(recipient));
            if let Some(chain) =
                chain.extended(pair, subject, epoch_of(&confirmed.configuration), confirmed.index)
            {
                cx.send_control(from.node, &ControlMessage::Chain(chain));
            }
        }
    }

    /// Handles an endorsement chain that a peer has issued as proof of this member's membership.
    /// Stores the chain if it is valid and there is none for its recipient yet, or if only the new
    /// chain is *anchored*: known to start at a member that the recipient knows.
    pub(super) fn on_chain(&mut self, cx: &Context, chain: Chain) {
        let me = cx.key_pair().map(|pair| Party::new(cx.me, pair.public()));
        let is_better =
            self.chain(chain.recipient).is_none_or(|old| chain.is_anchored && !old.is_anchored);
        let is_valid =
            self.recipients.contains(&chain.recipient) && me.is_some_and(|me| chain.leads_to(me));
        if is_better && is_valid {
            self.store(chain);
        }
    }

    /// Saves the endorsement record in the background if it has changed.
    fn save(&mut self, cx: &Context) {
        bug!(EndorsementsNotSaved => return);
        if std::mem::take(&mut self.needs_save) {
            cx.files.save(Update::Endorsements(self.record.clone()));
        }
    }
}
