//! The names of earlier releases.

use crate::topology::Topology;

impl Topology {
    #[doc(hidden)]
    #[deprecated = "use `from_addresses`"]
    #[must_use]
    pub fn of(addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::from_addresses(addresses)
    }
}
