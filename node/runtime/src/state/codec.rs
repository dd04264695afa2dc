//! Encodes an embedder's values, and checks that they can be decoded again. Postcard is not
//! self-describing: it can write some types that it can't read. No member could apply such bytes
//! once they are committed, so they are checked first.

use bytes::Bytes;
use memmap2::MmapMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::io::{Read, Write};

/// A command up to this size is encoded on the stack.
const SHORT_BYTES_MAX: usize = 512;

/// The attributes that lead to an error, and what to do instead.
fn cure(error: &postcard::Error) -> String {
    let cause = match error {
        postcard::Error::SerializeSeqLengthUnknown => "serde's `flatten`",
        postcard::Error::WontImplement => {
            "serde's `tag` or `untagged`, or a type like `serde_json::Value`"
        }
        _ => "serde's `skip_serializing_if`, or a `Deserialize` of your own",
    };
    format!(
        "it or a type in it probably has {cause}: give Holm a plain type, and convert it where \
         your program meets others"
    )
}

/// Encodes the value after these bytes. The error explains what is wrong with its type.
pub fn encode<T: Serialize>(value: &T, onto: Vec<u8>) -> Result<Vec<u8>, String> {
    postcard::to_extend(value, onto).map_err(|error| refusal::<T>(&error))
}

/// The same for a command. Most are short, and take a single allocation of their exact size.
pub(crate) fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, String> {
    match postcard::to_slice(value, &mut [0; SHORT_BYTES_MAX]) {
        Ok(short) => Ok(Bytes::copy_from_slice(short)),
        Err(_) => encode(value, Vec::with_capacity(2 * SHORT_BYTES_MAX)).map(Bytes::from),
    }
}

/// The same into a writer that does not fail.
pub(crate) fn write<T: Serialize>(value: &T, to: &mut impl Write) -> Result<(), String> {
    postcard::to_io(value, to).map(drop).map_err(|error| refusal::<T>(&error))
}

fn refusal<T>(error: &postcard::Error) -> String {
    format!("{} can't be encoded ({error}); {}", type_name::<T>(), cure(error))
}

/// Decodes a value from exactly these bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err("bytes are left over".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Checks that a value can be decoded from the bytes that it was encoded to.
pub fn check<T: DeserializeOwned>(bytes: &[u8]) -> Result<(), String> {
    postcard::from_bytes::<T>(bytes)
        .map(drop)
        .map_err(|error| not_read_back::<T>(bytes.len() as u64, &error))
}

pub(super) fn not_read_back<T>(length: u64, error: &postcard::Error) -> String {
    let name = type_name::<T>();
    format!("{name} can't be decoded from its own {length} bytes ({error}); {}", cure(error))
}

/// Decodes a value from a stream of `length` bytes. The outer error is for lack of memory.
pub(super) fn read<T: DeserializeOwned>(
    from: impl Read,
    length: u64,
) -> Result<postcard::Result<T>, String> {
    // Postcard keeps here what a type borrows, at worst everything. Strings and bytes that a type
    // owns only pass through, and the pages of a map take no memory until they are written.
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let mut scratch = MmapMut::map_anon(length)
        .map_err(|_| format!("its {length} bytes don't fit into memory"))?;
    Ok(postcard::from_io((from, &mut scratch)).map(|(value, _)| value))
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

    fn wrong<T: Serialize + DeserializeOwned>(value: &T) -> String {
        encode(value, Vec::new()).and_then(|bytes| check::<T>(&bytes)).unwrap_err()
    }

    #[test]
    fn what_can_be_written_and_not_read_is_found_and_named() {
        let names = [
            ("Tagged", "`tag`"),
            ("Untagged", "`untagged`"),
            ("Flat", "`flatten`"),
            ("Skipping", "`skip_serializing_if`"),
        ];
        let errors = [
            wrong(&Tagged::Open { name: "door".into() }),
            wrong(&Untagged::Number(7)),
            wrong(&Flat { more: BTreeMap::from([("a".to_owned(), 1)]) }),
            wrong(&Skipping { note: None }),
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
