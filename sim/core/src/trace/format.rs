//! Formats a trace as text in columns, or as a log for the ShiViz visualizer.

use super::details::DetailedLine;
use super::provenance::Provenance;
use super::{Line, State, TraceEvent, failure_label};
use std::collections::BTreeMap;

const MICROS_PER_SECOND: u64 = 1_000_000;

pub(super) const COLUMNS: &str = "\
seconds      simulated time
who          the member, client (c1) or `-` for the simulation as a whole
what         the kind of event
the rest     a member's state: role, term, leader, log (start, last], durable, commit, applied;
             a message: its number, kind, sender > receiver, term, content";

/// Formats one event as a line of text: time, actor, verb and details.
pub(super) fn line(
    DetailedLine { line, provenance, voting, step, .. }: DetailedLine<'_>,
) -> String {
    let (actor, verb, mut details) = columns(&line.what);
    if let TraceEvent::Begin { n, .. } | TraceEvent::End { n, .. } = &line.what
        && let Some(step) = step
    {
        details = format!("{step} ({n})");
    }

    if let Some(provenance) = provenance {
        details += &format!("; {provenance}");
    }
    if let Some(voting) = voting.filter(|voting| voting.vote != 0) {
        details += &format!(" vote={}", voting.vote);
    }

    let seconds = line.t / MICROS_PER_SECOND;
    let micros = line.t % MICROS_PER_SECOND;
    format!("{seconds:>4}.{micros:06} {actor:<4} {verb:<9} {details}\n")
}

/// Returns the actor, verb and details columns for an event.
fn columns(event: &TraceEvent) -> (String, &'static str, String) {
    let no_actor = || "-".to_owned();
    match event {
        TraceEvent::Holm { world, seed, members, .. } => {
            let details = format!("{world} simulator, seed {seed}, {} members", members.len());
            (no_actor(), "begins", details)
        }
        TraceEvent::Sent { id, kind, from, to, term, via, due, says } => {
            let via: String = via.iter().map(|relay| format!("{relay} > ")).collect();
            let details = format!("#{id} {kind} {from} > {via}{to} term={term} {says} due={due}");
            (from.to_string(), "sends", details)
        }
        TraceEvent::Delivered { id } => (no_actor(), "delivers", format!("#{id}")),
        TraceEvent::Lost { id, kind, from, to, why } => {
            (no_actor(), "loses", format!("#{id} {kind} {from} > {to}: {why}"))
        }
        TraceEvent::Member(state) => (state.node.to_string(), "is", format_state(state)),
        TraceEvent::Log { node, terms } => {
            let terms: Vec<String> =
                terms.iter().map(|(from, term)| format!("{term} from {from}")).collect();
            (node.to_string(), "terms", terms.join(", "))
        }
        TraceEvent::Configured { index, voters, outgoing, learners } => {
            let details = format!(
                "by entry {index}: voters {voters:?}, outgoing {outgoing:?}, learners {learners:?}"
            );
            (no_actor(), "members", details)
        }
        TraceEvent::Down { node, why } => (node.to_string(), "is down", why.clone()),
        TraceEvent::Begin { n, what, with } => {
            let with: String = with.iter().map(|(key, value)| format!(" {key}={value}")).collect();
            (no_actor(), "begins", format!("{what}{with} ({n})"))
        }
        TraceEvent::End { n, what } => (no_actor(), "ends", format!("{what} ({n})")),
        TraceEvent::Note { says } => (no_actor(), "notes", says.clone()),
        TraceEvent::Said { node: 0, says } => (no_actor(), "says", says.clone()),
        TraceEvent::Said { node, says } => (node.to_string(), "says", says.clone()),
        TraceEvent::Asks { op, client, what, key, value, at, again } => {
            let attempt =
                if *again == 0 { String::new() } else { format!(", attempt {}", again + 1) };
            let details = format!("{what} k{key} {value} at {at} (op {op}{attempt})");
            (format!("c{client}"), "asks", details)
        }
        TraceEvent::Answered { op, client, value } => {
            (format!("c{client}"), "answered", format!("{value} (op {op})"))
        }
        TraceEvent::Phase { phase } => (no_actor(), "phase", (*phase).to_owned()),
        TraceEvent::Violation { checker, says } => {
            (no_actor(), failure_label(checker), format!("{checker}: {says}"))
        }
    }
}

/// Formats a member's role, term, leader and log positions.
fn format_state(state: &State) -> String {
    let State { role, term, leader, start, last, last_term, durable, commit, applied, .. } = state;
    let leader = if *leader == 0 { "-".to_owned() } else { leader.to_string() };
    format!(
        "{role} term={term} leader={leader} log=({start}, {last}@{last_term}] durable={durable} \
         commit={commit} applied={applied}"
    )
}

/// The regular expression with which ShiViz parses the log.
const EXPRESSION: &str = r"(?<host>\S*) (?<clock>{.*})\n(?<event>.*)";

type VectorClock = BTreeMap<String, u64>;

/// Formats trace lines as a ShiViz log, preceded by the regular expression that parses it.
pub(super) fn format_log(lines: &[Line], provenance: &Provenance) -> String {
    let mut hosts: BTreeMap<String, VectorClock> = BTreeMap::new();
    // The messages in flight, by number: the sender's vector clock, the receiver and a description.
    let mut sent: BTreeMap<u64, (VectorClock, u64, String)> = BTreeMap::new();
    let mut out = format!("{EXPRESSION}\n\n");

    // Advances the host's vector clock, merging the clock of a received message, then writes the
    // event and returns the new clock.
    let mut append_event =
        |host: String, received_clock: Option<&VectorClock>, event: String| -> VectorClock {
            let clock = hosts.entry(host.clone()).or_default();
            for (other, count) in received_clock.into_iter().flatten() {
                let entry = clock.entry(other.clone()).or_default();
                *entry = (*entry).max(*count);
            }
            *clock.entry(host.clone()).or_default() += 1;

            let entries: Vec<String> =
                clock.iter().map(|(host, count)| format!("\"{host}\":{count}")).collect();
            out.push_str(&format!("{host} {{{}}}\n{event}\n", entries.join(", ")));
            clock.clone()
        };

    let node = |node: u64| format!("n{node}");
    for line in lines {
        match &line.what {
            TraceEvent::Holm { .. } => {
                append_event("checker".to_owned(), None, provenance.to_string());
            }
            TraceEvent::Sent { id, kind, from, to, term, says, .. } => {
                let description = format!("{kind} term={term} {says}");
                let clock =
                    append_event(node(*from), None, format!("sends to {to}: {description}"));
                sent.insert(*id, (clock, *to, description));
            }
            TraceEvent::Delivered { id } => {
                if let Some((clock, to, description)) = sent.remove(id) {
                    append_event(node(to), Some(&clock), format!("receives {description}"));
                }
            }
            TraceEvent::Member(state) => {
                let says = format!("{} term={} commit={}", state.role, state.term, state.commit);
                append_event(node(state.node), None, says);
            }
            TraceEvent::Down { node: member, why } => {
                append_event(node(*member), None, format!("is down: {why}"));
            }
            TraceEvent::Violation { checker, says } => {
                append_event("checker".to_owned(), None, format!("{checker}: {says}"));
            }
            _ => {}
        }
    }
    out
}
