//! The former names of released items, as hidden aliases.

impl crate::web::access::Token {
    #[doc(hidden)]
    pub fn draw() -> std::io::Result<Self> {
        Self::generate()
    }
}
