//! Detects rollbacks: members that have lost acknowledged entries or terms because their disk was
//! reverted to an older copy.
//!
//! Such a member could vote for a leader that lacks committed entries. The other members therefore
//! drop its messages, and it stops as soon as it learns of its own rollback.
//!
//! The leader knows each member's match index and broadcasts these in an `Overview`. Committed
//! entries are never truncated, so the committed entries that a member has acknowledged are a lower
//! bound on its log. Whenever a member reconnects, each peer notes that bound, then requests the
//! member's status and compares the two. The request follows the bound, so a delayed or duplicated
//! message cannot cause a false alarm.
//!
//! These cases do not count as rollbacks: a torn tail, which was never acknowledged; a wiped disk
//! or a restarted in-memory member, which is a new incarnation; and a member that is repairing a
//! corrupt log, which knows its loss and votes accordingly.

use super::context::Context;
use super::rpc::{Rpc, RpcCaller};
use super::trace;
use crate::cluster::control::{Call, CallError, Overview};
use crate::cluster::members::IncarnationNumber;
use crate::cluster::status::Role;
use crate::config::stop::Stop;
use crate::config::time::millis;
use bytes::Bytes;
use holm_raft_core::{Ballot, Body, Configuration, Event, Index, MemberId, Message, NodeId};
use serde::Deserialize;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The number of ticks between two status requests to the same member. A member republishes its
/// status on each tick, so the second response is newer than the first.
const POLL_TICKS: u64 = 5;
/// The timeout of a status request in milliseconds, in addition to two round trips.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;
/// The number of consecutive overviews (the leader's broadcasts of match indexes, up to ten per
/// second) that must show that this member has lost entries before it stops. One is not enough,
/// because a delayed overview may describe this node before its storage was replaced.
const CONFIRMING_OVERVIEWS: u32 = 10;

/// Tracks the term and log index that each member has acknowledged, and the members that have
/// fallen behind these.
#[derive(Default)]
pub(super) struct RollbackDetector {
    acknowledged: BTreeMap<MemberId, LowerBound>,
    /// The checks of reconnected members that have not yet shown that they lost nothing.
    checks: BTreeMap<MemberId, Check>,
    /// The members that were rolled back, each with a description of the evidence.
    rolled_back: BTreeMap<MemberId, String>,
    /// The number of rollbacks detected since startup.
    detected_total: u64,
    /// The number of messages from each member that contradict the local log or term.
    invalid_messages: BTreeMap<MemberId, u64>,
    /// The number of consecutive overviews that show a rollback of this member.
    suspicious_overviews: u32,
}

/// A lower bound on a member's term and last log index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LowerBound {
    term: u64,
    index: u64,
}

/// The rollback check of one reconnected member.
struct Check {
    /// The position that the member had acknowledged before the check began.
    acknowledged: LowerBound,
    /// The tick at which the next status request is due.
    request_at: u64,
    response: Option<oneshot::Receiver<Result<Bytes, CallError>>>,
    result: CheckResult,
}

/// The verdict of a rollback check so far. A status may be one tick old, so a rollback requires two
/// consecutive statuses that are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckResult {
    Clean,
    Suspect,
    RolledBack,
}

/// The leading fields of an encoded `Status`, which are the same in all versions.
#[derive(Deserialize)]
struct StatusHead {
    _cluster: String,
    _node: u64,
    incarnation: IncarnationNumber,
    _formed: bool,
    _epoch: Option<String>,
    role: String,
    term: u64,
    _leader: Option<u64>,
    _commit: u64,
    _applied: u64,
    last: u64,
}

impl LowerBound {
    /// Whether the term or the index is lower than that of `other`.
    fn is_behind(self, other: Self) -> bool {
        self.term < other.term || self.index < other.index
    }
}

impl RollbackDetector {
    /// Raises the lower bound on a member's term and last log index to a position that the member
    /// has acknowledged.
    fn acknowledge(&mut self, member: MemberId, position: LowerBound) {
        let bound = self.acknowledged.entry(member).or_default();
        bound.term = bound.term.max(position.term);
        bound.index = bound.index.max(position.index);
    }

