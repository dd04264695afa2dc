//! Searches a value for what its encoding doesn't show: collections whose order may differ between
//! equal values, and omitted fields. The search is a serde `Serializer` without output, which fails
//! at its first finding.

use super::is_type_named;
use serde::ser::{self, Impossible, Serialize, Serializer};
use std::cell::Cell;
use std::fmt::Display;

/// Returns whether `value` contains a hash set, or any map other than a `BTreeMap`.
pub(super) fn has_unordered_collection(value: &impl Serialize) -> bool {
    value.serialize(Probe { field_count: None }).is_err()
}

/// Returns the number of fields in `value`, unless it has an unordered collection or omits a named
/// field. If a value and its decoded copy have the same count and encoding, they are equal.
pub(crate) fn count_fields(value: &impl Serialize) -> Option<usize> {
    let count = Cell::new(0);
    value.serialize(Probe { field_count: Some(&count) }).ok()?;
    Some(count.get())
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    /// `None` if omitted fields don't matter.
    field_count: Option<&'a Cell<usize>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the value has an unordered collection or an omitted field")]
struct Found;

impl ser::Error for Found {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

type Search = Result<(), Found>;

/// Implements the methods for values without parts.
macro_rules! scalar_methods {
    ($($method:ident($($argument:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $(_: $argument),*) -> Search {
            Ok(())
        }
    )*};
}

/// Implements methods that begin a value with parts, whose number is the last argument.
macro_rules! counting_methods {
    ($($method:ident($($argument:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $(_: $argument,)* fields: usize) -> Result<Self, Found> {
            if let Some(count) = self.field_count {
                count.set(count.get() + fields);
            }
            Ok(self)
        }
    )*};
}

impl Serializer for Probe<'_> {
    type Ok = ();
    type Error = Found;
    type SerializeMap = Impossible<(), Found>;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalar_methods! {
        serialize_bool(bool);
        serialize_char(char);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_f32(f32);
        serialize_f64(f64);
        serialize_str(&str);
        serialize_bytes(&[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(&str);
        serialize_unit_variant(&str, u32, &str);
    }

    // The search continues in the parts of these values.
    counting_methods! {
        serialize_tuple();
        serialize_tuple_struct(&str);
        serialize_tuple_variant(&str, u32, &str);
        serialize_struct(&str);
        serialize_struct_variant(&str, u32, &str);
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Found> {
        Ok(self)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Search {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Search {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Search {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        value: &T,
    ) -> Search {
        value.serialize(self)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Search {
        if is_type_named::<I>("HashSet") {
            return Err(Found);
        }
        elements.into_iter().try_for_each(|element| element.serialize(self))
    }

    fn collect_map<K, V, I>(self, entries: I) -> Search
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        if !is_type_named::<I>("BTreeMap") {
            return Err(Found);
        }
        entries.into_iter().try_for_each(|entry| entry.serialize(self))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Found> {
        Err(Found)
    }
}

/// Implements the traits through which serde passes the parts of a value.
macro_rules! parts {
    ($($trait:ident::$method:ident($($name:ty)?);)*) => {$(
        impl ser::$trait for Probe<'_> {
            type Ok = ();
            type Error = Found;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Search {
                value.serialize(*self)
            }

            $(
                #[inline]
                fn skip_field(&mut self, _: $name) -> Search {
                    if self.field_count.is_some() { Err(Found) } else { Ok(()) }
                }
            )?

            #[inline]
            fn end(self) -> Search {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(&'static str);
    SerializeStructVariant::serialize_field(&'static str);
}
