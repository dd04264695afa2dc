//! User sessions and one-time tickets that work on every member of a cluster.
//!
//! With [`Sessions`], the client stores its session as a sealed (encrypted and authenticated)
//! token, which any member can open without a network request. The cluster rotates the keys and
//! replicates revocations. [`Tickets`] are secrets that can be consumed exactly once in the whole
//! cluster, such as login links. With the feature `axum`, `SessionLayer` manages the session
//! cookie.
//!
//! ```
//! use holm::session::SessionOptions;
//! use holm::store::Store;
//! use holm::{Config, Node};
//! use holm::config::{KeyRing, Secret};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let secret = Secret::generate(&mut |out| out.fill(7));
//! let mut nodes = Vec::new();
//! for mut config in Config::local_cluster(3).await? {
//!     config.session_secrets = Some(KeyRing::from_secret(secret.clone()));
//!     nodes.push(Node::open(config, Store::default()).await?);
//! }
//! let here = nodes[0].sessions(SessionOptions::new("session")).await?;
//! let there = nodes[2].sessions(SessionOptions::new("session")).await?;
//! let token = here.sealer().seal(&("ada", 7_u32))?;
//! let opened = there.opener().open::<(String, u32)>(&token).await?;
//! assert_eq!(opened.state, ("ada".to_owned(), 7));
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "axum")]
mod layer;

#[doc(inline)]
pub use holm_runtime::session::{KeyInfo, KeyState, Keys, MistypedTicket, Opened, Opener, Refused};
#[doc(inline)]
pub use holm_runtime::session::{SealError, Sealer, SessionError, SessionOptions, Sessions};
#[doc(inline)]
pub use holm_runtime::session::{Ticket, TicketError, Tickets};
#[cfg(feature = "axum")]
pub use layer::{Session, SessionData, SessionLayer, SessionService};
