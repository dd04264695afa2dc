//! [`ServedTypes`], with which a route refuses a `Remote` that has not compared its types.

use crate::http::headers::{CommonHeaders, Header};
use crate::web::commands::types_digest;
use crate::web::response::Problem;
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_runtime::handle::remote::OTHER_STATE_MACHINE;
use holm_state::types::Types;

/// The types of a route's requests and responses.
pub(super) struct ServedTypes {
    digest: String,
    base64: String,
}

impl ServedTypes {
    pub(super) fn new(types: &Types) -> Self {
        Self { digest: types_digest(types), base64: BASE64_STANDARD.encode(types.encode()) }
    }

    /// Fails if the request lists the types that it was encoded for, and these are not among them.
    pub(super) fn check(&self, headers: &CommonHeaders) -> Result<(), Problem> {
        let Some(listed) = headers.get(Header::Types) else { return Ok(()) };
        if listed.to_str().is_ok_and(|listed| listed.split(',').any(|it| it.trim() == self.digest))
        {
            return Ok(());
        }

        let detail = "Holm-Types does not list this member's types";
        let hint = "compare the types, and repeat the request with their digest";
        let problem = Problem::new(StatusCode::CONFLICT, OTHER_STATE_MACHINE, detail, hint);
        Err(problem.with_field("types", &*self.base64))
    }
}
