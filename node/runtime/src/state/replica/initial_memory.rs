//! The initial state of a state machine in memory: hashing it, copying it, and replacing it.

use super::frozen::{HEADER_BYTES, OwnState, read, uncompressed_bytes, upgrade_and_copy};
use super::{Replica, ReplicaError};
use crate::legacy::state_name;
use crate::messages::identity::Contents;
use bytes::Bytes;
use holm_state::codec::{Downgrade, Layout, check_upgrade_keeps_fields};
use holm_state::machine::STORE_NAME;
use holm_state::version::with_version;
use holm_state::{StateHasher, StateMachine, compression};
use std::io::Read;
use std::sync::Arc;

impl<S: StateMachine> Replica<S> {
    /// Summarizes the state before the first entry.
    pub(crate) fn hash_initial(&self) -> Contents {
        if state_name::<S>() == STORE_NAME && (S::HOLM_HOOKS.size)(&self.state) == (0, 0) {
            return Contents::EMPTY_STORE;
        }

        let version = self.lowest_whole_version();
        let mut hasher = StateHasher::new(Arc::default());
        let result = with_version(version, || S::hash_state(self.state.snapshot(), &mut hasher));
        let hash = result.and_then(|()| hasher.finish(&(), 0));
        Contents::in_memory(hash.map_or(Contents::UNHASHABLE.hash, |hash| hash.exact()), version)
    }

    /// Encodes the state before the first entry as a snapshot.
    pub(crate) fn copy_initial(&self) -> Result<Bytes, ReplicaError> {
        let mut frozen = self.freeze();
        frozen.own.system.version = self.lowest_whole_version();
        Ok(frozen.encode(u64::MAX)?.into_bytes())
    }

    /// Returns the lowest version that loses nothing of the state. A later build whose new fields
    /// have their default values therefore has the same initial state.
    fn lowest_whole_version(&self) -> u32 {
        let is_whole = |version: &u32| {
            Layout::new(*version, S::STATE_VERSION).downgrade(&self.state.snapshot())
                != Downgrade::Lossy
        };
        (0..S::STATE_VERSION).find(is_whole).unwrap_or(S::STATE_VERSION)
    }

    /// Replaces the state with a result of [`copy_initial`](Self::copy_initial), or empties
    /// a store if `copy` has no bytes. An error leaves the state unchanged.
    pub(crate) fn replace_initial(&mut self, copy: &[u8]) -> Result<(), ReplicaError> {
        if copy.is_empty() {
            (S::HOLM_HOOKS.clear)(&mut self.state);
            return Ok(());
        }

        let length = uncompressed_bytes(copy);
        let compressed = copy.get(HEADER_BYTES..).unwrap_or_default();
        let decoded = compression::read(compressed, length, |reader| {
            let own: OwnState = read(reader, length)?;
            let version = own.system.version;
            let snapshot = with_version(version, || read(reader, length))?;
            let is_whole = reader.bytes().next().is_none();
            if is_whole { Ok((version, snapshot)) } else { Err("bytes are left over".to_owned()) }
        });
        let (version, snapshot) =
            decoded.map_err(|reason| ReplicaError::StoredInitial { reason })?;

        Self::check_replacement(&self.state.snapshot(), version)?;
        self.state = S::restore(snapshot);
        Ok(())
    }

    /// Checks that the `initial` state sets no field that would only have its default in a cluster
    /// whose stored state has `version`.
    pub(super) fn check_replacement(
        initial: &S::Snapshot,
        version: u32,
    ) -> Result<(), ReplicaError> {
        if version >= S::STATE_VERSION {
            return Ok(());
        }

        let upgrade = |state| upgrade_and_copy::<S>(state, 0, None);
        let result = check_upgrade_keeps_fields(initial, version, upgrade);
        result.map_err(|reason| ReplicaError::InitialField { reason })
    }
}
