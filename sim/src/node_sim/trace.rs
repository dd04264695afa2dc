//! Observes the members of the node simulator through their log lines.
//!
//! [`LogLayer`] receives every Holm log line together with the member that wrote it, and feeds the
//! trace, the coverage counters and the checkers. It skips madsim's own lines, whose ids are not
//! reset between runs.

use super::findings::{record_check, trace_event, with_findings};
use super::workloads::backups::RESTORED_NODE_ID;
use super::{configurations, findings, promises, sessions, witness};
use crate::trace::{State, TraceEvent};
use holm_raft_core::{Body, Incarnation, MemberId, NodeId, Raft, Term};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::fmt::Write;
use std::rc::Rc;
use tokio::sync::Notify;
use tracing::field::{Field, Visit};
use tracing::{Event, Id, Level, Subscriber, span};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

/// The `tracing` layer that receives the members' log lines.
struct LogLayer;

pub(super) fn subscriber() -> impl Subscriber + Send + Sync {
    tracing_subscriber::registry().with(LogLayer)
}

/// A span extension: the member on whose machine the span runs.
struct SpanMember(u64);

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

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LogLayer {
    /// Tags the span of a madsim machine named "member N" with that member's id.
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut line = LogLine::default();
        attributes.record(&mut line);
        let member = line.fields.split_once("member ").map(|(_, number)| number);
        let digits = |text: &str| text.trim_matches(|c: char| !c.is_ascii_digit()).parse().ok();
        if let (Some(member), Some(span)) = (member.and_then(digits), context.span(id)) {
            span.extensions_mut().insert(SpanMember(member));
        }
    }

    /// Routes a Holm log line by its target to the recorder for messages, driver iterations or
    /// configurations. Other lines go to the trace and the session checker.
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let metadata = event.metadata();
        let target = metadata.target();
        if !target.starts_with("holm") {
            return;
        }
        let mut line = LogLine::default();
        match target {
            // Ignore the separate clusters that backups are restored into.
            "holm::turn" | "holm::members" if is_from_restored_node(event) => return,
            "holm::message" => {
                let is_tracing = with_findings(|findings| findings.trace.is_recording());
                line.detail = if is_tracing { Detail::All } else { Detail::Minimal };
                event.record(&mut line);
                return record_message(&line);
            }
            "holm::inbox" => return event.record(&mut witness::InboxChecker),
            // A turn is one iteration of a node's driver loop.
            "holm::turn" => {
                event.record(&mut line);
                return record_iteration(&line);
            }
            "holm::members" => {
                event.record(&mut line);
                let [node, index] = ["node", "index"].map(|name| line.number(name).unwrap_or(0));
                return configurations::record_latest(node, index, line.field("members"));
            }
            _ => event.record(&mut line),
        }
        let machine = || {
            let mut scope = context.event_scope(event)?;
            scope.find_map(|span| span.extensions().get::<SpanMember>().map(|machine| machine.0))
        };
        // Node 0 stands for a line from outside any member's machine.
        let node = machine().unwrap_or(0);
        // In `tracing`, more verbose levels are greater, so this skips only `TRACE` lines.
        if *metadata.level() <= Level::DEBUG {
            let LogLine { message, fields, .. } = &line;
            trace_event(|| TraceEvent::Said { node, says: format!("{target}: {message}{fields}") });
        }
        sessions::check_line(node, &line);
        witness::check_line(node, &line);
    }
}

