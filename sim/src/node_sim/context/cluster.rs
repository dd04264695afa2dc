//! Observes the members of the node simulator through their log lines, and feeds the trace, the
//! coverage counters and the checkers.

use super::findings::{record_check, trace_event, with_findings};
use super::{configurations, findings};
use crate::node_sim::checkers::{committed_log, promises, relay_sessions, witness};
use crate::node_sim::runner::log_line::LogLine;
use crate::node_sim::workloads::backups::RESTORED_NODE_ID;
use crate::node_sim::workloads::store;
use crate::trace::{State, TraceEvent};
use holm_raft_core::{Incarnation, MemberId, NodeId, Term};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use tokio::sync::Notify;
use tracing::{Event, Level};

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
    term_waiters: TermWaiters,
    sent: u64,
    /// The messages in flight, keyed by their text. Each has the index of its `Sent` line in the
    /// trace, and its number.
    in_flight: BTreeMap<String, VecDeque<(usize, u64)>>,
}

std::thread_local! {
    static CLUSTER: RefCell<ClusterState> = RefCell::default();
}

/// Routes a log line by its target to the recorder for messages, driver iterations or
/// configurations. Other lines go to the trace and the session checker. `node` is the member on
/// whose machine the line was written, or 0.
pub(crate) fn on_event(node: u64, event: &Event<'_>, line: &mut LogLine) {
    let (target, level) = (event.metadata().target(), *event.metadata().level());
    match target {
        "holm::inbox" => return event.record(&mut witness::InboxChecker),
        "holm::apply" => return store::record_entry(event),
        _ => {}
    }
    line.read(event);
    let is_restored = || line.number("node").is_some_and(|node| node >= RESTORED_NODE_ID);
    match target {
        "holm::message" => record_message(line),
        // Ignore the separate clusters that backups are restored into.
        "holm::turn" | "holm::members" | "holm::entry" | "holm::synced" if is_restored() => {}
        // A turn is one iteration of a node's driver loop.
        "holm::turn" => record_iteration(line),
        "holm::synced" => promises::record_synced(node, line.number("last").unwrap_or(0)),
        "holm::entry" => {
            let [node, index, term] =
                ["node", "index", "term"].map(|name| line.number(name).unwrap_or(0));
            committed_log::record(node, index, term, line.checksum);
        }
        "holm::members" => {
            let [node, index] = ["node", "index"].map(|name| line.number(name).unwrap_or(0));
            configurations::record_latest(node, index, line.field("members"));
        }
        _ => {
            // In `tracing`, more verbose levels are greater, so this skips only `TRACE` lines.
            if level <= Level::DEBUG {
                trace_event(|| TraceEvent::Said { node, says: format!("{target}: {line}") });
            }
            relay_sessions::check_line(node, line);
            witness::check_line(node, line);
        }
    }
}

/// Checks and counts a Raft message that was sent or received. If tracing is on, records it and
/// matches each arrival with its `Sent` line.
fn record_message(line: &LogLine) {
    let [from, to, term] = ["from", "to", "term"].map(|name| line.number(name).unwrap_or(0));
    // The log field `way` is "leaves" or "arrives", and `says` holds the message's contents.
    let kind = line.word("kind");
    let is_sent = line.word("way") == "leaves";
    if is_sent {
        witness::check_sent(from, kind);
        promises::check_message(from, kind, (to, term), line.field("says"));
    } else {
        // Coverage counts each message kind by the receiver's role.
        let role = CLUSTER
            .with_borrow(|cluster| cluster.states.get(&to).map_or("follower", |state| state.role));
        with_findings(|findings| {
            findings.messages += 1;
            findings.coverage.count_message(role, kind);
        });
    }
    if !line.is_complete {
        return;
    }
    let content = line.field("says").to_owned();
    let key = format!("{from} {to} {kind} {term} {content}");
    CLUSTER.with_borrow_mut(|cluster| {
        if is_sent {
            cluster.sent += 1;
            let id = cluster.sent;
            // A placeholder for the delivery time, which is set when the message arrives.
            let due = findings::now();
            let line_index = with_findings(|findings| findings.trace.lines().len());
            trace_event(|| TraceEvent::Sent {
                id,
                kind,
                from,
                to,
                term,
                via: Vec::new(),
                due,
                says: content,
            });
            cluster.in_flight.entry(key).or_default().push_back((line_index, id));
        } else if let Some((line_index, id)) =
            cluster.in_flight.get_mut(&key).and_then(VecDeque::pop_front)
        {
            with_findings(|findings| findings.trace.set_delivery_time(line_index, findings::now()));
            trace_event(|| TraceEvent::Delivered { id });
        }
    });
}

