//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

pub(crate) mod errors;

pub(crate) mod cluster {
    use crate::client::{ClientError, ClientRequest, ClientResponse};
    use crate::cluster::{Cluster, ClusterError, Plan, Proxy, ProxyMode};
    use std::path::Path;
    use std::time::Duration;

    #[doc(hidden)]
    pub use crate::cluster::ProxyMode as Way;

    #[doc(hidden)]
    #[deprecated = "use `Proxy`"]
    pub type Gate = crate::cluster::Proxy;

    impl Cluster {
        #[doc(hidden)]
        #[deprecated = "use `start_with_plan`"]
        pub async fn start_as(
            program: &Path,
            plan: Plan,
            timeout: Duration,
        ) -> Result<Self, ClusterError> {
            Self::start_with_plan(program, plan, timeout).await
        }

        #[doc(hidden)]
        #[deprecated = "use `directory`"]
        #[must_use]
        pub fn folder(&self) -> &Path {
            self.directory()
        }

        #[doc(hidden)]
        #[deprecated = "use `send`"]
        pub async fn ask(
            &self,
            id: u64,
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send(id, request, timeout).await
        }

        #[cfg(unix)]
        #[doc(hidden)]
        #[deprecated = "use `resume`"]
        pub fn go_on(&self, id: u64) -> Result<(), ClusterError> {
            self.resume(id)
        }
    }

    impl Proxy {
        #[doc(hidden)]
        #[deprecated = "use `start`"]
        pub async fn to(target: String, mode: ProxyMode) -> std::io::Result<Self> {
            Self::start(target, mode).await
        }

        #[doc(hidden)]
        #[deprecated = "use `set_mode`"]
        pub fn turn(&self, mode: ProxyMode) {
            self.set_mode(mode);
        }
    }
}