/// Returns whether a log line comes from a node that was restored from a backup.
fn is_from_restored_node(event: &Event<'_>) -> bool {
    let mut line = LogLine { detail: Detail::Minimal, ..LogLine::default() };
    event.record(&mut line);
    line.number("node").is_some_and(|node| node >= RESTORED_NODE_ID)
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
    if line.detail == Detail::Minimal {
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
        findings.commit = findings.commit.max(state.commit);
    });
    configurations::record_commit(node, state.commit);
    promises::check_iteration(node, state.term, state.durable);
    let changes = CLUSTER.with_borrow_mut(|cluster| {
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
    let (before, terms) = changes;
    if before.as_ref() == Some(&state) {
        return;
    }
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
pub(super) fn record_down(node: u64, reason: &str) {
    CLUSTER.with_borrow_mut(|cluster| _ = cluster.states.remove(&node));
    trace_event(|| TraceEvent::Down { node, why: reason.to_owned() });
}

/// Waits until a member enters a new term. At that moment the term is still being written to its
/// disk.
pub(super) async fn wait_for_next_term(node: u64) {
    let notify = Rc::new(Notify::new());
    CLUSTER.with_borrow_mut(|cluster| cluster.term_waiters.insert(node, Rc::clone(&notify)));
    notify.notified().await;
}

/// Returns how often a member's durable index has advanced.
pub(super) fn sync_count(node: u64) -> u64 {
    CLUSTER.with_borrow(|cluster| cluster.syncs.get(&node).copied().unwrap_or(0))
}

/// Returns the index at which `term` begins in a member's log, or a lower index.
pub(super) fn first_index_of(node: u64, term: u64) -> Option<u64> {
    CLUSTER.with_borrow(|cluster| {
        let run = cluster.terms.get(&node)?.iter().find(|(_, of)| *of == term);
        run.map(|(first, _)| *first)
    })
}

/// Returns the term and the index of the last entry in a running member's log.
pub(super) fn last_entry(node: u64) -> Option<(u64, u64)> {
    CLUSTER.with_borrow(|cluster| cluster.states.get(&node).map(|it| (it.last_term, it.last)))
}

/// Returns the leader with the highest term among the running members.
pub(super) fn leader() -> Option<u64> {
    CLUSTER.with_borrow(|cluster| {
        let leaders = cluster.states.values().filter(|state| state.role == "leader");
        leaders.map(|state| (state.term, state.node)).max().map(|(_, node)| node)
    })
}

/// Takes the messages that are still in flight, each as the index of its `Sent` line and its
/// number.
pub(super) fn take_undelivered() -> Vec<(usize, u64)> {
    let in_flight = CLUSTER.with_borrow_mut(|cluster| std::mem::take(&mut cluster.in_flight));
    let mut undelivered: Vec<(usize, u64)> = in_flight.into_values().flatten().collect();
    undelivered.sort_unstable();
    undelivered
}

/// Selects which fields of a log line are formatted. Formatting message contents dominates the cost
/// of a run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Detail {
    #[default]
    All,
    /// Only the fields that the checkers need.
    Minimal,
}

/// The message kinds whose contents the checkers need.
const CHECKED_KINDS: [&str; 2] = ["appended", "voted"];

/// The fields of a log line.
#[derive(Default)]
pub(super) struct LogLine {
    pub(super) message: String,
    fields: String,
    numbers: Vec<(&'static str, u64)>,
    words: Vec<(&'static str, &'static str)>,
    detail: Detail,
}

impl LogLine {
    /// The value of a numeric field.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.numbers.iter().find(|(field_name, _)| *field_name == name).map(|(_, value)| *value)
    }

    /// Returns the formatted value of a field, up to the first space.
    pub(super) fn field_word(&self, name: &str) -> Option<&str> {
        let (_, after) = self.fields.split_once(&format!(" {name}="))?;
        Some(after.split(' ').next().unwrap_or(after))
    }

    /// Returns the formatted value of a field, which must be the last one of the line.
    fn field(&self, name: &str) -> &str {
        self.fields.split_once(&format!(" {name}=")).map_or("", |(_, after)| after)
    }

    /// Returns the value of a field that holds a well-known word, such as a role or a message kind;
    /// empty otherwise.
    fn word(&self, name: &str) -> &'static str {
        self.words.iter().find(|(field_name, _)| *field_name == name).map_or("", |(_, word)| *word)
    }
}

/// The well-known words for the direction of a message.
const DIRECTIONS: [&str; 2] = ["leaves", "arrives"];

impl Visit for LogLine {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.numbers.push((field.name(), value));
        if self.detail == Detail::All {
            self.record_debug(field, &value);
        }
    }

    /// Records a string field. A well-known word, such as a role or a message kind, is also stored
    /// for lookup.
    fn record_str(&mut self, field: &Field, value: &str) {
        let known_words = DIRECTIONS.iter().chain(Raft::ROLES).chain(Body::NAMES);
        if let Some(word) = { known_words }.find(|word| **word == value) {
            self.words.push((field.name(), *word));
        }
        self.record_debug(field, &format_args!("{value:?}"));
    }

    /// Appends a field's formatted value to the line. At minimal detail, skips every field except
    /// `says` (a Raft message's contents) of the message kinds that the checkers need.
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let is_needed = || field.name() == "says" && CHECKED_KINDS.contains(&self.word("kind"));
        if self.detail == Detail::Minimal && !is_needed() {
            return;
        }
        let written = if field.name() == "message" {
            write!(self.message, "{value:?}")
        } else {
            write!(self.fields, " {}={value:?}", field.name())
        };
        written.expect("writing to a String cannot fail");
    }
}
