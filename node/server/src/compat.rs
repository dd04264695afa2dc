//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

/// The names of the limits that version 0.1.0 had.
pub const NAMES: [&str; 8] = [
    "http_bodies_bytes_max",
    "http_body_bytes_max",
    "http_body_timeout_ms",
    "http_connections_max",
    "http_connections_per_address_max",
    "http_head_bytes_max",
    "http_header_timeout_ms",
    "http_requests_per_second",
];

impl crate::web::access::Token {
    #[doc(hidden)]
    #[deprecated = "use `generate`"]
    pub fn draw() -> std::io::Result<Self> {
        Self::generate()
    }
}
