//! The last known state of each member and the messages in flight, as the members' probes report
//! them.

use super::conditions::is_exact;
use super::findings::{Findings, record_check, trace_event};
use super::{RunState, findings};
use crate::common::schedule::deviation::NO_LEADER;
use crate::common::schedule::step::{Naming, Roles};
use crate::node_sim::schedule::Step;
use crate::trace::arrivals::{Arrival, Arrivals};
use crate::trace::{State, TraceEvent};
use holm_raft_core::probe::Probe;
use holm_raft_core::{Index, MemberId, Message, Raft, StatusSummary};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;

/// The time after which the trace shows an undelivered message as lost.
const LOST_AFTER_MICROS: u64 = 1_000_000;

/// The shortest downtime that a member with a fast clock counts as an outage.
const OUTAGE_MICROS: u64 = 80_000_000;

/// The tasks that wait for a member to enter a new term, by member.
type TermWaiters = BTreeMap<u64, Rc<Notify>>;

/// The last known state of members, and the messages in transit.
#[derive(Default)]
struct ClusterState {
    states: BTreeMap<u64, State>,
    /// For each member, the first index of each term in its log.
    terms: BTreeMap<u64, Vec<(u64, u64)>>,
    /// For each member, how often its durable index has advanced.
    syncs: BTreeMap<u64, u64>,
    /// The time of each member's latest sync, in microseconds.
    synced_at: BTreeMap<u64, u64>,
    term_waiters: TermWaiters,
    /// For each member whose process has ever ended, its number of syncs at the latest end.
    ended: BTreeMap<u64, u64>,
    /// The time at which each member that is down went down, in microseconds.
    down_since: BTreeMap<u64, u64>,
    /// Whether each member's core has no witness, or reports redundancy.
    redundant: BTreeMap<u64, bool>,
    /// The members that each member's core considers unable to store entries.
    failed_disks: BTreeMap<u64, Vec<u64>>,
    /// The highest index that was ever durable on each member.
    durable_max: BTreeMap<u64, u64>,
    /// The members that have returned from an outage, and the times at which they went down again.
    after_outage: BTreeSet<u64>,
    down_again_times: Vec<u64>,
    sent: u64,
    roles: Roles,
    /// The messages in flight, keyed by [`message_key`]. Each has the index of its `Sent` line in
    /// the trace, and its number.
    in_flight: BTreeMap<String, VecDeque<(usize, u64)>>,
    /// The messages that have arrived at each member.
    arrivals: BTreeMap<u64, Arrivals>,
}

impl RunState for ClusterState {}

/// Returns the key that matches a message's arrival with its `Sent` line, if the run is traced.
fn message_key(Message { from, to, term, body }: &Message) -> Option<String> {
    let is_traced = Findings::with(|findings| findings.trace.is_recording());
    is_traced.then(|| format!("{} {} {} {term} {body}", from.node, to.node, body.name()))
}

/// Records a commit at the core's output, because the member may stop in the same iteration.
pub(crate) fn record_commit(raft: &Raft) {
    let commit = raft.status_summary().committed.0;
    Findings::with(|findings| findings.commit = findings.commit.max(commit));
}

/// Records how much of a member's log is durable, and whether its core reports redundancy: that any
/// majority can elect a leader, even one that includes the witness.
pub(crate) fn record_redundancy(member: u64, raft: &Raft) {
    let is_redundant = raft.witness_status().is_some_and(|status| status.is_redundant);
    let is_redundant = is_redundant || raft.configuration().witness().is_none();

    ClusterState::with(|cluster| {
        cluster.redundant.insert(member, is_redundant);
        let durable = cluster.durable_max.entry(member).or_default();
        *durable = raft.status_summary().durable.0.max(*durable);
    });
}

pub(crate) fn record_failed_disks(member: u64, raft: &Raft) {
    let nodes = raft.configuration().members().map(|(member, _)| member.id.node);
    let failed = nodes.filter(|node| !raft.can_store(*node)).map(|node| node.0).collect();
    ClusterState::with(|cluster| cluster.failed_disks.insert(member, failed));
}

