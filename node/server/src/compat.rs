//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

impl crate::web::access::Token {
    #[doc(hidden)]
    #[deprecated = "use `generate`"]
    pub fn draw() -> std::io::Result<Self> {
        Self::generate()
    }
}
