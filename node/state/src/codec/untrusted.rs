//! Decodes postcard from outside the cluster. Postcard has no limits of its own: a few kilobytes of
//! a recursive type overflow the stack, and ten bytes can announce 2⁶⁴ empty elements. To enforce
//! limits, this decoder follows its place in the value, so it can also name a field that fails.

use crate::hash::fields::Field;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer,
    MapAccess, SeqAccess, VariantAccess, Visitor,
};
use std::cell::Cell;
use std::fmt;

/// The deepest nesting of values. serde_json has the same limit.
const DEPTH_MAX: usize = 128;
/// The number of values that any input may have.
const VALUES_BASE: usize = 1 << 16;
/// The further values allowed for each byte. Structs and units are values that take no bytes.
const VALUES_PER_BYTE: usize = 16;

/// Like [`decode`](super::decode), with limits on the nesting and the number of values.
pub fn decode_untrusted<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let budget = Budget::new(bytes);
    let mut deserializer = postcard::Deserializer::from_bytes(bytes);
    let result = T::deserialize(budget.scope().wrap(&mut deserializer));
    let value = result.map_err(|error| budget.violation.take().unwrap_or(error.to_string()))?;

    match deserializer.finalize() {
        Ok([]) => Ok(value),
        _ => Err("bytes are left over".to_owned()),
    }
}

/// Returns the innermost field or variant of a `T` that can't be decoded from `bytes`.
pub(super) fn find_undecodable_field<T: DeserializeOwned>(bytes: &[u8]) -> Option<Field> {
    let budget = Budget::new(bytes);
    let mut deserializer = postcard::Deserializer::from_bytes(bytes);
    T::deserialize(budget.scope().wrap(&mut deserializer)).err()?;

    // A limit may have ended the search before the field.
    budget.failed_field.get().filter(|_| budget.violation.take().is_none())
}

/// The state of the limits for one input.
struct Budget {
    values_left: Cell<usize>,
    /// Describes the exceeded limit, because postcard discards the text of an error.
    violation: Cell<Option<String>>,
    failed_field: Cell<Option<Field>>,
}

impl Budget {
    fn new(bytes: &[u8]) -> Self {
        let values_max = bytes.len().saturating_mul(VALUES_PER_BYTE).saturating_add(VALUES_BASE);
        Self {
            values_left: Cell::new(values_max),
            violation: Cell::new(None),
            failed_field: Cell::new(None),
        }
    }

    fn scope(&self) -> Scope<'_> {
        Scope { depth: 0, budget: self, owner: "", names: &[] }
    }
}

/// The place of a value within the input.
#[derive(Clone, Copy)]
struct Scope<'a> {
    depth: usize,
    budget: &'a Budget,
    /// The name of the struct, enum or variant, if the value is one.
    owner: &'static str,
    /// Its fields or variants, from the current one on.
    names: &'static [&'static str],
}

/// Wraps any of serde's decoding interfaces, and passes its scope on to the nested ones.
struct Limited<'a, T> {
    inner: T,
    scope: Scope<'a>,
}

impl<'a> Scope<'a> {
    fn wrap<T>(self, inner: T) -> Limited<'a, T> {
        Limited { inner, scope: self }
    }

    /// Counts a value, and returns the scope of its parts.
    fn enter<E: Error>(self) -> Result<Self, E> {
        if self.depth == DEPTH_MAX {
            return Err(self.fail(format!("values are nested more than {DEPTH_MAX} levels deep")));
        }
        let Some(values_left) = self.budget.values_left.get().checked_sub(1) else {
            return Err(self.fail(format!("there are more than {VALUES_PER_BYTE} values per byte")));
        };

        self.budget.values_left.set(values_left);
        Ok(Self { depth: self.depth + 1, names: &[], ..self })
    }

    /// Notes the current field if it has failed, and no field within it has.
    fn track<T, E>(self, result: Result<T, E>) -> Result<T, E> {
        let failed = &self.budget.failed_field;
        if result.is_err() && failed.get().is_none() {
            failed.set(self.names.first().map(|name| Field { owner: self.owner, name }));
        }
        result
    }

    /// Passes over `count` fields or variants.
    fn skip(self, count: usize) -> Self {
        Self { names: self.names.get(count..).unwrap_or_default(), ..self }
    }

    fn fail<E: Error>(self, violation: String) -> E {
        let error = E::custom(&violation);
        self.budget.violation.set(Some(violation));
        error
    }
}

