//! An example of each [`Error`], for tests in crates that can't match on it exhaustively.

use crate::cluster::error::Error;
use crate::cluster::problem::StateProblem;
use holm_state::usage::LimitCause;
use std::time::Duration;

/// Returns one error of each variant.
pub fn every_error() -> impl Iterator<Item = Error> {
    std::iter::successors(Some(Error::Unavailable { waited: Duration::ZERO }), next_variant)
}

/// Returns an example of the variant after `error`. Unlike a list, the `match` stops compiling when
/// a variant is added.
fn next_variant(error: &Error) -> Option<Error> {
    let waited = Duration::ZERO;
    let limit = "examples_max";
    let node = 1;
    let cause = LimitCause::DiskSpace;
    let reason = "an example".to_owned();

    Some(match error {
        Error::Unavailable { .. } => Error::Unknown { waited },
        Error::Unknown { .. } => Error::KeyReused,
        Error::KeyReused => Error::KeyEmpty,
        Error::KeyEmpty => Error::KeysFull { limit },
        Error::KeysFull { .. } => Error::ReplyLost,
        Error::ReplyLost => Error::SessionExpired,
        Error::SessionExpired => Error::SessionsFull { limit },
        Error::SessionsFull { .. } => Error::ClaimOver,
        Error::ClaimOver => Error::NotLeader { term: 1 },
        Error::NotLeader { .. } => Error::TooLarge { what: "command", bytes: 2, limit: 1 },
        Error::TooLarge { .. } => Error::Busy { limit },
        Error::Busy { .. } => Error::OldMember { node },
        Error::OldMember { .. } => {
            Error::NotUpgraded { needed: 2, version: 1, node, type_name: None }
        }
        Error::NotUpgraded { .. } => Error::Write(reason),
        Error::Write(_) => Error::DiskFull,
        Error::DiskFull => Error::StoreFull { bytes: 1, growth: 1, limit: 1, node, cause },
        Error::StoreFull { .. } => Error::Insecure,
        Error::Insecure => Error::Witness,
        Error::Witness => Error::Encode(reason),
        Error::Encode(_) => Error::Stopped { why: reason },
        Error::Stopped { .. } => Error::StateUnavailable { problem: StateProblem::Stalled },
        Error::StateUnavailable { .. } => Error::NoMemberAvailable { reason },
        Error::NoMemberAvailable { .. } => Error::Rejected { code: "tls".to_owned(), reason },
        Error::Rejected { .. } => return None,
    })
}

/// Returns every problem code. The list follows the type, so a new code can't be forgotten.
#[must_use]
pub fn every_problem_code() -> Vec<crate::health::diagnosis::ProblemCode> {
    (0..).map_while(|position: u8| postcard::from_bytes(&[position]).ok()).collect()
}
