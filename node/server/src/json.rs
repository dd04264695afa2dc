//! Parses JSON, with errors that repeat no value.

use serde::de::DeserializeOwned;

/// Parses a JSON document in any supported encoding.
pub(crate) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    from_json_text(&holm_text::decode(bytes).map_err(|error| error.to_string())?)
}

/// Parses a JSON document that has already been decoded.
pub fn from_json_text<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| without_value(&error.to_string()))
}

/// Removes the value, which may be a secret, from a message such as `invalid type: string "…",
/// expected an object`.
fn without_value(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid type: ") => {
            let found = found.split(['"', '`']).next().unwrap_or_default().trim_end();
            format!("{found}, expected {expected}")
        }
        _ => message.to_owned(),
    }
}
