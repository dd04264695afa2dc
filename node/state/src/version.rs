//! The version of the application's state, as far as it affects encoding: [`Since`], and the
//! version under which a value is currently encoded or decoded.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;

std::thread_local! {
    /// The version for which this thread encodes, decodes or hashes a value. Serde has no other
    /// way to pass a context to nested fields.
    static CURRENT_VERSION: Cell<u32> = const { Cell::new(u32::MAX) };
}

/// Marks a field that was added in version `VERSION`, for serde's `with` attribute.
///
/// While the cluster's version is lower, snapshots omit the field, so that older builds can read
/// them, and a restored state has the field's default value. The field must therefore affect no
/// reply and no other field until [`on_upgrade`](crate::StateMachine::on_upgrade) has initialized
/// it. Replies and session tokens omit the field for as long, and so does any response to an older
/// `Remote`. A command in which the field has another value than its default needs `VERSION`.
///
/// Outside Holm, and in JSON, the field is encoded like any other. Add serde's `default`, so that
/// older JSON clients can omit it.
///
/// ```
/// # use holm_state as holm;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Account {
///     balance: u64,
///     #[serde(default, with = "holm::Since::<2>")]
///     limit: u64,
/// }
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Since<const VERSION: u32>;

impl<const VERSION: u32> Since<VERSION> {
    /// Returns whether the value that is being encoded or decoded has at least this version, or
    /// `true` outside Holm. A hand-written `Serialize` or `Deserialize` can use this method
    /// for changes other than a new field.
    #[must_use]
    pub fn is_reached() -> bool {
        CURRENT_VERSION.get() >= VERSION
    }

    /// Encodes the field, or nothing for a lower version.
    ///
    /// # Errors
    /// As for the field's own `Serialize`.
    pub fn serialize<T: Serialize, S: Serializer>(field: &T, to: S) -> Result<S::Ok, S::Error> {
        if Self::is_reached() { field.serialize(to) } else { to.serialize_unit() }
    }

    /// Decodes the field, or returns its default value for a lower version.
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

/// Runs `work`, which encodes, decodes or hashes a value of the version `version`.
pub fn with_version<T>(version: u32, work: impl FnOnce() -> T) -> T {
    struct Restore(u32);

    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT_VERSION.set(self.0);
        }
    }

    let _restore = Restore(CURRENT_VERSION.replace(version));
    work()
}
