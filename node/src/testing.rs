//! A cluster in virtual time, for the tests of your service. Start with [`Cluster`].
//!
//! ```
//! use holm::{store::Store, testing::Cluster};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() {
//! // In a test with `#[tokio::test(start_paused = true)]`:
//! let mut cluster = Cluster::start(3, Store::default).await;
//!
//! let leader = cluster.leader().await;
//! cluster.kill(leader);
//! assert_ne!(cluster.leader().await, leader);
//!
//! cluster.advance(std::time::Duration::from_secs(3600)).await;
//! cluster.restart(leader).await;
//! # }
//! ```
//!
//! Creating an access token in code needs the feature `server`. Without it, run `holm token new`,
//! and copy the token and its hash into the test.
//!
//! The repository's `docs/guide/testing.md` covers HTTP handlers, databases and virtual time.

#[doc(inline)]
pub use holm_runtime::testing::public::{Cluster, ClusterBuilder};

/// Runs the guide's test as a doctest.
#[cfg(all(doctest, feature = "axum"))]
#[doc = include_str!("../docs/guide/testing.md")]
pub struct Guide;
