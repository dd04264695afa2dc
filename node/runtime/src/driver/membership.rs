//! Membership changes: a follower passes the request on to the leader. The leader checks it, has
//! the core append the new configuration, and answers once that is committed. Leadership is
//! transferred the same way.

use super::rpc::RpcCaller;
use super::{CallId, Driver};
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::members::{
    Attempt, Change, LeaderAnswer, LeaderRequest, Refusal, Risk, StorageKind, Votes,
};
use crate::cluster::note::{Call, CallNumber, RpcAnswer};
use crate::storage::links::members_of;
use holm_raft_core as raft;
use holm_raft_core::{
    ChangeError, Configuration, EntryId, Event, Index, Leave, MemberId, NodeId, RequestNumber,
    Standing, Step, bug,
};
use holm_transport::{PeerStatus, Reached};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// How many ticks pass between two checks for members in memory that have restarted.
const READMIT_TICKS: u64 = 10;

/// The changes that this member was asked for as the leader, and has not answered yet.
#[derive(Default)]
pub(crate) struct PendingChanges {
    /// Given to the core in this turn.
    begun: BTreeMap<RequestNumber, Asker>,
    /// In the log, but not committed yet.
    appended: Vec<(EntryId, Asker)>,
    /// The latest call of each member, so that none is served twice.
    latest: BTreeMap<MemberId, CallNumber>,
}

/// Who waits for the leader's answer.
enum Asker {
    Here(oneshot::Sender<LeaderAnswer>),
    Member(CallId),
}

/// What is left to do for a change.
enum ChangePlan {
    Begin(Vec<Step>),
    /// Nothing: an earlier attempt has done it.
    Done(Index),
    /// To wait: an earlier attempt is not committed yet.
    UnderWay,
}

impl Driver {
    /// A caller of this member wants something from the leader.
    pub(super) fn ask_leader(
        &mut self,
        request: LeaderRequest,
        until: u64,
        reply: oneshot::Sender<LeaderAnswer>,
    ) {
        let glance = self.raft.glance();
        match glance.leader {
            _ if glance.role == "leader" => self.serve_as_leader(request, Asker::Here(reply)),
            Some(leader) => {
                self.call(leader.node, Call::Leader(request), until, RpcCaller::Leader(reply));
            }
            None => {
                // A caller that no longer listens has given up waiting.
                let _ = reply.send(LeaderAnswer::NotBegun);
            }
        }
    }

    /// Another member calls this one as the leader.
    pub(super) fn on_leader_call(&mut self, id: CallId, request: LeaderRequest) {
        let latest = self.membership.latest.entry(id.member).or_default();
        if latest.boot == id.number.boot && id.number <= *latest {
            return;
        }
        *latest = id.number;
        self.serve_as_leader(request, Asker::Member(id));
    }

    fn serve_as_leader(&mut self, request: LeaderRequest, asker: Asker) {
        if self.raft.glance().role != "leader" || self.shutdown.is_some() {
            return self.answer_asker(asker, LeaderAnswer::NotBegun);
        }
        let (change, expect, allow, attempt) = match request {
            LeaderRequest::Change { change, expect, allow, attempt } => {
                (change, expect, allow, attempt)
            }
            LeaderRequest::Transfer { to } => {
                let answer = self.begin_transfer(to).unwrap_or_else(LeaderAnswer::Refused);
                return self.answer_asker(asker, answer);
            }
        };
        match self.plan(&change, Index(expect), &allow, attempt) {
            Ok(ChangePlan::Begin(steps)) => {
                tracing::info!(node = self.config.node, ?change, "changing the members");
                let number = self.waiting.number();
                self.membership.begun.insert(number, asker);
                let (expected, leave) = (Some(Index(expect)), Leave::Automatic);
                self.raft.handle(Event::Change { number, expected, steps, leave });
            }
            Ok(ChangePlan::Done(index)) => {
                self.answer_asker(asker, LeaderAnswer::Changed { index: index.0 })
            }
            Ok(ChangePlan::UnderWay) => self.answer_asker(asker, LeaderAnswer::Unclear),
            Err(refusal) => self.answer_asker(asker, LeaderAnswer::Refused(refusal)),
        }
    }

