//! [`FieldDigests`], which tells in which fields two values differ without keeping either.

use super::{Digest, ELEMENT_SEED, StateHasher, mix, serializer};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The digest of a field that `skip_serializing_if` has omitted.
const OMITTED: Digest = Digest { exact: u64::MAX, unordered: u64::MAX };

/// A digest of a value, and for each field and variant one of all its occurrences in that value.
/// The digests ignore order, which may come from a hash map.
#[derive(Default)]
pub(crate) struct FieldDigests {
    /// The key `None` stands for the whole value.
    digests: BTreeMap<Option<Field>, u64>,
    /// The keys of `digests`, in which a field precedes those that contain it.
    order: Vec<Option<Field>>,
    /// The struct or variant whose fields are being hashed.
    owner: &'static str,
    /// The first field that `skip_serializing_if` has omitted.
    pub(crate) omitted: Option<Field>,
    /// The innermost field whose `Serialize` has failed.
    pub(crate) failed: Option<Field>,
    /// The message of that failure.
    pub(crate) error: Option<String>,
}

/// A field of a struct or of a variant, or a variant of an enum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Field {
    pub(crate) owner: &'static str,
    pub(crate) name: &'static str,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}::{}`", self.owner, self.name)
    }
}

impl FieldDigests {
    pub(crate) fn of(value: &impl Serialize) -> Self {
        let mut hasher = StateHasher::new(Arc::default());
        hasher.fields = Some(Self::default());
        let result = hasher.digest_of(value);

        let mut fields = hasher.fields.expect("it was set above");
        match result {
            Ok(digest) => fields.add(None, digest),
            Err(error) => fields.error = Some(error.to_string()),
        }
        fields
    }

    /// Returns the fields that differ in `other`, innermost first. `None` is the whole value.
    pub(crate) fn differences(&self, other: &Self) -> Vec<Option<Field>> {
        self.order.iter().copied().filter(|field| !self.agrees_with(other, *field)).collect()
    }

    pub(crate) fn agrees_with(&self, other: &Self, field: Option<Field>) -> bool {
        self.digests.get(&field) == other.digests.get(&field)
    }

    fn add(&mut self, field: Option<Field>, digest: Digest) {
        let sum = self.digests.entry(field).or_insert_with(|| {
            self.order.push(field);
            0
        });
        *sum = sum.wrapping_add(mix(ELEMENT_SEED, digest.unordered));
    }
}

/// The serializer calls these methods. Unless it collects `FieldDigests`, they only hash values.
impl StateHasher {
    /// Begins a struct or a variant that has `count` fields, without the omitted ones.
    #[inline]
    pub(super) fn begin_fields(&mut self, owner: &'static str, count: usize) {
        if let Some(fields) = &mut self.fields {
            fields.owner = owner;

            // Only the count reveals an omitted field without a name.
            let count = count as u64;
            self.current = self.current.then(Digest { exact: count, unordered: count });
        }
    }

    /// Returns the field `name` of the struct or variant that is being hashed.
    #[inline]
    pub(super) fn field(&self, name: &'static str) -> Field {
        Field { owner: self.fields.as_ref().map_or("", |fields| fields.owner), name }
    }

    pub(super) fn add_field<T: Serialize + ?Sized>(
        &mut self,
        field: Field,
        value: &T,
    ) -> Result<(), serializer::Error> {
        if self.fields.is_none() {
            return value.serialize(self);
        }

        let result = self.digest_of(value);
        self.end_field(field, result.as_ref().ok().copied());
        result.map(drop)
    }

    pub(super) fn omit_field(&mut self, field: Field) {
        if let Some(fields) = &mut self.fields {
            fields.omitted.get_or_insert(field);
            self.end_field(field, Some(OMITTED));
        }
    }

    /// Records the digest of a field, or its failure.
    fn end_field(&mut self, field: Field, digest: Option<Digest>) {
        let fields = self.fields.as_mut().expect("the caller has checked this");
        let Some(digest) = digest else {
            fields.failed.get_or_insert(field);
            return;
        };

        // A nested struct has replaced the owner.
        fields.owner = field.owner;
        fields.add(Some(field), digest);
        self.current = self.current.then(digest);
    }
}