/// Returns whether the core of `member` has learned that `node` can't store entries.
pub(crate) fn knows_failed_disk(member: u64, node: u64) -> bool {
    ClusterState::with(|cluster| {
        cluster.failed_disks.get(&member).is_some_and(|failed| failed.contains(&node))
    })
}

/// Returns whether any majority can elect a leader, according to the core of `leader`.
pub(crate) fn is_redundant(leader: u64) -> bool {
    ClusterState::with(|cluster| cluster.redundant.get(&leader) == Some(&true))
}

/// Returns whether a member's log has ever been durable up to `index`.
pub(crate) fn was_durable(member: u64, index: u64) -> bool {
    ClusterState::with(|cluster| cluster.durable_max.get(&member) >= Some(&index))
}

/// Traces a message, and remembers its line so that the arrival can be matched with it.
pub(crate) fn record_sent(message: &Message) {
    let Some(key) = message_key(message) else { return };

    let line_index = Findings::with(|findings| findings.trace.lines().len());
    let id = ClusterState::with(|cluster| {
        cluster.sent += 1;
        cluster.in_flight.entry(key).or_default().push_back((line_index, cluster.sent));
        cluster.sent
    });

    let from = message.from.node.0;
    let to = message.to.node.0;
    let term = message.term.0;
    let kind = message.body.name();
    let says = message.body.to_string();
    let due = findings::now();

    // The delivery time `due` is corrected when the message arrives.
    trace_event(|| TraceEvent::Sent { id, kind, from, to, term, via: Vec::new(), due, says });
}

/// Counts a message that has arrived, which the core screens next.
pub(crate) fn record_received(message: &Message) {
    let role = ClusterState::with(|cluster| Some(cluster.states.get(&message.to.node.0)?.role));
    Findings::with(|findings| {
        findings.messages += 1;
        findings.coverage.count_message(role.unwrap_or("follower"), message.body.name());
    });

    let Some(key) = message_key(message) else { return };
    let sent = ClusterState::with(|cluster| cluster.in_flight.get_mut(&key)?.pop_front());
    let Some((line_index, id)) = sent else { return };
    Findings::with(|findings| findings.trace.set_delivery_time(line_index, findings::now()));

    let to = message.to.node.0;
    let arrival = Arrival { id, kind: message.body.name(), from: message.from.node.0, to };
    ClusterState::with(|cluster| cluster.arrivals.entry(to).or_default().record(arrival));
}

/// Traces the messages that a member's core has handled, held back or discarded.
pub(crate) fn trace_arrivals(member: u64, probe: Probe<'_>) {
    let events = ClusterState::with(|cluster| {
        let Some(arrivals) = cluster.arrivals.get_mut(&member) else { return Vec::new() };
        match probe {
            Probe::Started { .. } => arrivals.on_process_ended(),
            _ => arrivals.observe(probe),
        }
        arrivals.take_events()
    });

    for event in events {
        trace_event(|| event);
    }
}

/// Records a member's state after a driver iteration, checks election safety, and traces any
/// change.
pub(crate) fn record_iteration(member: MemberId, status: &StatusSummary, applied: Index) {
    let node = member.node.0;
    let state = State {
        node,
        incarnation: member.incarnation.0,
        role: status.role,
        term: status.term.0,
        leader: status.leader.map_or(0, |leader| leader.node.0),
        start: status.start.index.0,
        last: status.last.index.0,
        last_term: status.last.term.0,
        durable: status.durable.0,
        commit: status.committed.0,
        applied: applied.0,
    };

    Findings::with(|findings| {
        findings.iterations += 1;
        if state.commit > 0 {
            findings.first_index.get_or_insert(state.start);
        }
        findings.commit = findings.commit.max(state.commit);
    });

    if ClusterState::with(|cluster| cluster.states.get(&node) != Some(&state)) {
        record_change(member, status, state);
    }
}

