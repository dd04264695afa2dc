//! The `holm` server: a replicated key-value store and counters, served over HTTP.
//!
//! Most users run the `holm` binary and do not need this module. A program that opens its own
//! [`Node`](crate::Node) with the built-in [`Store`](crate::store::Store) can serve the same API
//! with [`http::router`], or with [`http::router_behind`] and the tokens of [`access`].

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
    pub use holm_server::web::access::{KnownToken, Role, TOKENS_MAX, Token, TokenHash, Tokens};
}

pub mod http {
    //! A member's HTTP API: the routes of [`router`], behind a [`Gate`] that enforces
    //! authentication and limits. Any data member can serve any request. The repository's
    //! `docs/reference/http.md` documents the API.

    #[doc(inline)]
    pub use holm_server::http::{Gate, Guarded, router, router_behind};
}

pub mod limits {
    //! Limits on HTTP connections and requests. Every rejection names the limit that caused it.

    #[doc(inline)]
    pub use holm_server::limits::{Limits, REQUESTS_PER_SECOND_FOREIGN};
}
