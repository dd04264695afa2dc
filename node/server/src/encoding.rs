//! Decodes JSON as editors and shells save it: in UTF-8 or UTF-16, with or without a byte order
//! mark.

use holm_runtime::config::text;
use serde::de::DeserializeOwned;
use std::borrow::Cow;

const BYTE_ORDER_MARK: u16 = 0xfeff;

/// Parses a JSON document in any of the supported encodings.
pub fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = to_utf8(bytes).map_err(|problem| format!("the JSON {problem}"))?;
    serde_json::from_str(&text).map_err(|error| without_value(&error.to_string()))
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

/// Returns the text of a JSON document, without a byte order mark.
///
/// # Errors
/// Returns a message that names the likely encoding, and continues a sentence about the input.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let invalid = |problem: &str| format!("{problem}; {}", text::ENCODING_HINT);

    // `FF FE` and `FE FF` are byte order marks. Without one, the position of the zero bytes shows
    // the encoding, because JSON begins with an ASCII character.
    let decode_unit = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, ..] | [_, 0, 0, 0, ..] => {
            return Err(invalid("is in UTF-32, or is not text"));
        }
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ if bytes.contains(&0) => return Err(invalid("is not text")),
        _ => {
            return text::decode(bytes).map(Cow::Borrowed).map_err(|(_, problem)| invalid(problem));
        }
    };

    let (pairs, odd_byte) = bytes.as_chunks();
    let units = pairs.iter().copied().map(decode_unit).skip_while(|unit| *unit == BYTE_ORDER_MARK);
    match char::decode_utf16(units).collect() {
        Ok(text) if odd_byte.is_empty() => Ok(Cow::Owned(text)),
        _ => Err(invalid("is truncated or invalid UTF-16")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_encodings_give_the_same_text() {
        let json = "{\"é🦀\": 1}\r\n";
        for text in [json.to_owned(), format!("\u{feff}{json}")] {
            let utf16 = |to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes);
            let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
            for bytes in [text.clone().into_bytes(), little.collect(), big.collect()] {
                assert_eq!(to_utf8(&bytes).as_deref(), Ok(json), "{bytes:?}");
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, cause) in [
            (&b"\"caf\xe9\""[..], "code page"),
            (b"\xff\xfe\0\0{\0\0\0", "UTF-32"),
            (b"\xff\xfe{\0}", "truncated"),
            (b"PK\x03\x04\0", "not text"),
        ] {
            let error = to_utf8(bytes).expect_err(cause);
            assert!(error.contains(cause), "{error}");
        }
    }
}
