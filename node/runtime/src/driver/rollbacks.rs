//! Rollbacks: members that have lost what they had acknowledged, as their disk went back to an
//! older copy. Such a member could vote for a leader that lacks acknowledged entries. So the others
//! drop its messages, and it stops as soon as it learns of it.
//!
//! The leader knows how far each log is durable, and tells all members (`Overview`). Whatever of
//! that is committed is never truncated, so the member must still have it. Whenever a member
//! reconnects, it is asked for its status: that is newer than what it is compared with, however the
//! network delays or repeats messages. A torn tail was never acknowledged, and a wiped disk or
//! a member in memory is another incarnation, so none of them counts as a rollback. Neither does a
//! member that is repairing a corrupt log: it knows what it has lost, and votes accordingly.

use super::Driver;
use super::rpc::RpcCaller;
use crate::cluster::members::IncarnationNumber;
use crate::cluster::note::{Call, CallFailed, Overview};
use crate::cluster::status::Role;
use crate::config::stop::Stop;
use bytes::Bytes;
use holm_raft_core::{Ballot, Body, Configuration, Event, Index, MemberId, Message, NodeId};
use serde::Deserialize;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// How many ticks pass between two questions to the same member: more than its status may be old.
const ASK_TICKS: u64 = 5;
/// How long to wait for an answer, in milliseconds.
const ANSWER_MS: u64 = 1_000;
/// After how many overviews in a row, ten a second, a member believes that it was rolled back
/// itself. A delayed one may still be about its incarnation before.
const OVERVIEWS: u32 = 10;

/// What each member must have, and which of them lack some of it.
#[derive(Default)]
pub(crate) struct Rollbacks {
    acknowledged: BTreeMap<MemberId, LowerBound>,
    /// Members that have reconnected, until they have shown that they lack nothing.
    checks: BTreeMap<MemberId, Check>,
    /// Members that were rolled back, and how it shows.
    found: BTreeMap<MemberId, String>,
    /// How many were found since start.
    found_total: u64,
    /// From each member, how many messages came that no correct member sends.
    impossible: BTreeMap<MemberId, u64>,
    /// How many overviews in a row say that this member itself was rolled back.
    overviews: u32,
}

/// How far a member is at least: its term, and the last index of its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LowerBound {
    term: u64,
    index: u64,
}

struct Check {
    /// What the member had acknowledged before it was asked.
    acknowledged: LowerBound,
    /// The tick at which to ask, or ask again.
    at: u64,
    answer: Option<oneshot::Receiver<Result<Bytes, CallFailed>>>,
    result: CheckResult,
}

/// A status may be a tick old, so it takes two in a row that lack something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckResult {
    Fine,
    Suspect,
    RolledBack,
}

/// The beginning of a member's `Status`, which is the same in all versions.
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
    fn is_behind(self, other: Self) -> bool {
        self.term < other.term || self.index < other.index
    }
}

impl Rollbacks {
    fn acknowledge(&mut self, member: MemberId, position: LowerBound) {
        let known = self.acknowledged.entry(member).or_default();
        known.term = known.term.max(position.term);
        known.index = known.index.max(position.index);
    }

    /// Takes from a leader's overview what the members must keep: all up to `committed`.
    fn learn(&mut self, overview: &Overview, members: &Configuration, committed: u64) {
        for (member, _) in members.members() {
            let matched = overview.matched.get(&member.id.node).copied().unwrap_or(0);
            if matched > 0 {
                let index = matched.min(committed);
                self.acknowledge(member.id, LowerBound { term: overview.term, index });
            }
        }
        self.acknowledged.retain(|member, _| members.contains(*member));
        self.found.retain(|member, _| members.contains(*member));
        self.impossible.retain(|member, _| members.contains(*member));
    }

    fn begin_check(&mut self, member: MemberId, now: u64) {
        if let Some(acknowledged) = self.acknowledged.get(&member).copied() {
            let check = Check { acknowledged, at: now, answer: None, result: CheckResult::Fine };
            self.checks.insert(member, check);
        }
    }

