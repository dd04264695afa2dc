//! The version of the application's state, as far as it affects encoding: [`Since`], and the
//! version under which a value is currently encoded or decoded.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;

std::thread_local! {
    /// The fields that this thread encodes, decodes or hashes. Serde has no other way to pass a
    /// context to nested fields.
    static CURRENT_FIELDS: Cell<FieldSet> = const { Cell::new(FieldSet::up_to(u32::MAX)) };
    /// The highest version of the fields that this thread has met.
    static HIGHEST_VERSION: Cell<u32> = const { Cell::new(0) };
}

/// Marks a field that was added in version `VERSION`, for serde's `with` attribute.
///
/// While the cluster's version is lower, snapshots omit the field, so that older builds can read
/// them, and a restored state has the field's default value. The field must therefore affect no
/// reply and no other field until [`on_upgrade`](crate::StateMachine::on_upgrade) has initialized
/// it. Replies and session tokens omit the field for as long, and so does any response to an older
/// `Remote`. A command in which the field has another value than its default needs `VERSION`.
///
/// Put a new field last in its command. If other fields follow it, the command's old encoding may
/// also be a valid new encoding of another value. While the cluster's version is lower, such a
/// command fails with `Error::NotUpgraded`, even if the field has its default.
///
/// `VERSION` must not exceed [`STATE_VERSION`](crate::StateMachine::STATE_VERSION). Otherwise Holm
/// refuses each command and each snapshot in which the field is set.
///
/// Outside Holm, and in the JSON of the HTTP API, the field is encoded like any other. In JSON text
/// that your own `Serialize` writes, an omitted field is `null`, so the old build must ignore
/// unknown fields. Add serde's `default`, so that older JSON can lack the field.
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
///
/// # If you forgot to raise the version
///
/// If `apply` has already set the field, no snapshot can keep it. To save its values:
///
/// 1. Raise `STATE_VERSION`, and keep `on_upgrade` from overwriting the field.
/// 2. Restart each member only once until `Node::version` has risen, because snapshots omit the
///    field until then. A member that has taken such a snapshot takes another directly after the
///    upgrade.
/// 3. Call `Node::verify`, and rebuild each member that differs. A member that has received a
///    snapshot before the upgrade has lost the field.
#[derive(Debug)]
#[non_exhaustive]
pub struct Since<const VERSION: u32>;

impl<const VERSION: u32> Since<VERSION> {
    /// Returns whether the value that is being encoded or decoded has at least this version, or
    /// `true` outside Holm. A hand-written `Serialize` or `Deserialize` can use this method
    /// for changes other than a new field.
    #[must_use]
    pub fn is_reached() -> bool {
        HIGHEST_VERSION.set(HIGHEST_VERSION.get().max(VERSION));
        CURRENT_FIELDS.get().includes(VERSION)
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
        if Self::is_reached() {
            T::deserialize(from)
        } else if from.is_human_readable() {
            // The text has `null`, or a value if it was written with all fields.
            Option::deserialize(from).map(Option::unwrap_or_default)
        } else {
            <()>::deserialize(from).map(|()| T::default())
        }
    }
}

/// Runs `work`, which encodes, decodes or hashes a value of the version `version`.
pub fn with_version<T>(version: u32, work: impl FnOnce() -> T) -> T {
    FieldSet::up_to(version).run(work)
}

/// Runs `work`, and also returns the highest version of the fields that it has met, or 0.
pub fn with_highest_version<T>(work: impl FnOnce() -> T) -> (T, u32) {
    let outer = HIGHEST_VERSION.replace(0);
    let result = work();

    let highest = HIGHEST_VERSION.get();
    HIGHEST_VERSION.set(highest.max(outer));
    (result, highest)
}

/// The fields up to `version`, and those above `supported`, the `STATE_VERSION` of the build. No
/// upgrade initializes the latter, so a value that omits them has lost something.
#[derive(Clone, Copy)]
pub(crate) struct FieldSet {
    pub(crate) version: u32,
    pub(crate) supported: u32,
}

impl FieldSet {
    const fn up_to(version: u32) -> Self {
        Self { version, supported: u32::MAX }
    }

    pub(crate) fn current() -> Self {
        CURRENT_FIELDS.get()
    }

    const fn includes(self, version: u32) -> bool {
        version <= self.version || version > self.supported
    }

    /// Runs `work`, which encodes, decodes or hashes these fields.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        struct Restore(FieldSet);

        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT_FIELDS.set(self.0);
            }
        }

        let _restore = Restore(CURRENT_FIELDS.replace(self));
        work()
    }
}
