//! Obtains, issues and stores endorsements (`cluster/endorsement.rs`). For each other member, this
//! member either learns that the other one's log has it, or asks its peers for a chain.

use super::Driver;
use crate::cluster::endorsement::{Chain, Party};
use crate::cluster::member_info::epoch_of;
use crate::cluster::note::Note;
use crate::config::security::Security;
use crate::config::stop::Stop;
use crate::driver::Formation;
use crate::storage::endorsements::{NAME, Record};
use holm_raft_core::{Body, Configuration, Index, MemberId, Message, NodeId, bug};
use holm_transport::{KeyPair, PublicKey, Reached};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The pause after the first request for chains, in ticks. It doubles with each request, because
/// members of older versions log a warning for each one.
const REQUEST_TICKS_MIN: u64 = 4;
const REQUEST_TICKS_MAX: u64 = 6_400;
/// The pause before a save is repeated on a full disk, in ticks.
const RETRY_TICKS: u64 = 100;
/// How long a new member defers the log while it waits for chains, in ticks. Members of older
/// versions send none.
const DEFER_TICKS: u64 = 200;
/// The most retired keys that are stored.
const RETIRED_MAX: usize = 1_024;

/// This member's endorsements, and the work in progress on them.
#[derive(Debug, Default)]
pub(super) struct Endorsements {
    pub(super) record: Record,
    /// The tick from which the record is due to be saved; `None` if it has not changed.
    save_at: Option<u64>,
    saving: Option<oneshot::Receiver<io::Result<()>>>,
    /// The other members of the confirmed configuration, if this member is in it.
    recipients: Vec<Party>,
    request_at: u64,
    request_pause: u64,
    last_asked: Option<NodeId>,
    /// The tick at which this member first deferred the log.
    deferred_at: Option<u64>,
}

impl Endorsements {
    /// Whether this member is known to be in the log of that one.
    pub(super) fn is_known_to(&self, node: NodeId) -> bool {
        self.record.chains.get(&node.0).is_some_and(Chain::is_direct)
    }

    fn chain(&self, recipient: Party) -> Option<&Chain> {
        self.record.chains.get(&recipient.node).filter(|chain| chain.recipient == recipient)
    }

    fn store(&mut self, chain: Chain) {
        if self.chain(chain.recipient) != Some(&chain) {
            self.record.chains.insert(chain.recipient.node, chain);
            self.save_at.get_or_insert(0);
        }
    }

    /// From now on the topology file is not enough to admit these keys.
    pub(super) fn retire(&mut self, keys: impl Iterator<Item = PublicKey>) {
        let retired = &mut self.record.retired;
        for key in keys {
            if !retired.contains(&key.0) {
                retired.push(key.0);
                self.save_at.get_or_insert(0);
            }
        }
        retired.drain(..retired.len().saturating_sub(RETIRED_MAX));
    }
}

impl Driver {
    /// This member's keys; `None` if links are insecure, and need no endorsements.
    pub(super) const fn key_pair(&self) -> Option<&KeyPair> {
        match &self.config.security {
            Security::Sealed { pair, .. } => Some(pair),
            Security::Insecure => None,
        }
    }

    pub(super) fn load_endorsements(&mut self) -> Result<(), Stop> {
        let record = Record::load(&*self.edges.disk, self.me);
        self.access.endorsements.record = record.map_err(|error| failed("reading", &error))?;
        Ok(())
    }

    /// The confirmed configuration has changed from `before`.
    pub(super) fn update_recipients(&mut self, before: &Configuration) {
        let is_sealed = self.key_pair().is_some();
        let ((index, confirmed), own) = (&self.access.confirmed, &mut self.access.endorsements);
        own.recipients.clear();
        let epoch = epoch_of(confirmed).0;
        // After a restart, the file may be ahead of what is known to be committed.
        let is_outdated = epoch == own.record.epoch && index.0 < own.record.index;
        if !is_sealed || !confirmed.contains(self.me) || is_outdated {
            return;
        }
        if epoch != own.record.epoch {
            own.record.chains.clear();
        }
        (own.record.epoch, own.record.index) = (epoch, index.0);
        for (member, _) in confirmed.members().filter(|(member, _)| member.id != self.me) {
            let Some(recipient) = Party::of(member) else { continue };
            own.recipients.push(recipient);
            // Founding members know each other, and a new member knows those that were there.
            if *index == Index(1) || before.contains(self.me) && !before.contains(member.id) {
                own.store(Chain::direct(recipient));
            }
        }
        own.record.chains.retain(|_, chain| own.recipients.contains(&chain.recipient));
        (own.request_at, own.request_pause) = (0, REQUEST_TICKS_MIN);
    }

    /// Whether to drop this message. A new member accepts no log until its chains are durable, so
    /// that it can't become a voter without them. The leader sends the message again.
    pub(in crate::driver) fn defers_log(&mut self, message: &Message) -> bool {
        let is_new =
            matches!(self.formation, Formation::Waiting) && self.raft.configuration().is_empty();
        let is_log = matches!(message.body, Body::Append { .. } | Body::Snapshot { .. });
        if !is_new || !is_log || self.key_pair().is_none() {
            return false;
        }
        let own = &mut self.access.endorsements;
        // The endorser sends no chain for itself.
        let has_chains = (1..=own.record.chains.len() + 1).contains(&own.recipients.len());
        let is_ready = has_chains && own.save_at.is_none() && own.saving.is_none();
        !is_ready && self.ticks < *own.deferred_at.get_or_insert(self.ticks) + DEFER_TICKS
    }

