//! The `holm` server: a replicated key-value store and counters, served over HTTP.
//!
//! Most users run the `holm` binary and do not need this module. A program that opens its own
//! [`Node`](crate::Node) with the built-in [`Store`](crate::store::Store) can serve the same API
//! with [`http::router`], or with [`http::router_behind`] and the tokens of [`access`].

// The hidden modules implement the binary: the command line, the HTTP client, a harness that runs a
// cluster of processes on one machine, and the configuration file. They are public for the tests
// and benchmarks, and because released versions exposed them.
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use holm_cli::fuzz;
#[doc(hidden)]
pub use holm_cli::{client, cluster, commands as cli};
#[doc(hidden)]
pub use holm_server::file;
#[doc(inline)]
pub use holm_server::{http, limits, web::access};

/// The default port of the HTTP API.
#[doc(hidden)]
pub const HTTP_PORT: u16 = holm_runtime::config::setup::HTTP_PORT;
