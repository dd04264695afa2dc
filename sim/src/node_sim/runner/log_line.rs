//! Copies the members' log lines into the trace, and counts them. No checker reads a text.

use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::findings::trace_event;
use crate::node_sim::context::running::{self, current_member};
use crate::trace::TraceEvent;
use std::fmt::Debug;
use tracing::field::Field;
use tracing::{Event, Id, Level, Metadata, Subscriber, span};

/// The `tracing` subscriber of a run. It skips madsim's own lines, whose ids are not reset between
/// runs.
///
/// madsim enters a span for each task that it polls. The id of a span is its member's id plus 1.
pub(super) struct Capture;

impl Subscriber for Capture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span()
            || metadata.target().starts_with("holm") && *metadata.level() != Level::TRACE
    }

    /// Returns the id of the span's member plus 1, because a span's id can't be 0. A machine's span
    /// is a root with the name "member N". Other spans inherit their id.
    fn new_span(&self, attributes: &span::Attributes<'_>) -> Id {
        if !attributes.is_root() {
            let current = || Id::from_u64(current_member() + 1);
            return attributes.parent().cloned().unwrap_or_else(current);
        }

        let mut name = String::new();
        attributes.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "name" {
                name = format!("{value:?}");
            }
        });

        let member = name.trim_matches('"').strip_prefix("member ");
        Id::from_u64(member.and_then(|id| id.parse().ok()).unwrap_or(0) + 1)
    }

    fn event(&self, event: &Event<'_>) {
        if running::is_muted() {
            return;
        }

        if *event.metadata().level() <= Level::INFO {
            activity::record(current_member(), Activity::LogLine);
        }
        if matches!(*event.metadata().level(), Level::WARN | Level::ERROR) {
            activity::record(current_member(), Activity::Warning);
        }

        trace_event(|| {
            let mut message = String::new();
            let mut fields = String::new();
            event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
                "message" => message += &format!("{value:?}"),
                name => fields += &format!(" {name}={value:?}"),
            });

            let says = format!("{}: {message}{fields}", event.metadata().target());
            TraceEvent::Said { node: current_member(), says }
        });
    }

    fn enter(&self, span: &Id) {
        running::enter(span.into_u64() - 1);
    }

    fn exit(&self, _: &Id) {
        running::exit();
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}
