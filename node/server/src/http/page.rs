//! The built-in web page: the handlers for its static files.

pub mod assets;

use super::input::Query;
use crate::web::response::Problem;
use axum::extract::{RawQuery, Request};
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};

/// Handles `GET /`: serves the HTML page, which may reach no server but this member.
pub(super) async fn index(RawQuery(query): RawQuery) -> Result<Response, Problem> {
    Query::parse_known(query.as_deref(), &["timeout_ms"])?.timeout()?;

    let inline = assets::inline_script_source();
    let policy = format!(
        "default-src 'none'; script-src 'self' {inline}; style-src 'self'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, policy.as_str()),
        (REFERRER_POLICY, "no-referrer"),
    ];
    Ok((headers, assets::html()).into_response())
}

/// Handles the routes of the page's static files.
pub(super) async fn asset(request: Request) -> Result<Response, Problem> {
    Query::parse_known(request.uri().query(), &["timeout_ms"])?.timeout()?;
    match assets::respond(request.uri().path()) {
        Some(response) => Ok(response),
        None => Err(super::unknown_route(request).await),
    }
}
