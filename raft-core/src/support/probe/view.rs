//! Read-only access to the core's variables, for trace validation. No production code calls it.

use crate::extensions::{PeerLink, WitnessStatus};
use crate::protocol::progress::Progress;
use crate::protocol::raft::{Raft, Role};
use crate::protocol::replication::Leader;
use crate::vocabulary::{
    Body, Config, EntryId, Index, MemberId, NodeId, Outbound, PromiseStatus, RequestNumber, Round,
    StatusSummary, Term, Withdrawal,
};
use alloc::collections::BTreeMap;

#[derive(Clone, Copy)]
pub struct View<'a>(pub &'a Raft);

/// The variables that are compared after every step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Variables {
    pub status: StatusSummary,
    pub vote: Option<MemberId>,
    /// The last lost entry, or zero outside a repair.
    pub lost: EntryId,
    /// The term and the index of the latest acknowledgement, which may still wait for the disk.
    pub acknowledgement: Option<(Term, Index)>,
    /// A leader's latest heartbeat round.
    pub round: u64,
    pub witness: Option<WitnessStatus>,
    pub keeps_earlier_promise: bool,
    pub has_followed: bool,
    pub is_withdrawn: bool,
}

/// A member's latest acknowledgement, vote and committed entry, as a peer remembers them.
pub type Bound = ((Term, Index), Option<(Term, NodeId)>, EntryId);

/// The rounds of polls in which a peer has connected and last responded.
#[derive(Clone, Copy)]
pub struct Connection {
    pub first_round: u64,
    pub response_round: u64,
    pub age_ticks: u32,
    /// Whether the peer has passed the check against its bound.
    pub has_passed: bool,
}

/// A leader's progress with one follower.
#[derive(Clone, Copy)]
pub struct Follower {
    pub member: MemberId,
    pub matched: Index,
    pub next: Index,
    /// The latest heartbeat round that the follower has acknowledged.
    pub round: u64,
    /// The number of appends in flight, if they are pipelined.
    pub appends: Option<usize>,
}

impl<'a> View<'a> {
    pub fn variables(self) -> Variables {
        let core = &self.0.core;
        Variables {
            status: self.0.status_summary(),
            vote: core.vote,
            lost: core.last_lost(),
            acknowledgement: core.writes.pending_ack.map(|ack| (ack.term, ack.matched)),
            round: self.round().unwrap_or(0),
            witness: self.0.witness_status(),
            keeps_earlier_promise: self.0.keeps_earlier_promise(),
            has_followed: self.has_followed(),
            is_withdrawn: core.is_withdrawn(),
        }
    }

    pub const fn config(self) -> &'a Config {
        &self.0.core.config
    }

    pub fn may_campaign_early(self) -> bool {
        self.0.may_campaign_early()
    }

    pub fn election_spread_ticks(self) -> u32 {
        self.0.core.election_spread_ticks()
    }

    /// The member's idle interval, or 0 if it is never quiet.
    pub fn idle_ticks(self) -> u32 {
        self.0.core.idle_ticks().unwrap_or(0)
    }

    pub fn is_quiet_follower(self) -> bool {
        self.0.is_quiet_follower()
    }

    /// Whether a leader sends only rare heartbeats to this voter, or is that voter.
    pub fn is_quiet_voter(self, node: NodeId) -> bool {
        self.leader().is_some_and(|leader| self.0.core.is_quiet_voter(leader, node))
    }

    pub const fn clock_millis(self) -> u64 {
        self.0.core.now
    }

    pub fn entry(self, index: Index) -> Option<EntryId> {
        self.0.core.log.id(index)
    }

    /// The messages and the read indexes of the next `Output`.
    pub fn outbox(self) -> (&'a [Outbound], &'a [(RequestNumber, Option<Index>)]) {
        (&self.0.core.out.send, &self.0.core.out.reads)
    }

    /// The milliseconds of each promise, and the ticks until those of earlier starts have expired.
    pub fn promise(self) -> (u64, u32) {
        let promise = self.0.core.promise;
        (promise.millis(), u32::try_from(promise.earlier_ticks()).unwrap_or(u32::MAX))
    }

    pub fn has_counted_vote(self, voter: NodeId) -> bool {
        let Role::Candidate(candidate) = &self.0.role else { return false };
        candidate.votes.get(&voter) == Some(&true)
    }

    /// The member with this node id that a leader replicates to, and its match index.
    pub fn matched(self, follower: NodeId) -> Option<(MemberId, Index)> {
        let progress = self.leader()?.followers.get(&follower)?;
        Some((progress.member, progress.matched))
    }

    const fn leader(self) -> Option<&'a Leader> {
        if let Role::Leader(leader) = &self.0.role { Some(leader) } else { None }
    }

    /// A leader's latest heartbeat round.
    pub fn round(self) -> Option<u64> {
        Some(self.leader()?.round)
    }

    pub fn transfer_target(self) -> Option<NodeId> {
        Some(self.leader()?.transfer?.to.node)
    }

    pub fn followers(self) -> impl Iterator<Item = Follower> + 'a {
        self.leader().into_iter().flat_map(|leader| leader.followers.values()).map(|progress| {
            let Progress { member, matched, next, round, .. } = *progress;
            Follower { member, matched, next, round, appends: progress.pipelined_appends() }
        })
    }

    /// An upper bound for the size of the entries after `index`.
    pub fn bytes_after(self, index: Index) -> u64 {
        self.0.core.weights.between(index, self.0.core.log.last().index)
    }

    /// The limits on the appends and on the bytes in flight to a follower.
    pub fn window(self, follower: NodeId) -> (usize, u64) {
        let limits = self.0.core.inflight_limits(follower);
        (limits.appends_max, limits.bytes_max)
    }

    /// Whether a loss on a congested link has reduced a follower's window.
    pub fn is_in_slow_start(self, follower: NodeId) -> bool {
        let progress = self.leader().and_then(|leader| leader.followers.get(&follower));
        progress.is_some_and(Progress::is_in_slow_start)
    }

    pub fn has_forwarded_read(self, number: RequestNumber) -> bool {
        self.0.core.forwarded.reads.contains(&number)
    }

    pub const fn links(self) -> &'a BTreeMap<NodeId, PeerLink> {
        self.0.core.peers.links()
    }
}

/// Returns the promise that a heartbeat response states, in milliseconds.
pub const fn stated_promise(round: u64) -> Option<u64> {
    match Round::decode(round).promise {
        PromiseStatus::Given { millis } => Some(millis),
        _ => None,
    }
}

/// Returns the index beyond which a message withdraws acknowledgements.
pub fn withdrawal(body: &Body) -> Option<Index> {
    let Body::Rejected { prev, hint } = *body else { return None };
    Withdrawal::decode(prev, hint).map(|withdrawal| withdrawal.verified)
}
