//! [`KnownTypes`], with which a `Remote` never sends a request that a member would misread.
//!
//! Each request lists the digests of the types that are compatible with the client's. The check
//! therefore also holds after a member's upgrade, and behind a load balancer.

use crate::web::commands::types_digest;
use axum::http::HeaderValue;
use holm_runtime::Error;
use holm_runtime::handle::remote::{OTHER_STATE_MACHINE, rejected};
use holm_state::types::Types;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of builds that a client remembers.
const DIGESTS_MAX: usize = 4;

/// The client's types for either commands or queries.
pub(super) struct KnownTypes {
    own: Types,
    /// The digests of compatible types, newest first.
    digests: Mutex<VecDeque<String>>,
}

impl KnownTypes {
    pub(super) fn new(own: Types) -> Self {
        Self { digests: Mutex::new([types_digest(&own)].into()), own }
    }

    pub(super) fn header(&self) -> HeaderValue {
        let list = self.digests().make_contiguous().join(",");
        list.try_into().expect("digests are hexadecimal")
    }

    /// Adds a member's types to the header, unless they have harmful edits.
    pub(super) fn approve(&self, types: &Types) -> Result<(), Error> {
        self.own.check(types).map_err(|edits| {
            rejected(OTHER_STATE_MACHINE, format!("the member would misread this build: {edits}"))
        })?;

        let (digest, mut digests) = (types_digest(types), self.digests());
        digests.retain(|other| *other != digest);
        digests.push_front(digest);
        digests.truncate(DIGESTS_MAX);
        Ok(())
    }

    fn digests(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
