//! Tests of unusual and malformed entries, through the users of the decoder.

use super::is_extension;
use crate::store::Store;
use crate::store::actions::Action;
use crate::store::upgrade::{self, decode_extension};
use holm_raft_core::Index;
use holm_state::codec;
use holm_state::extension::Extension;

/// Applies an entry to an empty store as a member does. Returns the encoded reply or the reason
/// to stop, and the store.
fn apply(entry: &[u8]) -> (Result<Vec<u8>, String>, Store) {
    let mut store = Store::default();
    let reply = if is_extension(entry) {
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
    let (command, mut store) = (upgrade::encode(&[]).repeat(100_000), Store::default());
    assert_eq!(Store::growth_max(&command), 0);
    assert_eq!(store.apply_extension(&command, Index(1)), Ok(Vec::new()));
    assert_eq!(store.extension(), Extension::AUTOMATIC);
}

#[test]
fn checks_see_the_command_behind_any_upgrades() {
    // Each row has a command, the kind of its action, its growth, and whether it is slow.
    for (command, kind, growth_max, is_slow) in [
        (&b"\x03\x00\x01\x01k\x01v\x00\x00"[..], "put", 51, false),
        (b"\x04??", "courier", 256, false),
        (b"\x06\x00\x00\x01\x01k\x01v\x00\x00\x00\x00", "put", 51, true),
        (b"\x06\x01\x01k\x05\x00", "renew", 0, false),
        (b"\x06\x02\x01k", "delete_counter", 0, false),
        (b"\x06\x03\x00", "delete_counter_prefix", 0, true),
    ] {
        for upgrades in 0..3 {
            let entry = [&upgrade::encode(&[]).repeat(upgrades)[..], command].concat();
            let actions: Vec<_> =
                Action::of(&entry, &[]).iter().map(|action| action.kind).collect();

            assert_eq!(actions, [kind], "{entry:?}");
            assert_eq!(Store::growth_max(&entry), growth_max, "{entry:?}");
            assert_eq!(Store::is_slow(&entry), is_slow, "{entry:?}");
        }
    }
}
