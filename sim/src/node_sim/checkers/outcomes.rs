//! Compares the result that a caller gets for a proposal with what the replicas have applied.
//!
//! Invariants:
//! - A successful proposal returns the log index and the reply of its own command.
//! - After an error other than `Unknown`, `Stopped` and `ReplyLost`, the command has no effect.
//! - A state has all commands of a batch or none.

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{count_event, report, report_violation};
use holm_runtime::rendezvous::ClaimError;
use holm_runtime::{Applied, Error};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

pub(crate) const REPLY_MATCHES: &str = "a reply belongs to its command";
pub(crate) const NO_EFFECT: &str = "a failed proposal has no effect";

/// A command's client and sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CommandId {
    pub(crate) client: u64,
    pub(crate) number: u64,
}

#[derive(Default)]
struct Outcomes {
    applied: BTreeMap<CommandId, Applied<u64>>,
    /// The commands that must never be applied, each with a description of its error.
    failed: BTreeMap<CommandId, String>,
    /// The index at which each command first took effect, in ascending order.
    indexes: Vec<u64>,
    late_retries: BTreeSet<CommandId>,
    /// The first and the last command of each batch.
    batches: Vec<[CommandId; 2]>,
    /// The number of tracked commands that were acknowledged.
    acknowledged_count: u64,
    /// The number of tracked commands whose outcome is unknown.
    uncertain_count: u64,
}

impl RunState for Outcomes {}

/// The error of a proposal.
pub(crate) trait ProposalError: Display {
    /// Returns whether the command may take effect despite the error.
    fn is_uncertain(&self) -> bool;
}

impl ProposalError for Error {
    fn is_uncertain(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Stopped { .. } | Self::ReplyLost)
    }
}

impl ProposalError for ClaimError {
    fn is_uncertain(&self) -> bool {
        matches!(self, Self::Node(error) if error.is_uncertain())
    }
}

pub(crate) fn record_late_retry(id: CommandId) {
    Outcomes::with(|outcomes| outcomes.late_retries.insert(id));
}

/// Returns whether a command was retried after its idempotency key had expired, in which case the
/// reply names the index of the retry.
pub(crate) fn was_retried_late(id: CommandId) -> bool {
    Outcomes::with(|outcomes| outcomes.late_retries.contains(&id))
}

/// Records that a replica has applied a command.
pub(crate) fn record_applied(id: CommandId, applied: Applied<u64>) {
    Outcomes::with(|outcomes| {
        let index = applied.index.0;
        if outcomes.applied.insert(id, applied).is_none() {
            outcomes.indexes.push(index);
        }
        outcomes.check_no_effect(id);
    });
}

/// Returns the number of commands that have taken effect up to the entry `index`.
pub(crate) fn count_up_to(index: u64) -> u64 {
    Outcomes::with(|outcomes| outcomes.indexes.partition_point(|first| *first <= index) as u64)
}

/// Returns whether any replica has applied a command.
pub(crate) fn is_applied(id: CommandId) -> bool {
    Outcomes::with(|outcomes| outcomes.applied.contains_key(&id))
}

/// Checks the result of a command that was proposed only once. A reply must be that of the state
/// machine, and after a definite error the command must never be applied.
pub(crate) fn check_result(
    member: u64,
    id: CommandId,
    result: &Result<Applied<u64>, impl ProposalError>,
) {
    let CommandId { client, number } = id;

    Outcomes::with(|outcomes| match (result, outcomes.applied.get(&id)) {
        (Ok(actual), expected) if expected == Some(actual) => {}
        (Ok(actual), expected) => {
            let expected = expected.map_or("no member has applied it".to_owned(), |applied| {
                format!("the state machine returned {}", describe(applied))
            });
            report!(
                REPLY_MATCHES,
                "member {member} answered command {number} of client {client} with {}, but \
                 {expected}",
                describe(actual)
            );
        }
        (Err(error), Some(_)) if error.is_uncertain() => count_event("effects despite a timeout"),
        (Err(error), None) if error.is_uncertain() => {}
        (Err(error), _) => {
            count_event("proposals that must have no effect");
            outcomes.failed.insert(id, format!("member {member} responded with \"{error}\""));
            outcomes.check_no_effect(id);
        }
    });
}

/// Awaits a command's only proposal, checks the result, and counts it for [`tracked_counts`].
pub(crate) async fn track<E: ProposalError>(
    member: u64,
    id: CommandId,
    proposal: impl Future<Output = Result<Applied<u64>, E>>,
) -> Result<Applied<u64>, E> {
    let result = count_outcome(1, proposal).await;
    check_result(member, id, &result);
    result
}

/// Like [`track`], for a batch.
pub(crate) async fn track_batch(
    member: u64,
    commands: &[CommandId],
    proposal: impl Future<Output = Result<Applied<Vec<u64>>, Error>>,
) -> Result<Applied<Vec<u64>>, Error> {
    if let [first, .., last] = commands {
        Outcomes::with(|outcomes| outcomes.batches.push([*first, *last]));
    }

    let result = count_outcome(commands.len() as u64, proposal).await;

    for (position, command) in commands.iter().enumerate() {
        // A missing reply is reported as a wrong one.
        let single = |batch: Applied<Vec<u64>>| {
            let reply = batch.reply.get(position).copied().unwrap_or(u64::MAX);
            Applied { reply, index: batch.index }
        };
        if !was_retried_late(*command) {
            check_result(member, *command, &result.clone().map(single));
        }
    }
    result
}

/// Awaits a proposal of `count` commands, and counts them by its outcome.
async fn count_outcome<R, E: ProposalError>(
    count: u64,
    proposal: impl Future<Output = Result<R, E>>,
) -> Result<R, E> {
    // Count the outcome as unknown first, because this future may be dropped while it waits.
    Outcomes::with(|outcomes| outcomes.uncertain_count += count);
    let result = proposal.await;

    Outcomes::with(|outcomes| {
        if !result.as_ref().is_err_and(E::is_uncertain) {
            outcomes.uncertain_count -= count;
        }
        if result.is_ok() {
            outcomes.acknowledged_count += count;
        }
    });
    result
}

/// Checks that a state between two entries or transactions contains no part of a batch.
pub(crate) fn check_batches(has_applied: impl Fn(CommandId) -> bool) {
    let is_partial = |[first, last]: &[CommandId; 2]| has_applied(*first) != has_applied(*last);
    let partial = Outcomes::with(|outcomes| outcomes.batches.iter().copied().find(is_partial));
    if let Some([CommandId { client, number: first }, CommandId { number: last, .. }]) = partial {
        let message = format!("a state has a part of client {client}'s commands {first} to {last}");
        report_violation("a batch is atomic", message);
    }
}

/// Returns the number of tracked commands that were acknowledged, and the number whose outcome is
/// unknown.
pub(crate) fn tracked_counts() -> (u64, u64) {
    Outcomes::with(|outcomes| (outcomes.acknowledged_count, outcomes.uncertain_count))
}

/// Describes a reply and its log index.
pub(crate) fn describe(applied: &Applied<u64>) -> String {
    format!("the reply {} at index {}", applied.reply, applied.index)
}

impl Outcomes {
    /// Reports a violation if a command was applied despite an error that rules out an effect.
    fn check_no_effect(&self, id: CommandId) {
        if let Some(failure) = self.failed.get(&id)
            && let Some(applied) = self.applied.get(&id)
        {
            let CommandId { client, number } = id;
            report!(
                NO_EFFECT,
                "command {number} of client {client} was applied at index {}, although {failure}",
                applied.index
            );
        }
    }
}
