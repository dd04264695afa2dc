//! The former names of released items, as hidden aliases.
//!
//! Elsewhere in this crate, an *older version* is 0.1.0 or 0.1.1.

/// The names of the limits that version 0.1.0 had.
pub const NAMES: [&str; 8] = [
    "http_bodies_bytes_max",
    "http_body_bytes_max",
    "http_body_timeout_ms",
    "http_connections_max",
    "http_connections_per_address_max",
    "http_head_bytes_max",
    "http_header_timeout_ms",
    "http_requests_per_second",
];

impl crate::web::access::Token {
    #[doc(hidden)]
    #[deprecated = "use `generate`"]
    pub fn draw() -> std::io::Result<Self> {
        Self::generate()
    }
}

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
