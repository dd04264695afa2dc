//! The built-in web page: the handlers for its static files, and `PeerPages`, the URLs of the
//! other members' pages.

pub mod assets;

use super::App;
use super::input::Query;
use crate::web::response::Problem;
use axum::extract::{RawQuery, Request, State};
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The time for which a page load waits for the other members' URLs while none is known.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The URLs of the other members' web pages, as reported in their status responses.
#[derive(Default)]
pub(super) struct PeerPages(Mutex<BTreeMap<u64, String>>);

impl PeerPages {
    /// Records the URL of a member's web page, unless the URL contains unexpected characters.
    pub(super) fn record(&self, member: u64, page: &str) {
        // The URL is inserted into the `Content-Security-Policy` header, so restrict its
        // characters.
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-_[]".contains(&byte);
        if page.starts_with("http") && page.bytes().all(is_safe) {
            let mut pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            pages.insert(member, page.to_owned());
        }
    }

    fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Returns the page's `Content-Security-Policy`. The page may load resources only from
    /// this member, and may also connect to the other members' pages, to find one that is
    /// reachable.
    fn content_security_policy(&self) -> String {
        let pages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let others: String = pages.values().map(|page| format!(" {page}")).collect();
        let inline = assets::inline_script_source();
        format!(
            "default-src 'none'; script-src 'self' {inline}; style-src 'self'; img-src 'self'; \
             connect-src 'self'{others}; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'"
        )
    }
}

/// Handles `GET /`: serves the HTML page. First queries the other members if none of their URLs is
/// known, because the content security policy must list them.
pub(super) async fn index(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::parse_known(query.as_deref(), &["timeout_ms"])?.timeout()?;

    if app.pages.is_empty() {
        // The call is made for its side effect: it records the members' URLs in `app.pages`.
        app.cluster_report(Some(2 * DISCOVERY_TIMEOUT)).await;
    }

    let policy = app.pages.content_security_policy();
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
