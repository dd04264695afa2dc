//! Membership changes and leadership transfers.
//!
//! A follower forwards the request to the leader. The leader validates a change, has the Raft core
//! append the new configuration, and responds once that configuration is committed.

use super::rpc::{CallId, Rpc, RpcCaller, respond_to_call};
use crate::cluster::member_info::{MemberInfo, epoch_of, placeholder_incarnation, recovery_count};
use crate::cluster::members::{
    Attempt, Change, LeaderRequest, LeaderResponse, Promotion, Refusal, Risk, StorageKind,
};
use crate::driver::context::Context;
use crate::driver::context::voter_health::can_store;
use crate::health::fault_tolerance::Layout;
use crate::messages::control::{Call, CallNumber, RpcResponse};
use crate::storage::links::topology_members;
use holm_raft_core as raft;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{
    ChangeError, Configuration, EntryId, Index, Input, Leave, MemberId, MemberRole, NodeId,
    RequestNumber, Step, bug,
};
use holm_topology::reach::LinkGraph;
use holm_transport::Reachability;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The membership changes that this member has accepted as the leader and has not responded to yet.
#[derive(Default)]
pub(crate) struct PendingChanges {
    /// Changes that were submitted to the Raft core in the current iteration, with their log lines.
    submitted: BTreeMap<RequestNumber, (Requester, String)>,
    /// Changes that are in the log but not committed yet.
    appended: Vec<(EntryId, Requester)>,
    /// The number of the latest call from each member, used to drop duplicated calls.
    latest_calls: BTreeMap<MemberId, CallNumber>,
}

/// The caller that waits for the leader's response: a local caller or another member.
enum Requester {
    Local(oneshot::Sender<LeaderResponse>),
    Remote(CallId),
}

/// The work that remains to be done for a requested membership change.
enum ChangePlan {
    Begin(Vec<Step>),
    AddWitness(raft::Member),
    /// An earlier attempt has already committed the change at this index.
    Done(Index),
    /// An earlier attempt has appended the change, which is not committed yet.
    InProgress,
}

impl PendingChanges {
    /// Handles a local request for a membership change or a leadership transfer. Serves the request
    /// if this member is the leader, and otherwise forwards it to the leader.
    pub(crate) fn request_from_leader(
        &mut self,
        cx: &mut Context,
        rpc: &mut Rpc,
        request: LeaderRequest,
        deadline: u64,
        reply: oneshot::Sender<LeaderResponse>,
    ) {
        let summary = cx.raft.status_summary();
        match summary.leader {
            _ if cx.is_leader() => self.serve_as_leader(cx, request, Requester::Local(reply)),
            Some(leader) => {
                let call = Call::Leader(request);
                rpc.call(cx, leader.node, call, deadline, RpcCaller::Leader(reply));
            }
            None => {
                // The send fails only if the caller has timed out.
                let _ = reply.send(LeaderResponse::NotStarted);
            }
        }
    }

    /// Handles a membership or transfer request that another member has forwarded to this member as
    /// the leader. Duplicated calls are dropped.
    pub(crate) fn on_leader_call(&mut self, cx: &mut Context, id: CallId, request: LeaderRequest) {
        // Call numbers increase within one process lifetime (`boot`) of the sender.
        let latest_call = self.latest_calls.entry(id.member).or_default();
        if latest_call.boot == id.number.boot && id.number <= *latest_call {
            return;
        }
        *latest_call = id.number;

        self.serve_as_leader(cx, request, Requester::Remote(id));
    }

