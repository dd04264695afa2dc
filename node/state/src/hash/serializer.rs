//! The serde `Serializer` of a [`StateHasher`]. As in postcard, names, units and the nesting of
//! structs leave no trace, so two builds with the same encoding get the same hash.

use super::fields::Field;
use super::{Digest, ELEMENT_SEED, StateHasher, complexity, is_type_named, mix};
use serde::ser::{self, Serialize, Serializer};
use std::any::type_name;
use xxhash_rust::xxh64::xxh64;

// The variant numbers of an `Option`, as in postcard.
const NONE_VARIANT: u32 = 0;
const SOME_VARIANT: u32 = 1;

/// The error of a value's own `Serialize`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl ser::Error for Error {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

type Done = Result<(), Error>;

impl StateHasher {
    /// Mixes a scalar into both digests, and adds `weight` to the weighted count of hashed values.
    #[inline]
    const fn word(&mut self, word: u64, weight: u64) -> Done {
        self.current = self.current.then(Digest { exact: word, unordered: word });
        self.complexity += weight;
        Ok(())
    }

    /// Mixes bytes into both digests, and adds `weight` to the weighted count of hashed values.
    #[inline]
    fn bytes(&mut self, bytes: &[u8], weight: u64) -> Done {
        // The bytes may have been written in the random order of a hash map, so the unordered
        // digest sums the hashes of the single bytes.
        let add = |sum: u64, byte: &u8| sum.wrapping_add(mix(ELEMENT_SEED, u64::from(*byte)));
        let digest = Digest { exact: xxh64(bytes, 0), unordered: bytes.iter().fold(0, add) };

        self.current = self.current.then(digest);
        self.complexity += weight;
        Ok(())
    }

    /// Counts a collection among the hashed values, and starts hashing it. `add` combines the
    /// elements' digests, and so decides whether their order matters.
    #[inline]
    fn collection(&mut self, add: fn(Digest, Digest) -> Digest) -> Collection<'_> {
        self.complexity += complexity::COLLECTION;
        Collection { hasher: self, add, key: Digest::default(), elements: Digest::default() }
    }
}

/// Implements the methods for scalars, each from a conversion to 64 bits.
macro_rules! scalars {
    ($($method:ident($type:ty) => $convert:expr;)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Done {
            self.word($convert(value), complexity::SCALAR)
        }
    )*};
}

fn signed(value: impl Into<i64>) -> u64 {
    value.into().cast_unsigned()
}

impl<'a> Serializer for &'a mut StateHasher {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Collection<'a>;
    type SerializeMap = Collection<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool(bool) => u64::from;
        serialize_u16(u16) => u64::from;
        serialize_u32(u32) => u64::from;
        serialize_u64(u64) => u64::from;
        serialize_i8(i8) => signed;
        serialize_i16(i16) => signed;
        serialize_i32(i32) => signed;
        serialize_i64(i64) => signed;
        // The bits of a NaN depend on the processor.
        serialize_f64(f64) => |value: f64| if value.is_nan() { u64::MAX } else { value.to_bits() };
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> Done {
        self.serialize_f64(value.into())
    }

    fn serialize_char(self, value: char) -> Done {
        if self.is_stamp {
            return self.serialize_str(value.encode_utf8(&mut [0; size_of::<char>()]));
        }
        self.serialize_u32(value.into())
    }

    fn serialize_u128(self, value: u128) -> Done {
        let narrow = u64::try_from(value).ok().filter(|_| self.is_stamp);
        self.serialize_u64(narrow.unwrap_or_else(|| xxh64(&value.to_le_bytes(), 0)))
    }

