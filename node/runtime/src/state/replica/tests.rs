//! Tests of applying commands to a replica, and of its snapshots.

use super::frozen::{Encoded, HEADER_BYTES, uncompressed_bytes};
use super::*;
use crate::state::envelope::SessionPosition;
use holm_raft_core::{Boot, RequestNumber};
use holm_state::compression;
use holm_state::extension::Extension;
use serde::Deserialize;

#[derive(Clone, Serialize, Deserialize)]
struct Sum(i64);

impl StateMachine for Sum {
    type Command = i64;
    type Reply = i64;
    type Snapshot = Self;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += add;
        self.0
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

fn add(number: i64, name: &'static str) -> Envelope {
    let command = Bytes::from(postcard::to_stdvec(&number).unwrap());
    let dedup = Dedup::Keyed(idempotency_key(Bytes::from(name), &command, 1000));
    let body = Body::Command(command);
    Envelope {
        boot: Boot(1),
        number: RequestNumber(1),
        revocations: 0,
        has_note: false,
        dedup,
        body,
    }
}

fn sum_replica(sum: i64) -> Replica<Sum> {
    Replica::new(Sum(sum), system::SharedState::for_test())
}

fn restore(replica: &mut Replica<Sum>, bytes: &[u8]) -> Result<(), ReplicaError> {
    replica.restore(bytes, Index(8), LogTime(1))
}

fn reply(outcome: ProposalResult<i64>) -> (i64, u64) {
    let Applied { reply, index } = outcome.unwrap().erase().downcast();
    (reply, index.0)
}

#[test]
fn snapshot_records_notes_but_backup_does_not() {
    let [plain, noted] = [false, true].map(|has_note| {
        let mut replica = sum_replica(0);
        let envelope = Envelope { has_note, ..add(1, "k") };
        assert!(replica.apply(&envelope, Index(1), LogTime(1)).unwrap().is_ok());
        [replica.freeze(), replica.freeze_for_backup()].map(|it| it.encode(0).unwrap().into_bytes())
    });
    assert_ne!(plain[0], noted[0]);
    assert_eq!(plain[1], noted[1], "0.1.6 can read the backup");
}

#[test]
fn retry_after_snapshot_applies_once() {
    let mut replica = sum_replica(0);
    let first = replica.apply(&add(5, "k"), Index(3), LogTime(1)).unwrap();
    assert_eq!(reply(first), (5, 3));
    let mut other = sum_replica(0);
    restore(&mut other, &replica.freeze().encode(0).unwrap().into_bytes()).unwrap();
    let retry = other.apply(&add(5, "k"), Index(9), LogTime(2)).unwrap();
    assert_eq!(reply(retry), (5, 3));
    assert_eq!(other.state.0, 5);
    let reused = other.apply(&add(6, "k"), Index(10), LogTime(3)).unwrap();
    assert!(matches!(reused, Err(RequestError::KeyReused)));
    assert_eq!(other.state.0, 5);
}

#[test]
fn mass_key_expiry_is_predicted() {
    let mut replica = sum_replica(0);
    for nth in 0..1_500 {
        let dedup = Dedup::Keyed(idempotency_key(format!("{nth}").into(), b"", 10_000));
        replica
            .apply(&Envelope { dedup, ..add(1, "") }, Index(nth), LogTime(nth))
            .unwrap()
            .unwrap();
    }
    let (next, late) = (add(1, "next"), LogTime(11_199));
    assert!(!replica.expires_many_replies(&next.dedup, LogTime(10_500)));
    assert!(!replica.expires_many_replies(&Dedup::None, late));
    assert!(replica.expires_many_replies(&next.dedup, late));
    replica.expire_replies(&next.dedup, late);
    assert_eq!(replica.system.retries().keys.len(), 300);
}

#[test]
fn restore_rejects_corrupt_snapshot() {
    let mut replica = sum_replica(7);
    for garbage in [&[][..], &[9, 9, 9], &[255; 40], &[2; 9], &[2; 40]] {
        assert!(restore(&mut replica, garbage).is_err());
    }
    let whole = replica.freeze().encode(0).unwrap().into_bytes();
    for at in 0..whole.len() {
        assert!(restore(&mut replica, &whole[..at]).is_err(), "{at} bytes of {}", whole.len());
    }
    let mut longer = whole.to_vec();
    longer[1] -= 1;
    let error = restore(&mut replica, &longer).unwrap_err().to_string();
    assert!(error.contains("decompressed to 4 bytes, expected 3"), "{error}");
    assert_eq!(replica.state.0, 7);
    assert!(restore(&mut replica, &whole).is_ok());
}

#[test]
fn upgraded_store_uses_snapshot_version_4() {
    use holm_store::store::{Change, Store, upgrade};
    let new = || Replica::new(Store::default(), system::SharedState::for_test());
    let apply = |replica: &mut Replica<Store>, command: Vec<u8>| {
        let body = Body::Command(command.into());
        replica.apply(&Envelope { dedup: Dedup::None, body, ..add(0, "") }, Index(1), LogTime(1))
    };
    let mut replica = new();
    apply(&mut replica, Change::default().encode()).unwrap().unwrap();
    assert_eq!(
        replica.freeze().encode(u64::MAX).unwrap().into_bytes()[0],
        3,
        "0.1.1 may be a member"
    );
    apply(&mut replica, upgrade::encode(&[])).unwrap().unwrap();
    let (bytes, mut restored) = (replica.freeze().encode(u64::MAX).unwrap().into_bytes(), new());
    assert_eq!(bytes[0], 4);
    restored.restore(&bytes, Index(1), LogTime(1)).unwrap();
    assert_eq!(restored.freeze().encode(u64::MAX).unwrap().into_bytes(), bytes);

    // A later version may write an unknown extension, or additional fields.
    let later = Extension::NEWEST as u8 + 1;
    let error = apply(&mut replica, vec![upgrade::TAG, later]).err().unwrap().to_string();
    assert!(error.contains("upgrade holm"), "{error}");
    let plain =
        compression::decompress(&bytes[HEADER_BYTES..], uncompressed_bytes(&bytes)).unwrap();
    for plain in [[&plain[..plain.len() - 1], &[later]].concat(), [&plain[..], &[0]].concat()] {
        let (length, packed) = (plain.len() as u64, compression::compress(&plain).unwrap());
        let bytes = [&[4][..], &length.to_le_bytes(), &packed].concat();
        assert!(restored.restore(&bytes, Index(1), LogTime(1)).is_err());
    }
}

#[test]
fn snapshot_includes_system_state() {
    let mut replica = sum_replica(7);
    let name = system::tickets::TicketHash([1; 32]);
    let purpose = b"join".to_vec();
    let consume = system::tickets::Command::Consume { name, purpose, consumer: vec![1] };
    let purpose = b"join".to_vec();
    let (payload, ttl, void_after) = (vec![5], 100, 100);
    let remembered = 0;
    let issue = system::tickets::Command::Issue {
        name,
        purpose,
        payload,
        ttl,
        retention_ms: remembered,
        void_after,
    };
    let envelope = |command: system::tickets::Command| Envelope {
        boot: Boot(1),
        number: RequestNumber(1),
        revocations: 0,
        has_note: false,
        dedup: Dedup::Idempotent,
        body: Body::System(system::Command::Ticket(command).encode()),
    };
    replica.apply(&envelope(issue), Index(1), LogTime(1)).unwrap().unwrap();
    let mut other = sum_replica(0);
    restore(&mut other, &replica.freeze().encode(0).unwrap().into_bytes()).unwrap();
    let outcome = other.apply(&envelope(consume), Index(9), LogTime(2)).unwrap();
    let consumed = system::tickets::Reply::Consumed { payload: vec![5] };
    let reply = system::Reply::Ticket(consumed);
    assert_eq!(outcome.unwrap().erase().downcast(), Applied { reply, index: Index(9) });
    assert_eq!(other.state.0, 7);
}

#[test]
fn system_command_key_cannot_be_reused() {
    let mut replica = sum_replica(0);
    let command = system::Command::AdvanceClock.encode();
    let name = Bytes::from_static(b"k");
    let envelope = |dedup, body| Envelope {
        boot: Boot(1),
        number: RequestNumber(1),
        revocations: 0,
        has_note: false,
        dedup: Dedup::Keyed(dedup),
        body,
    };
    let system =
        envelope(system_idempotency_key(name.clone(), &command, 9), Body::System(command.clone()));
    for index in [Index(1), Index(2)] {
        let outcome = replica.apply(&system, index, LogTime(1)).unwrap();
        let first = Applied { reply: system::Reply::ClockAdvanced, index: Index(1) };
        assert_eq!(outcome.unwrap().erase().downcast(), first);
    }
    let same = envelope(idempotency_key(name, &command, 9), Body::Command(command));
    let outcome = replica.apply(&same, Index(3), LogTime(1)).unwrap();
    assert!(matches!(outcome, Err(RequestError::KeyReused)));
}

/// Checks the snapshot bytes after one command with an idempotency key and one command in a
/// session.
#[test]
fn snapshot_matches_golden_bytes() {
    let mut replica = sum_replica(0);
    let keyed = add(5, "k");
    let Dedup::Keyed(IdempotencyKey { fingerprint, .. }) = keyed.dedup else {
        panic!("it has a key")
    };
    let in_session = |dedup, body: &'static [u8]| {
        let body = Body::Command(Bytes::from_static(body));
        Envelope {
            boot: Boot(1),
            number: RequestNumber(1),
            revocations: 0,
            has_note: false,
            dedup,
            body,
        }
    };
    let position = SessionPosition { session: Index(4), number: 1, acknowledged: 0 };
    let opens = in_session(Dedup::OpensSession { retention: 100 }, b"");
    let numbered = in_session(Dedup::InSession(position), &[4]);
    for (envelope, index, time) in [(keyed, 3, 1), (opens, 4, 1), (numbered, 5, 2)] {
        replica.apply(&envelope, Index(index), LogTime(time)).unwrap().unwrap();
    }