    /// Serves a membership change or a leadership transfer on the leader. A valid change is
    /// submitted to the Raft core, and its response follows after the commit. All other requests
    /// get an immediate response.
    fn serve_as_leader(&mut self, cx: &mut Context, request: LeaderRequest, requester: Requester) {
        if !cx.is_leader() || cx.is_stopping() {
            return respond_to_requester(cx, requester, LeaderResponse::NotStarted);
        }

        // `expected_index` is the index of the configuration on which the caller based the change,
        // and `allow` lists the safety checks that the caller has waived.
        let (change, expected_index, allow, attempt) = match request {
            LeaderRequest::Change { change, expect: expected_index, allow, attempt } => {
                (change, expected_index, allow, attempt)
            }
            LeaderRequest::Transfer { to } => {
                let response = begin_transfer(cx, to).unwrap_or_else(LeaderResponse::Refused);
                return respond_to_requester(cx, requester, response);
            }
        };

        match plan_change(cx, &change, Index(expected_index), &allow, attempt) {
            Ok(ChangePlan::AddWitness(member)) => {
                let number = self.submit(cx, &change, requester);
                let expected = Some(Index(expected_index));
                cx.raft.step(Input::AddWitness { number, expected, member });
            }
            Ok(ChangePlan::Begin(steps)) => {
                let number = self.submit(cx, &change, requester);
                // With `Leave::Automatic`, the core leaves the joint configuration once that is
                // committed.
                let leave = Leave::Automatic;
                let expected = Some(Index(expected_index));
                cx.raft.step(Input::Change { number, expected, steps, leave });
            }
            Ok(ChangePlan::Done(index)) => {
                respond_to_requester(cx, requester, LeaderResponse::Changed { index: index.0 })
            }
            Ok(ChangePlan::InProgress) => {
                respond_to_requester(cx, requester, LeaderResponse::OutcomeUnknown)
            }
            Err(refusal) => respond_to_requester(cx, requester, LeaderResponse::Refused(refusal)),
        }
    }

    /// Returns the number under which the Raft core will report on a change.
    fn submit(&mut self, cx: &mut Context, change: &Change, requester: Requester) -> RequestNumber {
        let line = format!("{} member {}", verb(change), change.node());
        let number = cx.next_request_number();
        self.submitted.insert(number, (requester, line));
        number
    }

    /// Handles the Raft core's verdict on a submitted change: the entry that it appended, or an
    /// error. A refused change is not logged, because its caller retries it many times a second.
    pub(crate) fn on_change_result(
        &mut self,
        cx: &Context,
        number: RequestNumber,
        result: Result<EntryId, ChangeError>,
    ) {
        let Some((requester, line)) = self.submitted.remove(&number) else { return };
        match result {
            Ok(id) => {
                tracing::info!(node = cx.config.node, "{line}");
                self.appended.push((id, requester));
            }
            Err(error) => respond_to_requester(cx, requester, change_error_response(error)),
        }
    }

    /// Responds to the callers whose membership change is committed, including the end of its joint
    /// configuration. If the term has changed since the append, the outcome is unknown.
    pub(crate) fn resolve_changes(&mut self, cx: &Context) {
        if self.appended.is_empty() {
            return;
        }

        let summary = cx.raft.status_summary();
        let appended = std::mem::take(&mut self.appended);
        let (index, committed) = cx.raft.configuration_at(summary.committed);

        for (id, requester) in appended {
            if summary.term != id.term {
                respond_to_requester(cx, requester, LeaderResponse::OutcomeUnknown);
            } else if index >= id.index && !committed.is_joint() {
                respond_to_requester(cx, requester, LeaderResponse::Changed { index: index.0 });
            } else {
                self.appended.push((id, requester));
            }
        }
    }
}

/// Sends the leader's response to a local caller or to the member that forwarded the request.
fn respond_to_requester(cx: &Context, requester: Requester, response: LeaderResponse) {
    match requester {
        Requester::Local(reply) => {
            let _ = reply.send(response);
        }
        Requester::Remote(id) => respond_to_call(cx, id, RpcResponse::Leader(response)),
    }
}

