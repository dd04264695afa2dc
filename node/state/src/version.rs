//! The version of the application's state, as far as it affects encoding: [`Since`], and the
//! version under which a value is currently encoded or decoded.

use crate::context::with_value;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::Cell;

std::thread_local! {
    /// The fields that this thread encodes, decodes or hashes. Serde has no other way to pass a
    /// context to nested fields.
    static CURRENT_FIELDS: Cell<FieldSet> = const { Cell::new(FieldSet::up_to(u32::MAX)) };
    /// The highest version of the fields that this thread has met.
    static HIGHEST_VERSION: Cell<u32> = const { Cell::new(0) };
    /// During `needed_version`, the highest version of the fields that differ from their default.
    static NEEDED_VERSION: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Marks a field that was added in version `VERSION`, for serde's `with` attribute.
///
/// While the cluster's version is lower, Holm omits the field, so that older builds can read the
/// value. A field that is *set*, because it differs from its type's default, is never lost:
///
/// - A command fails with `Error::NotUpgraded`.
/// - A session token keeps the field, and older builds refuse the token.
/// - A reply keeps the field. Unless the field comes last, a retry gets `Error::ReplyLost`.
/// - In the state, [`on_upgrade`](crate::StateMachine::on_upgrade) must initialize the field.
///   Otherwise snapshots wait for the upgrade, and `open` refuses an initial state that sets the
///   field for a cluster with older data.
///
/// A `Remote` with an older build never gets the field.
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
/// If `apply` has already set the field, no snapshot can keep it. Raise `STATE_VERSION`, keep
/// `on_upgrade` from overwriting the field, and restart each member. Then call `Node::verify`, and
/// rebuild each member that differs.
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
    pub fn serialize<T, S>(field: &T, to: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default,
        S: Serializer,
    {
        if NEEDED_VERSION.get().is_some_and(|needed| needed < VERSION) && is_set(field) {
            NEEDED_VERSION.set(Some(VERSION));
        }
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

fn is_set<T: Serialize + Default>(field: &T) -> bool {
    let encode = |value: &T| with_value(&NEEDED_VERSION, None, || postcard::to_stdvec(value));
    encode(field) != encode(&T::default())
}

/// Returns the lowest version from `version` on that omits no set field of `value`.
pub fn needed_version(value: &impl Serialize, version: u32) -> u32 {
    with_value(&NEEDED_VERSION, Some(version), || {
        // The caller's own encoding reports any error.
        let output = postcard::ser_flavors::Size::default();
        let _ = with_version(u32::MAX, || postcard::serialize_with_flavor(value, output));
        NEEDED_VERSION.get().unwrap_or(version)
    })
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
        with_value(&CURRENT_FIELDS, self, work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Serialize)]
    struct Login(#[serde(with = "Since::<1>")] bool, #[serde(with = "Since::<3>")] Vec<Login>);

    #[test]
    fn needed_version_is_that_of_the_latest_set_field() {
        let nested = Login(false, vec![Login::default()]);
        assert_eq!(needed_version(&Login::default(), 0), 0);
        assert_eq!(needed_version(&[Login::default(), Login(true, Vec::new())], 0), 1);
        assert_eq!(needed_version(&Login(true, Vec::new()), 2), 2);
        assert_eq!(with_version(0, || needed_version(&nested, 0)), 3);
    }
}
