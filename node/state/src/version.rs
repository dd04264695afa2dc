//! The version of the application's state, as far as it affects encoding: [`Since`], and the
//! version under which a snapshot is currently encoded or decoded.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;

std::thread_local! {
    /// The cluster's version while this thread encodes, decodes or hashes a snapshot. Serde has no
    /// other way to pass a context to nested fields.
    static SNAPSHOT_VERSION: Cell<u32> = const { Cell::new(u32::MAX) };
}

/// Marks a field that was added to the state in version `VERSION`, for serde's `with` attribute.
///
/// While the cluster's version is lower, snapshots omit the field, so that older builds can read
/// them, and a restored state has the field's default value. The field must therefore affect no
/// reply and no other field until [`on_upgrade`](crate::StateMachine::on_upgrade) has initialized
/// it. Outside Holm's snapshots, the field is encoded like any other.
///
/// Do not use this type in a command or a reply. Add an enum variant instead.
///
/// ```
/// # use holm_state as holm;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Account {
///     balance: u64,
///     #[serde(with = "holm::Since::<2>")]
///     limit: u64,
/// }
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Since<const VERSION: u32>;

impl<const VERSION: u32> Since<VERSION> {
    /// Returns whether the snapshot that is being encoded or decoded has at least this version, or
    /// `true` outside a snapshot. A hand-written `Serialize` or `Deserialize` can use this method
    /// for changes other than a new field.
    #[must_use]
    pub fn is_reached() -> bool {
        SNAPSHOT_VERSION.get() >= VERSION
    }

    /// Encodes the field, or nothing in a snapshot of a lower version.
    ///
    /// # Errors
    /// As for the field's own `Serialize`.
    pub fn serialize<T: Serialize, S: Serializer>(field: &T, to: S) -> Result<S::Ok, S::Error> {
        if Self::is_reached() { field.serialize(to) } else { to.serialize_unit() }
    }

    /// Decodes the field, or returns its default value for a snapshot of a lower version.
    ///
    /// # Errors
    /// As for the field's own `Deserialize`.
    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if Self::is_reached() { T::deserialize(from) } else { Ok(T::default()) }
    }
}

/// Runs `work`, which encodes, decodes or hashes a snapshot of the cluster's version `version`.
pub fn with_version<T>(version: u32, work: impl FnOnce() -> T) -> T {
    struct Restore(u32);

    impl Drop for Restore {
        fn drop(&mut self) {
            SNAPSHOT_VERSION.set(self.0);
        }
    }

    let _restore = Restore(SNAPSHOT_VERSION.replace(version));
    work()
}
