//! The keys of a trace that the exhaustive type [`TraceEvent`] has no fields for.

use super::provenance::ProvenanceKeys;
use super::{Line, Trace, TraceEvent};
use serde::Serialize;

/// A member's vote, and the latest configuration in its own log.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Voting {
    /// The candidate for which the member has voted in its term, or 0.
    pub(crate) vote: u64,
    pub(crate) voters: Vec<u64>,
    pub(crate) outgoing: Vec<u64>,
    pub(crate) learners: Vec<u64>,
}

#[derive(Serialize)]
pub(super) struct DetailedLine<'a> {
    #[serde(flatten)]
    pub(super) line: &'a Line,
    #[serde(flatten)]
    pub(super) provenance: Option<ProvenanceKeys<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) program: Option<&'a String>,
    #[serde(flatten)]
    pub(super) voting: Option<&'a Voting>,
    /// The words of the step that begins or ends, as in a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<&'a String>,
}

impl Trace {
    pub(super) fn detailed_lines(&self) -> impl Iterator<Item = DetailedLine<'_>> {
        let mut votings = self.votings.iter();
        self.lines().iter().map(move |line| {
            let mut detailed =
                DetailedLine { line, provenance: None, program: None, voting: None, step: None };
            match &line.what {
                TraceEvent::Holm { .. } => {
                    detailed.provenance = Some(self.provenance.keys());
                    detailed.program = self.program.as_ref();
                }
                TraceEvent::Member(_) => detailed.voting = votings.next(),
                TraceEvent::Begin { n, .. } | TraceEvent::End { n, .. } => {
                    detailed.step = self.steps.get(n)
                }
                _ => {}
            }
            detailed
        })
    }
}