    /// Raises each member's lower bound (the term and index that it is known to have stored) to its
    /// match index in the leader's overview. The index is capped at the commit index `committed`,
    /// because uncommitted entries may legitimately be truncated. Forgets members that have left
    /// the configuration.
    fn record_overview(&mut self, overview: &Overview, members: &Configuration, committed: u64) {
        for (member, _) in members.members() {
            let matched = overview.matched.get(&member.id.node).copied().unwrap_or(0);
            // A match index of 0 means that the member has acknowledged nothing to this leader.
            if matched > 0 {
                let index = matched.min(committed);
                self.acknowledge(member.id, LowerBound { term: overview.term, index });
            }
        }
        self.acknowledged.retain(|member, _| members.contains(*member));
        self.rolled_back.retain(|member, _| members.contains(*member));
        self.invalid_messages.retain(|member, _| members.contains(*member));
    }

    /// Starts checking that `member` has not lost data: notes the term and index that it has
    /// acknowledged so far, and schedules a status request for the tick `now`. Does nothing if the
    /// member has acknowledged nothing.
    fn begin_check(&mut self, member: MemberId, now: u64) {
        if let Some(acknowledged) = self.acknowledged.get(&member).copied() {
            let check =
                Check { acknowledged, request_at: now, response: None, result: CheckResult::Clean };
            self.checks.insert(member, check);
        }
    }

    /// Checks `member` for a rollback, that is, a disk that was reverted to an older copy.
    /// `position` is the term and last index that the member now reports. If the position is not
    /// behind what the member had acknowledged, the check ends. The first report that is behind
    /// makes the member suspect, and the second confirms the rollback. Returns a description of the
    /// rollback on that second report only.
    fn compare(&mut self, member: MemberId, position: LowerBound, now: u64) -> Option<String> {
        let check = self.checks.get_mut(&member)?;
        // A rolled-back member may also have lost its vote in its latest term, and must not vote in
        // that term again.
        let may_vote_twice =
            check.result == CheckResult::RolledBack && position.term <= check.acknowledged.term;
        if !position.is_behind(check.acknowledged) && !may_vote_twice {
            self.checks.remove(&member);
            self.rolled_back.remove(&member);
            return None;
        }
        // Keep polling until the member has caught up: a leader that is unaware of the rollback may
        // bring it up to date.
        check.request_at = now + POLL_TICKS;
        let previous_result = check.result;
        check.result = match previous_result {
            CheckResult::Clean => CheckResult::Suspect,
            CheckResult::Suspect | CheckResult::RolledBack => CheckResult::RolledBack,
        };
        if previous_result != CheckResult::Suspect {
            return None;
        }
        self.detected_total += 1;
        let node = member.node;
        let description =
            format!("member {node} {}", describe_rollback(member, check.acknowledged, position));
        self.rolled_back.insert(member, description.clone());
        Some(description)
    }

    /// Returns the description of the member's rollback, if one was detected.
    pub(super) fn rollback_of(&self, member: MemberId) -> Option<&String> {
        self.rolled_back.get(&member)
    }

    /// The number of rollbacks detected since startup.
    pub(super) const fn total(&self) -> u64 {
        self.detected_total
    }

    /// Passes a peer's Raft message to the core, unless the peer is known to have lost acknowledged
    /// data (a rollback). A granted vote proves that the peer has reached the message's term, which
    /// is recorded for later rollback checks.
    pub(super) fn on_message(&mut self, cx: &mut Context, message: Message) {
        let (from, kind) = (message.from, message.body.name());
        if self.rollback_of(from).is_some() {
            return;
        }
        if let Body::Voted(Ballot::Granted) = message.body {
            // A vote says nothing about the log, so the bound on the index is 0.
            self.acknowledge(from, LowerBound { term: message.term.0, index: 0 });
        }
        trace::message("arrives", &message);
        // The core's counter `impossible` counts dropped messages that no correct member sends.
        let invalid_before = cx.raft.dropped().impossible;
        cx.raft.handle(Event::Message(message));
        if cx.raft.dropped().impossible > invalid_before {
            self.log_invalid_message(cx, from, kind);
        }
    }

