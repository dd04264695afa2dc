//! The initial state of a state machine in memory: hashing it, copying it, and replacing it.

use super::frozen::{HEADER_BYTES, OwnState, read, uncompressed_bytes};
use super::{Replica, ReplicaError};
use crate::cluster::identity::Contents;
use crate::compat::state_name;
use bytes::Bytes;
use holm_state::codec::{Downgrade, Layout};
use holm_state::machine::STORE_NAME;
use holm_state::version::with_version;
use holm_state::{StateHasher, StateMachine, compression};
use std::io::Read;
use std::sync::Arc;

impl<S: StateMachine> Replica<S> {
    /// Summarizes the state before the first entry, without the fields of later versions.
    pub(super) fn hash_initial(&self) -> Contents {
        // The server's hash must not depend on its release.
        if self.is_empty_store() {
            return Contents::in_memory(0);
        }

        let mut hasher = StateHasher::new(Arc::default());
        let result = with_version(0, || S::hash_state(self.state.snapshot(), &mut hasher));
        let hash = result.and_then(|()| hasher.finish(&(), 0));
        hash.map_or(Contents::UNHASHABLE, |hash| Contents::in_memory(hash.exact()))
    }

    /// Encodes the state before the first entry as a snapshot. Returns `None` for an empty store,
    /// and for a state that a snapshot of version 0 can't hold.
    pub(crate) fn copy_initial(&self) -> Result<Option<Bytes>, ReplicaError> {
        let layout = Layout::new(0, S::STATE_VERSION);
        let is_lossy =
            !layout.is_newest() && layout.downgrade(&self.state.snapshot()) == Downgrade::Lossy;
        if is_lossy || self.is_empty_store() {
            return Ok(None);
        }
        Ok(Some(self.freeze().encode(u64::MAX)?.into_bytes()))
    }

    /// Replaces the state with a result of [`copy_initial`](Self::copy_initial). An error leaves
    /// the state unchanged.
    pub(crate) fn replace_initial(&mut self, copy: &[u8]) -> Result<(), String> {
        let length = uncompressed_bytes(copy);
        let compressed = copy.get(HEADER_BYTES..).unwrap_or_default();
        let snapshot = compression::read(compressed, length, |reader| {
            let (_, snapshot): (OwnState, _) = with_version(0, || read(reader, length))?;
            let is_whole = reader.bytes().next().is_none();
            if is_whole { Ok(snapshot) } else { Err("bytes are left over".to_owned()) }
        })?;

        self.state = S::restore(snapshot);
        Ok(())
    }

    fn is_empty_store(&self) -> bool {
        state_name::<S>() == STORE_NAME && (S::HOLM_HOOKS.size)(&self.state) == (0, 0)
    }
}