    /// The core has appended a change, or refused it.
    pub(super) fn on_change(
        &mut self,
        number: RequestNumber,
        changed: Result<EntryId, ChangeError>,
    ) {
        let Some(asker) = self.membership.begun.remove(&number) else { return };
        match changed {
            Ok(id) => self.membership.appended.push((id, asker)),
            Err(error) => self.answer_asker(asker, refused(error)),
        }
    }

    /// After each turn: answers the callers whose change is committed, or may never be.
    pub(super) fn settle_changes(&mut self) {
        if self.membership.appended.is_empty() {
            return;
        }
        let glance = self.raft.glance();
        let appended = std::mem::take(&mut self.membership.appended);
        for (id, asker) in appended {
            if glance.term != id.term {
                self.answer_asker(asker, LeaderAnswer::Unclear);
            } else if glance.committed >= id.index {
                self.answer_asker(asker, LeaderAnswer::Changed { index: id.index.0 });
            } else {
                self.membership.appended.push((id, asker));
            }
        }
    }

    fn answer_asker(&self, asker: Asker, answer: LeaderAnswer) {
        match asker {
            Asker::Here(reply) => {
                let _ = reply.send(answer);
            }
            Asker::Member(id) => self.answer_call(id, RpcAnswer::Leader(answer)),
        }
    }

    /// What is left to do for a change, unless it is refused.
    fn plan(
        &self,
        change: &Change,
        expect: Index,
        allow: &[Risk],
        attempt: Attempt,
    ) -> Result<ChangePlan, Refusal> {
        let (set_at, current) = self.raft.configuration_at(Index(u64::MAX));
        let settled = set_at <= self.raft.glance().committed;
        if attempt == Attempt::Again && set_at != expect && self.is_done(change, current) {
            return Ok(if settled { ChangePlan::Done(set_at) } else { ChangePlan::UnderWay });
        }
        if !settled || current.is_joint() {
            return Err(Refusal::Pending);
        }
        if set_at != expect {
            return Err(Refusal::Moved { now: set_at.0 });
        }
        let steps = self.steps(change, current)?;
        let next = match current.change(&steps, Leave::Automatic) {
            Ok(next) => next,
            Err(ChangeError::NoVoters) => {
                return Err(Refusal::LastVoter { node: change.node() });
            }
            Err(error) => return Err(Refusal::Contradiction { why: error.to_string() }),
        };
        self.check_contradictions(current, &next)?;
        if !allow.contains(&Risk::NoQuorum) {
            self.check_reachable(current, &next)?;
        }
        if !allow.contains(&Risk::MemoryMajority) {
            check_memory(current, &next)?;
        }
        Ok(ChangePlan::Begin(steps))
    }

    /// The change as the core takes it.
    fn steps(&self, change: &Change, current: &Configuration) -> Result<Vec<Step>, Refusal> {
        let node = change.node();
        let known = || current.member(NodeId(node)).ok_or(Refusal::Unknown { node });
        let standing = |member: &raft::Member| current.standing(member.id).expect("it is a member");
        let nothing = |standing: Standing| Refusal::Nothing { node, standing: standing.into() };
        let step = match change {
            Change::Add { .. } if current.member(NodeId(node)).is_some() => {
                return Err(Refusal::Already { node });
            }
            Change::Add { new, votes: Votes::OnceCaughtUp } => {
                Step::Joining(new.configured(epoch_of(current)))
            }
            Change::Add { new, votes: Votes::WhenPromoted } => {
                Step::Learner(new.configured(epoch_of(current)))
            }
            Change::Promote { .. } => match (known()?, standing(known()?)) {
                (_, Standing::Voter) => return Err(nothing(Standing::Voter)),
                (member, _) => Step::Voter(member.clone()),
            },
            Change::Demote { .. } => match (known()?, standing(known()?)) {
                (_, Standing::Learner) => return Err(nothing(Standing::Learner)),
                (member, _) => Step::Learner(member.clone()),
            },
            Change::Remove { .. } => Step::Remove(known()?.id.node),
            Change::Replace { new } if known()?.id == new.id() => {
                let new = new.configured(epoch_of(current));
                update_member(known()?, standing(known()?), new)?
            }
            Change::Replace { new } => {
                replacement(known()?, current, new.configured(epoch_of(current)))
            }
            Change::Readmit { .. } => {
                let member = known()?;
                let id = self.another_incarnation(member.id).ok_or(Refusal::NotThere { node })?;
                replacement(member, current, raft::Member { id, info: member.info.clone() })
            }
        };
        Ok(vec![step])
    }

