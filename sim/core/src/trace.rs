//! Traces of simulated runs.
//!
//! A [`Trace`] holds one [`Line`] per event, in time order. It can be formatted as JSON lines, as
//! text in columns, or as a ShiViz log. The same schedule always produces the same trace.

#[doc(hidden)]
pub mod arrivals;
pub(crate) mod details;
mod format;
#[doc(hidden)]
pub mod keywords;
#[doc(hidden)]
pub mod provenance;
#[cfg(feature = "view")]
mod validate;

use provenance::Provenance;
use serde::Serialize;
use std::collections::BTreeMap;
#[cfg(feature = "view")]
pub use validate::{TraceError, check};

/// The version of the JSON trace format, stated in the first line of a trace.
pub const VERSION: u32 = 3;

/// The checker that fails if a step does not happen as it is written.
pub(crate) const DEVIATION_CHECKER: &str = "schedule";
/// The checker that fails if a schedule's expectation is not met.
pub(crate) const EXPECTATION_CHECKER: &str = "expectation";

/// Returns whether a failure of this checker is that of a line in the schedule. Such a run has
/// missed its situation, but nothing is broken.
#[doc(hidden)]
pub fn blames_schedule(checker: &str) -> bool {
    [DEVIATION_CHECKER, EXPECTATION_CHECKER].contains(&checker)
}

/// Returns the word that introduces a failure of this checker in all output.
#[doc(hidden)]
pub fn failure_label(checker: &str) -> &'static str {
    if blames_schedule(checker) { "UNEXPECTED" } else { "BROKEN" }
}

/// The events of a run, in time order. The default value discards all events;
/// [`recording`](Self::recording) creates a trace that stores them.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    lines: Option<Vec<Line>>,
    /// The text of each step that has begun, by its number. Events hold only numbers.
    steps: BTreeMap<u64, String>,
    /// The lines of the schedule's file that did not run as written, each with the reason.
    warnings: Vec<String>,
    /// The details of each `Member` event in order, if the simulator records them.
    pub(crate) votings: Vec<details::Voting>,
    #[doc(hidden)]
    pub provenance: Provenance,
    /// The command or the name of the tested protocol, if it is a black box.
    #[doc(hidden)]
    pub program: Option<String>,
}

/// An event, with its simulated time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Line {
    /// Simulated microseconds since the start of the run.
    pub t: u64,
    /// The event.
    #[serde(flatten)]
    pub what: TraceEvent,
}

/// An event in a trace. In JSON, the key `e` holds the variant's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "e", rename_all = "kebab-case")]
pub enum TraceEvent {
    /// The header, which is the first line of a trace.
    Holm {
        /// [`VERSION`].
        version: u32,
        /// The simulator: `core`, `node`, `couriers` or `experiment`.
        world: &'static str,
        /// The seed.
        seed: u64,
        /// The members and their islands.
        members: Vec<Place>,
        /// The pairs of members that may be connected directly.
        links: Vec<(u64, u64)>,
        /// The time at which fault injection ends.
        faults_end: u64,
    },
    /// A message, or a duplicate of one, was sent.
    Sent {
        /// The message's number, starting at 1.
        id: u64,
        /// [`holm_raft_core::Body::name`].
        kind: &'static str,
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
        /// The message's term.
        term: u64,
        /// The relays, in order.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        via: Vec<u64>,
        /// The time at which the message will be delivered.
        due: u64,
        /// The message's content, apart from its kind and term.
        says: String,
    },
    /// A message has reached the rules of its receiver's protocol.
    Delivered {
        /// The message's number.
        id: u64,
    },
    /// A message was lost in transit, or its receiver was not running or has discarded it.
    Lost {
        /// The message's number; 0 if the message was never sent.
        id: u64,
        /// [`holm_raft_core::Body::name`].
        kind: &'static str,
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
        /// The reason.
        why: &'static str,
    },
    /// The state of a member has changed.
    Member(State),
    /// The terms in a member's log have changed.
    Log {
        /// The member.
        node: u64,
        /// The first index of each term, with the term, in order.
        terms: Vec<(u64, u64)>,
    },
    /// A member is the first to apply a configuration.
    Configured {
        /// The configuration's entry.
        index: u64,
        /// The voters; in a joint configuration, those of the new half.
        voters: Vec<u64>,
        /// The voters of the old half of a joint configuration; otherwise empty.
        outgoing: Vec<u64>,
        /// The learners.
        learners: Vec<u64>,
    },
    /// A member is not running.
    Down {
        /// The member.
        node: u64,
        /// The reason.
        why: String,
    },
    /// A fault or an operator's action begins.
    Begin {
        /// The position of the action in the plan, starting at 1.
        n: u64,
        /// The action's keyword.
        what: &'static str,
        /// The action's keys and values.
        with: BTreeMap<&'static str, u64>,
    },
    /// A fault or an operator's action ends.
    End {
        /// The position of the action in the plan, starting at 1.
        n: u64,
        /// The action's keyword.
        what: &'static str,
    },
    /// A free-form remark, such as the result of an operator's action.
    Note {
        /// The text of the remark.
        says: String,
    },
    /// A log line of a member; of the simulator if `node` is 0.
    Said {
        /// The member.
        node: u64,
        /// The text.
        says: String,
    },
    /// A client sends a request.
    Asks {
        /// The number of the operation, from 1.
        op: u64,
        /// The client.
        client: u64,
        /// `put`, `add`, `read` or `lease-read`.
        what: &'static str,
        /// The key.
        key: u64,
        /// The value to put or add; 0 for a read.
        value: u64,
        /// The member that receives the request.
        at: u64,
        /// The number of earlier attempts.
        again: u64,
    },
    /// A client receives a response. An operation without a response may still have taken effect.
    Answered {
        /// The number of the operation.
        op: u64,
        /// The client.
        client: u64,
        /// The value that was read, or the result of the write.
        value: u64,
    },
    /// A phase begins: `safety`, then `liveness`.
    Phase {
        /// The name of the phase.
        phase: &'static str,
    },
    /// An invariant was violated. This is always the last line.
    Violation {
        /// The checker that failed.
        checker: &'static str,
        /// The description of the violation.
        says: String,
    },
}

