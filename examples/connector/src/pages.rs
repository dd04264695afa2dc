//! The HTML of the connector. Every text from a user or a policy is escaped here.

use axum::response::Html;
use html_escape::encode_safe;
use std::collections::BTreeSet;

pub type Page = Html<String>;

const HEAD: &str = r#"<!doctype html><html lang="en"><title>Connector</title>
<meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
<style>
body { font: 18px/1.5 system-ui; max-width: 30em; margin: 3em auto; padding: 0 1em }
input, button { font: inherit } form { margin: 0.5em 0 }
</style>"#;

pub fn login(member: u64) -> Page {
    let form = r#"<form method="post" action="/login">
        <label>User <input name="user" required autofocus></label> <button>Log in</button></form>"#;
    page(&format!("Log in at member {member}"), form)
}

pub fn waiting() -> Page {
    let body = r#"<meta http-equiv="refresh" content="0; url=/finish">
        <p>The terminal stands for your phone. Open the link from there in another tab.</p>"#;
    page("Approve this login", body)
}

/// A link alone must not approve a login, because messengers fetch links for their previews.
pub fn approval() -> Page {
    page("Are you logging in?", r#"<form method="post"><button>Approve</button></form>"#)
}

pub fn home(member: u64, user: &str, apps: &BTreeSet<String>) -> Page {
    let mut body = format!(r#"<p>Member {member} serves this page.</p><form action="/enter">"#);
    for app in apps {
        let app = encode_safe(app);
        body += &format!(r#"<button name="app" value="{app}">Open {app}</button> "#);
    }

    body += r#"</form><form method="post" action="/logout">
        <button>Log out everywhere</button></form>"#;
    page(&format!("Hello, {user}"), &body)
}

pub fn message(text: &str) -> Page {
    page(text, r#"<a href="/">Home</a>"#)
}

fn page(heading: &str, body: &str) -> Page {
    Html(format!("{HEAD}<h1>{}</h1>{body}", encode_safe(heading)))
}
