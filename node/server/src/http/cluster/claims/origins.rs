//! [`ClaimOrigins`]: who has acquired claims through this member's HTTP API. The replicated state
//! has no field for that, so a restart forgets it.

use holm_runtime::handle::Handle;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The maximum number of claims whose origins a member remembers.
const ORIGINS_MAX: usize = 10_000;

/// The origin of the latest claim that this member has granted on each key.
#[derive(Default)]
pub(crate) struct ClaimOrigins(Mutex<BTreeMap<String, Origin>>);

#[derive(Clone, Copy)]
struct Origin {
    token: u64,
    client: Option<IpAddr>,
    /// The time of the grant, in milliseconds on the member's clock.
    granted_ms: u64,
}

/// The JSON representation of an origin.
#[derive(Serialize)]
pub(super) struct OriginView {
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<IpAddr>,
    held_ms: u64,
}

impl ClaimOrigins {
    /// Records that `client` has acquired the claim on `key` with this fencing token.
    pub(super) fn record(&self, node: &Handle, key: &str, token: u64, client: Option<IpAddr>) {
        let mut origins = self.lock();
        if origins.get(key).is_some_and(|origin| origin.token >= token) {
            return;
        }

        // A claim can end without a request to this member.
        if origins.len() >= ORIGINS_MAX {
            origins.retain(|key, origin| {
                node.holder(key.as_bytes()).is_some_and(|holder| holder.token == origin.token)
            });
        }

        if origins.len() < ORIGINS_MAX {
            let origin = Origin { token, client, granted_ms: node.clock().now() };
            origins.insert(key.to_owned(), origin);
        }
    }

    /// Returns the origin of the claim on `key` with this fencing token, if it is known.
    pub(super) fn get(&self, node: &Handle, key: &str, token: u64) -> Option<OriginView> {
        let origin = self.lock().get(key).copied().filter(|origin| origin.token == token)?;
        let held_ms = node.clock().now().saturating_sub(origin.granted_ms);
        Some(OriginView { client: origin.client, held_ms })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Origin>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