    /// The incarnation that is connected instead of the configured one.
    fn another_incarnation(&self, configured: MemberId) -> Option<MemberId> {
        let found = self.transport.peers().into_iter().find(|peer| peer.node == configured.node)?;
        found.member.filter(|member| *member != configured && found.reached != Reached::Not)
    }

    /// Whether the configuration is already as the change would make it.
    fn is_done(&self, change: &Change, current: &Configuration) -> bool {
        let configured = current.member(NodeId(change.node()));
        let standing = configured.and_then(|member| current.standing(member.id));
        match change {
            Change::Add { new, .. } => current.contains(new.id()),
            Change::Replace { new } => {
                let wanted = new.configured(epoch_of(current));
                configured.is_some_and(|member| *member == wanted)
            }
            Change::Promote { .. } => standing == Some(Standing::Voter),
            Change::Demote { .. } => standing == Some(Standing::Learner),
            Change::Remove { .. } => configured.is_none(),
            Change::Readmit { .. } => {
                configured.is_some_and(|member| self.another_incarnation(member.id).is_none())
            }
        }
    }

    /// Refuses members that could not find or trust each other, unless that is so already.
    fn check_contradictions(
        &self,
        current: &Configuration,
        next: &Configuration,
    ) -> Result<(), Refusal> {
        let check = |configuration: &Configuration| -> Result<(), String> {
            let mut topology = self.config.topology.clone();
            topology.members = members_of(configuration).map_err(|error| error.to_string())?;
            for member in &topology.members {
                let island = crate::cluster::topology::Island { name: member.island.clone() };
                if !topology.islands.contains(&island) {
                    topology.islands.push(island);
                }
            }
            topology.check().map_err(|error| error.to_string())?;
            let checked = self.config.security.check(&topology, self.config.node);
            checked.map_err(|error| error.to_string())
        };
        match check(next) {
            Err(why) if check(current).is_ok() => Err(Refusal::Contradiction { why }),
            _ => Ok(()),
        }
    }

    /// If the voters change, the leader must reach a majority of the new ones.
    fn check_reachable(
        &self,
        current: &Configuration,
        next: &Configuration,
    ) -> Result<(), Refusal> {
        let voters = |configuration: &Configuration| -> Vec<MemberId> {
            configuration.voters().map(|member| member.id).collect()
        };
        let (before, after) = (voters(current), voters(next));
        let peers = self.transport.peers();
        let reached = |voter: &MemberId| {
            let seen =
                |peer: &PeerStatus| peer.member == Some(*voter) && peer.reached != Reached::Not;
            *voter == self.me || peers.iter().any(seen)
        };
        let missing = after.iter().filter(|voter| !reached(voter));
        let missing: Vec<u64> = missing.map(|voter| voter.node.0).collect();
        let (voters, reached) = (after.len(), after.len() - missing.len());
        if before == after || reached > voters / 2 {
            return Ok(());
        }
        Err(Refusal::NoQuorum { reached, voters, missing })
    }

    /// On each tick: a leader readmits a member in memory that has restarted. It comes back as
    /// another incarnation, identified by its key (or number, if links are insecure), and replaces
    /// the one before. It is a learner first, as it has forgotten its log and its vote.
    pub(super) fn readmit_memory_members(&mut self) {
        let due = self.ticks.is_multiple_of(READMIT_TICKS) && self.raft.glance().role == "leader";
        bug!(MemoryLeftOutside => return);
        if !due || self.shutdown.is_some() {
            return;
        }
        let (set_at, current) = self.raft.configuration_at(Index(u64::MAX));
        let restarted = current.members().find(|(member, _)| {
            let info = MemberInfo::decode(&member.info);
            let forgets = info.is_ok_and(|info| info.storage == StorageKind::Memory);
            forgets && member.id != self.me && self.another_incarnation(member.id).is_some()
        });
        let Some((member, _)) = restarted else { return };
        let change = Change::Readmit { node: member.id.node.0 };
        let allow = [Risk::NoQuorum, Risk::MemoryMajority];
        // If that is not possible now, it is tried again.
        if let Ok(ChangePlan::Begin(steps)) = self.plan(&change, set_at, &allow, Attempt::First) {
            tracing::info!(node = self.config.node, ?change, "it has restarted, without its log");
            let number = self.waiting.number();
            let (expected, leave) = (Some(set_at), Leave::Automatic);
            self.raft.handle(Event::Change { number, expected, steps, leave });
        }
    }

