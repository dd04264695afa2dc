//! [`AccessSummary`], by which the status compares the members' access rules.

use serde::{Deserialize, Serialize};

/// What a member's HTTP API requires of its clients, without any detail of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessSummary {
    /// The number of accepted tokens. If it is 0, requests need no token.
    pub tokens: u64,
    /// Whether clients must present a certificate.
    pub client_certificates: bool,
    /// Whether the member serves HTTPS.
    pub tls: bool,
    /// Equal on members that grant the same permissions to the same tokens, and trust the same CAs.
    pub digest: String,
}

impl AccessSummary {
    /// Returns whether clients must present a token or a certificate.
    #[must_use]
    pub const fn has_authentication(&self) -> bool {
        self.tokens > 0 || self.client_certificates
    }
}
