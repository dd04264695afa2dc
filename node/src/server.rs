//! The `holm` server: a replicated key-value store and counters, served over HTTP.
//!
//! Most users run the `holm` binary and do not need this module. A program that opens its own
//! [`Node`](crate::Node) with the built-in [`Store`](crate::store::Store) can serve the same API
//! with [`Admin::store_router`](crate::admin::Admin::store_router).

#[doc(hidden)]
pub mod client {
    //! The HTTP client with which the examples `routes` and `rendezvous` call their servers.

    pub use holm_server::client::{
        Access, Client, ClientError, ClientRequest, ClientResponse, Endpoint, Sent, percent_encode,
        random_key,
    };
}

pub mod access {
    //! Authentication and authorization for HTTP. A client presents a bearer [`Token`], and the
    //! token's [`Role`] determines the permitted operations. Members store only hashes of tokens.
    //!
    //! A member's configuration file can also limit a token to key prefixes, or give it the role
    //! `courier`.

    #[doc(inline)]
    pub use holm_server::web::access::{Role, Token, TokenHash};
}