/// Records and traces a member's new state, and checks that a leader is the only one of its term.
fn record_change(member: MemberId, status: &StatusSummary, state: State) {
    let node = state.node;
    let (before, terms) = ClusterState::with(|cluster| {
        let before = cluster.states.insert(node, state.clone());
        if cluster.down_since.remove(&node).is_some_and(|at| findings::now() - at >= OUTAGE_MICROS)
        {
            cluster.after_outage.insert(node);
        }

        // An advance of the durable index counts as a sync. A new term wakes the fault, if any,
        // that waits for one.
        if before.as_ref().is_some_and(|before| before.durable < state.durable) {
            *cluster.syncs.entry(node).or_default() += 1;
            cluster.synced_at.insert(node, super::findings::now());
        }
        if before.as_ref().is_some_and(|before| before.term < state.term)
            && let Some(term_waiters) = cluster.term_waiters.remove(&node)
        {
            term_waiters.notify_one();
        }

        // `terms` lists the first index of each term in the member's log, for the trace.
        let terms = cluster.terms.entry(node).or_default();
        let changed = update_terms(terms, before.as_ref(), &state);
        (before, changed.then(|| terms.clone()))
    });

    let role = before.as_ref().map_or("follower", |before| before.role);
    if role != state.role {
        Findings::with(|findings| findings.coverage.count_transition(role, state.role));
    }
    if state.role == "leader" {
        record_check(Findings::with(|findings| {
            findings.election.record_leader(status.term, member)
        }));
    }

    if let Some(terms) = terms {
        trace_event(|| TraceEvent::Log { node, terms });
    }
    trace_event(|| TraceEvent::Member(state));
}

/// Updates `terms`, which lists the first index and the term of each run of same-term entries in a
/// member's log, and returns whether the list changed. A state shows only the log's bounds (`start`
/// is the index before the first entry) and its last term. So if entries of several terms arrived
/// between `before` and `current`, all are attributed to the last term.
fn update_terms(terms: &mut Vec<(u64, u64)>, before: Option<&State>, current: &State) -> bool {
    let old_terms = terms.clone();

    // Drop the runs that a truncation has removed.
    terms.retain(|(first, _)| *first <= current.last);

    let previous_last = before.map_or(current.start, |before| before.last);
    if terms.last().is_none_or(|(_, term)| *term != current.last_term)
        && current.last > current.start
    {
        // The new run starts after the previous end of the log, but within the log's bounds.
        let first = (previous_last.min(current.last - 1) + 1).max(current.start + 1);
        terms.retain(|(other, _)| *other < first);
        terms.push((first, current.last_term));
    }

    // Drop the runs that compaction has removed entirely.
    let first_retained =
        terms.iter().rposition(|(first, _)| *first <= current.start + 1).unwrap_or(0);
    terms.drain(..first_retained);

    old_terms != *terms
}

/// Records that a member's process has ended.
pub(crate) fn record_down(node: u64, reason: &str) {
    ClusterState::with(|cluster| {
        cluster.states.remove(&node);
        cluster.down_since.insert(node, findings::now());
        if cluster.after_outage.contains(&node) {
            cluster.down_again_times.push(findings::now());
        }
        cluster.ended.insert(node, cluster.syncs.get(&node).copied().unwrap_or(0));
    });
    trace_event(|| TraceEvent::Down { node, why: reason.to_owned() });
}

/// Returns whether a member that had an outage went down again within `micros` of `middle`.
pub(crate) fn went_down_again_around(middle: u64, micros: u64) -> bool {
    ClusterState::with(|cluster| {
        cluster.down_again_times.iter().any(|at| at.abs_diff(middle) <= micros)
    })
}

/// Returns the time for which a member has been down, which is zero while it runs.
pub(crate) fn downtime(node: u64) -> Duration {
    let since = ClusterState::with(|cluster| cluster.down_since.get(&node).copied());
    Duration::from_micros(since.map_or(0, |since| findings::now() - since))
}