    /// Counts a message that contradicts the local log or term. Logs the first such message from
    /// each peer, and then again whenever the count has doubled.
    fn log_invalid_message(&mut self, cx: &Context, from: MemberId, kind: &str) {
        let total = self.invalid_messages.entry(from).or_default();
        *total += 1;
        if total.is_power_of_two() {
            tracing::warn!(
                node = cx.config.node,
                from = from.node.0,
                kind,
                total,
                "a message that contradicts this member's log or term was dropped; if either \
                 member runs on an older copy of its disk, empty that member's storage and \
                 run `holm members replace` for it"
            );
        }
    }

    /// Starts checking that a reconnected member still has the term and the entries that it
    /// acknowledged.
    pub(super) fn on_reconnect(&mut self, cx: &Context, rpc: &mut Rpc, member: MemberId) {
        self.begin_check(member, cx.ticks);
        self.advance_checks(cx, rpc);
    }

    /// Cancels the rollback check of a member.
    pub(super) fn cancel_check(&mut self, member: MemberId) {
        self.checks.remove(&member);
    }

    /// Handles the current leader's overview, which lists each member's match index, and records
    /// these indexes as lower bounds on the members' logs. Fails if `CONFIRMING_OVERVIEWS`
    /// consecutive overviews show that this member has lost entries that it acknowledged.
    pub(super) fn check_overview(
        &mut self,
        cx: &Context,
        leader: NodeId,
        overview: &Overview,
    ) -> Result<(), Stop> {
        let summary = cx.raft.status_summary();
        // `u64::MAX` selects the newest configuration, committed or not.
        let (config_index, members) = cx.raft.configuration_at(Index(u64::MAX));
        let is_from_leader = summary.leader.is_some_and(|current| current.node == leader);
        // Ignore an overview that is not from the current leader and term. Also ignore one that
        // predates the newest configuration, because its match indexes may belong to members that
        // have since been replaced under the same node ids.
        if !is_from_leader || summary.term.0 != overview.term || overview.last < config_index.0 {
            return Ok(());
        }
        self.record_overview(overview, members, summary.committed.0);
        let matched = overview.matched.get(&cx.me.node).copied().unwrap_or(0);
        // A member that is repairing a corrupt log already knows of its loss, which is no rollback.
        let is_missing_entries =
            members.contains(cx.me) && matched > summary.last.index.0 && !cx.raft.is_repairing();
        self.suspicious_overviews =
            if is_missing_entries { self.suspicious_overviews + 1 } else { 0 };
        if self.suspicious_overviews < CONFIRMING_OVERVIEWS {
            return Ok(());
        }
        let acknowledged = LowerBound { term: overview.term, index: matched };
        let position = LowerBound { term: summary.term.0, index: summary.last.index.0 };
        Err(Stop::Disk(format!("this member {}", describe_rollback(cx.me, acknowledged, position))))
    }

    /// Advances the rollback checks of all reconnected members. Called on each tick.
    pub(super) fn advance_checks(&mut self, cx: &Context, rpc: &mut Rpc) {
        let members: Vec<MemberId> = self.checks.keys().copied().collect();
        for member in members {
            self.advance_check(cx, rpc, member);
        }
    }

