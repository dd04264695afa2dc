//! Captures the members' log lines. [`Capture`] is the `tracing` subscriber of a run, and
//! [`LogLine`] holds the fields of one line.
//!
//! A run writes tens of thousands of lines, so a field is formatted only if a checker or the trace
//! needs it.

use crate::node_sim::context::cluster;
use crate::node_sim::context::findings::with_findings;
use holm_raft_core::{Body, Raft};
use std::cell::RefCell;
use std::fmt::{self, Write};
use std::ops::Range;
use tracing::field::{Field, Visit};
use tracing::{Event, Id, Metadata, Subscriber, span};

/// Passes each line of Holm, with the member that wrote it, to [`cluster::on_event`]. It skips
/// madsim's own lines, whose ids are not reset between runs.
///
/// madsim enters a span for each task that it polls. The id of a span is its member's id plus 1.
pub(crate) struct Capture;

std::thread_local! {
    /// The members of the spans that have been entered, innermost last.
    static ENTERED: RefCell<Vec<u64>> = RefCell::default();
    /// The latest line, whose buffers are reused.
    static LINE: RefCell<LogLine> = RefCell::default();
}

/// Returns the member whose task is running, or 0 outside the members' machines.
pub(crate) fn current_member() -> u64 {
    ENTERED.with_borrow(|members| members.last().copied().unwrap_or(0))
}

impl Subscriber for Capture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span() || metadata.target().starts_with("holm")
    }

    /// A machine's span is a root with the name "member N". Other spans inherit their id.
    fn new_span(&self, attributes: &span::Attributes<'_>) -> Id {
        if !attributes.is_root() {
            let current = || Id::from_u64(current_member() + 1);
            return attributes.parent().cloned().unwrap_or_else(current);
        }
        let mut line = LogLine { is_complete: true, ..LogLine::default() };
        attributes.record(&mut line);
        let member = line.field("name").trim_matches('"').strip_prefix("member ");
        Id::from_u64(member.and_then(|id| id.parse().ok()).unwrap_or(0) + 1)
    }

    fn event(&self, event: &Event<'_>) {
        LINE.with_borrow_mut(|line| cluster::on_event(current_member(), event, line));
    }

    fn enter(&self, span: &Id) {
        ENTERED.with_borrow_mut(|members| members.push(span.into_u64() - 1));
    }

    fn exit(&self, _: &Id) {
        ENTERED.with_borrow_mut(Vec::pop);
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

/// The fields of a log line.
#[derive(Default)]
pub(crate) struct LogLine {
    pub(crate) message: String,
    /// Whether all fields are formatted, as the trace requires.
    pub(crate) is_complete: bool,
    /// The checksum of the latest field that holds bytes.
    pub(crate) checksum: u32,
    /// The formatted fields, each as ` name=value`.
    text: String,
    /// The position of each formatted value in `text`.
    values: Vec<(&'static str, Range<usize>)>,
    numbers: Vec<(&'static str, u64)>,
    words: Vec<(&'static str, &'static str)>,
}

impl LogLine {
    /// Replaces the fields with those of `event`.
    pub(crate) fn read(&mut self, event: &Event<'_>) {
        self.is_complete = with_findings(|findings| findings.trace.is_recording());
        self.message.clear();
        self.text.clear();
        self.values.clear();
        self.numbers.clear();
        self.words.clear();
        event.record(self);
    }

    /// Returns the value of a numeric field.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        find(&self.numbers, name).copied()
    }

    /// Returns the formatted value of a field that [`is_checked`](Self::is_checked) lists; empty if
    /// the line has no such field.
    pub(crate) fn field(&self, name: &str) -> &str {
        find(&self.values, name).map_or("", |range| &self.text[range.clone()])
    }

    /// Returns the value of a field that holds a role, a message kind or a direction; empty
    /// otherwise.
    pub(crate) fn word(&self, name: &str) -> &'static str {
        find(&self.words, name).map_or("", |word| word)
    }

    /// Returns whether a checker reads the formatted value of a field.
    fn is_checked(&self, name: &str) -> bool {
        match name {
            "members" | "kind" | "peer" | "renewed" => true,
            // The content of a Raft message.
            "says" => matches!(self.word("kind"), "appended" | "voted"),
            _ => false,
        }
    }
}

fn find<'a, T>(fields: &'a [(&str, T)], name: &str) -> Option<&'a T> {
    fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value)
}

impl fmt::Display for LogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.message, self.text)
    }
}

impl Visit for LogLine {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.numbers.push((field.name(), value));
        if self.is_complete {
            self.record_debug(field, &value);
        }
    }

    fn record_bytes(&mut self, _: &Field, value: &[u8]) {
        self.checksum = crc32fast::hash(value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let mut words = ["leaves", "arrives"].iter().chain(Raft::ROLES).chain(Body::NAMES);
        if let Some(word) = words.find(|word| **word == value) {
            self.words.push((field.name(), *word));
        }
        if self.is_complete {
            self.record_debug(field, &value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let name = field.name();
        let written = if name == "message" {
            write!(self.message, "{value:?}")
        } else if self.is_complete || self.is_checked(name) {
            self.text.extend([" ", name, "="]);
            let start = self.text.len();
            let written = write!(self.text, "{value:?}");
            self.values.push((name, start..self.text.len()));
            written
        } else {
            Ok(())
        };
        written.expect("writing to a String cannot fail");
    }
}
