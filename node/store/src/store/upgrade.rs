//! The replicated command that upgrades a [`Store`] to a newer [`Extension`], a level of features
//! that every member must support. Older binaries can decode neither this command nor later
//! snapshots, so they stop instead of diverging.
//!
//! ```text
//! │ TAG u8 │ extension u8 │ another extension command, optional │
//! ```

use super::Store;
use holm_raft_core::Index;
use holm_state::extension::Extension;

/// The first byte of an encoded upgrade.
#[doc(hidden)]
pub const TAG: u8 = 5;

/// Encodes an upgrade to [`Extension::AUTOMATIC`], followed by `command`, which may be empty.
#[doc(hidden)]
pub fn encode(command: &[u8]) -> Vec<u8> {
    [&[TAG, Extension::AUTOMATIC as u8], command].concat()
}

/// Decodes the number of the extension (the level of store features) that an upgrade or a snapshot
/// requires. Fails if this build does not support the extension.
pub(super) fn decode_extension(number: u8) -> Result<Extension, String> {
    Extension::from_number(number).ok_or_else(|| {
        let newest = Extension::NEWEST as u8;
        format!("it needs store extension {number}, and this build has {newest}: upgrade holm")
    })
}

impl Store {
    /// Records that the store now requires the feature level that the upgrade `command` names. Then
    /// applies the rest of the command, unless it is empty, and returns its encoded reply.
    pub(super) fn upgrade(&mut self, mut command: &[u8], index: Index) -> Result<Vec<u8>, String> {
        while let [TAG, extension, rest @ ..] = command {
            self.upgraded_to = self.upgraded_to.max(decode_extension(*extension)?);
            command = rest;
        }

        if command.is_empty() { Ok(Vec::new()) } else { self.apply_extension(command, index) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_state::codec;

    /// Applies an entry to an empty store as a member does. Returns the encoded reply or the reason
    /// to stop, and the store.
    fn apply(entry: &[u8]) -> (Result<Vec<u8>, String>, Store) {
        let mut store = Store::default();
        let reply = if Store::is_extension(entry) {
            store.apply_extension(entry, Index(1))
        } else {
            let reply = store.apply_encoded(entry).map_err(|error| error.to_string());
            reply.and_then(|reply| codec::encode(&reply, Vec::new()))
        };
        (reply, store)
    }

    /// Members of two releases apply the same log, so no row may change.
    #[test]
    fn edge_cases_apply_as_in_0_1_6() {
        use Extension::{Changes, Checkpoints, CounterDeletion, Couriers, None};

        let reply = |bytes: &[u8]| Ok(bytes.to_vec());
        let truncated = || Err(postcard::Error::DeserializeUnexpectedEnd.to_string());
        let no_variant = || Err(postcard::Error::SerdeDeCustom.to_string());
        let not_text = || Err(postcard::Error::DeserializeBadUtf8.to_string());
        let too_long = || Err("bytes are left over".to_owned());
        let unknown = || Err("unknown command from a later version".to_owned());
        let too_new = || Err(decode_extension(0xff).unwrap_err());

        // Each row has an entry and its result, and then the store's extension and revision.
        for (entry, result, extension, revision) in [
            // A plain command may have trailing bytes, but its tag must be a single byte.
            (&b""[..], truncated(), None, 0),
            (b"\x00\x01k\x02", reply(&[0, 2]), None, 0),
            (b"\x01\x01k\x01v\x00", reply(&[2, 1]), None, 1),
            (b"\x01\x01k\x01v\x00?", reply(&[2, 1]), None, 1),
            (b"\x02\x01k\x00", reply(&[5]), None, 0),
            (b"\x81\x00\x01k\x01v\x00", unknown(), None, 0),
            (b"\x7f", unknown(), None, 0),
            // Changes and courier steps.
            (b"\x03", truncated(), None, 0),
            (b"\x03\x00\x01\x01k\x01v\x00\x00", reply(&[0, 1]), Changes, 1),
            (b"\x03\x00\x01\x01k\x01v\x00\x00?", too_long(), None, 0),
            (b"\x04", truncated(), None, 0),
            (b"\x04\x7f", no_variant(), None, 0),
            // Upgrades take effect one by one, even if the rest of the entry is invalid.
            (b"\x05", unknown(), None, 0),
            (b"\x05\x00", reply(&[]), None, 0),
            (b"\x05\x03", reply(&[]), Checkpoints, 0),
            (b"\x05\x03\x05", unknown(), Checkpoints, 0),
            (b"\x05\x04\x05\x01", reply(&[]), CounterDeletion, 0),
            (b"\x05\x02\x05\xff\x05\x03", too_new(), Couriers, 0),
            (b"\x05\xff\x03\x00\x01\x01k\x01v\x00\x00", too_new(), None, 0),
            (b"\x05\x01\x05\x03\x03\x00\x01\x01k\x01v\x00\x00", reply(&[0, 1]), Checkpoints, 1),
            (b"\x05\x03\x01\x01k\x01v\x00", unknown(), Checkpoints, 0),
            (b"\x05\x03\x04", truncated(), Checkpoints, 0),
            // The variant of an edit is a varint, which may be padded.
            (b"\x06", truncated(), None, 0),
            (b"\x06\x7f", no_variant(), None, 0),
            (b"\x06\x00\x00\x01\x01k\x01v\x00\x00\x00\x00", reply(&[0, 1, 0]), Changes, 1),
            (b"\x06\x01\x01k\x05\x00", reply(&[2]), None, 0),
            (b"\x06\x02\x01k", reply(&[0]), CounterDeletion, 0),
            (b"\x06\x82\x00\x01k", reply(&[0]), CounterDeletion, 0),
            (b"\x06\x02\x01k?", too_long(), None, 0),
            (b"\x06\x02\x01\xff", not_text(), None, 0),
            (b"\x06\x03", truncated(), None, 0),
            (b"\x06\x03\x00", reply(&[0]), CounterDeletion, 0),
        ] {
            let (actual, store) = apply(entry);
            assert_eq!(actual, result, "{entry:?}");
            assert_eq!((store.extension(), store.revision()), (extension, revision), "{entry:?}");
        }
    }

    #[test]
    fn nested_upgrades_need_no_deep_stack() {
        let (command, mut store) = (encode(&[]).repeat(100_000), Store::default());
        assert_eq!(Store::growth_max(&command), 0);
        assert_eq!(store.apply_extension(&command, Index(1)), Ok(Vec::new()));
        assert_eq!(store.extension(), Extension::AUTOMATIC);
    }
}
