//! [`HttpLimit`], the list of the limits for which the server rejects a connection or a request.

use holm_raft_core::limit::Limit;
use serde::{Serialize, Serializer};
use std::fmt;

/// The limit that caused a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HttpLimit {
    BodiesBytes,
    BodyBytes,
    BodyTimeout,
    Connections,
    ConnectionsPerAddress,
    HeadBytes,
    HeaderTimeout,
    RequestsPerSecond,
    ChangedKeys,
    WaitingRequests,
    StoreBytes,
    /// Only explains a rejection that is counted under another limit.
    OpenFiles,
}

impl HttpLimit {
    /// The limits that have a series in the metrics.
    pub(crate) const COUNTED: [Self; 11] = [
        Self::BodiesBytes,
        Self::BodyBytes,
        Self::BodyTimeout,
        Self::Connections,
        Self::ConnectionsPerAddress,
        Self::HeadBytes,
        Self::HeaderTimeout,
        Self::RequestsPerSecond,
        Self::ChangedKeys,
        Self::WaitingRequests,
        Self::StoreBytes,
    ];

    /// Returns the name in error responses and metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BodiesBytes => "http_bodies_bytes_max",
            Self::BodyBytes => "http_body_bytes_max",
            Self::BodyTimeout => "http_body_timeout_ms",
            Self::Connections => "http_connections_max",
            Self::ConnectionsPerAddress => "http_connections_per_address_max",
            Self::HeadBytes => "http_head_bytes_max",
            Self::HeaderTimeout => "http_header_timeout_ms",
            Self::RequestsPerSecond => "http_requests_per_second",
            Self::ChangedKeys => "http_changed_keys_max",
            Self::WaitingRequests => "http_waiting_requests_max",
            Self::StoreBytes => Limit::StoreBytes.name(),
            Self::OpenFiles => "the limit of open files (ulimit -n)",
        }
    }
}

impl fmt::Display for HttpLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for HttpLimit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