    /// Compares what a member has with what it had acknowledged. Returns a description of a
    /// rollback when one is found.
    fn compare(&mut self, member: MemberId, position: LowerBound, now: u64) -> Option<String> {
        let check = self.checks.get_mut(&member)?;
        // It may also have lost its vote in the latest of its terms, and must not vote there again.
        let may_vote_twice =
            check.result == CheckResult::RolledBack && position.term <= check.acknowledged.term;
        if !position.is_behind(check.acknowledged) && !may_vote_twice {
            self.checks.remove(&member);
            self.found.remove(&member);
            return None;
        }
        // It is asked until it has everything again: a leader may not know of the rollback, and
        // bring it up to date.
        check.at = now + ASK_TICKS;
        let before = check.result;
        check.result = match before {
            CheckResult::Fine => CheckResult::Suspect,
            CheckResult::Suspect | CheckResult::RolledBack => CheckResult::RolledBack,
        };
        if before != CheckResult::Suspect {
            return None;
        }
        self.found_total += 1;
        let node = member.node;
        let why = format!("member {node} {}", describe(member, check.acknowledged, position));
        self.found.insert(member, why.clone());
        Some(why)
    }

    /// How it shows that a member was rolled back, if it was.
    pub(super) fn of(&self, member: MemberId) -> Option<&String> {
        self.found.get(&member)
    }

    /// How many rollbacks were found since start.
    pub(super) const fn total(&self) -> u64 {
        self.found_total
    }
}

/// What has happened to a member, and what to do.
fn describe(member: MemberId, acknowledged: LowerBound, position: LowerBound) -> String {
    let node = member.node;
    format!(
        "has forgotten what it acknowledged: it had entry {} and term {}, and has entry {} and \
         term {} now. Its disk has an older copy, or lost what was synced. The others ignore it: \
         stop it, empty its storage, start it, and replace the member (`Change::Replace`, or \
         `holm members replace {node}`)",
        acknowledged.index, acknowledged.term, position.index, position.term
    )
}

impl Driver {
    /// Gives the core a message of another member, unless that was rolled back.
    pub(super) fn on_message(&mut self, message: Message) {
        let (from, kind) = (message.from, message.body.name());
        if self.rollbacks.of(from).is_some() {
            return;
        }
        if let Body::Voted(Ballot::Granted) = message.body {
            self.rollbacks.acknowledge(from, LowerBound { term: message.term.0, index: 0 });
        }
        super::trace::message("arrives", &message);
        let before = self.raft.dropped().impossible;
        self.raft.handle(Event::Message(message));
        if self.raft.dropped().impossible > before {
            self.log_impossible(from, kind);
        }
    }

    /// A member has sent what no correct one does. The first is logged, and then each time their
    /// number has doubled.
    fn log_impossible(&mut self, from: MemberId, kind: &str) {
        let total = self.rollbacks.impossible.entry(from).or_default();
        *total += 1;
        if total.is_power_of_two() {
            tracing::warn!(
                node = self.config.node,
                %from,
                kind,
                total,
                "a message that contradicts this member's log or term was dropped; if one of the \
                 two runs on an older copy of its disk, empty that one's storage and run `holm \
                 members replace` for it"
            );
        }
    }

    /// Logs a change of the role in the status.
    pub(super) fn log_role(&self, role: &str, core: &holm_raft_core::Status) {
        let node = self.config.node;
        tracing::info!(node, "{core}");
        if role == Role::Diverged.name() {
            tracing::error!(
                node,
                committed = core.committed.0,
                "this member's committed log contradicts the leader's: a member that ran on an \
                 older copy of its disk has helped to elect that leader. This member refuses \
                 linearizable reads and writes. Take a backup from it if its data are needed, then \
                 empty its storage and replace it (`holm members replace {node}`)"
            );
        }
    }

    /// A member has reconnected: does it still have what it acknowledged?
    pub(super) fn check_rollback(&mut self, member: MemberId) {
        self.rollbacks.begin_check(member, self.ticks);
        self.check_rollbacks();
    }

    /// The member is no longer connected.
    pub(super) fn stop_rollback_check(&mut self, member: MemberId) {
        self.rollbacks.checks.remove(&member);
    }