/// On the leader, readmits a member that stores its log in memory and has restarted.
///
/// Such a member reconnects with the same node id and key (insecure links have no keys), but with a
/// new incarnation, the random number that identifies its storage. The leader replaces the old
/// incarnation in the configuration. The new incarnation starts as a learner, because it has lost
/// its log and its vote.
///
/// The same goes for a witness that has not voted yet, so that it can be added by its key alone.
pub(crate) fn readmit_restarted_members(cx: &mut Context) {
    bug!(MemoryLeftOutside => return);
    if cx.is_stopping() {
        return;
    }

    let (config_index, current) = cx.newest_configuration();

    // Normally all peers are as configured, and no member's info has to be decoded.
    let mut peers = cx.transport.peers().into_iter().filter_map(|peer| peer.member);
    if peers.all(|peer| current.contains(peer)) {
        return;
    }

    let restarted = current.members().find(|(member, role)| {
        let info = MemberInfo::decode(&member.info);
        let is_in_memory = info.is_ok_and(|info| info.storage == StorageKind::Memory);
        let is_new_witness = *role == MemberRole::Joining
            && current.is_witness(member.id)
            && member.id.incarnation != placeholder_incarnation(epoch_of(current));
        (is_in_memory || is_new_witness)
            && member.id != cx.me
            && connected_replacement(cx, member.id).is_some()
    });
    let Some((member, _)) = restarted else { return };

    let change = Change::Readmit { node: member.id.node.0 };
    // Waive the checks for a reachable quorum and against a majority of in-memory voters.
    let allow = [Risk::NoQuorum, Risk::MemoryMajority];

    // If the change is not possible now, a later housekeeping retries it.
    cx.schedule.on_change();
    if let Ok(ChangePlan::Begin(steps)) =
        plan_change(cx, &change, config_index, &allow, Attempt::First)
    {
        probe::emit(|| Probe::Readmitting);

        let number = cx.next_request_number();
        let expected = Some(config_index);
        cx.raft.step(Input::Change { number, expected, steps, leave: Leave::Automatic });

        if cx.newest_configuration().0 != config_index {
            tracing::info!(
                node = cx.config.node,
                member = change.node(),
                "readmitting a member that restarted without its log"
            );
        }
    }
}

/// On the leader, keeps the witness and members in memory from voting beside a single disk, while
/// another disk is on its way, as after a recovery. Their restart would cost the quorum.
pub(crate) fn postpone_diskless_promotions(cx: &mut Context) {
    let current = cx.raft.configuration();
    if current.members().any(|(_, role)| *role == MemberRole::Joining) {
        let postponed = awaiting_disk(current).iter().map(|member| member.id.node).collect();
        cx.raft.step(Input::PostponePromotions(postponed));
    }
}

/// Returns the joining members without a disk, if only one voter has one and another is joining.
fn awaiting_disk(configuration: &Configuration) -> Vec<&raft::Member> {
    let has_disk = |member: &&raft::Member| {
        MemberInfo::decode(&member.info).is_ok_and(|info| info.stores_writes())
    };
    let joining = configuration.members().filter(|(_, role)| *role == MemberRole::Joining);
    let (on_disk, diskless): (Vec<_>, _) = joining.map(|(member, _)| member).partition(has_disk);

    let awaits_disk = !on_disk.is_empty() && configuration.voters().filter(has_disk).count() == 1;
    if awaits_disk { diskless } else { Vec::new() }
}

/// Returns steps that make learners of the members that await a second disk, if `steps` take that
/// disk away.
fn diskless_demotions(change: &Change, current: &Configuration, steps: &[Step]) -> Vec<Step> {
    let (Change::Remove { .. } | Change::Demote { .. }) = change else { return Vec::new() };
    let Ok(next) = current.change(steps, Leave::Automatic) else { return Vec::new() };
    if !awaiting_disk(&next).is_empty() {
        return Vec::new();
    }

    let mut members = awaiting_disk(current);
    members.retain(|member| next.role(member.id) == Some(MemberRole::Joining));
    members.into_iter().cloned().map(Step::Learner).collect()
}

