//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

pub(crate) mod client {
    use crate::client::{Client, ClientError, ClientRequest, ClientResponse, Endpoint};
    use std::time::Duration;

    #[doc(hidden)]
    pub use crate::client::{
        ClientRequest as Ask, ClientResponse as Answer, percent_encode as encoded,
    };

    impl Client {
        #[doc(hidden)]
        pub async fn ask(
            &self,
            endpoint: &Endpoint,
            request: &ClientRequest,
            timeout: Duration,
        ) -> Result<ClientResponse, ClientError> {
            self.send(endpoint, request, timeout).await
        }

        #[doc(hidden)]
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
    pub use crate::cluster::{Proxy as Gate, ProxyMode as Way};

    impl Cluster {
        #[doc(hidden)]
        pub async fn start_as(
            program: &Path,
            plan: Plan,
            timeout: Duration,
        ) -> Result<Self, ClusterError> {
            Self::start_with_plan(program, plan, timeout).await
        }

        #[doc(hidden)]
        #[must_use]
        pub fn folder(&self) -> &Path {
            self.directory()
        }

        #[doc(hidden)]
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
        pub fn go_on(&self, id: u64) -> Result<(), ClusterError> {
            self.resume(id)
        }
    }

    impl Proxy {
        #[doc(hidden)]
        pub async fn to(target: String, mode: ProxyMode) -> std::io::Result<Self> {
            Self::start(target, mode).await
        }

        #[doc(hidden)]
        pub fn turn(&self, mode: ProxyMode) {
            self.set_mode(mode);
        }
    }
}