    /// Takes a leader's overview. Stops if it shows that this member was rolled back itself.
    pub(super) fn learn_of(&mut self, leader: NodeId, overview: &Overview) -> Result<(), Stop> {
        let glance = self.raft.glance();
        let (set_at, members) = self.raft.configuration_at(Index(u64::MAX));
        let leads = glance.leader.is_some_and(|known| known.node == leader);
        // Before this configuration there may have been other incarnations of the same members.
        if !leads || glance.term.0 != overview.term || overview.last < set_at.0 {
            return Ok(());
        }
        self.rollbacks.learn(overview, members, glance.committed.0);
        let matched = overview.matched.get(&self.me.node).copied().unwrap_or(0);
        let lacks_some =
            members.contains(self.me) && matched > glance.last.index.0 && !self.raft.is_repairing();
        self.rollbacks.overviews = if lacks_some { self.rollbacks.overviews + 1 } else { 0 };
        if self.rollbacks.overviews < OVERVIEWS {
            return Ok(());
        }
        let acknowledged = LowerBound { term: overview.term, index: matched };
        let position = LowerBound { term: glance.term.0, index: glance.last.index.0 };
        Err(Stop::Disk(format!("this member {}", describe(self.me, acknowledged, position))))
    }

    /// On each tick: takes the answers of members that are being checked, and asks them again.
    pub(super) fn check_rollbacks(&mut self) {
        let members: Vec<MemberId> = self.rollbacks.checks.keys().copied().collect();
        for member in members {
            self.continue_check(member);
        }
    }

