//! Tests of the state with its tables: applied once, frozen and restored together.

use super::*;
use crate::state::envelope::SessionPlace;
use holm_raft_core::{Boot, RequestNumber};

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
    let once = Once::Keyed(key(Bytes::from(name), &command, 1000));
    let body = Body::Command(command);
    Envelope { boot: Boot(1), number: RequestNumber(1), once, body }
}

fn summing(sum: i64) -> Replica<Sum> {
    Replica::new(Sum(sum), system::Shared::in_test())
}

fn restore(replica: &mut Replica<Sum>, bytes: &[u8]) -> Result<(), Unreadable> {
    replica.restore(bytes, Index(8), LogTime(1))
}

fn reply(outcome: ProposalResult<i64>) -> (i64, u64) {
    let Applied { reply, index } = outcome.unwrap().applied();
    (reply, index.0)
}

#[test]
fn a_retry_after_a_snapshot_is_still_applied_once() {
    let mut replica = summing(0);
    let first = replica.apply(&add(5, "k"), Index(3), LogTime(1)).unwrap();
    assert_eq!(reply(first), (5, 3));
    let mut other = summing(0);
    restore(&mut other, &replica.freeze().encode(0).unwrap().kept()).unwrap();
    let again = other.apply(&add(5, "k"), Index(9), LogTime(2)).unwrap();
    assert_eq!(reply(again), (5, 3));
    assert_eq!(other.state.0, 5);
    let reused = other.apply(&add(6, "k"), Index(10), LogTime(3)).unwrap();
    assert!(matches!(reused, Err(Failed::KeyReused)));
    assert_eq!(other.state.0, 5);
}

#[test]
fn many_keys_that_expire_at_once_are_foreseen_and_forgotten_like_few() {
    let mut replica = summing(0);
    for nth in 0..1_500 {
        let once = Once::Keyed(key(format!("{nth}").into(), b"", 10_000));
        replica.apply(&Envelope { once, ..add(1, "") }, Index(nth), LogTime(nth)).unwrap().unwrap();
    }
    let (next, late) = (add(1, "next"), LogTime(11_199));
    assert!(!replica.forgets_many(&next.once, LogTime(10_500)));
    assert!(!replica.forgets_many(&Once::Anyway, late));
    assert!(replica.forgets_many(&next.once, late));
    replica.forget_many(&next.once, late);
    assert_eq!(replica.system.retries().keys.len(), 300);
}

#[test]
fn a_snapshot_of_garbage_changes_nothing_and_says_so() {
    let mut replica = summing(7);
    for garbage in [&[][..], &[9, 9, 9], &[255; 40], &[2; 9], &[2; 40]] {
        assert!(restore(&mut replica, garbage).is_err());
    }
    let whole = replica.freeze().encode(0).unwrap().kept();
    for at in 0..whole.len() {
        assert!(restore(&mut replica, &whole[..at]).is_err(), "{at} bytes of {}", whole.len());
    }
    let mut longer = whole.to_vec();
    longer[1] -= 1;
    let error = restore(&mut replica, &longer).unwrap_err().to_string();
    assert!(error.contains("it has 4 bytes of 3"), "{error}");
    assert_eq!(replica.state.0, 7);
    assert!(restore(&mut replica, &whole).is_ok());
}

#[test]
fn snapshot_of_an_upgraded_store_has_a_version_that_releases_refuse() {
    use crate::state::store::{Change, Store, upgrade};
    let new = || Replica::new(Store::default(), system::Shared::in_test());
    let apply = |replica: &mut Replica<Store>, command: Vec<u8>| {
        let body = Body::Command(command.into());
        replica.apply(&Envelope { once: Once::Anyway, body, ..add(0, "") }, Index(1), LogTime(1))
    };
    let mut replica = new();
    apply(&mut replica, Change::default().encode()).unwrap().unwrap();
    assert_eq!(replica.freeze().encode(u64::MAX).unwrap().kept()[0], 3, "0.1.1 may be a member");
    apply(&mut replica, upgrade::encode(&[])).unwrap().unwrap();
    let (bytes, mut restored) = (replica.freeze().encode(u64::MAX).unwrap().kept(), new());
    assert_eq!(bytes[0], 4);
    restored.restore(&bytes, Index(1), LogTime(1)).unwrap();
    assert_eq!(restored.freeze().encode(u64::MAX).unwrap().kept(), bytes);

    // What a later version may write: another extension, or more fields.
    let later = Extension::NEWEST as u8 + 1;
    let error = apply(&mut replica, vec![upgrade::NUMBER, later]).err().unwrap().to_string();
    assert!(error.contains("upgrade holm"), "{error}");
    let plain = compression::decompress(&bytes[HEAD_BYTES..], plain_bytes(&bytes)).unwrap();
    for plain in [[&plain[..plain.len() - 1], &[later]].concat(), [&plain[..], &[0]].concat()] {
        let (length, packed) = (plain.len() as u64, compression::compress(&plain).unwrap());
        let bytes = [&[4][..], &length.to_le_bytes(), &packed].concat();
        assert!(restored.restore(&bytes, Index(1), LogTime(1)).is_err());
    }
}