/// Records a member's state after a driver iteration, runs the durability and election safety
/// checks on it, and traces any change.
fn record_iteration(line: &LogLine) {
    let number = |name: &str| line.number(name).unwrap_or(0);
    let node = number("node");
    let state = State {
        node,
        incarnation: number("incarnation"),
        role: line.word("role"),
        term: number("term"),
        leader: number("leader"),
        start: number("start"),
        last: number("last"),
        last_term: number("last_term"),
        durable: number("durable"),
        commit: number("commit"),
        applied: number("applied"),
    };
    with_findings(|findings| {
        findings.iterations += 1;
        if state.commit > 0 {
            findings.first_index.get_or_insert(state.start);
        }
        findings.commit = findings.commit.max(state.commit);
    });
    configurations::record_commit(node, state.commit);
    promises::check_iteration(node, state.term, state.durable);
    if CLUSTER.with_borrow(|cluster| cluster.states.get(&node) == Some(&state)) {
        return;
    }
    let (before, terms) = CLUSTER.with_borrow_mut(|cluster| {
        let before = cluster.states.insert(node, state.clone());
        // An advance of the durable index counts as a sync. A new term wakes the fault, if any,
        // that waits for one.
        if before.as_ref().is_some_and(|before| before.durable < state.durable) {
            *cluster.syncs.entry(node).or_default() += 1;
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
        with_findings(|findings| findings.coverage.count_transition(role, state.role));
    }
    if state.role == "leader" {
        let leader = MemberId::new(NodeId(node), Incarnation(state.incarnation));
        record_check(with_findings(|findings| {
            findings.election.record_leader(Term(state.term), leader)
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
    CLUSTER.with_borrow_mut(|cluster| _ = cluster.states.remove(&node));
    trace_event(|| TraceEvent::Down { node, why: reason.to_owned() });
}

/// Waits until a member enters a new term. At that moment the term is still being written to its
/// disk.
pub(crate) async fn wait_for_next_term(node: u64) {
    let notify = Rc::new(Notify::new());
    CLUSTER.with_borrow_mut(|cluster| cluster.term_waiters.insert(node, Rc::clone(&notify)));
    notify.notified().await;
}

/// Returns how often a member's durable index has advanced.
pub(crate) fn sync_count(node: u64) -> u64 {
    CLUSTER.with_borrow(|cluster| cluster.syncs.get(&node).copied().unwrap_or(0))
}

/// Returns the index at which `term` begins in a member's log, or a lower index.
pub(crate) fn first_index_of(node: u64, term: u64) -> Option<u64> {
    CLUSTER.with_borrow(|cluster| {
        let run = cluster.terms.get(&node)?.iter().find(|(_, of)| *of == term);
        run.map(|(first, _)| *first)
    })
}

/// Returns the term and the index of the last entry in a running member's log.
pub(crate) fn last_entry(node: u64) -> Option<(u64, u64)> {
    CLUSTER.with_borrow(|cluster| cluster.states.get(&node).map(|it| (it.last_term, it.last)))
}

/// Returns the highest term among the running members.
pub(crate) fn highest_term() -> u64 {
    CLUSTER.with_borrow(|cluster| cluster.states.values().map(|it| it.term).max().unwrap_or(0))
}

/// Returns the leader with the highest term among the running members.
pub(crate) fn leader() -> Option<u64> {
    CLUSTER.with_borrow(|cluster| {
        let leaders = cluster.states.values().filter(|state| state.role == "leader");
        leaders.map(|state| (state.term, state.node)).max().map(|(_, node)| node)
    })
}

/// Takes the messages that are still in flight, each as the index of its `Sent` line and its
/// number.
pub(crate) fn take_undelivered() -> Vec<(usize, u64)> {
    let in_flight = CLUSTER.with_borrow_mut(|cluster| std::mem::take(&mut cluster.in_flight));
    let mut undelivered: Vec<(usize, u64)> = in_flight.into_values().flatten().collect();
    undelivered.sort_unstable();
    undelivered
}
