//! Encodes the application's values with postcard, and checks that they can be decoded again.
//! Postcard is not self-describing, so it can encode some types that it cannot decode. Once such a
//! command is committed, no member could apply it, so commands are checked before they are
//! proposed.

mod layout;
mod stream;
mod untrusted;

pub use layout::{Downgrade, Layout};
pub use stream::read;
pub use untrusted::decode_untrusted;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::any::type_name;
use std::io::Write;

/// A command up to this size is encoded on the stack.
const SHORT_BYTES_MAX: usize = 512;

/// Returns a hint that names the serde attributes that most likely caused `error`.
fn hint_for(error: &postcard::Error) -> String {
    let cause = match error {
        postcard::Error::SerializeSeqLengthUnknown => "serde's `flatten`",
        postcard::Error::WontImplement => {
            "serde's `tag` or `untagged`, or a type like `serde_json::Value`"
        }
        _ => "serde's `skip_serializing_if`, or a `Deserialize` of your own",
    };
    format!(
        "the type or one of its fields probably uses {cause}: give Holm a plain type, and \
         convert to other representations at the boundary of your program"
    )
}

/// Appends the encoded `value` to `buffer`. The error explains the likely problem with the type.
pub fn encode<T: Serialize>(value: &T, buffer: Vec<u8>) -> Result<Vec<u8>, String> {
    postcard::to_extend(value, buffer).map_err(|error| encode_error::<T>(&error))
}

/// Encodes a command. A short command is encoded on the stack and needs one allocation of its exact
/// size.
pub fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, String> {
    match postcard::to_slice(value, &mut [0; SHORT_BYTES_MAX]) {
        Ok(short) => Ok(Bytes::copy_from_slice(short)),
        Err(_) => encode(value, Vec::with_capacity(2 * SHORT_BYTES_MAX)).map(Bytes::from),
    }
}

/// Encodes `value` into a writer. Any failure is reported as an encoding error, so the writer
/// should be infallible.
pub fn write<T: Serialize>(value: &T, writer: &mut impl Write) -> Result<(), String> {
    postcard::to_io(value, writer).map(drop).map_err(|error| encode_error::<T>(&error))
}

fn encode_error<T>(error: &postcard::Error) -> String {
    format!("{} can't be encoded ({error}); {}", type_name::<T>(), hint_for(error))
}

/// Decodes a value that must occupy all of `bytes`.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err("bytes are left over".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks that a value of type `T` can be decoded from its own encoding, `bytes`.
pub fn check<T: DeserializeOwned>(bytes: &[u8]) -> Result<(), String> {
    const UNVERSIONED: u32 = 0;
    check_for_version::<T>(bytes, UNVERSIONED)
}

/// Like [`check`]. If the build declares a `version`, also checks that no bytes are left over,
/// which would stop every member.
pub(crate) fn check_for_version<T: DeserializeOwned>(
    bytes: &[u8],
    version: u32,
) -> Result<(), String> {
    match postcard::take_from_bytes::<T>(bytes) {
        Ok((_, [_, ..])) if version > 0 => Err(leftover_error::<T>()),
        Ok(_) => Ok(()),
        Err(error) => Err(round_trip_error::<T>(bytes.len() as u64, &error)),
    }
}

/// Formats the error for a type that decodes fewer bytes than it encodes.
pub fn leftover_error<T>() -> String {
    format!("{} decodes fewer bytes than it encodes; fix its `Deserialize`", type_name::<T>())
}

/// Formats the error for a type that cannot be decoded from its own encoding of `length` bytes.
pub fn round_trip_error<T>(length: u64, error: &postcard::Error) -> String {
    let name = type_name::<T>();
    format!("{name} can't be decoded from its own {length} bytes ({error}); {}", hint_for(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Open { name: String },
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u64),
    }

    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        more: BTreeMap<String, u64>,
    }

    #[derive(Serialize, Deserialize)]
    struct Skipping {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u64>,
    }

    fn round_trip_failure<T: Serialize + DeserializeOwned>(value: &T) -> String {
        encode(value, Vec::new()).and_then(|bytes| check::<T>(&bytes)).unwrap_err()
    }

    #[test]
    fn undecodable_type_is_detected_and_named() {
        let names = [
            ("Tagged", "`tag`"),
            ("Untagged", "`untagged`"),
            ("Flat", "`flatten`"),
            ("Skipping", "`skip_serializing_if`"),
        ];
        let errors = [
            round_trip_failure(&Tagged::Open { name: "door".into() }),
            round_trip_failure(&Untagged::Number(7)),
            round_trip_failure(&Flat { more: BTreeMap::from([("a".to_owned(), 1)]) }),
            round_trip_failure(&Skipping { note: None }),
        ];
        for ((name, attribute), error) in names.iter().zip(errors) {
            assert!(error.contains(&format!("::{name} can't be ")), "{error}");
            assert!(error.contains(attribute), "{error}");
            assert!(error.contains("give Holm a plain type"), "{error}");
        }
        let bytes = encode(&Skipping { note: Some(1) }, Vec::new()).unwrap();
        assert_eq!(check::<Skipping>(&bytes), Ok(()));
    }
}
