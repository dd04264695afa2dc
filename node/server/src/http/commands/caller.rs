//! [`Caller`], the client that has sent a command.

use crate::http::Gate;
use crate::web::access::{Denied, Role};
use crate::web::response::Problem;
use holm_runtime::handle::client_token;

/// The client that has sent a command, as a
/// [filter](crate::admin::CommandApi::with_caller_filter) sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The `name` of the client's entry in `[[tokens]]`, or `None` if the member has no tokens.
    pub token_name: Option<String>,
    /// Whether the client has the role `admin`, rather than `write`. Without tokens, all have it.
    pub is_admin: bool,
}

impl Caller {
    /// Identifies the client of the current request.
    pub(super) fn identify(gate: &Gate) -> Result<Self, Problem> {
        let tokens = gate.watch_tokens().borrow().clone();
        let presented = client_token().ok_or(Denied::Missing);
        let token = tokens.find(presented).map_err(Problem::unauthorized)?;
        Ok(Self {
            token_name: token.map(|token| token.name.clone()),
            is_admin: token.is_none_or(|token| token.grant.includes(Role::Admin)),
        })
    }
}
