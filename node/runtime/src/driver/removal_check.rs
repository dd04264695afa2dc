//! A member that was removed while it was down gets no more entries, and the others refuse its
//! links. So when it has known no leader for a while, it asks them as a stranger
//! (`node/join/removal_check.rs`), and stops if it is no longer a member.
//!
//! It believes only a member of its own configuration, which has proved its key and had its answer
//! confirmed by a majority, and only if the answer is about the same epoch and a later
//! configuration than its own log has committed. So it is not stopped by a member that is behind or
//! was itself removed, nor by the other side of a recovery.

use super::Driver;
use super::peer_access::removed;
use crate::cluster::join_protocol::{Occupant, decode_answer, question};
use crate::cluster::member_info::epoch_of;
use crate::config::Config;
use crate::config::edges::Edges;
use crate::config::stop::Stop;
use crate::storage::links::{addresses_of_file, peers, security};
use holm_raft_core::{Index, MemberId, NodeId};
use holm_transport::{Answered, AskError, Caller, Dial, Epoch, Peer, Reached, Timing, ask};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;

/// After how many ticks without a leader it begins to ask.
const ALONE_TICKS: u64 = 200;
/// How many ticks pass between two questions.
const PAUSE_TICKS: u64 = 100;

/// Finds out whether this member was removed.
#[derive(Default)]
pub struct RemovalCheck {
    /// The last tick at which a leader was known.
    led_at: u64,
    /// The tick of the latest question, and the member and address that it went to.
    asked: Option<(u64, (NodeId, String))>,
    under_way: Option<oneshot::Receiver<Result<Answered, AskError>>>,
}

impl Driver {
    /// On each tick: takes an answer, or asks the next member.
    pub(super) fn check_removal(&mut self) -> Result<(), Stop> {
        let led = self.raft.glance().leader.is_some() || self.raft.configuration().is_empty();
        if led || self.shutdown.is_some() {
            self.removal_check.led_at = self.ticks;
            self.removal_check.under_way = None;
            return Ok(());
        }
        if let Some(answer) = &mut self.removal_check.under_way {
            match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return Ok(()),
                Err(oneshot::error::TryRecvError::Closed) => self.removal_check.under_way = None,
                Ok(answer) => {
                    self.removal_check.under_way = None;
                    self.on_removal_answer(answer)?;
                }
            }
        }
        let paused =
            self.removal_check.asked.as_ref().is_some_and(|(at, _)| self.ticks < at + PAUSE_TICKS);
        if !paused && self.ticks >= self.removal_check.led_at + ALONE_TICKS {
            self.ask_about_removal();
        }
        Ok(())
    }

    /// Asks the next member that this one may dial and has no link with: those that accept its link
    /// still take it for a member.
    fn ask_about_removal(&mut self) {
        let Ok(known) = peers(&self.config, self.raft.configuration()) else { return };
        let connected = self.transport.peers();
        let linked = |node: NodeId| {
            connected.iter().any(|peer| peer.node == node && peer.reached != Reached::Not)
        };
        let asked = |peer: &&Peer| peer.dial == Dial::Dial && !linked(peer.node);
        let by_file = addresses_of_file(&self.config);
        let places = known.iter().filter(asked).flat_map(|peer| {
            let addresses = peer.address.iter().chain(by_file.get(&peer.node));
            addresses.map(|address| (peer.node, address.clone()))
        });
        let places: BTreeSet<_> = places.collect();
        let before = self.removal_check.asked.as_ref().map(|(_, place)| place);
        let next = places.iter().find(|place| Some(*place) > before).or(places.first());
        let Some((node, address)) = next.cloned() else { return };
        let caller = stranger(&self.config, &self.edges, self.me);
        let network = Arc::clone(&self.edges.network);
        let (mut reply, answer) = oneshot::channel();
        self.removal_check.asked = Some((self.ticks, (node, address.clone())));
        self.removal_check.under_way = Some(answer);
        tokio::task::spawn(async move {
            let question = question();
            tokio::select! { biased;
                () = reply.closed() => {}
                answered = ask(&*network, &address, caller, &question, Timing::default()) => {
                    // The driver may have ended.
                    let _ = reply.send(answered);
                }
            }
        });
    }

    fn on_removal_answer(&self, answer: Result<Answered, AskError>) -> Result<(), Stop> {
        let node = self.config.node;
        let Answered { by, key, answer } = match answer {
            Ok(answered) => answered,
            Err(error) => {
                tracing::debug!(node, "asking whether this is still a member failed: {error}");
                return Ok(());
            }
        };
        let believed = self.access.knows(by.node, key);
        let Some(occupant) = decode_answer(&answer).filter(|_| believed) else {
            tracing::debug!(node, %by, "that member can't tell whether this is still a member");
            return Ok(());
        };
        let (settled, _) = self.raft.configuration_at(self.raft.glance().committed);
        let epoch = epoch_of(self.raft.configuration());
        match removal(self.me, (epoch, settled), occupant) {
            Some(stop) => Err(stop),
            None => Ok(()),
        }
    }
}

/// How a node introduces itself to members that do not know it as one.
pub(crate) fn stranger(config: &Config, edges: &Edges, me: MemberId) -> Caller {
    let mut seed = [0; 32];
    for part in seed.chunks_mut(size_of::<u64>()) {
        part.copy_from_slice(&edges.entropy.draw().to_le_bytes());
    }
    Caller { cluster: config.cluster.clone(), me, security: security(config), seed }
}

/// Why this member has to stop, if it has to. `settled` is the epoch and index of the configuration
/// that its own log has committed.
fn removal(me: MemberId, settled: (Epoch, Index), occupant: Occupant) -> Option<Stop> {
    let holder = occupant.holder(me.node);
    let newer = settled.0 == occupant.epoch() && settled.1 < Index(occupant.index);
    (newer && holder != Some(me)).then(|| removed(me, holder, Index(occupant.index)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Incarnation;

    #[test]
    fn only_a_newer_configuration_of_the_same_epoch_can_stop_a_member() {
        let me = MemberId::new(NodeId(3), Incarnation(7));
        let known = (Epoch::FIRST, Index(5));
        let says = |index, epoch, holder| {
            let stop = removal(me, known, Occupant::new(index, epoch, holder));
            stop.map(|stop| stop.to_string())
        };
        for (index, epoch, holder) in [
            (5, Epoch::FIRST, None),
            (4, Epoch::FIRST, Some(8)),
            (9, Epoch::FIRST, Some(7)),
            (9, Epoch(1 << 48), None),
            (9, Epoch::NONE_YET, None),
        ] {
            assert_eq!(says(index, epoch, holder), None, "{index} of {epoch}, {holder:?}");
        }
        let removed = says(6, Epoch::FIRST, None).expect("it has to stop");
        assert!(removed.contains("not among the members set at index 6"), "{removed}");
        let replaced = says(6, Epoch::FIRST, Some(8)).expect("it has to stop");
        assert!(replaced.contains("3#8 has its place"), "{replaced}");
    }
}
