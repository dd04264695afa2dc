//! Searches a value for a collection whose order may differ between equal values. The search is a
//! serde `Serializer` without output, which fails at the first such collection.

use super::is_type_named;
use serde::ser::{self, Impossible, Serialize, Serializer};
use std::fmt::Display;

/// Returns whether `value` contains a hash set, or any map other than a `BTreeMap`.
pub(super) fn has_unordered_collection(value: &impl Serialize) -> bool {
    value.serialize(Probe).is_err()
}

struct Probe;

#[derive(Debug, thiserror::Error)]
#[error("the value has an unordered collection")]
struct Found;

impl ser::Error for Found {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

type Search = Result<(), Found>;

/// Implements methods that ignore their arguments, and return the same result.
macro_rules! constant_methods {
    ($result:expr => $output:ty; $($method:ident($($argument:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $(_: $argument),*) -> Result<$output, Found> {
            $result
        }
    )*};
}

impl Serializer for Probe {
    type Ok = ();
    type Error = Found;
    type SerializeMap = Impossible<(), Found>;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    // These values have no parts.
    constant_methods! {
        Ok(()) => ();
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
    constant_methods! {
        Ok(Self) => Self;
        serialize_seq(Option<usize>);
        serialize_tuple(usize);
        serialize_tuple_struct(&str, usize);
        serialize_tuple_variant(&str, u32, &str, usize);
        serialize_struct(&str, usize);
        serialize_struct_variant(&str, u32, &str, usize);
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
        elements.into_iter().try_for_each(|element| element.serialize(Self))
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
        entries.into_iter().try_for_each(|entry| entry.serialize(Self))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Found> {
        Err(Found)
    }
}

/// Implements the traits through which serde passes the parts of a value.
macro_rules! parts {
    ($($trait:ident::$method:ident($($name:ty)?);)*) => {$(
        impl ser::$trait for Probe {
            type Ok = ();
            type Error = Found;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Search {
                value.serialize(Self)
            }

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