/// Starts a leadership transfer to the voter `to`, or to the preferred up-to-date voter if
/// `to` is `None`.
fn begin_transfer(cx: &mut Context, to: Option<u64>) -> Result<LeaderResponse, Refusal> {
    let from = cx.me.node.0;
    let to = match to {
        Some(to) => to,
        // `Alone` means that no other connected voter can take over.
        None => cx.best_successor().ok_or(Refusal::Alone { node: from })?.0,
    };

    let current = cx.raft.configuration();
    let member = current.member(NodeId(to)).ok_or(Refusal::Unknown { node: to })?;

    // A witness has no data, so it cannot lead.
    if current.is_witness(member.id) {
        return Err(Refusal::Witness { node: to });
    }

    // Only a voter that remains one after any change in progress can lead.
    if let Some(role) = current.role(member.id)
        && !role.is_new_voter()
    {
        return Err(Refusal::NoVoter { node: to, standing: role.into() });
    }

    // The attempt would only delay proposals, or elect a leader that hands over again.
    if to != from && !cx.raft.can_store(NodeId(to)) {
        return Err(Refusal::NotTakenOver { to });
    }

    // Otherwise the chosen leader would pass leadership on to a member with a higher priority.
    cx.raft.step(Input::SuspendPriorities { leader: NodeId(to) });
    if to != from {
        tracing::info!(node = from, "transferring leadership to member {to}, as requested");
        cx.raft.step(Input::Transfer { to: NodeId(to) });
    }
    Ok(LeaderResponse::Transferring { from, to })
}

/// Validates a membership change and returns the work that remains for it.
///
/// `expected_index` is the index of the configuration on which the caller based the change.
/// `allow` lists the safety checks that the caller has waived. A retry succeeds without a new
/// entry if an earlier attempt has taken effect.
fn plan_change(
    cx: &Context,
    change: &Change,
    expected_index: Index,
    allow: &[Risk],
    attempt: Attempt,
) -> Result<ChangePlan, Refusal> {
    let (config_index, current) = cx.newest_configuration();
    let is_committed = config_index <= cx.raft.status_summary().committed;

    // If the configuration has changed before a retry, the first attempt may be the cause.
    let is_started = attempt == Attempt::Retry
        && config_index != expected_index
        && (current.is_joint() || is_already_applied(cx, change, current));
    if is_started
        || repeats_witness_replacement(cx, change, current)
        || repeats_recovery_step(change, current)
    {
        return Ok(if is_committed && !current.is_joint() {
            ChangePlan::Done(config_index)
        } else {
            ChangePlan::InProgress
        });
    }

    // Only one change may be in progress at a time.
    if !is_committed || current.is_joint() {
        return Err(Refusal::Pending);
    }
    if config_index != expected_index {
        // Another change came first. `now` is the index of the current configuration.
        return Err(Refusal::Moved { now: config_index.0 });
    }

    let mut steps = change_steps(cx, change, current)?;
    if let Some(demotion) = witness_demotion(cx, change, current, &steps) {
        steps.push(demotion);
    }
    steps.extend(diskless_demotions(change, current, &steps));

    // The safety checks need the configuration that the change would produce.
    let (next, plan) = match (change, &steps[..]) {
        (Change::Add { new, .. }, [Step::Joining(member)]) if new.member.is_witness() => {
            (current.add_witness(member.clone()), ChangePlan::AddWitness(member.clone()))
        }
        _ => (current.change(&steps, Leave::Automatic), ChangePlan::Begin(steps)),
    };
    let next = match next {
        Ok(next) => next,
        Err(ChangeError::NoVoters) => {
            return Err(Refusal::LastVoter { node: change.node() });
        }
        Err(error) => return Err(Refusal::Contradiction { why: error.to_string() }),
    };

    check_topology(cx, current, &next)?;
    if !allow.contains(&Risk::NoQuorum) {
        check_quorum_reachable(cx, current, &next)?;
    }
    if !allow.contains(&Risk::MemoryMajority) {
        check_memory_majority(cx, current, &next)?;
    }
    Ok(plan)
}

/// Whether the change replaces the witness by its key alone (incarnation 0), and has taken effect.
/// A repetition would remove the running witness, which may be the sites' only relay.
fn repeats_witness_replacement(cx: &Context, change: &Change, current: &Configuration) -> bool {
    let Change::Replace { new } = change else { return false };
    let Some(witness) = current.witness() else { return false };

    let info = new.to_raft_member(epoch_of(current)).info;
    let is_unchanged = |member: &raft::Member| member.id == witness && member.info == info;
    new.incarnation.0 == 0
        && current.member(new.id().node).is_some_and(is_unchanged)
        && (witness == new.id() || connected_replacement(cx, witness).is_none())
}