    /// Begins to transfer leadership.
    fn begin_transfer(&mut self, to: Option<u64>) -> Result<LeaderAnswer, Refusal> {
        let from = self.me.node.0;
        let to = match to {
            Some(to) => to,
            None => self.best_successor().ok_or(Refusal::Alone { node: from })?.0,
        };
        let current = self.raft.configuration();
        let member = current.member(NodeId(to)).ok_or(Refusal::Unknown { node: to })?;
        match current.standing(member.id) {
            Some(standing) if !standing.votes() => {
                return Err(Refusal::NoVoter { node: to, standing: standing.into() });
            }
            _ => {}
        }
        if to != from {
            tracing::info!(node = from, to, "transferring leadership, as requested");
            self.raft.handle(Event::Transfer { to: NodeId(to) });
        }
        Ok(LeaderAnswer::Transferring { from, to })
    }

    /// The connected voter with the longest log, except for this member.
    pub(super) fn best_successor(&self) -> Option<NodeId> {
        let core = self.raft.status();
        let peers = self.transport.peers();
        let current = self.raft.configuration();
        let reached = |node: NodeId| {
            peers.iter().any(|peer| peer.node == node && peer.reached != Reached::Not)
        };
        let voters = current.new_voters().filter(|node| reached(*node));
        voters.max_by_key(|node| core.followers.get(node).map(|known| known.matched))
    }
}

/// Refuses a majority of voters in memory, unless their number does not grow.
fn check_memory(current: &Configuration, next: &Configuration) -> Result<(), Refusal> {
    let (before, _) = memory_voters(current);
    let (memory, voters) = memory_voters(next);
    if memory <= voters / 2 || memory <= before {
        return Ok(());
    }
    Err(Refusal::MemoryMajority { memory, voters })
}

/// How many present and future voters keep nothing over a restart, and how many there are in all.
fn memory_voters(configuration: &Configuration) -> (usize, usize) {
    let votes = |standing: Standing| standing.votes() || standing == Standing::Joining;
    let voters = configuration.members().filter(|(_, standing)| votes(*standing));
    let infos: Vec<_> = voters.map(|(member, _)| MemberInfo::decode(&member.info)).collect();
    let memory = |info: &&Result<MemberInfo, _>| {
        info.as_ref().is_ok_and(|info| info.storage == StorageKind::Memory)
    };
    (infos.iter().filter(memory).count(), infos.len())
}

/// Puts another incarnation in a member's place: as a learner, which becomes a voter once it has
/// caught up if the old one was a voter, or was to become one.
fn replacement(old: &raft::Member, current: &Configuration, new: raft::Member) -> Step {
    match current.standing(old.id) {
        Some(Standing::Learner) => Step::Learner(new),
        _ => Step::Joining(new),
    }
}

/// Changes the address or another property of a member. Its standing, key and storage stay.
fn update_member(
    old: &raft::Member,
    standing: Standing,
    new: raft::Member,
) -> Result<Step, Refusal> {
    let node = old.id.node.0;
    let fixed = |member: &raft::Member| {
        MemberInfo::decode(&member.info).map(|info| (info.key, info.storage)).ok()
    };
    if fixed(old) != fixed(&new) {
        return Err(Refusal::Fixed { node });
    }
    if old.info == new.info {
        return Err(Refusal::Nothing { node, standing: standing.into() });
    }
    Ok(match standing {
        Standing::Learner => Step::Learner(new),
        Standing::Joining => Step::Joining(new),
        _ => Step::Voter(new),
    })
}

fn refused(error: ChangeError) -> LeaderAnswer {
    match error {
        ChangeError::Pending | ChangeError::Joint => LeaderAnswer::Refused(Refusal::Pending),
        ChangeError::Moved(now) => LeaderAnswer::Refused(Refusal::Moved { now: now.0 }),
        ChangeError::Behind(node) => LeaderAnswer::Refused(Refusal::Behind { node: node.0 }),
        ChangeError::NotLeader
        | ChangeError::TooEarly
        | ChangeError::HandingOver
        | ChangeError::DiskFull => LeaderAnswer::NotBegun,
        other => LeaderAnswer::Refused(Refusal::Contradiction { why: other.to_string() }),
    }
}