#[test]
fn a_snapshot_has_the_system_state() {
    let mut replica = summing(7);
    let name = system::tickets::Name([1; 32]);
    let purpose = b"join".to_vec();
    let consume = system::tickets::Command::Consume { name, purpose, consumer: vec![1] };
    let purpose = b"join".to_vec();
    let (payload, ttl, void_after) = (vec![5], 100, 100);
    let remembered = 0;
    let issue =
        system::tickets::Command::Issue { name, purpose, payload, ttl, remembered, void_after };
    let envelope = |command: system::tickets::Command| Envelope {
        boot: Boot(1),
        number: RequestNumber(1),
        once: Once::Idempotent,
        body: Body::System(system::Command::Ticket(command).encode()),
    };
    replica.apply(&envelope(issue), Index(1), LogTime(1)).unwrap().unwrap();
    let mut other = summing(0);
    restore(&mut other, &replica.freeze().encode(0).unwrap().kept()).unwrap();
    let outcome = other.apply(&envelope(consume), Index(9), LogTime(2)).unwrap();
    let consumed = system::tickets::Reply::Consumed { payload: vec![5] };
    let reply = system::Reply::Ticket(consumed);
    assert_eq!(outcome.unwrap().system(), Applied { reply, index: Index(9) });
    assert_eq!(other.state.0, 7);
}

#[test]
fn a_key_that_a_system_command_used_is_refused_to_another_command() {
    let mut replica = summing(0);
    let command = system::Command::Mark.encode();
    let name = Bytes::from_static(b"k");
    let envelope = |once, body| Envelope {
        boot: Boot(1),
        number: RequestNumber(1),
        once: Once::Keyed(once),
        body,
    };
    let system = envelope(system_key(name.clone(), &command, 9), Body::System(command.clone()));
    for index in [Index(1), Index(2)] {
        let outcome = replica.apply(&system, index, LogTime(1)).unwrap();
        let first = Applied { reply: system::Reply::Marked, index: Index(1) };
        assert_eq!(outcome.unwrap().system(), first);
    }
    let same = envelope(key(name, &command, 9), Body::Command(command));
    let outcome = replica.apply(&same, Index(3), LogTime(1)).unwrap();
    assert!(matches!(outcome, Err(Failed::KeyReused)));
}

/// One command under a key and one in a session, and what a snapshot of them holds.
#[test]
fn the_bytes_of_snapshots_stay_as_they_are() {
    let mut replica = summing(0);
    let keyed = add(5, "k");
    let Once::Keyed(Key { fingerprint, .. }) = keyed.once else { panic!("it has a key") };
    let in_session = |once, body: &'static [u8]| {
        let body = Body::Command(Bytes::from_static(body));
        Envelope { boot: Boot(1), number: RequestNumber(1), once, body }
    };
    let place = SessionPlace { session: Index(4), number: 1, answered: 0 };
    let opens = in_session(Once::OpensSession { retention: 100 }, b"");
    let numbered = in_session(Once::InSession(place), &[4]);
    for (envelope, index, time) in [(keyed, 3, 1), (opens, 4, 1), (numbered, 5, 2)] {
        replica.apply(&envelope, Index(index), LogTime(time)).unwrap().unwrap();
    }

    let key = [&[1, 1, b'k'][..], &fingerprint, &[1, 10, 3, 0xe9, 7]].concat();
    let session = [1, 4, 0, 1, 1, 1, 14, 5, 100, 102];
    let tables = [&key[..], &session].concat();
    let golden = [&tables[..], &[0, 14]].concat();
    let bytes = replica.freeze().encode(0).unwrap().kept();
    assert_eq!(bytes[..9], [&[3][..], &(golden.len() as u64).to_le_bytes()].concat());
    assert_eq!(zstd::stream::decode_all(&bytes[9..]).unwrap(), golden);

    // Version 2 had no system state.
    let plain = [&tables[..], &[14]].concat();
    let mut before = [&[2][..], &(plain.len() as u64).to_le_bytes()].concat();
    before.extend(zstd::stream::encode_all(&plain[..], 1).unwrap());
    let mut other = summing(0);
    restore(&mut other, &before).unwrap();
    assert_eq!(other.freeze().encode(0).unwrap().kept(), bytes);
}

#[test]
fn a_large_store_is_not_kept_in_memory_and_has_the_same_bytes() {
    use crate::state::store::{Command, Store};
    let mut replica = Replica::new(Store::default(), system::Shared::in_test());
    for key in (0..20_000).map(|number: u32| number.to_string()) {
        let value = digest(key.as_bytes()).to_vec().into();
        replica.state.apply(Command::Put { key, value, expect: None });
    }
    let kept = replica.freeze().encode(u64::MAX).unwrap().kept();
    let (later, mut written) = (replica.freeze().encode(200_000).unwrap(), Vec::new());
    assert!(matches!(later, Encoded::Later { length, .. } if length == kept.len() as u64));
    later.write(&mut written).unwrap();
    assert!(written == kept);
}