/// Returns the state of a running member's core after its latest iteration.
pub(crate) fn state(node: u64) -> Option<State> {
    ClusterState::with(|cluster| cluster.states.get(&node).cloned())
}

/// Returns the applied index of each running member.
pub(crate) fn applied_indexes() -> BTreeMap<u64, u64> {
    ClusterState::with(|cluster| {
        cluster.states.values().map(|state| (state.node, state.applied)).collect()
    })
}

/// Waits until a member enters a new term. At that moment the term is still being written to its
/// disk.
pub(crate) async fn wait_for_next_term(node: u64) {
    let notify = Rc::new(Notify::new());
    ClusterState::with(|cluster| cluster.term_waiters.insert(node, Rc::clone(&notify)));
    notify.notified().await;
}

/// Returns how often a member's durable index has advanced.
pub(crate) fn sync_count(node: u64) -> u64 {
    ClusterState::with(|cluster| cluster.syncs.get(&node).copied().unwrap_or(0))
}

/// Returns the microseconds since a member's durable index has last advanced.
pub(crate) fn micros_since_sync(node: u64) -> u64 {
    let synced_at = ClusterState::with(|cluster| cluster.synced_at.get(&node).copied());
    super::findings::now() - synced_at.unwrap_or(0)
}

/// Returns whether a member's current process has synced an entry.
pub(crate) fn has_synced(node: u64) -> bool {
    sync_count(node) > ClusterState::with(|cluster| cluster.ended.get(&node).copied().unwrap_or(0))
}

/// Returns the index at which `term` begins in a member's log, or a lower index.
pub(crate) fn first_index_of(node: u64, term: u64) -> Option<u64> {
    ClusterState::with(|cluster| {
        let run = cluster.terms.get(&node)?.iter().find(|(_, run_term)| *run_term == term);
        run.map(|(first, _)| *first)
    })
}

/// Returns the term and the index of the last entry in a running member's log.
pub(crate) fn last_entry(node: u64) -> Option<(u64, u64)> {
    ClusterState::with(|cluster| {
        cluster.states.get(&node).map(|state| (state.last_term, state.last))
    })
}

/// Returns whether another member has compacted entries that this one may lack.
pub(crate) fn needs_snapshot(node: u64) -> bool {
    ClusterState::with(|ClusterState { states, .. }| {
        states.get(&node).is_some_and(|own| states.values().any(|other| other.start > own.commit))
    })
}

/// Returns the highest term among the running members.
pub(crate) fn highest_term() -> u64 {
    ClusterState::with(|cluster| cluster.states.values().map(|state| state.term).max().unwrap_or(0))
}

/// Returns the leader with the highest term among the running members.
pub(crate) fn leader() -> Option<u64> {
    ClusterState::with(|cluster| {
        let leaders = cluster.states.values().filter(|state| state.role == "leader");
        leaders.map(|state| (state.term, state.node)).max().map(|(_, node)| node)
    })
}

/// Replaces the roles in the step with this number and planned time. Returns whether it may begin.
pub(crate) fn resolve_roles(number: u64, time: u64, step: &mut Step) -> bool {
    let mut leader = leader();
    if is_exact() {
        leader = ClusterState::with(|cluster| cluster.roles.leader_at(time, leader));
    }

    let lacks_leader = step.naming == Naming::ByRole && leader.is_none();
    if lacks_leader {
        findings::deviate(number, step, NO_LEADER);
    }
    step.resolve_roles(leader);
    !(lacks_leader && is_exact())
}

/// Marks the messages that never arrived as lost, one second after they were sent.
pub(super) fn trace_lost_messages() {
    let in_flight = ClusterState::with(|cluster| std::mem::take(&mut cluster.in_flight));
    let mut undelivered: Vec<(usize, u64)> = in_flight.into_values().flatten().collect();
    undelivered.sort_unstable();
    Findings::with(|findings| findings.trace.record_lost(&undelivered, LOST_AFTER_MICROS));
}