    /// On each tick: drops chains that are no longer needed, requests missing ones, and saves.
    pub(super) fn maintain_endorsements(&mut self) -> Result<(), Stop> {
        let own = &self.access.endorsements;
        if own.recipients.iter().any(|recipient| !own.is_known_to(NodeId(recipient.node))) {
            self.drop_needless_chains();
            self.request_chains();
        }
        self.save_endorsements()
    }

    /// A member whose log has the confirmed configuration durably knows this member.
    fn drop_needless_chains(&mut self) {
        let Some(overview) = self.overview(&self.raft.status()) else { return };
        let ((index, _), own) = (&self.access.confirmed, &mut self.access.endorsements);
        for recipient in own.recipients.clone() {
            if overview.matched.get(&NodeId(recipient.node)).is_some_and(|at| *at >= index.0) {
                own.store(Chain::direct(recipient));
            }
        }
    }

    /// Asks the next connected member for the chains that are missing or not anchored.
    fn request_chains(&mut self) {
        let own = &self.access.endorsements;
        if self.ticks < own.request_at {
            return;
        }
        let is_wanted = |party: &&Party| !own.chain(**party).is_some_and(|chain| chain.is_anchored);
        let wanted: BTreeSet<_> =
            own.recipients.iter().filter(is_wanted).map(|it| it.node).collect();
        if wanted.is_empty() {
            return;
        }
        let peers = self.transport.peers().into_iter().filter(|peer| peer.reached != Reached::Not);
        let mut peers: Vec<NodeId> = peers.map(|peer| peer.node).collect();
        peers.retain(|node| own.recipients.iter().any(|party| party.node == node.0));
        let next = peers.iter().find(|node| Some(**node) > own.last_asked).or(peers.first());
        let Some(&next) = next else { return };
        self.tell(next, &Note::ChainRequest(wanted));
        let own = &mut self.access.endorsements;
        own.last_asked = Some(next);
        own.request_at = self.ticks + own.request_pause;
        own.request_pause = (2 * own.request_pause).min(REQUEST_TICKS_MAX);
    }

    /// Endorses a member of the confirmed configuration to the recipients with these ids.
    pub(in crate::driver) fn on_chain_request(&self, from: MemberId, wanted: &BTreeSet<u64>) {
        let ((index, confirmed), own) = (&self.access.confirmed, &self.access.endorsements);
        let is_sender =
            |party: &&Party| (party.node, party.incarnation) == (from.node.0, from.incarnation.0);
        let (Some(pair), Some(&subject)) = (self.key_pair(), own.recipients.iter().find(is_sender))
        else {
            return;
        };
        let at = (epoch_of(confirmed), *index);
        for &recipient in own.recipients.iter().filter(|party| wanted.contains(&party.node)) {
            let mut chain = own.chain(recipient).cloned().unwrap_or(Chain::unanchored(recipient));
            bug!(EndorsementsNotChained => chain = Chain::direct(recipient));
            if let Some(chain) = chain.extended(pair, subject, at) {
                self.tell(from.node, &Note::Chain(chain));
            }
        }
    }

    /// Keeps a chain if it is the first for its recipient, or the first anchored one.
    pub(in crate::driver) fn on_chain(&mut self, chain: Chain) {
        let me = self.key_pair().map(|pair| Party::new(self.me, pair.public()));
        let own = &mut self.access.endorsements;
        let is_better =
            own.chain(chain.recipient).is_none_or(|old| chain.is_anchored && !old.is_anchored);
        let is_valid =
            own.recipients.contains(&chain.recipient) && me.is_some_and(|me| chain.leads_to(me));
        if is_better && is_valid {
            own.store(chain);
        }
    }

    fn save_endorsements(&mut self) -> Result<(), Stop> {
        let own = &mut self.access.endorsements;
        match own.saving.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(oneshot::error::TryRecvError::Empty)) => return Ok(()),
            Some(Ok(Err(error))) if is_full(&error) => own.save_at = Some(self.ticks + RETRY_TICKS),
            // A failed sync of the directory also concerns the log, and is reported only once.
            Some(Ok(Err(error))) => return Err(failed("writing", &error)),
            None | Some(Ok(Ok(())) | Err(oneshot::error::TryRecvError::Closed)) => {}
        }
        own.saving = None;
        bug!(EndorsementsNotSaved => return Ok(()));
        if own.save_at.take_if(|at| *at <= self.ticks).is_some() {
            let (done, saving) = oneshot::channel();
            own.saving = Some(saving);
            let job = own.record.save_job(Arc::clone(&self.edges.disk), self.me);
            // The receiver is gone only if the driver is.
            self.edges.disk.run(job, Box::new(move |result| _ = done.send(result)));
        }
        Ok(())
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn failed(action: &str, error: &io::Error) -> Stop {
    Stop::Disk(format!("{action} the file `{NAME}` failed: {error}; check the disk, then restart"))
}