/// Forwards the methods for values without parts.
macro_rules! forward_scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.scope.enter::<D::Error>()?;
            self.inner.$method(visitor)
        }
    )*};
}

/// Forwards the methods for values that may have parts, whose visitor must be wrapped too.
macro_rules! forward_containers {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, D::Error> {
            let scope = self.scope.enter::<D::Error>()?;
            self.inner.$method($($argument,)* scope.wrap(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Limited<'_, D> {
    type Error = D::Error;

    // Postcard refuses `any` and `ignored_any`, so they have no parts either.
    forward_scalars! {
        deserialize_any deserialize_ignored_any deserialize_identifier deserialize_unit
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    forward_containers! {
        deserialize_option();
        deserialize_seq();
        deserialize_map();
        deserialize_tuple(length: usize);
        deserialize_unit_struct(name: &'static str);
        deserialize_newtype_struct(name: &'static str);
        deserialize_tuple_struct(name: &'static str, length: usize);
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        owner: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let scope = Scope { owner, names, ..self.scope.enter::<D::Error>()? };
        self.inner.deserialize_struct(owner, names, scope.wrap(visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        owner: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let scope = Scope { owner, names, ..self.scope.enter::<D::Error>()? };
        self.inner.deserialize_enum(owner, names, scope.wrap(visitor))
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Limited<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.scope.wrap(value))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.scope.wrap(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.scope.wrap(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.scope.wrap(entries))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.scope.wrap(variant))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Limited<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.scope.wrap(value))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let scope = self.scope;
        self.scope = scope.skip(1);
        scope.track(self.inner.next_element_seed(scope.wrap(seed)))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

// There is no size hint, because a collection may allocate for the announced number of entries.
impl<'de, A: MapAccess<'de>> MapAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.scope.wrap(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.scope.wrap(seed))
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Limited<'a, A> {
    type Error = A::Error;
    type Variant = Limited<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        // Postcard identifies a variant by its index.
        let (index, variant) = self.inner.variant::<u32>()?;
        let tag = seed.deserialize(IntoDeserializer::<A::Error>::into_deserializer(index))?;
        Ok((tag, self.scope.skip(index as usize).wrap(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.scope.track(self.inner.newtype_variant_seed(self.scope.wrap(seed)))
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let scope = Scope { names: &[], ..self.scope };
        self.scope.track(self.inner.tuple_variant(length, scope.wrap(visitor)))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let owner = self.scope.names.first().copied().unwrap_or_default();
        let scope = Scope { owner, names: fields, ..self.scope };
        self.inner.struct_variant(fields, scope.wrap(visitor))
    }
}

#[cfg(test)]
mod tests {
    use super::decode_untrusted;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Tree {
        Leaf(Ipv4Addr, u128),
        Boxed(Box<Tree>),
        Optional { child: Option<Box<Tree>> },
        List(Vec<Tree>),
        Map(BTreeMap<String, Tree>),
    }

    #[test]
    fn nesting_of_every_kind_is_limited() {
        let leaf = postcard::to_stdvec(&Tree::Leaf(Ipv4Addr::LOCALHOST, 7)).unwrap();
        let levels: [&[u8]; 4] = [&[1], &[2, 1], &[3, 1], &[4, 1, 0]];
        for level in levels {
            let shallow = [level.repeat(50), leaf.clone()].concat();
            let expected: Tree = postcard::from_bytes(&shallow).unwrap();
            assert_eq!(decode_untrusted::<Tree>(&shallow), Ok(expected));

            let error = decode_untrusted::<Tree>(&level.repeat(300_000)).unwrap_err();
            assert!(error.contains("128 levels"), "{error}");
        }
    }

    #[test]
    fn endless_empty_elements_are_refused() {
        let length = postcard::to_stdvec(&usize::MAX).unwrap();
        assert!(decode_untrusted::<Vec<()>>(&length).is_err());
    }
}
