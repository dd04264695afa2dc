//! Exactly-once execution (paper §8, thesis §6.3). A retried command takes effect once, and an
//! acknowledged command has taken effect with the reply that its client received. Each attempt is
//! appended at most once, at the position reported to its proposer, and never if the attempt was
//! refused.

use super::{Check, describe, ensure};
use crate::common::machine::{Command, Machine};
use holm_raft_core::{Entry, EntryId, EntryKind, Index, ProposalOutcome};
use std::collections::BTreeMap;

/// Checks exactly-once execution by applying the committed entries to an independent reference
/// state machine.
#[derive(Clone, Debug, Default)]
pub struct ExactlyOnce {
    machine: Machine,
    applied: Index,
    /// The expected reply to each command, by client and command number.
    replies: BTreeMap<(u64, u64), u64>,
    /// For each attempt: its entry in the log, and the outcome reported to its proposer.
    attempts: Vec<(Option<EntryId>, Option<ProposalOutcome>)>,
}

impl ExactlyOnce {
    const NAME: &str = "exactly once";
    const OUTCOME: &str = "proposal outcome is accurate";

    /// Applies a committed entry to the reference state machine, if the entry is the next one in
    /// order, and records the reply that the command's client must receive.
    pub fn record_applied(&mut self, entry: &Entry) {
        if entry.id.index != self.applied.next() {
            return;
        }
        self.applied = entry.id.index;

        if entry.kind != EntryKind::Command {
            return;
        }
        let Some(command) = Command::decode(&entry.data) else { return };

        // `apply` increments `effects` only if the command takes effect, which a duplicate does
        // not.
        let effects = self.machine.effects;
        let reply = self.machine.apply(&command);
        if self.machine.effects > effects
            && let Some(reply) = reply
        {
            self.replies.insert((command.client, command.number), reply);
        }
    }

    /// Records that a member applies a proposal attempt as entry `id`.
    ///
    /// # Errors
    /// Fails if the attempt also appears as another entry, or its proposer received a conflicting
    /// outcome.
    pub fn record_entry(&mut self, attempt: u64, id: EntryId) -> Check {
        let (entry_id, _) = self.attempt_mut(attempt);
        let first_id = *entry_id.get_or_insert(id);
        ensure((first_id == id).into(), Self::OUTCOME, || {
            format!("proposal attempt {attempt} was appended twice, as {first_id} and {id}")
        })?;

        self.check_outcome(attempt)
    }

    /// Records the outcome that the proposer of an attempt received.
    ///
    /// # Errors
    /// Fails if the outcome contradicts the entry at which the attempt was applied.
    pub fn record_outcome(&mut self, attempt: u64, outcome: ProposalOutcome) -> Check {
        if outcome != ProposalOutcome::Unknown {
            let (_, reported) = self.attempt_mut(attempt);
            *reported = Some(outcome);
        }
        self.check_outcome(attempt)
    }

    /// Returns the log entry and the reported outcome of a proposal attempt, growing the table as
    /// needed.
    fn attempt_mut(&mut self, attempt: u64) -> &mut (Option<EntryId>, Option<ProposalOutcome>) {
        let position = usize::try_from(attempt).expect("attempts are counted from 1");
        if self.attempts.len() <= position {
            self.attempts.resize(position + 1, (None, None));
        }
        &mut self.attempts[position]
    }

    /// Checks that the reported outcome of an attempt names the entry at which the attempt was
    /// applied, once both are known.
    fn check_outcome(&mut self, attempt: u64) -> Check {
        let (Some(entry_id), Some(outcome)) = *self.attempt_mut(attempt) else { return Ok(()) };
        ensure((outcome == ProposalOutcome::Appended(entry_id)).into(), Self::OUTCOME, || {
            let reported = match outcome {
                ProposalOutcome::Appended(id) => format!("appended as entry {id}"),
                _ => "refused".to_owned(),
            };
            format!(
                "proposal attempt {attempt} is entry {entry_id}, but was reported as {reported}"
            )
        })
    }

    /// Checks a reply that a client received.
    ///
    /// # Errors
    /// Fails if the command did not take effect, or produced a different reply.
    pub fn check_reply(&self, command: &Command, reply: u64) -> Check {
        let expected = self.replies.get(&(command.client, command.number));
        ensure((expected == Some(&reply)).into(), Self::NAME, || {
            let Command { client, number, key, .. } = command;
            let expected = expected.map(|expected| format!("the first reply was {expected}"));
            let expected = describe::or_else(expected, "the command never took effect");
            format!(
                "client {client} receives {reply} for command {number} on key {key}, but {expected}"
            )
        })
    }
}
