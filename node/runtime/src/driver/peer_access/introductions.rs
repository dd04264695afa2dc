//! Introduces members of which one has a log that is too old to know the other, when no third
//! member can vouch. Whichever of the two may dial asks as a non-member, and they exchange
//! credentials. A member without a leader then admits the other one for a while, if
//!
//! - a chain of endorsements leads to it from a known member, or
//! - the topology file lists its key, and that key is not retired.
//!
//! Once the two are linked, the admitted member vouches for the rest of its configuration.

use super::Driver;
use crate::cluster::endorsement::{Credential, Party};
use crate::cluster::join_protocol::{JoinAnswer, Question, decode, encode};
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::topology::Member;
use crate::driver::{Formation, stranger};
use crate::storage::links::{addresses_of_file, peer_of, peers_of_file};
use holm_raft_core::{Incarnation, Index, MemberId, NodeId, bug};
use holm_transport::{Answered, Dial, Epoch, Peer, PublicKey, Reached, Timing, ask};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// After this many ticks without a leader, a member searches for members that it does not know.
const ISOLATED_TICKS: u64 = 200;
/// The pause between two rounds of questions, in ticks.
const PAUSE_TICKS: u64 = 100;
/// For how many ticks an admitted member may connect, unless a configuration names it by then.
const ADMITTED_TICKS: u64 = 1_000;

/// The introductions in progress, and their results.
#[derive(Debug, Default)]
pub(super) struct Introductions {
    /// The admitted members, each with the tick at which its admission ends.
    pub(super) admitted: BTreeMap<NodeId, (u64, Peer)>,
    /// Addresses at which members answered, other than their own.
    found_at: BTreeMap<NodeId, String>,
    /// The last tick at which a leader was known.
    led_at: u64,
    /// The last tick at which a round was in flight.
    asked_at: u64,
    /// The answers of the round in flight, each with the address that was asked.
    answers: Option<mpsc::Receiver<(String, Answered)>>,
}

impl Driver {
    /// On each tick: handles answers, ends admissions, and starts the next round of questions.
    pub(super) fn introduce(&mut self) {
        let (ticks, own) = (self.ticks, &mut self.access.introductions);
        if self.raft.leader().is_some() || matches!(self.formation, Formation::Forming { .. }) {
            own.led_at = ticks;
        }
        if own.admitted.extract_if(.., |_, (until, _)| *until < ticks).count() > 0 {
            self.update_peers();
        }
        while let Some(answers) = &mut self.access.introductions.answers {
            self.access.introductions.asked_at = ticks;
            match answers.try_recv() {
                Ok((address, answered)) => self.on_introduction_answer(address, &answered),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => self.access.introductions.answers = None,
            }
        }
        if ticks >= self.access.introductions.asked_at + PAUSE_TICKS && self.shutdown.is_none() {
            self.access.introductions.asked_at = ticks;
            self.start_round();
        }
    }

    fn is_isolated(&self) -> bool {
        self.ticks >= self.access.introductions.led_at + ISOLATED_TICKS
    }

    fn reached(&self) -> BTreeSet<NodeId> {
        let peers = self.transport.peers().into_iter();
        peers.filter(|peer| peer.reached != Reached::Not).map(|peer| peer.node).collect()
    }

    /// Asks the unreached members that may not know this member. An isolated member asks at every
    /// address that it knows, since a new member may listen there.
    fn start_round(&mut self) {
        let (reached, is_isolated) = (self.reached(), self.is_isolated());
        let (index, newest) = self.raft.configuration_at(Index(u64::MAX));
        let may_not_know = |node| {
            index > Index(1)
                && newest.member(node).is_some()
                && !self.access.endorsements.is_known_to(node)
        };
        let mut targets = BTreeSet::new();
        for peer in self.allowed_peers().into_iter().chain(peers_of_file(&self.config)) {
            let is_wanted =
                !reached.contains(&peer.node) && (is_isolated || may_not_know(peer.node));
            if is_wanted && peer.dial == Dial::Dial {
                targets.extend(peer.address.map(|address| (peer.node, address)));
            }
        }
        if is_isolated {
            // A relay may have dropped the note that a peer needs to accept the others.
            reached.into_iter().for_each(|node| self.send_members(node));
        }
        let (sender, answers) = mpsc::channel(targets.len().max(1));
        self.access.introductions.answers = Some(answers);
        for (node, address) in targets {
            let question = encode(&Question::Credential(self.credential_for(node)));
            let caller = stranger(&self.config, &self.edges, self.me);
            let (network, sender) = (Arc::clone(&self.edges.network), sender.clone());
            tokio::task::spawn(async move {
                match ask(&*network, &address, caller, &question, Timing::default()).await {
                    // The driver may have ended.
                    Ok(answered) => _ = sender.try_send((address, answered)),
                    Err(error) => tracing::debug!("an introduction failed: {error}"),
                }
            });
        }
    }