    /// Advances the check that a reconnected member has not lost acknowledged data: evaluates the
    /// member's status if the response has arrived, or sends a status request if one is due.
    fn advance_check(&mut self, cx: &Context, rpc: &mut Rpc, member: MemberId) {
        let Some(check) = self.checks.get_mut(&member) else { return };
        if let Some(response) = &mut check.response {
            let response = match response.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return,
                Ok(Ok(response)) => response,
                // The call has failed, so request the status again later.
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => {
                    (check.response, check.request_at) = (None, cx.ticks + POLL_TICKS);
                    return;
                }
            };
            check.response = None;
            self.on_status(cx, member, &response);
            return;
        }
        if cx.ticks < check.request_at {
            return;
        }
        let (reply, response) = oneshot::channel();
        check.response = Some(response);
        let round_trip_ms = cx.transport.round_trip(member.node).map_or(0, millis);
        let deadline = cx.env.clock.now() + RESPONSE_TIMEOUT_MS + 2 * round_trip_ms;
        rpc.call(cx, member.node, Call::Status, deadline, RpcCaller::Member(reply));
    }

    /// Evaluates the encoded status that a reconnected member has returned, and logs an error if
    /// the status confirms that the member has lost acknowledged data (a rollback). An undecodable
    /// status, or one from another incarnation of the node, ends the check.
    fn on_status(&mut self, cx: &Context, member: MemberId, status: &[u8]) {
        match postcard::take_from_bytes::<StatusHead>(status) {
            // Repeat the check until the member has finished repairing its log.
            Ok((status, _)) if status.role == Role::Repairing.name() => {
                self.rolled_back.remove(&member);
                self.begin_check(member, cx.ticks + POLL_TICKS);
            }
            Ok((status, _)) if status.incarnation.0 == member.incarnation.0 => {
                let position = LowerBound { term: status.term, index: status.last };
                let (node, was_ignored) = (cx.config.node, self.rollback_of(member).is_some());
                if let Some(description) = self.compare(member, position, cx.ticks) {
                    tracing::error!(node, "{description}");
                } else if was_ignored && self.rollback_of(member).is_none() {
                    tracing::info!(node, "member {} has its acknowledged data again", member.node);
                }
            }
            _ => self.cancel_check(member),
        }
    }

    /// Returns the overview (the leader's list of match indexes) to send to `node`. If `node` has
    /// lost acknowledged entries to a disk rollback, its match index is raised to the highest index
    /// that it ever acknowledged, so that it detects the loss and stops. A new leader's own match
    /// index for `node` would not show the loss.
    ///
    /// All other members get the unchanged overview. They would take the raised index as
    /// acknowledged in the current term, and would reject the rolled-back member even after its
    /// correct disk is restored.
    pub(super) fn overview_for(&self, node: NodeId, mut overview: Overview) -> Overview {
        let rolled_back_member = self.rolled_back.keys().find(|member| member.node == node);
        if let Some(bound) = rolled_back_member.and_then(|id| self.acknowledged.get(id)) {
            let matched = overview.matched.entry(node).or_default();
            *matched = bound.index.max(*matched);
        }
        overview
    }
}