/// Whether the change promotes a voter of a recovered cluster. Up to 0.1.5, a recovery ended with
/// that step, so scripts expect it to succeed although the leader has taken it by itself.
fn repeats_recovery_step(change: &Change, current: &Configuration) -> bool {
    let Change::Promote { node } = *change else { return false };
    let role = current.member(NodeId(node)).and_then(|member| current.role(member.id));
    role == Some(MemberRole::Voter) && recovery_count(epoch_of(current)) > 0
}

/// Translates a membership change into the steps that the Raft core applies to the
/// configuration.
fn change_steps(
    cx: &Context,
    change: &Change,
    current: &Configuration,
) -> Result<Vec<Step>, Refusal> {
    let node = change.node();
    let existing = || current.member(NodeId(node)).ok_or(Refusal::Unknown { node });
    let role = |member: &raft::Member| {
        current.role(member.id).expect("the member is in the configuration")
    };
    // `Nothing` refuses a change that would have no effect. `standing` is the member's role.
    let no_change = |role: MemberRole| Refusal::Nothing { node, standing: role.into() };

    bug!(LearnerAlwaysBehind => if let Change::Promote { .. } = change {
        return Err(Refusal::Behind { node });
    });
    bug!(PromotionNotChecked => if let Change::Promote { .. } = change {
        return Ok(vec![Step::Joining(existing()?.clone())]);
    });
    let step = match change {
        // `epoch_of` below stamps a new member's info with the cluster's epoch, the number that
        // identifies the cluster's history.
        Change::Add { .. } if current.member(NodeId(node)).is_some() => {
            return Err(Refusal::Already { node });
        }
        // A `Joining` member is a learner that is promoted automatically once it has caught up.
        Change::Add { new, votes: Promotion::OnceCaughtUp } => {
            Step::Joining(new.to_raft_member(epoch_of(current)))
        }
        Change::Add { new, .. } if new.member.is_witness() => {
            let why = "a witness exists to vote; add it as a voter".to_owned();
            return Err(Refusal::Contradiction { why });
        }
        Change::Add { new, votes: Promotion::WhenPromoted } => {
            Step::Learner(new.to_raft_member(epoch_of(current)))
        }
        Change::Promote { .. } => match (existing()?, role(existing()?)) {
            (_, MemberRole::Voter) => return Err(no_change(MemberRole::Voter)),
            // The core would count a joining data member, which may never return from a recovery.
            (member, _) if current.is_witness(member.id) && current.data_voters().count() < 2 => {
                let why = ChangeError::TooFewDataVoters.to_string();
                return Err(Refusal::Contradiction { why });
            }
            (member, _) => Step::Voter(member.clone()),
        },
        Change::Demote { .. } => match (existing()?, role(existing()?)) {
            (_, MemberRole::Learner) => return Err(no_change(MemberRole::Learner)),
            (member, _) => Step::Learner(member.clone()),
        },
        Change::Remove { .. } => Step::Remove(existing()?.id.node),
        Change::Replace { new }
            if current.is_witness(existing()?.id) != new.member.is_witness() =>
        {
            return Err(Refusal::KindFixed { node });
        }
        // The incarnation (the identity of the member's storage) is the same, so only the member's
        // settings change.
        Change::Replace { new } if existing()?.id == new.id() => {
            let new = new.to_raft_member(epoch_of(current));
            update_member(existing()?, role(existing()?), new)?
        }
        Change::Replace { new } => {
            replacement_step(existing()?, current, new.to_raft_member(epoch_of(current)))
        }
        // The member has restarted with empty storage, and is connected as a new incarnation.
        Change::Readmit { .. } => {
            let member = existing()?;
            let id = connected_replacement(cx, member.id).ok_or(Refusal::NotThere { node })?;
            replacement_step(member, current, raft::Member { id, info: member.info.clone() })
        }
    };
    Ok(vec![step])
}

