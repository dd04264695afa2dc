//! The error responses that only the command routes have.

use crate::web::commands::{NOT_UPGRADED, QUERY_FAILED, REPLY_LOST, SESSION_EXPIRED};
use crate::web::response::Problem;
use axum::http::StatusCode;
use holm_runtime::Error;
use holm_runtime::handle::Handle;
use holm_runtime::handle::remote::{
    OTHER_CLUSTER, OTHER_HISTORY, OTHER_STATE_MACHINE, not_upgraded,
};

/// Converts the error of a request that is always safe to repeat.
pub(super) fn from_read(error: Error) -> Problem {
    specific(&error).unwrap_or_else(|| Problem::from_read_error(&error))
}

/// Converts the error of a command.
pub(super) fn from_write(error: Error) -> Problem {
    specific(&error).unwrap_or_else(|| Problem::from_write_error(&error))
}

/// Converts the errors that the store's routes never meet, or explain in the store's terms.
fn specific(error: &Error) -> Option<Problem> {
    let conflict =
        |code, hint: &str| Problem::new(StatusCode::CONFLICT, code, error.detail(), hint);
    Some(match error {
        Error::Rejected { code, .. } if code == OTHER_CLUSTER => {
            conflict(OTHER_CLUSTER, "check the endpoints")
        }
        Error::Rejected { code, .. } if code == OTHER_HISTORY => {
            conflict(OTHER_HISTORY, "earlier commands may be lost; read the state again")
        }
        Error::Rejected { code, .. } if code == OTHER_STATE_MACHINE => {
            conflict(OTHER_STATE_MACHINE, "check the endpoints")
        }
        Error::NotUpgraded { needed, version, node, .. } => {
            conflict(NOT_UPGRADED, "start or upgrade that member, and try again")
                .with_field("needed", *needed)
                .with_field("version", *version)
                .with_field("member", *node)
        }
        Error::SessionExpired => {
            let hint = "open a new session; repeat the command there only if no earlier attempt \
                        had an unknown outcome";
            Problem::new(StatusCode::GONE, SESSION_EXPIRED, error.detail(), hint)
        }
        Error::TooLarge { bytes, limit, .. } => Problem::too_large(error.detail(), "send less")
            .with_field("bytes", *bytes)
            .with_field("bytes_max", *limit),
        Error::Encode(_) => {
            Problem::bad_request(error.detail(), "correct the program as the detail says")
        }
        Error::ReplyLost => reply_lost("it is no longer stored"),
        _ => return None,
    })
}

/// Asks a client of the state version `needed` to encode its request for this member's build.
pub(super) fn newer_client(node: &Handle, needed: u32) -> Problem {
    let error = not_upgraded(needed, node.applied_state_version(), node.id());
    from_read(error).with_field("supported", node.supported_state_version())
}

/// The status is 500, because a 4xx status promises that nothing was changed.
pub(super) fn reply_lost(cause: &str) -> Problem {
    let detail = format!("the command has taken effect, but its reply can't be sent: {cause}");
    let hint = "don't repeat the command; read the state";
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, REPLY_LOST, detail, hint)
}

pub(super) fn query_failed(cause: &str) -> Problem {
    let detail = format!("the query has no answer: {cause}");
    let hint = "change the query, or fix the program that serves it";
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, QUERY_FAILED, detail, hint)
}

pub(super) fn command_forbidden() -> Problem {
    let detail = "the program does not accept this command from clients";
    let hint = "send another command, or change the program's `CommandApi::with_filter`";
    Problem::new(StatusCode::FORBIDDEN, "forbidden", detail, hint)
}
