//! The static files of the web page, which are embedded in the binary. The demo's page uses them
//! too.

use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use holm_picture as picture;
use orion::hazardous::hash::sha2::sha256::Sha256;

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// The path, content type and content of each file. The content may have several parts.
const ASSETS: &[(&str, &str, &[&str])] = &[
    ("/page.css", STYLE, &[picture::STYLE, include_str!("page.css")]),
    ("/icon.svg", "image/svg+xml", &[include_str!("icon.svg")]),
    ("/page.js", SCRIPT, &[include_str!("page.js")]),
    ("/cluster.js", SCRIPT, &[include_str!("cluster.js")]),
    ("/picture.js", SCRIPT, &[picture::SCRIPT]),
    ("/modules/api.js", SCRIPT, &[include_str!("modules/api.js")]),
    ("/modules/charts.js", SCRIPT, &[include_str!("modules/charts.js")]),
    ("/modules/data.js", SCRIPT, &[include_str!("modules/data.js")]),
    ("/modules/dialog.js", SCRIPT, &[include_str!("modules/dialog.js")]),
    ("/modules/dom.js", SCRIPT, &[include_str!("modules/dom.js")]),
    ("/modules/editor.js", SCRIPT, &[include_str!("modules/editor.js")]),
    ("/modules/format.js", SCRIPT, &[include_str!("modules/format.js")]),
    ("/modules/keys.js", SCRIPT, &[include_str!("modules/keys.js")]),
    ("/modules/login.js", SCRIPT, &[include_str!("modules/login.js")]),
    ("/modules/membership.js", SCRIPT, &[include_str!("modules/membership.js")]),
    ("/modules/overview.js", SCRIPT, &[include_str!("modules/overview.js")]),
    ("/modules/poll.js", SCRIPT, &[include_str!("modules/poll.js")]),
    ("/modules/retry.js", SCRIPT, &[include_str!("modules/retry.js")]),
    ("/modules/shell.js", SCRIPT, &[include_str!("modules/shell.js")]),
    ("/modules/state.js", SCRIPT, &[include_str!("modules/state.js")]),
    ("/modules/values.js", SCRIPT, &[include_str!("modules/values.js")]),
];

/// The only script that is part of the HTML page, because it must run when relative URLs fail.
const INLINE_SCRIPT: &str = include_str!("trailing-slash.js");

/// Returns the HTML page.
pub(super) fn html() -> String {
    include_str!("index.html")
        .replace("<script></script>", &format!("<script>{INLINE_SCRIPT}</script>"))
}

/// Returns the source expression with which a content security policy allows the inline script.
pub(super) fn inline_script_source() -> String {
    let hash = Sha256::digest(INLINE_SCRIPT.as_bytes()).expect("the script is short");
    format!("'sha256-{}'", BASE64_STANDARD.encode(hash.as_ref()))
}

/// Returns the response for the file at `path`, or `None` if there is no such file.
pub fn respond(path: &str) -> Option<Response> {
    let (_, content_type, parts) = *ASSETS.iter().find(|(known, ..)| *known == path)?;
    let headers = [(CONTENT_TYPE, content_type), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    Some((headers, parts.concat()).into_response())
}
