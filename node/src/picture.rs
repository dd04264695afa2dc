//! How a cluster is drawn, for all pages that show one: a member's, that of `holm demo`, and the
//! simulator's.

/// A JavaScript module. With `export` removed, it is an ordinary script.
pub const SCRIPT: &str = include_str!("picture/picture.js");
/// Its style, and the colours of the pages.
pub const STYLE: &str = include_str!("picture/picture.css");
