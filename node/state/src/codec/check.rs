//! Checks that a value is the same after it is encoded and decoded.
//!
//! An application's types need not implement `PartialEq`, so two values count as equal if they
//! serialize alike, in any order. A field with serde's `skip` is therefore invisible.

#[cfg(test)]
mod tests;

use super::untrusted::find_undecodable_field;
use super::{encode, hints};
use crate::collections::table::encoded_size;
use crate::hash::fields::{Field, FieldDigests};
use crate::hash::probe::count_fields;
use crate::version::{FieldSet, needed_version, with_highest_version, with_version};
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::convert::identity;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The number of further copies that must confirm a difference. A `Serialize` that compresses a
/// hash map with two entries repeats its output in every second copy.
const CONFIRMATIONS: usize = 32;
/// Above this size, a varying encoding hardly repeats itself, and one copy suffices.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Returns the number of further copies that must agree, for an encoding of `length` bytes.
pub(crate) const fn confirmations(length: u64) -> usize {
    if length <= SMALL_BYTES_MAX { CONFIRMATIONS } else { 1 }
}

/// Checks that `bytes`, the encoding of `value`, decodes as the same value. Bytes may be left over.
pub fn check<T: Serialize + DeserializeOwned>(value: &T, bytes: &[u8]) -> Result<(), String> {
    const UNVERSIONED: u32 = 0;
    check_encoding(value, bytes, UNVERSIONED)
}

/// Like [`check`], for a command of a build that supports the versions up to `supported`.
pub(crate) fn check_command<T: Serialize + DeserializeOwned>(
    command: &T,
    bytes: &[u8],
    supported: u32,
) -> Result<(), String> {
    let (result, highest) = with_highest_version(|| check_encoding(command, bytes, supported));
    result?;

    // The command has all its fields, but no snapshot of this build could keep a later one.
    if highest > supported {
        Expected::new(command, supported, supported).round_trip(command, identity)?;
    }
    Ok(())
}

/// Checks that `upgrade` turns `state` into the same state as its copy without the fields after
/// `version`. Otherwise the result would depend on whether a member has loaded that copy.
pub fn check_upgrade_keeps_fields<T: Serialize + DeserializeOwned>(
    state: &T,
    version: u32,
    upgrade: impl Fn(T) -> T,
) -> Result<(), String> {
    let needed = needed_version(state, version);
    if needed == version {
        return Ok(());
    }

    let upgraded_copy = |version| {
        let bytes = with_version(version, || encode(state, Vec::new()))?;
        let copy = with_version(version, || postcard::from_bytes(&bytes));
        let copy = copy.map_err(|error| error.to_string())?;
        let upgraded = catch_unwind(AssertUnwindSafe(|| upgrade(copy)));
        upgraded.map_err(|_| "`on_upgrade` panicked; see its message".to_owned())
    };

    let expected = Expected::new(&upgraded_copy(needed)?, u32::MAX, u32::MAX);
    let length = encoded_size(state) as u64;
    match expected.find_alteration(length, &|| upgraded_copy(version))? {
        (_, None) => Ok(()),
        (_, Some(field)) => Err(hints::uninitialized(type_name::<T>(), field, version)),
    }
}

/// Checks what can be checked without the value's `Deserialize`: that it omits no field.
pub fn check_nothing_omitted<T: Serialize>(value: &T) -> Result<(), String> {
    if count_fields(value).is_some() {
        return Ok(());
    }

    match FieldDigests::of(value).omitted {
        None => Ok(()),
        omitted => Err(hints::altered(type_name::<T>(), None, omitted)),
    }
}

/// Explains why `bytes` can't be decoded, if the cause is the type `T` rather than the bytes.
pub fn find_unsupported_type<T: DeserializeOwned>(bytes: &[u8]) -> Option<String> {
    let error = postcard::from_bytes::<T>(bytes).err()?;
    let is_unsupported = error == postcard::Error::WontImplement;
    let failed = find_undecodable_field::<T>(bytes);
    is_unsupported.then(|| hints::undecodable(type_name::<T>(), bytes.len(), &error, failed, None))
}

/// From `version` 1 on, left-over bytes are an error, because they would stop every member.
fn check_encoding<T: Serialize + DeserializeOwned>(
    value: &T,
    bytes: &[u8],
    version: u32,
) -> Result<(), String> {
    // The usual value needs no hashing, and no allocation beyond its copy.
    if let Ok((copy, [])) = postcard::take_from_bytes::<T>(bytes)
        && count_fields(value).is_some_and(|count| count_fields(&copy) == Some(count))
        && postcard::serialize_with_flavor(&copy, Comparing(bytes)).is_ok()
    {
        return Ok(());
    }

    let expected = Expected { is_strict: version > 0, ..Expected::of(value, FieldSet::current()) };
    expected.compare(bytes.len() as u64, &|| expected.decode::<T>(bytes)).map(drop)
}