/// Describes a member's rollback and its remedy, for an operator.
fn describe_rollback(member: MemberId, acknowledged: LowerBound, position: LowerBound) -> String {
    let node = member.node;
    format!(
        "has lost data that it acknowledged: it had entry {} and term {}, but now has entry \
         {} and term {}. Its disk holds an older copy, or lost synced data. The other members \
         ignore it: stop it, empty its storage, start it, and replace the member \
         (`Change::Replace`, or `holm members replace {node}`)",
        acknowledged.index, acknowledged.term, position.index, position.term
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{applier::AnyReplica, replica::Replica};
    use holm_raft_core::{Incarnation, Member, Term};

    const THREE: MemberId = MemberId { node: NodeId(3), incarnation: Incarnation(7) };

    /// Returns a detector that has seen member 3 at index `matched` in term 4, with 20 entries
    /// committed.
    fn detector(matched: u64) -> RollbackDetector {
        let mut detector = RollbackDetector::default();
        let members = Configuration::new([Member { id: THREE, info: Bytes::new() }]);
        let overview =
            Overview { term: 4, matched: [(THREE.node, matched)].into(), ..Overview::default() };
        detector.record_overview(&overview, &members, 20);
        detector
    }

    /// Runs a full check in which member 3 reports this term and index twice. Returns the detected
    /// rollback, if any.
    fn check(detector: &mut RollbackDetector, (term, index): (u64, u64)) -> Option<String> {
        detector.begin_check(THREE, 0);
        let first = detector.compare(THREE, LowerBound { term, index }, 0);
        assert_eq!(first, None, "a status may be one tick old");
        detector.compare(THREE, LowerBound { term, index }, POLL_TICKS)
    }

    #[test]
    fn rolled_back_member_ignored_until_caught_up() {
        for (acknowledged_index, reported) in [(15, (4, 14)), (15, (3, 15)), (90, (4, 19))] {
            let mut detector = detector(acknowledged_index);
            let description = check(&mut detector, reported).expect("the rollback is detected");
            assert!(description.contains("`holm members replace 3`"), "{description}");
            assert_eq!(detector.rollback_of(THREE), Some(&description));
            // The rollback is reported once, and the check continues until the member has caught
            // up.
            assert_eq!(detector.compare(THREE, LowerBound { term: 5, index: 1 }, 10), None);
            assert_eq!(detector.compare(THREE, LowerBound { term: 4, index: 20 }, 10), None);
            assert_eq!(
                detector.rollback_of(THREE),
                Some(&description),
                "the member may have voted in term 4"
            );
            assert_eq!(detector.compare(THREE, LowerBound { term: 5, index: 20 }, 15), None);
            assert_eq!(
                detector.rollback_of(THREE),
                None,
                "a leader has brought the member up to date"
            );
            // An operator has restored the correct disk.
            assert!(check(&mut detector, reported).is_some());
            assert_eq!(check(&mut detector, (4, 20)), None);
            assert_eq!((detector.rollback_of(THREE), detector.total()), (None, 2));
        }
    }

    #[test]
    fn unacknowledged_loss_is_not_rollback() {
        assert_eq!(check(&mut detector(90), (4, 20)), None);
        assert_eq!(check(&mut detector(90), (9, 25)), None);
        assert_eq!(check(&mut detector(0), (0, 0)), None);
        let wiped = MemberId { incarnation: Incarnation(8), ..THREE };
        let mut detector = detector(15);
        detector.begin_check(wiped, 0);
        assert!(detector.checks.is_empty());
    }

    #[test]
    fn single_stale_status_is_not_rollback() {
        let mut detector = detector(15);
        detector.begin_check(THREE, 0);
        assert_eq!(detector.compare(THREE, LowerBound { term: 4, index: 14 }, 0), None);
        assert_eq!(detector.compare(THREE, LowerBound { term: 4, index: 15 }, POLL_TICKS), None);
        assert_eq!(detector.rollback_of(THREE), None);
    }

    #[tokio::test]
    async fn invalid_messages_logged_at_powers_of_two() {
        let log_file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Arc::new(log_file.reopen().unwrap());
        let tracing = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _tracing = crate::capture_log(tracing);
        let config = crate::Config::local_cluster(1).await.unwrap().remove(0);
        let (env, state) = (
            crate::config::environment::Environment::in_memory(),
            crate::kv::store::Store::default(),
        );
        let make_replica = |own| Box::new(Replica::new(state, own)) as Box<dyn AnyReplica>;
        let stopped = tokio::sync::watch::channel(None).1;
        let startup =
            (super::super::open::BootstrapPolicy::AsConfigured, <_>::default(), <_>::default());
        let result =
            super::super::open::open(config, env, startup, Box::new(make_replica), stopped).await;
        let (mut driver, _handle) = result.unwrap();
        for _ in 0..5 {
            // This member never acknowledged the entry at index 9.
            let body = Body::Committed { commit: Index(9) };
            let message = Message { from: THREE, to: driver.cx.me, term: Term(1), body };
            driver.rollbacks.on_message(&mut driver.cx, message);
        }
        let lines = std::fs::read_to_string(log_file.path()).unwrap();
        let warnings =
            lines.matches("a message that contradicts this member's log or term").count();
        assert_eq!(warnings, 3, "{lines}");
    }
}
