//! [`CertificateStatus`]: what a member reports about the certificates of its HTTP API.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The start of 2027, when the previous release appeared. A wall clock with an earlier time is
/// wrong.
pub const PLAUSIBLE_FROM: Duration = Duration::from_secs(1_798_761_600);

/// The number of certificates that a member reports to a peer. A file of CAs may have hundreds.
pub(crate) const REPORTED_CERTIFICATES_MAX: usize = 16;

/// The name and the validity period of a loaded certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// The setting or flag that names the file, such as `tls_cert`.
    pub setting: String,
    /// The position in that file, starting at 1.
    pub position: u32,
    /// The subject's common name, or empty if there is none.
    pub subject: String,
    /// The start of the validity period, in seconds since 1970.
    pub not_before_s: u64,
    /// The end of the validity period, in seconds since 1970.
    pub not_after_s: u64,
}
