//! Proposals: made on the leader, or passed on to it by a follower (paper §8). A follower passes
//! each on once, and the leader appends it at most once. If no answer comes, the caller retries
//! with a new number or reports the outcome as unknown.

use crate::interface::Fate;
use crate::message::Body;
use crate::mutation::bug;
use crate::raft::{Core, Raft, Role};
use crate::types::{Boot, EntryId, EntryKind, MemberId, RequestNumber};
use alloc::collections::{BTreeSet, VecDeque};
use bytes::Bytes;

/// The forwarded proposals that a leader received from one member in this term: the latest 128
/// numbers of each of the latest 16 boots. Older numbers count as received, so that nothing is
/// appended twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Dedup {
    boots: VecDeque<(Boot, SeenNumbers)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SeenNumbers {
    newest: u64,
    /// Bit n stands for `newest - n`.
    bits: u128,
}

impl Dedup {
    const BOOTS_MAX: usize = 16;

    /// Records a proposal. Returns whether it is the first with this boot and number.
    fn insert(&mut self, boot: Boot, number: RequestNumber) -> bool {
        if !self.boots.iter().any(|(known, _)| *known == boot) {
            if self.boots.len() == Self::BOOTS_MAX {
                self.boots.pop_front();
            }
            self.boots.push_back((boot, SeenNumbers::default()));
        }
        let (_, window) =
            self.boots.iter_mut().find(|(known, _)| *known == boot).expect("added above");
        window.insert(number.0)
    }
}

impl SeenNumbers {
    fn insert(&mut self, number: u64) -> bool {
        if number > self.newest {
            let shift = number - self.newest;
            self.bits =
                u32::try_from(shift).ok().and_then(|by| self.bits.checked_shl(by)).unwrap_or(0);
            self.bits |= 1;
            self.newest = number;
            return true;
        }
        let back = self.newest - number;
        if back >= 128 {
            return false;
        }
        let bit = 1u128 << back;
        let new = self.bits & bit == 0;
        self.bits |= bit;
        new
    }
}

/// Requests that this member passed on to its leader and that have no answer yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Forwarded {
    pub(crate) proposals: BTreeSet<RequestNumber>,
    pub(crate) reads: BTreeSet<RequestNumber>,
}

impl Raft {
    pub(crate) fn propose(&mut self, number: RequestNumber, data: Bytes) {
        let core = &mut self.core;
        match &self.role {
            Role::Leader(_) => {
                let fate = self.accept(data).map_or(Fate::Refused, Fate::Appended);
                self.core.out.proposals.push((number, fate));
            }
            Role::Follower(follower) => match follower.leader {
                Some(leader)
                    if core.forwarding.is_on()
                        && core.forwarded.proposals.len() < core.config.forwarded_requests_max =>
                {
                    core.forwarded.proposals.insert(number);
                    let boot = core.config.boot;
                    core.answer(leader, Body::Propose { boot, number, data });
                }
                _ => core.out.proposals.push((number, Fate::Refused)),
            },
            _ => core.out.proposals.push((number, Fate::Refused)),
        }
    }

    /// A follower passes a proposal on. A repeated message is not a second proposal.
    pub(crate) fn on_propose(
        &mut self,
        from: MemberId,
        boot: Boot,
        number: RequestNumber,
        data: Bytes,
    ) {
        if !self.core.is_new_proposal(from, boot, number) {
            self.core.dropped.outdated += 1;
            return;
        }
        let appended = self.accept(data);
        self.core.answer(from, Body::Proposed { boot, number, appended });
    }

    /// Appends a command, unless a transfer is under way, the disk is full, or too many bytes are
    /// uncommitted.
    fn accept(&mut self, data: Bytes) -> Option<EntryId> {
        let Role::Leader(leader) = &self.role else { return None };
        let core = &self.core;
        let waiting = core.weights.between(core.log.committed(), core.log.last().index);
        let fits = waiting.saturating_add(data.len() as u64) <= core.config.uncommitted_bytes_max;
        // A command larger than the limit may wait alone.
        let alone = core.log.committed() == core.log.last().index;
        let accepts = leader.transfer.is_none() && !core.writes.is_full() && (fits || alone);
        accepts.then(|| self.append(EntryKind::Command, data))
    }
}