/// A member and its island.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Place {
    /// The member.
    pub node: u64,
    /// The number of the member's island.
    pub island: u64,
}

/// The state of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct State {
    /// The member.
    pub node: u64,
    /// The member's incarnation.
    pub incarnation: u64,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: &'static str,
    /// The member's current term.
    pub term: u64,
    /// The leader of that term, or 0 if unknown.
    pub leader: u64,
    /// The index before the log's first entry.
    pub start: u64,
    /// The last entry's index.
    pub last: u64,
    /// The last entry's term.
    pub last_term: u64,
    /// The highest durable index.
    pub durable: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest applied index.
    pub applied: u64,
}

impl Trace {
    /// Creates an empty trace that stores the events recorded in it.
    #[must_use]
    pub const fn recording() -> Self {
        Self {
            lines: Some(Vec::new()),
            steps: BTreeMap::new(),
            warnings: Vec::new(),
            votings: Vec::new(),
            provenance: Provenance { commit: None, mutation: None },
            program: None,
        }
    }

    /// Returns whether the trace stores events. If not, callers can skip preparing them.
    #[must_use]
    pub const fn is_recording(&self) -> bool {
        self.lines.is_some()
    }

    /// Appends an event at simulated time `t`. The closure is called only if the trace stores
    /// events.
    pub fn record(&mut self, t: u64, event: impl FnOnce() -> TraceEvent) {
        if let Some(lines) = &mut self.lines {
            lines.push(Line { t, what: event() });
        }
    }

    /// Sets the words with which [`text`](Self::text) shows the step with this number.
    pub(crate) fn name_step(&mut self, number: u64, text: String) {
        self.steps.insert(number, text);
    }

    pub(crate) fn add_warning(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Describes the lines of the schedule's file that did not run as written.
    #[doc(hidden)]
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Sets the delivery time of the message whose `Sent` event is at index `line`.
    #[doc(hidden)]
    pub fn set_delivery_time(&mut self, line: usize, time: u64) {
        let line = self.lines.as_mut().and_then(|lines| lines.get_mut(line));
        if let Some(Line { what: TraceEvent::Sent { due, .. }, .. }) = line {
            *due = time;
        }
    }

    /// Inserts a `Lost` event for each undelivered message, given the index of its `Sent` event and
    /// its number. The event is placed `delay_micros` after the message was sent, and omitted if
    /// the trace ends earlier.
    #[cfg(madsim)]
    #[doc(hidden)]
    pub fn record_lost(&mut self, undelivered: &[(usize, u64)], delay_micros: u64) {
        let Some(lines) = &mut self.lines else { return };
        let end = lines.last().map_or(0, |line| line.t);

        let mut lost = Vec::new();
        for &(line_index, id) in undelivered {
            // Messages sent after a violation have no line.
            let sent = lines.get(line_index);
            let Some(&Line { t, what: TraceEvent::Sent { kind, from, to, .. } }) = sent else {
                continue;
            };
            if t + delay_micros < end {
                lost.push(Line {
                    t: t + delay_micros,
                    what: TraceEvent::Lost { id, kind, from, to, why: "it never arrived" },
                });
            }
        }

        lines.extend(lost);
        // A stable sort keeps the order of simultaneous events, and the violation last.
        lines.sort_by_key(|line| line.t);
    }

    /// Inserts an event before the last one, at the same time. The last one may be a violation,
    /// which nothing can follow.
    #[doc(hidden)]
    pub fn record_before_last(&mut self, what: TraceEvent) {
        let Some(lines) = &mut self.lines else { return };
        let Some(t) = lines.last().map(|line| line.t) else { return };
        lines.insert(lines.len() - 1, Line { t, what });
    }

    /// The recorded events.
    #[must_use]
    pub fn lines(&self) -> &[Line] {
        self.lines.as_deref().unwrap_or_default()
    }

    /// Formats the trace as JSON, one object per line.
    ///
    /// # Panics
    /// Never panics, because every event can be serialized.
    #[cfg(feature = "view")]
    #[must_use]
    pub fn json(&self) -> String {
        let mut out = String::new();
        for line in self.detailed_lines() {
            out.push_str(
                &serde_json::to_string(&line).expect("events contain only strings and numbers"),
            );
            out.push('\n');
        }
        out
    }

    /// Formats the trace as text, one line per event, in the columns described by
    /// [`Trace::COLUMNS`].
    #[must_use]
    pub fn text(&self) -> String {
        self.detailed_lines().map(format::line).collect()
    }

    /// The legend for the columns of [`text`](Self::text).
    pub const COLUMNS: &str = format::COLUMNS;

    /// Formats the trace as a ShiViz log with vector clocks. The first line is the regular
    /// expression that parses the rest.
    #[must_use]
    pub fn shiviz(&self) -> String {
        format::format_log(self.lines(), &self.provenance)
    }
}