    fn continue_check(&mut self, member: MemberId) {
        let Some(check) = self.rollbacks.checks.get_mut(&member) else { return };
        if let Some(answer) = &mut check.answer {
            let answer = match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return,
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => {
                    (check.answer, check.at) = (None, self.ticks + ASK_TICKS);
                    return;
                }
            };
            check.answer = None;
            self.on_status(member, &answer);
            return;
        }
        if self.ticks < check.at {
            return;
        }
        let (reply, answer) = oneshot::channel();
        check.answer = Some(answer);
        let until = self.edges.clock.now() + ANSWER_MS;
        self.call(member.node, Call::Status, until, RpcCaller::Member(reply));
    }

    fn on_status(&mut self, member: MemberId, status: &[u8]) {
        match postcard::take_from_bytes::<StatusHead>(status) {
            // It is asked again until the repair has ended.
            Ok((status, _)) if status.role == Role::Repairing.name() => {
                self.rollbacks.found.remove(&member);
                self.rollbacks.begin_check(member, self.ticks + ASK_TICKS);
            }
            Ok((status, _)) if status.incarnation.0 == member.incarnation.0 => {
                let position = LowerBound { term: status.term, index: status.last };
                if let Some(why) = self.rollbacks.compare(member, position, self.ticks) {
                    tracing::error!(node = self.config.node, %member, "{why}");
                }
            }
            _ => self.stop_rollback_check(member),
        }
    }

    /// The overview for one member. A new leader does not know what its followers had acknowledged
    /// to the leader before, so one that was rolled back is told what others remember of it. The
    /// others are not: they would take it as acknowledged in this leader's term, and refuse the
    /// member even when it has its right disk again.
    pub(super) fn overview_for(&self, node: NodeId, mut overview: Overview) -> Overview {
        let rolled_back = self.rollbacks.found.keys().find(|member| member.node == node);
        if let Some(known) = rolled_back.and_then(|id| self.rollbacks.acknowledged.get(id)) {
            let matched = overview.matched.entry(node).or_default();
            *matched = known.index.max(*matched);
        }
        overview
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{applier::AnyReplica, replica::Replica};
    use holm_raft_core::{Incarnation, Member, Term};

    const THREE: MemberId = MemberId { node: NodeId(3), incarnation: Incarnation(7) };

    /// A member that knows how far member 3 was in term 4, when 20 entries were committed.
    fn rollbacks(matched: u64) -> Rollbacks {
        let mut rollbacks = Rollbacks::default();
        let members = Configuration::new([Member { id: THREE, info: Bytes::new() }]);
        let overview =
            Overview { term: 4, matched: [(THREE.node, matched)].into(), ..Overview::default() };
        rollbacks.learn(&overview, &members, 20);
        rollbacks
    }

    /// What is found if member 3 has this each time it is asked.
    fn check(rollbacks: &mut Rollbacks, (term, index): (u64, u64)) -> Option<String> {
        rollbacks.begin_check(THREE, 0);
        let first = rollbacks.compare(THREE, LowerBound { term, index }, 0);
        assert_eq!(first, None, "its status may be a tick old");
        rollbacks.compare(THREE, LowerBound { term, index }, ASK_TICKS)
    }

    #[test]
    fn a_member_that_lacks_what_it_acknowledged_is_ignored_until_it_has_it_again() {
        for (had, has) in [(15, (4, 14)), (15, (3, 15)), (90, (4, 19))] {
            let mut rollbacks = rollbacks(had);
            let why = check(&mut rollbacks, has).expect("it has forgotten something");
            assert!(why.contains("`holm members replace 3`"), "{why}");
            assert_eq!(rollbacks.of(THREE), Some(&why));
            // It is reported once, and asked until it has everything.
            assert_eq!(rollbacks.compare(THREE, LowerBound { term: 5, index: 1 }, 10), None);
            assert_eq!(rollbacks.compare(THREE, LowerBound { term: 4, index: 20 }, 10), None);
            assert_eq!(rollbacks.of(THREE), Some(&why), "it may have voted in term 4");
            assert_eq!(rollbacks.compare(THREE, LowerBound { term: 5, index: 20 }, 15), None);
            assert_eq!(rollbacks.of(THREE), None, "a leader has brought it up to date");
            // Somebody has put the right disk back.
            assert!(check(&mut rollbacks, has).is_some());
            assert_eq!(check(&mut rollbacks, (4, 20)), None);
            assert_eq!((rollbacks.of(THREE), rollbacks.total()), (None, 2));
        }
    }

    #[test]
    fn a_member_may_lack_what_was_not_committed_or_not_acknowledged() {
        assert_eq!(check(&mut rollbacks(90), (4, 20)), None);
        assert_eq!(check(&mut rollbacks(90), (9, 25)), None);
        assert_eq!(check(&mut rollbacks(0), (0, 0)), None);
        let wiped = MemberId { incarnation: Incarnation(8), ..THREE };
        let mut rollbacks = rollbacks(15);
        rollbacks.begin_check(wiped, 0);
        assert!(rollbacks.checks.is_empty());
    }

    #[test]
    fn one_old_status_is_no_proof() {
        let mut rollbacks = rollbacks(15);
        rollbacks.begin_check(THREE, 0);
        assert_eq!(rollbacks.compare(THREE, LowerBound { term: 4, index: 14 }, 0), None);
        assert_eq!(rollbacks.compare(THREE, LowerBound { term: 4, index: 15 }, ASK_TICKS), None);
        assert_eq!(rollbacks.of(THREE), None);
    }

    #[tokio::test]
    async fn what_no_correct_member_sends_is_logged_whenever_its_number_has_doubled() {
        let logged = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Arc::new(logged.reopen().unwrap());
        let tracing = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _tracing = crate::capture_log(tracing);
        let config = crate::Config::local_cluster(1).await.unwrap().remove(0);
        let (edges, state) =
            (crate::config::edges::Edges::in_memory(), crate::state::store::Store::default());
        let make = |own| Box::new(Replica::new(state, own)) as Box<dyn AnyReplica>;
        let stopped = tokio::sync::watch::channel(None).1;
        let forming = (super::super::open::Forming::AsConfigured, Default::default());
        let opened =
            super::super::open::open(config, edges, forming, Box::new(make), stopped).await;
        let (mut driver, _started) = opened.unwrap();
        for _ in 0..5 {
            // Nothing of that was ever acknowledged.
            let body = Body::Committed { commit: Index(9) };
            driver.on_message(Message { from: THREE, to: driver.me, term: Term(1), body });
        }
        let lines = std::fs::read_to_string(logged.path()).unwrap();
        let found = lines.matches("a message that contradicts this member's log or term").count();
        assert_eq!(found, 3, "{lines}");
    }
}
