//! The administrative HTTP API for any state machine. With it, the `holm` command, the web page,
//! the Prometheus metrics and the health checks work with your program. Start with [`Admin`].
//!
//! The repository's `docs/guide/administration.md` has a complete service.

#[doc(inline)]
pub use holm_server::admin::{Admin, Caller, CommandApi, Stopping, metrics};

/// Compiles the guide's service as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guide/administration.md")]
pub struct Guide;

/// Compiles the guide to remote clients as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guide/remote.md")]
pub struct RemoteGuide;