    fn credential_for(&self, node: NodeId) -> Credential {
        let configured = |node| self.access.configurations().find_map(|it| it.member(node));
        let info = match configured(self.me.node).filter(|own| own.id == self.me) {
            Some(own) => Some(own.info.clone()),
            None => self
                .config
                .topology
                .member(self.config.node)
                .map(|own| MemberInfo::from(own).encode()),
        };
        let record = &self.access.endorsements.record;
        let chain = record.chains.get(&node.0).cloned();
        let stored = chain.as_ref().map(|chain| chain.recipient.incarnation);
        Credential {
            incarnation: self.me.incarnation.0,
            info: info.unwrap_or_default().into(),
            epoch: epoch_of(self.raft.configuration()).0,
            index: self.access.confirmed.0.0,
            recipient: stored.or_else(|| Some(configured(node)?.id.incarnation.0)),
            chain,
        }
    }

    /// A caller presents a credential. Returns this member's own credential, if the caller is a
    /// peer now.
    pub(in crate::driver) fn on_introduction(
        &mut self,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
    ) -> Option<Credential> {
        // Before the first tick, neither the commit index nor the retired keys are known.
        (self.ticks > 0).then_some(())?;
        self.admit(node, key, Some(credential)).map(|_| self.credential_for(node))
    }

    fn on_introduction_answer(&mut self, address: String, answered: &Answered) {
        let credential = match decode(&answered.answer) {
            Some(JoinAnswer::Credential(credential)) => Some(credential),
            // A member of an older version has no credential, but has proved its key.
            Some(JoinAnswer::Refused(_)) => None,
            _ => return,
        };
        let peer = self.admit(answered.by.node, answered.key, credential.as_ref());
        if let Some(peer) = peer.filter(|peer| peer.address.as_ref() != Some(&address)) {
            self.access.introductions.found_at.insert(peer.node, address);
            let mut addresses = addresses_of_file(&self.config);
            addresses.extend(self.access.introductions.found_at.clone());
            self.transport.also_at(addresses);
        }
    }

    /// Lets a node that has proved this key connect, if it is a member. Returns it as a peer.
    fn admit(
        &mut self,
        node: NodeId,
        key: Option<PublicKey>,
        credential: Option<&Credential>,
    ) -> Option<Peer> {
        let peers = self.allowed_peers();
        let is_same = |peer: &&Peer| peer.node == node && (key.is_none() || peer.key == key);
        if let Some(known) = peers.iter().find(is_same) {
            return Some(known.clone());
        }
        let is_own_key = key.is_some() && key == self.key_pair().map(|pair| pair.public());
        // With a leader, the log will name every member.
        if self.raft.leader().is_some() || node == self.me.node || is_own_key {
            return None;
        }
        let epoch = epoch_of(self.raft.configuration());
        if credential.is_some_and(|credential| !epoch.meets(Epoch(credential.epoch))) {
            return None;
        }
        let endorsed = credential.and_then(|it| self.endorsed(node, key, it, &peers));
        let (member, proof) = match endorsed {
            Some(member) => (member, "its credential"),
            None => (self.listed(node, key, credential)?, "the topology file"),
        };
        tracing::info!(
            node = self.config.node,
            member = node.0,
            proof,
            "admitted a member that this log does not know yet"
        );
        let peer = peer_of(&self.config, member);
        self.access
            .introductions
            .admitted
            .insert(node, (self.ticks + ADMITTED_TICKS, peer.clone()));
        self.update_peers();
        Some(peer)
    }

    /// The presenter, if its credential shows that it is in a newer configuration.
    fn endorsed(
        &self,
        node: NodeId,
        key: Option<PublicKey>,
        credential: &Credential,
        peers: &[Peer],
    ) -> Option<Member> {
        bug!(EndorsementsIgnored => return None);
        let known = self.access.committed_index();
        let is_proved = match self.key_pair() {
            Some(pair) => {
                let id = MemberId::new(node, Incarnation(credential.incarnation));
                let is_known = |key| peers.iter().any(|peer| peer.key == Some(key));
                let after = (Epoch(credential.epoch), known);
                let chain = credential.chain.as_ref()?;
                chain.proves((self.me, pair), Party::new(id, key?), after, is_known)
            }
            // Insecure links believe every claim.
            None => {
                credential.index > known.0 && credential.recipient == Some(self.me.incarnation.0)
            }
        };
        let info = MemberInfo::decode(&credential.info).ok().filter(|_| is_proved)?;
        Some(MemberInfo { key, ..info }.placed(node.0))
    }

    /// The node's entry in the topology file, if that entry is newer than the log. Files often
    /// still list removed members, whose keys are therefore retired.
    fn listed(
        &self,
        node: NodeId,
        key: Option<PublicKey>,
        credential: Option<&Credential>,
    ) -> Option<Member> {
        bug!(TopologyFileIgnored => return None);
        let member = self.config.topology.member(node.0)?;
        let retired = &self.access.endorsements.record.retired;
        let is_trusted = key.is_none_or(|key| member.key == Some(key) && !retired.contains(&key.0));
        let is_ahead = credential.is_none_or(|it| it.index > self.access.committed_index().0);
        let is_needed = self.is_isolated() && !self.reached().contains(&node);
        (is_trusted && is_ahead && is_needed).then(|| member.clone())
    }
}
