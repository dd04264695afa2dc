//! [`Selection`]: the keys that a listing or watch returns, which are the requested keys within the
//! token's prefixes.
//!
//! A cursor is readable and can be forged. For a token with prefixes, a cursor therefore never
//! names a key outside the selection, neither in a response nor in a request.

use super::cursor::SinceCursor;
use crate::web::access::Grant;
use crate::web::response::Problem;
use holm_runtime::store::page::{Cursor, KeyFilter, PageEntry};
use holm_state::digest;
use std::sync::Arc;

/// The keys that a client has requested and may read.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// Sorted, disjoint and not empty.
    pub(crate) filters: Arc<[KeyFilter]>,
    /// Whether the client's token has prefixes.
    is_limited: bool,
    /// A hash of `filters` if the token's prefixes narrow the request, and 0 otherwise. Cursors
    /// carry their epoch XOR this hash. A change of the token's prefixes then looks like a new
    /// epoch, so the client gets a reset instead of keeping an incomplete copy.
    fingerprint: u64,
}

impl Selection {
    /// Narrows the `requested` keys to those that `grant` allows. Fails with 403 if none remain.
    pub(crate) fn new(grant: &Grant, requested: KeyFilter) -> Result<Self, Problem> {
        let is_limited = grant.prefixes().is_some();
        let prefixes = match &requested {
            KeyFilter::Prefix(prefix) if !grant.allows_name(prefix) => grant.narrow(prefix)?,
            KeyFilter::Prefix(name) | KeyFilter::Key(name) => {
                grant.check_name(name)?;
                return Ok(Self { filters: [requested].into(), is_limited, fingerprint: 0 });
            }
        };

        // Cursors carry this fingerprint, so a change of the token's prefixes restarts the listing.
        let hash = digest::hash_parts(&prefixes.iter().map(String::as_bytes).collect::<Vec<_>>());
        let fingerprint = u64::from_le_bytes(*hash.first_chunk().expect("32 bytes"));
        let filters = prefixes.into_iter().map(KeyFilter::Prefix).collect();
        Ok(Self { filters, is_limited, fingerprint })
    }

    /// Converts a client's cursor for use in the store. Returns `None`, which restarts the listing,
    /// if the cursor names a hidden key: the page after such a cursor would reveal how the names of
    /// other hidden keys compare with that name.
    pub(crate) fn import_cursor(&self, since: SinceCursor) -> Option<SinceCursor> {
        let is_forged = match &since.position {
            Cursor::Listed { key, .. } | Cursor::Seen { key: Some(key), .. } => self.hides(key),
            Cursor::Seen { key: None, .. } => false,
        };
        if is_forged {
            return None;
        }

        // This undoes `export_cursor`. If the token's prefixes have changed, the epoch won't match.
        Some(SinceCursor { epoch: since.epoch ^ self.fingerprint, ..since })
    }

    /// Converts the cursor that follows the page `keys` for the client. A cursor is readable, so it
    /// must not name a key that is hidden from the client's token. If the scan stopped at such a
    /// key, moves the cursor back to the last key of the page in the same revision, or else to the
    /// start of that revision.
    pub(crate) fn export_cursor(&self, mut since: SinceCursor, keys: &[PageEntry]) -> SinceCursor {
        if let Cursor::Seen { revision, key: Some(key) } = &mut since.position
            && self.hides(key)
        {
            let last = keys.last().filter(|last| last.revision == *revision && last.key < *key);
            *key = last.map_or_else(String::new, |last| last.key.clone());
        }

        // A later change of the token's prefixes then looks like a new epoch, which causes a reset.
        SinceCursor { epoch: since.epoch ^ self.fingerprint, ..since }
    }

    /// Returns whether a cursor must not name `key`. The empty key is the start of a revision.
    fn hides(&self, key: &str) -> bool {
        self.is_limited && !key.is_empty() && !self.filters.iter().any(|filter| filter.matches(key))
    }
}
