//! The cluster diagram that three web pages share: a member's status page, the page of `holm
//! demo`, and the simulator's replay page.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

/// The JavaScript module that renders the diagram. Without its `export` keywords, the module
/// also works as a classic script.
pub const SCRIPT: &str = include_str!("picture.js");
/// The style sheet for the diagram, including the color scheme of the pages.
pub const STYLE: &str = include_str!("picture.css");

/// Escapes text for the content of an HTML or SVG element. It is not fit for an attribute.
#[must_use]
pub fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