    let key = [&[1, 1, b'k'][..], &fingerprint, &[1, 10, 3, 0xe9, 7]].concat();
    let session = [1, 4, 0, 1, 1, 1, 14, 5, 100, 102];
    let tables = [&key[..], &session].concat();
    let golden = [&tables[..], &[0, 14]].concat();
    let bytes = replica.freeze().encode(0).unwrap().into_bytes();
    assert_eq!(bytes[..9], [&[3][..], &(golden.len() as u64).to_le_bytes()].concat());
    assert_eq!(zstd::stream::decode_all(&bytes[9..]).unwrap(), golden);

    // Version 2 had no system state.
    let plain = [&tables[..], &[14]].concat();
    let mut before = [&[2][..], &(plain.len() as u64).to_le_bytes()].concat();
    before.extend(zstd::stream::encode_all(&plain[..], 1).unwrap());
    let mut other = sum_replica(0);
    restore(&mut other, &before).unwrap();
    assert_eq!(other.freeze().encode(0).unwrap().into_bytes(), bytes);
}

#[test]
fn a_large_store_is_not_kept_in_memory_and_has_the_same_bytes() {
    use holm_store::store::{Command, Store};
    let mut replica = Replica::new(Store::default(), system::SharedState::for_test());
    for key in (0..20_000).map(|number: u32| number.to_string()) {
        let value = digest(key.as_bytes()).to_vec().into();
        replica.state.apply(Command::Put { key, value, expect: None });
    }
    let kept = replica.freeze().encode(u64::MAX).unwrap().into_bytes();
    let (later, mut written) = (replica.freeze().encode(200_000).unwrap(), Vec::new());
    assert!(matches!(later, Encoded::Deferred { length, .. } if length == kept.len() as u64));
    later.write(&mut written).unwrap();
    assert!(written == kept);
}

#[test]
fn state_in_memory_starts_without_the_file_of_an_interrupted_download() {
    let disk = holm_wal::SimDisk::new(1, holm_wal::SimDisk::inline_runner()).attach();
    disk.create_to_fill("spool-0000000000000001.tmp", 256).unwrap();

    sum_replica(0).identify(&disk).unwrap();
    assert_eq!(disk.list().unwrap(), [""; 0]);
}
