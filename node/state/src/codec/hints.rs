//! The messages for a value that does not survive its encoding. Each names the type, the field if
//! serde reveals it, and the remedy.

use crate::hash::fields::{Field, FieldDigests};
use serde::Serialize;
use std::any::type_name;

const REMEDY: &str =
    "give Holm a plain type, and convert to other representations at the boundary of your program";

/// The usual reasons why a decoder reads something else than the encoder has written.
const MISREADING_CAUSES: &str = "serde's `skip_serializing`, `skip_deserializing` or \
    `skip_serializing_if`, `skip` on a variant, or a `Deserialize` of your own";

const ALTERATION_HINT: &str = ". If the `Deserialize` normalizes, do that first. Floats in JSON \
    text need serde_json's feature `float_roundtrip`";

pub(super) fn unencodable<T: Serialize>(value: &T, error: &postcard::Error) -> String {
    let name = type_name::<T>();
    let cause = match error {
        postcard::Error::SerializeSeqLengthUnknown => "serde's `flatten`",
        postcard::Error::SerdeSerCustom => "a `Serialize` that refuses this value",
        _ => return format!("{name} can't be encoded ({error})"),
    };

    // Postcard discards the text of an error, and does not know the field.
    let digests = FieldDigests::of(value);
    let text = digests.error.unwrap_or_else(|| error.to_string());
    format!("{name} can't be encoded ({text}); {}", blame(digests.failed, cause))
}

/// `failed` is the field at which the decoder has failed. An `omitted` one shifts all later fields.
pub(super) fn undecodable(
    name: &str,
    length: usize,
    error: &postcard::Error,
    failed: Option<Field>,
    omitted: Option<Field>,
) -> String {
    let hint = match (error, omitted) {
        (postcard::Error::WontImplement, _) => {
            blame(failed, "serde's `tag` or `untagged`, or a type like `serde_json::Value`")
        }
        (_, Some(field)) => blame_omission(field),
        (_, None) => blame(failed, MISREADING_CAUSES),
    };
    format!("{name} can't be decoded from its own {length} bytes ({error}); {hint}")
}

pub(super) fn altered(name: &str, field: Option<Field>, omitted: Option<Field>) -> String {
    let hint = omitted.map_or_else(|| blame(field, MISREADING_CAUSES), blame_omission);
    let more = if omitted.is_some() { "" } else { ALTERATION_HINT };
    format!("{name} can't be decoded as the same value; {hint}{more}")
}

pub(super) fn undeclared_version(name: &str, field: Option<Field>, version: u32) -> String {
    let field = field.map_or("a field".to_owned(), |field| field.to_string());
    format!(
        "{name} would lose {field}, because its `Since` is above the build's version; raise \
         `STATE_VERSION` to {version}"
    )
}

pub(super) fn uninitialized(name: &str, field: Option<Field>, version: u32) -> String {
    let field = field.map_or("a field".to_owned(), |field| field.to_string());
    format!(
        "{name} would lose {field}, which is set although version {version} omits it; leave a \
         `Since` field at its type's default, also in the initial state, until `on_upgrade` sets it"
    )
}

pub(super) fn leftover(name: &str) -> String {
    format!(
        "{name} decodes fewer bytes than it encodes; fix its `Deserialize`, or use serde's `skip` instead of `skip_deserializing`"
    )
}

fn blame(field: Option<Field>, cause: &str) -> String {
    let place = field.map_or("the type".to_owned(), |field| field.to_string());
    format!("{place} probably uses {cause}: {REMEDY}")
}

fn blame_omission(field: Field) -> String {
    format!("{field} uses serde's `skip_serializing_if`: remove that attribute, or {REMEDY}")
}