    fn serialize_i128(self, value: i128) -> Done {
        let narrow = i64::try_from(value).ok().filter(|_| self.is_stamp).map(signed);
        self.serialize_u64(narrow.unwrap_or_else(|| xxh64(&value.to_le_bytes(), 0)))
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Done {
        self.word(value.into(), complexity::BYTE)
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Done {
        self.has_json |= value.starts_with("{\"") || value.starts_with("[{\"");
        self.bytes(value.as_bytes(), complexity::SCALAR)
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.bytes(value, complexity::COLLECTION)
    }

    #[inline]
    fn serialize_none(self) -> Done {
        self.word(NONE_VARIANT.into(), complexity::SCALAR)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.word(SOME_VARIANT.into(), complexity::SCALAR)?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_unit(self) -> Done {
        Ok(())
    }

    #[inline]
    fn serialize_unit_struct(self, _: &str) -> Done {
        Ok(())
    }

    #[inline]
    fn serialize_unit_variant(self, owner: &'static str, variant: u32, name: &'static str) -> Done {
        self.serialize_newtype_variant(owner, variant, name, &())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        owner: &'static str,
        variant: u32,
        name: &'static str,
        value: &T,
    ) -> Done {
        self.word(variant.into(), complexity::SCALAR)?;
        self.add_field(Field { owner, name }, value)
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Result<Collection<'a>, Error> {
        Ok(self.collection(Digest::append))
    }

    /// Hashes a sequence in order, or a hash set regardless of its random order.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Done {
        let is_set =
            is_type_named::<I>("HashSet") || (self.is_stamp && is_type_named::<I>("BTreeSet"));

        if self.is_stamp && !is_set && ["u8", "&u8"].contains(&type_name::<I::Item>()) {
            let append = |bytes, byte| postcard::to_extend(&byte, bytes);
            let bytes = elements.into_iter().try_fold(Vec::new(), append);
            return self.serialize_bytes(&bytes.map_err(<Error as ser::Error>::custom)?);
        }

        let mut collection = self.collection(if is_set { Digest::insert } else { Digest::append });
        for element in elements {
            collection.add(&element)?;
        }
        collection.finish()
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Collection<'a>, Error> {
        // Postcard fails here, and `FieldDigests` must find the same field.
        if length.is_none() && self.fields.is_some() {
            return Err(Error("a map has an unknown length".to_owned()));
        }

        // A state that counts as exactly one collection is taken for a run of opaque bytes. A map
        // never is one, so count it both here and in `collection`.
        self.complexity += complexity::COLLECTION;
        Ok(self.collection(Digest::insert))
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_struct(self, name: &'static str, fields: usize) -> Result<Self, Error> {
        self.serialize_struct(name, fields)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, fields: usize) -> Result<Self, Error> {
        // The name and the field count are not hashed. They only reveal differing builds.
        if !self.is_stamp {
            self.structs.insert((name, fields));
        }
        self.begin_fields(name, fields);
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        owner: &'static str,
        variant: u32,
        name: &'static str,
        fields: usize,
    ) -> Result<Self, Error> {
        self.serialize_struct_variant(owner, variant, name, fields)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        owner: &'static str,
        variant: u32,
        name: &'static str,
        fields: usize,
    ) -> Result<Self, Error> {
        self.serialize_unit_variant(owner, variant, name)?;
        self.begin_fields(name, fields);
        Ok(self)
    }
}

/// Implements a trait for values whose fields have no names.
macro_rules! unnamed_fields {
    ($($trait:ident::$method:ident;)*) => {$(
        impl ser::$trait for &mut StateHasher {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
                value.serialize(&mut **self)
            }

            #[inline]
            fn end(self) -> Done {
                Ok(())
            }
        }
    )*};
}

unnamed_fields! {
    SerializeTuple::serialize_element;
    SerializeTupleStruct::serialize_field;
    SerializeTupleVariant::serialize_field;
}

/// Implements a trait for values whose fields have names.
macro_rules! named_fields {
    ($($trait:ident)*) => {$(
        impl ser::$trait for &mut StateHasher {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T>(&mut self, name: &'static str, value: &T) -> Done
            where
                T: Serialize + ?Sized,
            {
                self.add_field(self.field(name), value)
            }

            fn skip_field(&mut self, name: &'static str) -> Done {
                self.omit_field(self.field(name));
                Ok(())
            }

            #[inline]
            fn end(self) -> Done {
                Ok(())
            }
        }
    )*};
}

named_fields!(SerializeStruct SerializeStructVariant);

/// A sequence, a set or a map that is being hashed.
pub struct Collection<'a> {
    hasher: &'a mut StateHasher,
    add: fn(Digest, Digest) -> Digest,
    /// The key of the next element of a map.
    key: Digest,
    elements: Digest,
}

impl Collection<'_> {
    /// Adds an element, with its key in a map. In a sequence or a set, `key` stays at its default.
    fn add<T: Serialize + ?Sized>(&mut self, element: &T) -> Done {
        let entry = self.key.then(self.hasher.digest_of(element)?);
        self.elements = (self.add)(self.elements, entry);
        Ok(())
    }

    #[inline]
    const fn finish(self) -> Done {
        self.hasher.current = self.hasher.current.then(self.elements);
        Ok(())
    }
}

impl ser::SerializeSeq for Collection<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Done {
        self.add(element)
    }

    #[inline]
    fn end(self) -> Done {
        self.finish()
    }
}

impl ser::SerializeMap for Collection<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done {
        self.key = self.hasher.digest_of(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        self.add(value)
    }

    #[inline]
    fn end(self) -> Done {
        self.finish()
    }
}