/// Returns a step that also demotes the witness, if `steps` take away the vote of one of only two
/// data voters, which can't store entries. Neither change is possible alone. As a learner, the
/// witness still relays for a rebuilt site.
fn witness_demotion(
    cx: &Context,
    change: &Change,
    current: &Configuration,
    steps: &[Step],
) -> Option<Step> {
    let (Change::Remove { node } | Change::Demote { node }) = *change else { return None };
    let witness = current.member(current.witness()?.node)?;
    let is_lost = !can_store(cx, &cx.transport.peers(), current.member(NodeId(node))?.id);
    let is_needed = current.change(steps, Leave::Automatic) == Err(ChangeError::TooFewDataVoters);
    (is_lost && is_needed).then(|| Step::Learner(witness.clone()))
}

/// Returns the connected peer that has the same node id as the member `configured` but another
/// incarnation, which means that the node has restarted with empty storage.
fn connected_replacement(cx: &Context, configured: MemberId) -> Option<MemberId> {
    let peer_status = cx.transport.peers().into_iter().find(|peer| peer.node == configured.node)?;
    peer_status
        .member
        .filter(|member| *member != configured && peer_status.reached != Reachability::Not)
}

/// Names a change in the log output.
const fn verb(change: &Change) -> &'static str {
    match change {
        Change::Add { .. } => "adding",
        Change::Promote { .. } => "promoting",
        Change::Demote { .. } => "demoting",
        Change::Remove { .. } => "removing",
        Change::Replace { .. } => "updating or replacing",
        Change::Readmit { .. } => "readmitting",
    }
}

/// Whether the current configuration already reflects the change.
fn is_already_applied(cx: &Context, change: &Change, current: &Configuration) -> bool {
    let configured = current.member(NodeId(change.node()));
    let role = configured.and_then(|member| current.role(member.id));
    match change {
        // The leader may already have adopted the witness's real incarnation.
        Change::Add { new, .. } if new.member.is_witness() => {
            let info = new.to_raft_member(epoch_of(current)).info;
            configured.is_some_and(|member| member.info == info)
        }
        Change::Add { new, .. } => current.contains(new.id()),
        Change::Replace { new } => {
            let desired = new.to_raft_member(epoch_of(current));
            configured.is_some_and(|member| *member == desired)
        }
        Change::Promote { .. } => role == Some(MemberRole::Voter),
        Change::Demote { .. } => role == Some(MemberRole::Learner),
        Change::Remove { .. } => configured.is_none(),
        // A readmission replaces a member with its restarted incarnation. It is complete once no
        // other incarnation is connected.
        Change::Readmit { .. } => {
            configured.is_some_and(|member| connected_replacement(cx, member.id).is_none())
        }
    }
}

/// Refuses a configuration whose members could not reach or authenticate each other, unless the
/// current configuration is invalid too.
fn check_topology(
    cx: &Context,
    current: &Configuration,
    next: &Configuration,
) -> Result<(), Refusal> {
    let check = |configuration: &Configuration| -> Result<(), String> {
        let mut topology = cx.config.topology.clone();
        topology.members = topology_members(configuration).map_err(|error| error.to_string())?;

        // Declare each island (network) that a member names but the local topology file lacks.
        for member in &topology.members {
            let island = crate::cluster::topology::Island { name: member.island.clone() };
            if !topology.islands.contains(&island) {
                topology.islands.push(island);
            }
        }

        topology.check().map_err(|error| error.to_string())?;
        cx.config.check_security(&topology)?;

        // A joint configuration still lists the voters that are being removed, which may relay.
        let mut roles = configuration.members().map(|(_, role)| *role);
        topology.members.retain(|_| roles.next() != Some(MemberRole::Outgoing));
        LinkGraph::new(&topology).check().map_err(|error| error.to_string())
    };

    match check(next) {
        Err(reason) if check(current).is_ok() => Err(Refusal::Contradiction { why: reason }),
        _ => Ok(()),
    }
}

