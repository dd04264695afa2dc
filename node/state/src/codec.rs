//! Encodes the application's values with postcard, and checks that they survive. Postcard is not
//! self-describing, so it can encode some types that it can't decode, or decodes as other values.

mod check;
mod hints;
mod layout;
mod stream;
mod untrusted;

pub use check::{
    Expected, check, check_nothing_omitted, check_upgrade_keeps_fields, find_unsupported_type,
};
pub(crate) use check::{check_command, confirmations};
pub use layout::{Downgrade, Layout};
pub use stream::read;
pub use untrusted::decode_untrusted;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io::Write;

/// A command up to this size is encoded on the stack.
const SHORT_BYTES_MAX: usize = 512;

/// Appends the encoded `value` to `buffer`. The error explains the likely problem with the type.
pub fn encode<T: Serialize>(value: &T, buffer: Vec<u8>) -> Result<Vec<u8>, String> {
    postcard::to_extend(value, buffer).map_err(|error| hints::unencodable(value, &error))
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
    postcard::to_io(value, writer).map(drop).map_err(|error| hints::unencodable(value, &error))
}

/// Decodes a value that must occupy all of `bytes`.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err("bytes are left over".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
