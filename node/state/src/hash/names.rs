//! [`digest_names`], which tells whether a decoded value has the type that was encoded.

use super::mix;
use super::serializer::Error;
use serde::ser::{self, Serialize};
use std::collections::BTreeSet;
use xxhash_rust::xxh64::xxh64;

type Name = &'static str;
type Done = Result<(), Error>;

/// Returns a digest of the names of the types, fields and variants in `value`, and of the kinds of
/// its scalars, each with its position. The order within collections does not count.
///
/// Session tokens store the digest, so it must not change between releases.
pub fn digest_names(value: &impl Serialize) -> u32 {
    let mut observer = Observer::default();

    // An encoder reports the failure.
    let _ = value.serialize(&mut observer);
    (observer.labels.into_iter().fold(0, mix) >> u32::BITS) as u32
}

#[derive(Default)]
struct Observer {
    /// A hash of each label with its position.
    labels: BTreeSet<u64>,
    /// A hash of the way from the root to the current value.
    position: u64,
    /// The number of labels so far, including repeated ones.
    count: u64,
}

impl Observer {
    fn label(&mut self, label: Name) -> Done {
        self.position = xxh64(label.as_bytes(), self.position);
        self.labels.insert(self.position);
        self.count += 1;
        Ok(())
    }

    fn variant(&mut self, owner: Name, index: u32, name: Name) -> Result<Parts<'_>, Error> {
        self.position = mix(xxh64(owner.as_bytes(), self.position), index.into());
        self.parts(name)
    }

    fn parts(&mut self, label: Name) -> Result<Parts<'_>, Error> {
        self.label(label)?;
        Ok(Parts { position: self.position, observer: self, field_count: 0 })
    }
}

/// The fields or elements of a value.
struct Parts<'a> {
    observer: &'a mut Observer,
    position: u64,
    field_count: u64,
}

impl Parts<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, step: u64, value: &T) -> Done {
        self.observer.position = mix(self.position, step);
        value.serialize(&mut *self.observer)
    }

    /// A field without bytes does not count, so that `Since` can omit it.
    fn add_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Done {
        let count_before = self.observer.count;
        self.add(xxh64(name.as_bytes(), self.field_count), value)?;
        self.field_count += u64::from(self.observer.count > count_before);
        Ok(())
    }
}

/// Implements the methods for scalars. Those with one label are encoded alike.
macro_rules! scalars {
    ($($label:literal: $($method:ident($($type:ty)?))*;)*) => {$($(
        fn $method(self $(, _: $type)?) -> Done {
            self.label($label)
        }
    )*)*};
}

impl<'a> ser::Serializer for &'a mut Observer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    scalars! {
        "bool": serialize_bool(bool);
        "u8": serialize_u8(u8);
        "i8": serialize_i8(i8);
        "unsigned": serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128);
        "signed": serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128);
        "f32": serialize_f32(f32);
        "f64": serialize_f64(f64);
        "text": serialize_char(char) serialize_str(&str);
        "none": serialize_none();
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Done {
        self.collect_seq(bytes.first())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.parts("some")?.add(0, value)
    }

    fn serialize_unit(self) -> Done {
        Ok(())
    }

    fn serialize_unit_struct(self, name: Name) -> Done {
        self.label(name)
    }

    fn serialize_unit_variant(self, owner: Name, index: u32, name: Name) -> Done {
        self.variant(owner, index, name).map(drop)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Done {
        self.parts(name)?.add_field("", value)
    }

    fn serialize_newtype_variant<T>(self, owner: Name, index: u32, name: Name, value: &T) -> Done
    where
        T: Serialize + ?Sized,
    {
        self.variant(owner, index, name)?.add_field("", value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        self.parts("list")
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        self.parts("map")
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Error> {
        self.parts("tuple")
    }

    fn serialize_tuple_struct(self, name: Name, _: usize) -> Result<Parts<'a>, Error> {
        self.parts(name)
    }

    fn serialize_struct(self, name: Name, _: usize) -> Result<Parts<'a>, Error> {
        self.parts(name)
    }

    fn serialize_tuple_variant(
        self,
        owner: Name,
        index: u32,
        name: Name,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.variant(owner, index, name)
    }

    fn serialize_struct_variant(
        self,
        owner: Name,
        index: u32,
        name: Name,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.variant(owner, index, name)
    }
}

/// Implements the traits for compound values. Each method passes its name or a constant.
macro_rules! parts {
    ($(
        $trait:ident { $($method:ident($($name:ident)?) => $add:ident($($step:literal)?);)* }
    )*) => {$(
        impl ser::$trait for Parts<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Done {
                self.$add($($name,)? $($step,)? value)
            })*

            fn end(self) -> Done {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq { serialize_element() => add(0); }
    SerializeMap { serialize_key() => add(0); serialize_value() => add(1); }
    SerializeTuple { serialize_element() => add_field(""); }
    SerializeTupleStruct { serialize_field() => add_field(""); }
    SerializeTupleVariant { serialize_field() => add_field(""); }
    SerializeStruct { serialize_field(name) => add_field(); }
    SerializeStructVariant { serialize_field(name) => add_field(); }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::with_version;
    use serde::Serialize;

    /// Declares types, and returns the digest of a value.
    macro_rules! digest {
        ({ $($item:item)* } => $value:expr) => {{
            $(#[derive(Serialize)] #[allow(dead_code)] $item)*
            digest_names(&$value)
        }};
    }

    #[test]
    fn equal_bytes_of_other_types_differ() {
        let digests = [
            digest!({ enum Role { User, Admin } } => Role::User),
            digest!({ enum Role { Admin, User } } => Role::Admin),
            digest!({ enum Role { User, Admin } } => [vec![Role::User, Role::Admin]]),
            digest!({ enum Role { Admin, User } } => [vec![Role::Admin, Role::User]]),
            digest!({ struct User { id: u32 } } => User { id: 0 }),
            digest!({ struct Admin { id: u32 } } => Admin { id: 0 }),
            digest!({ struct User { id: i32 } } => User { id: 0 }),
            digest!({ struct User { a: u32, b: u32 } } => User { a: 0, b: 0 }),
            digest!({ struct User { b: u32, a: u32 } } => User { a: 0, b: 0 }),
            digest!({ struct UserId(u32); } => UserId(0)),
            digest!({ struct AdminId(u32); } => AdminId(0)),
        ];
        assert_eq!(BTreeSet::from(digests).len(), digests.len());
    }

    #[test]
    fn harmless_differences_keep_the_stored_digest() {
        let golden =
            digest!({ struct User { id: u32, key: Vec<u8> } } => User { id: 1, key: vec![2] });
        assert_eq!(golden, 1_161_044_522);

        let edited = with_version(0, || {
            digest!(
                { struct User {
                    #[serde(with = "crate::Since::<1>")]
                    age: u8,
                    id: u64,
                    key: bytes::Bytes,
                } } => User { age: 3, id: 4, key: "other".into() }
            )
        });
        assert_eq!(edited, golden);
        assert_eq!(digest_names(&vec![None, Some(1)]), digest_names(&vec![Some(2), None]));
    }
}