/// Refuses a change after which the voters that can store entries would be no connected quorum.
fn check_quorum_reachable(
    cx: &Context,
    current: &Configuration,
    next: &Configuration,
) -> Result<(), Refusal> {
    let peers = cx.transport.peers();
    let running = cx.connected_nodes();
    let check = |configuration: &Configuration| {
        // Start with all members and links up, and then mark those that are not.
        let mut situation = Layout::new(&cx.config.topology, configuration).planned();
        let mut down = Vec::new();
        for (position, (member, _)) in configuration.members().enumerate() {
            situation.health[position].is_up = can_store(cx, &peers, member.id);
            bug!(ChangeCountsFailedDisk =>
                situation.health[position].is_up |= running.contains(&member.id.node));

            // A member whose disk is lost, stalled or full still relays.
            if member.id.node != cx.me.node && !running.contains(&member.id.node) {
                down.push(position);
            }
        }
        situation.check_quorum(&down)
    };

    // A change that keeps the voters is not the cause of a quorum that is already missing.
    let has_same_voters =
        current.voters().map(|voter| voter.id).eq(next.voters().map(|voter| voter.id));
    match check(next) {
        Err(missing) if !has_same_voters || check(current).is_ok() => {
            let voters = next.voters().count();
            Err(Refusal::NoQuorum { reached: voters - missing.len(), voters, missing })
        }
        _ => Ok(()),
    }
}

/// Refuses a change that adds a witness or an in-memory voter, if a write could then commit without
/// reaching a disk.
fn check_memory_majority(
    cx: &Context,
    current: &Configuration,
    next: &Configuration,
) -> Result<(), Refusal> {
    let before = Layout::new(&cx.config.topology, current).settled();
    let after = Layout::new(&cx.config.topology, next).settled();

    // `settled` counts joining members as the voters that they will become.
    let (diskless_before, _) = before.diskless_voters();
    let (diskless_after, voters) = after.diskless_voters();
    if after.has_diskless_quorum() && diskless_after > diskless_before {
        return Err(Refusal::MemoryMajority { memory: diskless_after, voters });
    }
    Ok(())
}

/// Returns the configuration step that replaces the member `old` with `new`, the same node on new
/// storage. `new` starts as a learner. Unless `old` was a permanent learner, `new` is promoted
/// automatically once it has caught up (`Step::Joining`).
fn replacement_step(old: &raft::Member, current: &Configuration, new: raft::Member) -> Step {
    match current.role(old.id) {
        Some(MemberRole::Learner) => Step::Learner(new),
        _ => Step::Joining(new),
    }
}

/// Returns the step that updates the address or another property of a member, and keeps its role.
/// Refuses a change of the key or of the storage kind, and an update that changes nothing.
fn update_member(old: &raft::Member, role: MemberRole, new: raft::Member) -> Result<Step, Refusal> {
    let node = old.id.node.0;
    let immutable_fields = |member: &raft::Member| {
        MemberInfo::decode(&member.info).map(|info| (info.key, info.storage)).ok()
    };
    if immutable_fields(old) != immutable_fields(&new) {
        return Err(Refusal::Fixed { node });
    }

    if old.info == new.info {
        return Err(Refusal::Nothing { node, standing: role.into() });
    }

    Ok(match role {
        MemberRole::Learner => Step::Learner(new),
        MemberRole::Joining => Step::Joining(new),
        _ => Step::Voter(new),
    })
}

/// Converts a membership error of the Raft core into the leader's response to the caller.
fn change_error_response(error: ChangeError) -> LeaderResponse {
    match error {
        ChangeError::Pending | ChangeError::Joint => LeaderResponse::Refused(Refusal::Pending),
        // The caller expected another configuration. `now` is the index of the current one.
        ChangeError::Moved(now) => LeaderResponse::Refused(Refusal::Moved { now: now.0 }),
        ChangeError::Behind(node) => LeaderResponse::Refused(Refusal::Behind { node: node.0 }),
        ChangeError::NotLeader
        | ChangeError::TooEarly
        | ChangeError::HandingOver
        | ChangeError::DiskFull => LeaderResponse::NotStarted,
        other => LeaderResponse::Refused(Refusal::Contradiction { why: other.to_string() }),
    }
}
