//! Decodes an application's JSON, and refuses the unknown fields that serde would drop. Such a
//! field may be a misspelt condition, without which a command would apply unconditionally.

use holm_state::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Decodes `text`, which must be exactly one value without unknown fields.
pub(super) fn decode<T: Serialize + DeserializeOwned>(text: &str) -> Result<T, String> {
    let (value, mut unknown) = decode_noting_ignored(text).map_err(|error| error.to_string())?;

    // `serde_ignored` can't see into the input that serde buffers for `flatten`, `tag` and
    // `untagged`. Postcard can't decode such types, so only they pay for a second check.
    if unknown.is_none() && !survives_postcard(&value) {
        unknown = find_dropped_field(text, &value).map_err(|error| error.to_string())?;
    }

    match unknown {
        Some(path) => Err(format!("unknown field `{path}`")),
        None => Ok(value),
    }
}

/// Returns the value, and the path of the first field that its type has ignored.
fn decode_noting_ignored<T: DeserializeOwned>(
    text: &str,
) -> serde_json::Result<(T, Option<String>)> {
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let mut ignored = None;
    let value = serde_ignored::deserialize(&mut deserializer, |path| {
        // A `?` stands for an option or a newtype, which the client does not see.
        ignored.get_or_insert_with(|| path.to_string().replace("?.", ""));
    })?;

    deserializer.end()?;
    Ok((value, ignored))
}

fn survives_postcard<T: Serialize + DeserializeOwned>(value: &T) -> bool {
    codec::to_bytes(value).is_ok_and(|bytes| codec::check(value, &bytes).is_ok())
}

/// Returns the path of a field that `text` has, and that the JSON form of `value` lacks.
fn find_dropped_field(text: &str, value: &impl Serialize) -> serde_json::Result<Option<String>> {
    // Unlike `to_value`, the way through text accepts 128-bit integers.
    let kept = serde_json::from_str(&serde_json::to_string(value)?)?;
    Ok(find_missing(&serde_json::from_str(text)?, &kept))
}

/// The recursion is as deep as `sent`, which the parser limits to 128 levels.
fn find_missing(sent: &Value, kept: &Value) -> Option<String> {
    match sent {
        Value::Object(fields) => fields.iter().find_map(|(name, field)| match kept.get(name) {
            Some(kept) => Some(format!("{name}.{}", find_missing(field, kept)?)),
            // A type may omit an empty option or collection.
            None if is_empty(field) => None,
            None => Some(name.clone()),
        }),
        Value::Array(elements) => elements.iter().enumerate().find_map(|(index, element)| {
            Some(format!("{index}.{}", find_missing(element, &kept[index])?))
        }),
        _ => None,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(elements) => elements.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        other => other.is_null(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Serialize, Deserialize)]
    struct Set {
        #[serde(alias = "if")]
        expect: Option<u128>,
    }

    #[derive(Serialize, Deserialize)]
    struct Limit {
        #[serde(skip_serializing_if = "Option::is_none")]
        max: Option<u64>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    }

    #[derive(Serialize, Deserialize)]
    enum Command {
        Clear,
        Set(Set),
        Batch {
            sets: Vec<Option<Set>>,
        },
        Named(BTreeMap<String, Set>),
        Flat {
            #[serde(flatten)]
            limit: Limit,
        },
        Tagged(Vec<Tagged>),
        Adjacent(Adjacent),
        Untagged(Untagged),
        Any(Value),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        All,
        First { max: u64 },
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type", content = "with")]
    enum Adjacent {
        First(Limit),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        First(Limit),
    }

    #[test]
    fn unknown_field_is_named_in_every_kind_of_type() {
        // Each body is valid without `EXTRA`.
        for (body, path) in [
            (r#"{"Set":{"if":18446744073709551616 EXTRA}}"#, "typo"),
            (r#"{"Batch":{"sets":[] EXTRA}}"#, "typo"),
            (r#"{"Batch":{"sets":[null,{"expect":1 EXTRA}]}}"#, "sets.1.typo"),
            (r#"{"Named":{"a":{"expect":null EXTRA}}}"#, "a.typo"),
            (r#"{"Flat":{"max":null,"tags":[] EXTRA}}"#, "Flat.typo"),
            (r#"{"Tagged":[{"type":"All" EXTRA}]}"#, "Tagged.0.typo"),
            (r#"{"Tagged":[{"type":"First","max":1 EXTRA}]}"#, "Tagged.0.typo"),
            (r#"{"Adjacent":{"with":{"max":1 EXTRA},"type":"First"}}"#, "Adjacent.with.typo"),
            (r#"{"Untagged":{"max":1 EXTRA}}"#, "Untagged.typo"),
        ] {
            assert_eq!(decode::<Command>(&body.replace("EXTRA", "")).err(), None, "{body}");

            let error = decode::<Command>(&body.replace("EXTRA", r#","typo":0"#)).err();
            assert_eq!(error, Some(format!("unknown field `{path}`")), "{body}");
        }
    }

    #[test]
    fn unit_variant_takes_no_fields_and_value_takes_all() {
        for (body, is_valid) in [
            (r#""Clear""#, true),
            (r#"{"Clear":{"typo":0}}"#, false),
            (r#"{"Clear":null,"typo":0}"#, false),
            (r#"{"Any":{"a":[{"b":0}]}}"#, true),
        ] {
            assert_eq!(decode::<Command>(body).is_ok(), is_valid, "{body}");
        }
    }
}
