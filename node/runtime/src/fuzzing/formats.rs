//! The fuzz target `node_formats`: the runtime's small binary formats, and the texts that configure
//! a member.

use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::IncarnationNumber;
use crate::cluster::topology::{MEMBER_PORT, Topology, with_port};
use crate::config::secrets;
use crate::handle::join::JoinTicket;
use crate::health::status::Status;
use crate::messages::control::ControlMessage;
use crate::messages::join_protocol;
use crate::messages::join_protocol::{JoinRequest, JoinResponse};
use crate::storage::endorsements;
use crate::storage::endorsements::EndorsementRecord;
use crate::storage::member_files::MemberFiles;
use bytes::Bytes;
use holm_raft_core::{MemberId, NodeId};
use holm_state::codec;
use holm_store::courier_state::history::History;
use holm_transport::{KeyPair, KeyRing, Proxy, PublicKey};
use holm_wal::{Disk, MemoryDisk};
use serde::Serialize;
use std::fmt::Debug;
use std::sync::Arc;

/// Decodes the input in the format that its first byte selects, and checks that the decoded value
/// survives a round trip. Lower-case letters select binary formats, and upper-case letters texts.
pub fn fuzz_formats(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    match kind {
        // Messages, whose sender may be faulty.
        b'c' => {
            let decode = |bytes: &[u8]| ControlMessage::decode(Bytes::copy_from_slice(bytes)).ok();
            round_trip(data, decode, ControlMessage::encode)
        }
        b'j' => {
            let decode = |bytes: &[u8]| join_protocol::decode::<JoinRequest>(bytes);
            round_trip(data, decode, join_protocol::encode)
        }
        b'r' => {
            let decode = |bytes: &[u8]| join_protocol::decode::<JoinResponse>(bytes);
            round_trip(data, decode, join_protocol::encode)
        }
        b's' => {
            let encode = |status: &Status| codec::to_bytes(status).expect("it is serializable");
            round_trip(data, |bytes| postcard::from_bytes(bytes).ok(), encode)
        }

        // Stored data, which may be corrupt, or come from another version.
        b'e' => load_endorsements(data),
        b'h' => {
            let encode = |history: &History| versioned(data[0], history);
            round_trip(data, |bytes| History::decode(bytes).ok()?, encode)
        }
        b'm' => round_trip(data, |bytes| MemberInfo::decode(bytes).ok(), MemberInfo::encode),

        // Users' texts come from files, so they are decoded like files.
        _ => holm_text::decode(data).is_ok_and(|text| parse_text(*kind, &text)),
    }
}

/// Parses and checks `text` in the format that the letter `kind` selects. Returns whether the text
/// is valid.
fn parse_text(kind: u8, text: &str) -> bool {
    match kind {
        b'A' => text_round_trip(text, |text| with_port(text, MEMBER_PORT).ok(), String::clone),
        b'I' => text_round_trip(text, |text| text.parse().ok(), IncarnationNumber::to_string),
        b'J' => {
            let reveal = |ticket: &JoinTicket| ticket.reveal().to_string();
            text_round_trip(text, |text| text.parse().ok(), reveal)
        }
        b'K' => {
            let parse = |text: &str| secrets::parse_key_pair(text).ok();
            let reveal = |pair: KeyPair| pair.private().reveal().to_string();
            text_round_trip(text, |text| parse(text).map(reveal), String::clone)
        }
        b'P' => text_round_trip(text, |text| text.parse().ok(), PublicKey::to_string),
        b'R' => text.parse::<KeyRing>().is_ok_and(|ring| {
            assert!((1..=KeyRing::SECRETS_MAX).contains(&ring.ids().count()));
            true
        }),
        b'T' => parse_topology(text),
        b'X' => parse_proxy(text),
        _ => false,
    }
}

/// Asserts that the value that `data` decodes to, if any, encodes and decodes to itself.
fn round_trip<T: PartialEq + Debug, B: AsRef<[u8]>>(
    data: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
    encode: impl Fn(&T) -> B,
) -> bool {
    let Some(value) = decode(data) else { return false };
    assert_eq!(decode(encode(&value).as_ref()), Some(value));
    true
}

fn text_round_trip<T: PartialEq + Debug>(
    text: &str,
    parse: impl Fn(&str) -> Option<T>,
    format: impl Fn(&T) -> String,
) -> bool {
    round_trip(text.as_bytes(), |bytes| parse(str::from_utf8(bytes).ok()?), format)
}

fn versioned(version: u8, value: &impl Serialize) -> Vec<u8> {
    codec::encode(value, vec![version]).expect("the value is serializable")
}

/// Loads `data` as a file of endorsements, which must fail the checksum. Then saves `data` as the
/// body of a valid file, which must load as the same record for its owner alone.
fn load_endorsements(data: &[u8]) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let me = MemberId::default();
    let load = |member| MemberFiles::load(&*disk, member).expect("the disk is intact").endorsements;

    if let Ok(file) = disk.create(endorsements::FILE_NAME, data.len() as u64) {
        file.write(0, &[data]).expect("the data fits");
    }
    assert_eq!(load(me), EndorsementRecord::default());

    let Ok(record) = codec::decode::<EndorsementRecord>(data) else { return false };
    record.save(&*disk, me).expect("the disk is intact");
    assert_eq!(load(me), record);
    assert_eq!(load(MemberId { node: NodeId(1), ..me }), EndorsementRecord::default());
    true
}

/// Checks that an error names an existing line, and that each member of a valid topology survives
/// the encoding in a configuration.
fn parse_topology(text: &str) -> bool {
    let topology = Topology::parse(text).inspect_err(|error| {
        assert!(error.line.is_none_or(|line| line <= text.split('\n').count()), "{error}");
    });

    for member in topology.iter().flat_map(|topology| &topology.members) {
        let info = MemberInfo::decode(&MemberInfo::from(member).encode());
        assert_eq!(info.map(|info| info.into_topology_member(member.id)).as_ref(), Ok(member));
    }
    topology.is_ok()
}

/// Parses three lines: a proxy's URL, its exceptions, and an address to look up. Checks that the
/// displayed URL has no credentials and parses to itself, and that `*` excepts whatever the other
/// exceptions do.
fn parse_proxy(text: &str) -> bool {
    let mut lines = text.lines();
    let url = lines.next().unwrap_or_default();
    let exceptions = lines.next().unwrap_or_default();
    let address = lines.next().unwrap_or_default();
    let Ok(proxy) = Proxy::new(url).and_then(|proxy| proxy.no_proxy(exceptions)) else {
        return false;
    };

    let displayed = proxy.to_string();
    let copy = Proxy::new(&displayed).expect("a displayed URL is valid");
    assert!(copy.to_string() == displayed && !displayed.contains('@'), "{displayed}");

    let bypassed = copy.no_proxy("*").expect("`*` is a valid exception");
    assert!(proxy.applies_to(address) || !bypassed.applies_to(address));
    true
}
