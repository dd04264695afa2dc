//! Phrases for the replies and results in the messages of the courier simulation.

use super::bundles::ImportError;
use crate::checkers::describe;
use holm_runtime::courier::{CourierError, ImportStatus, Outcome, StepReply};
use holm_runtime::store::remote::RemoteReply;
use holm_runtime::store::{Changed, Reply};

/// Lists keys in backticks.
pub(super) fn keys(keys: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    describe::list(keys.into_iter().map(|key| describe::bytes(key.as_ref().as_bytes())))
}

/// Describes the other cluster's response to a request.
pub(super) fn response(response: &RemoteReply) -> String {
    match response {
        RemoteReply::Written { key, reply: Reply::Put { revision }, .. } => {
            format!("a write of `{key}` at revision {revision}")
        }
        RemoteReply::Written { key, reply: Reply::Conflict { revision }, .. } => {
            format!("a conflict of `{key}` with revision {revision}")
        }
        RemoteReply::Written { key, .. } => format!("a deletion or an increment of `{key}`"),
        RemoteReply::Changed { changed: Changed::Applied { revision }, .. } => {
            format!("a conditional change at revision {revision}")
        }
        RemoteReply::Changed { .. } => "a failed condition".to_owned(),
        RemoteReply::Forbidden { key } => format!("a refusal to write `{key}`"),
    }
}

/// Describes the state of a request, as a predicate.
pub(super) fn outcome(outcome: &Outcome<RemoteReply>) -> String {
    match outcome {
        Outcome::NotMade => "is unknown".to_owned(),
        Outcome::Open => "is still open".to_owned(),
        Outcome::Answered(reply) => format!("is answered with {}", response(reply)),
        Outcome::Forgotten => "has lost its response".to_owned(),
    }
}

/// Describes the reply to a courier command, as a predicate.
pub(super) fn step(reply: &Result<StepReply, CourierError>) -> String {
    match reply {
        Ok(StepReply::Requested(number)) => format!("is queued as request {number}"),
        Ok(_) => "succeeds".to_owned(),
        Err(error) => format!("is refused ({error})"),
    }
}

/// Describes the result of an import, as a predicate.
pub(super) fn import(result: &Result<ImportStatus, ImportError>) -> String {
    match result {
        Ok(ImportStatus { reset, keys, requests, answers, .. }) => {
            let reset = if *reset { "a reset, " } else { "" };
            format!("succeeds with {reset}{keys} keys, {requests} requests and {answers} responses")
        }
        Err(error) => import_error(error),
    }
}

pub(super) fn import_error(error: &ImportError) -> String {
    match error {
        ImportError::Corrupt(error) => format!("fails ({error})"),
        ImportError::Refused(error) => format!("is refused ({error})"),
        ImportError::PowerCut => "is interrupted by a power cut".to_owned(),
        ImportError::Violated(_) => "violates an invariant".to_owned(),
    }
}
