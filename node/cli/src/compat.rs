//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

pub(crate) mod errors;

pub(crate) mod client {
    use crate::client::{Client, ClientError, ClientRequest, ClientResponse, Endpoint};
    use std::time::Duration;

    #[doc(hidden)]
    #[deprecated = "use `ClientRequest`"]
    pub type Ask = crate::client::ClientRequest;

    #[doc(hidden)]
    #[deprecated = "use `ClientResponse`"]
    pub type Answer = crate::client::ClientResponse;

    #[doc(hidden)]
    #[deprecated = "use `percent_encode`"]
    #[must_use]
    pub fn encoded(name: &str) -> String {
        crate::client::percent_encode(name)
    }

    impl Client {
        #[doc(hidden)]
        #[deprecated = "use `send`"]
        pub async fn ask(
            &self,
            endpoint: &Endpoint,
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send(endpoint, request, timeout).await
        }

        #[doc(hidden)]
        #[deprecated = "use `send_with_retries`"]
        pub async fn ask_until_answered(
            &self,
            endpoints: &[Endpoint],
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send_with_retries(endpoints, request, timeout).await
        }
    }

    impl ClientResponse {
        #[doc(hidden)]
        #[deprecated = "use `is_retryable`"]
        #[must_use]
        pub fn is_undecided(&self) -> bool {
            self.is_retryable()
        }
    }
}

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