impl Core {
    /// Records a forwarded proposal. Returns whether it is new to this member, which leads or led
    /// in this term.
    fn is_new_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) -> bool {
        let Some(dedup) = &mut self.dedup else { return false };
        bug!(ProposalAppendedTwice => return true);
        dedup.entry(from).or_default().insert(boot, number)
    }

    /// A proposal reaches a member that does not lead. "Refused" promises that it never takes
    /// effect. This may be the second copy of a message whose first copy was appended here: then
    /// there is no answer, and the sender reports an unknown outcome once the leader changes.
    pub(crate) fn refuse_proposal(&mut self, from: MemberId, boot: Boot, number: RequestNumber) {
        // A leader has its own vote, and a restart does not forget votes.
        let mut never_led = self.vote != Some(self.config.me);
        bug!(RefusedThoughAppended => never_led = true);
        if never_led || self.is_new_proposal(from, boot, number) {
            self.answer(from, Body::Proposed { boot, number, appended: None });
        } else {
            self.dropped.outdated += 1;
        }
    }

    pub(crate) fn on_proposed(
        &mut self,
        boot: Boot,
        number: RequestNumber,
        appended: Option<EntryId>,
    ) {
        let mut mine = boot == self.config.boot;
        bug!(AnswerToAnEarlierBoot => mine = true);
        if mine && self.forwarded.proposals.remove(&number) {
            let fate = appended.map_or(Fate::Refused, Fate::Appended);
            self.out.proposals.push((number, fate));
        } else {
            self.dropped.outdated += 1;
        }
    }

    /// The request never left this member, so it can't have taken effect.
    pub(crate) fn unsent(&mut self, number: RequestNumber) {
        if self.forwarded.proposals.remove(&number) {
            self.out.proposals.push((number, Fate::Refused));
        }
        if self.forwarded.reads.remove(&number) {
            self.out.reads.push((number, None));
        }
    }

    pub(crate) fn forget(&mut self, number: RequestNumber) {
        self.forwarded.proposals.remove(&number);
        self.forwarded.reads.remove(&number);
    }

    /// The leader changed or is lost. Forwarded proposals without an answer may still take effect;
    /// reads can simply be repeated.
    pub(crate) fn settle_forwarded(&mut self) {
        let forwarded = core::mem::take(&mut self.forwarded);
        self.out.proposals.extend(forwarded.proposals.into_iter().map(|n| (n, Fate::Unknown)));
        self.out.reads.extend(forwarded.reads.into_iter().map(|n| (n, None)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::Event;
    use crate::interface::config::{Config, Restored, Switch};
    use crate::message::Message;
    use crate::types::{Incarnation, Index, NodeId, Term};
    use std::vec::Vec;

    #[test]
    fn a_follower_that_does_not_forward_refuses_proposals_and_still_forwards_reads() {
        let id = |node| MemberId::new(NodeId(node), Incarnation(node));
        let mut raft = Raft::new(Config::new(id(1), Boot(1), 1), Restored::default()).unwrap();
        let body = Body::Heartbeat { round: 1, commit: Index(0) };
        let message = Message { from: id(2), to: id(1), term: Term(1), body };
        raft.handle(Event::Message(message));
        assert_eq!(raft.leader(), Some(id(2)));
        _ = raft.ready();

        let mut propose = |number, switch| {
            raft.forward_proposals(switch);
            raft.handle(Event::Propose { number: RequestNumber(number), data: Bytes::new() });
            let ready = raft.ready();
            (ready.send.len(), ready.proposals)
        };
        assert_eq!(propose(1, Switch::On), (1, Vec::new()));
        assert_eq!(propose(2, Switch::Off), (0, Vec::from([(RequestNumber(2), Fate::Refused)])));
        raft.handle(Event::Read { number: RequestNumber(3) });
        assert_eq!(raft.ready().send.len(), 1);
    }

    #[test]
    fn a_repeated_proposal_is_noticed_in_any_order() {
        let mut dedup = Dedup::default();
        let new: Vec<_> = [3, 1, 3, 2, 1, 200, 199, 200, 70, 72, 73, 73]
            .map(|number| dedup.insert(Boot(1), RequestNumber(number)))
            .into_iter()
            .collect();
        let expected =
            [true, true, false, true, false, true, true, false, false, false, true, false];
        assert_eq!(new, expected);
        assert!(dedup.insert(Boot(2), RequestNumber(1)), "another boot has its own numbers");
    }
}