/// What a decoded copy of a value must look like. It is small, so the value can be dropped.
pub struct Expected {
    digests: FieldDigests,
    fields: FieldSet,
    /// The highest version of any field in the value.
    highest_version: u32,
    /// Whether left-over bytes are an error. At version 0, programs may rely on ignoring them.
    is_strict: bool,
}

impl Expected {
    /// Describes `value` as encoded for `version`, in a build whose version is `supported`.
    pub fn new(value: &impl Serialize, version: u32, supported: u32) -> Self {
        Self::of(value, FieldSet { version, supported })
    }

    fn of(value: &impl Serialize, fields: FieldSet) -> Self {
        let (digests, highest_version) =
            with_highest_version(|| fields.run(|| FieldDigests::of(value)));
        Self { digests, fields, highest_version, is_strict: fields.version > 0 }
    }

    /// Encodes, decodes and [checks](Self::compare_restored) the described `value`. Returns the
    /// copy and the encoded size.
    pub fn round_trip<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
        restore: fn(T) -> T,
    ) -> Result<(T, usize), String> {
        let bytes = with_version(self.fields.version, || encode(value, Vec::new()))?;
        let copy = self.compare_restored(bytes.len() as u64, || self.decode(&bytes), restore)?;
        Ok((copy, bytes.len()))
    }

    /// Decodes a copy from the value's encoding, or explains why that is impossible.
    pub fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String> {
        with_version(self.fields.version, || match postcard::take_from_bytes(bytes) {
            Ok((_, [_, ..])) if self.is_strict && self.digests.omitted.is_none() => {
                Err(hints::leftover(type_name::<T>()))
            }
            Ok((_, [_, ..])) if self.is_strict => {
                Err(hints::altered(type_name::<T>(), None, self.digests.omitted))
            }
            Ok((copy, _)) => Ok(copy),
            Err(error) => {
                let failed = find_undecodable_field::<T>(bytes);
                let omitted = self.digests.omitted;
                Err(hints::undecodable(type_name::<T>(), bytes.len(), &error, failed, omitted))
            }
        })
    }

    /// Like `compare`, but also accepts a copy that `restore` turns into the described value.
    pub fn compare_restored<T: Serialize>(
        &self,
        length: u64,
        decode: impl Fn() -> Result<T, String>,
        restore: fn(T) -> T,
    ) -> Result<T, String> {
        self.compare(length, &decode).or_else(|error| {
            // The copy is known to be altered, so `restore` may panic on it.
            let compare = AssertUnwindSafe(|| self.compare(length, &|| decode().map(restore)));
            catch_unwind(compare).ok().and_then(Result::ok).ok_or(error)
        })
    }

    /// Returns a copy from `decode`, unless it is certainly another value. Each call of `decode`
    /// must decode the same `length` bytes. Only one copy exists at a time.
    fn compare<T: Serialize>(
        &self,
        length: u64,
        decode: &dyn Fn() -> Result<T, String>,
    ) -> Result<T, String> {
        let name = type_name::<T>();
        match self.find_alteration(length, decode)? {
            (copy, None) => Ok(copy),
            (_, Some(field)) if self.highest_version > self.fields.supported => {
                Err(hints::undeclared_version(name, field, self.highest_version))
            }
            (_, Some(field)) => Err(hints::altered(name, field, self.digests.omitted)),
        }
    }

    /// Returns a copy from `decode`, and the innermost field in which every copy differs from the
    /// described value. That field may have no name.
    fn find_alteration<T: Serialize>(
        &self,
        length: u64,
        decode: &dyn Fn() -> Result<T, String>,
    ) -> Result<(T, Option<Option<Field>>), String> {
        let mut copy = decode()?;
        let first = self.digests_of(&copy);
        let mut altered = self.digests.differences(&first);

        // A field that differs between two copies is encoded with a nonce, the time or the order of
        // a hash map, so its difference from the original proves nothing.
        let mut confirmations = confirmations(length);
        while !altered.is_empty() && confirmations > 0 {
            drop(copy);
            copy = decode()?;
            let next = self.digests_of(&copy);
            altered.retain(|field| first.agrees_with(&next, *field));
            confirmations -= 1;
        }
        Ok((copy, altered.first().copied()))
    }

    /// Names the innermost field in which `other` differs from the described value.
    pub fn name_difference(&self, other: &impl Serialize) -> Option<String> {
        let field = *self.digests.differences(&self.digests_of(other)).first()?;
        field.map(|field| field.to_string())
    }

    fn digests_of(&self, value: &impl Serialize) -> FieldDigests {
        self.fields.run(|| FieldDigests::of(value))
    }
}

/// An output for postcard that fails unless it receives exactly these bytes.
struct Comparing<'a>(&'a [u8]);

impl Flavor for Comparing<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0 = self.0.strip_prefix(bytes).ok_or(postcard::Error::SerializeBufferFull)?;
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        if self.0.is_empty() { Ok(()) } else { Err(postcard::Error::SerializeBufferFull) }
    }
}
