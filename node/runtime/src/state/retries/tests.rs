//! Tests of what is kept for retries: each command is new once, forgotten by log time, bounded.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn restored(retries: &Retries) -> Retries {
    let bytes = postcard::to_stdvec(retries).unwrap();
    let restored: Retries = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(&restored, retries);
    restored
}

fn first(reply: u8, index: u64) -> Known {
    Ok(Some(FirstReply { reply: vec![reply].into(), index }))
}

fn key(name: impl Into<Bytes>, fingerprint: u8) -> Key {
    Key { bytes: name.into(), fingerprint: [fingerprint; 16], retention: 100 }
}

fn numbered(number: usize) -> Key {
    key(format!("{number:08}"), 1)
}

#[test]
fn a_retry_gets_the_first_reply_and_another_command_none() {
    let mut retries = Retries::default();
    assert_eq!(retries.find(&key("a", 1), LogTime(5)), Ok(None));
    retries.remember(&key("a", 1), LogTime(5), vec![42], Index(7));
    assert_eq!(retries.find(&key("a", 1), LogTime(104)), first(42, 7));
    assert_eq!(retries.find(&key("a", 2), LogTime(104)), Err(Failed::KeyReused));
    assert_eq!(retries.find(&key("b", 1), LogTime(104)), Ok(None));
}

#[test]
fn a_key_is_forgotten_after_its_retention_in_log_time_also_by_a_restored_table() {
    let mut retries = Retries::default();
    retries.remember(&key("a", 1), LogTime(5), vec![1], Index(1));
    for mut retries in [restored(&retries), retries] {
        assert_eq!(retries.find(&key("a", 1), LogTime(104)), first(1, 1));
        assert_eq!(retries.find(&key("a", 1), LogTime(105)), Ok(None));
        assert_eq!(retries, Retries::default(), "nothing is left of it");
    }
}

#[test]
fn keys_are_bounded_in_number_and_those_known_are_answered_still() {
    let mut retries = Retries::default();
    for number in 0..IDEMPOTENCY_KEYS_MAX {
        retries.remember(&numbered(number), LogTime(1), vec![1], Index(1));
    }
    let full = Err(Failed::KeysFull { limit: "idempotency_keys_max" });
    assert_eq!(retries.find(&numbered(IDEMPOTENCY_KEYS_MAX), LogTime(1)), full);
    assert_eq!(retries.find(&numbered(0), LogTime(1)), first(1, 1));
    assert_eq!(retries.find(&numbered(0), LogTime(101)), Ok(None), "all expired");
    assert_eq!(retries, Retries::default());
}

#[test]
fn replies_are_bounded_in_bytes_and_room_comes_back_as_they_expire() {
    let mut retries = Retries::default();
    let reply = vec![0; 1 << 20];
    for (number, now) in (0..64).zip(1..) {
        assert_eq!(retries.find(&numbered(number), LogTime(now)), Ok(None));
        retries.remember(&numbered(number), LogTime(now), reply.clone(), Index(1));
    }
    let full = Err(Failed::KeysFull { limit: "idempotency_bytes_max" });
    assert_eq!(retries.find(&numbered(64), LogTime(64)), full);
    let mut restored = restored(&retries);
    assert_eq!(restored.find(&numbered(64), LogTime(64)), full);
    assert_eq!(restored.find(&numbered(64), LogTime(101)), Ok(None));
}

fn place(number: u64, answered: u64) -> SessionPlace {
    SessionPlace { session: Index(7), number, answered }
}

fn opened() -> Retries {
    let mut retries = Retries::default();
    assert_eq!(retries.open_session(Index(7), LogTime(0), 100), Ok(()));
    retries
}

fn session_full(limit: &'static str) -> Known {
    Err(Failed::SessionsFull { limit })
}

#[test]
fn a_retry_in_a_session_gets_the_first_reply_until_that_is_acknowledged() {
    let mut retries = opened();
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(1)), Ok(None));
    retries.remember_in_session(&place(1, 0), vec![42], Index(9));
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(2)), first(42, 9));
    assert_eq!(retries.find_in_session(&place(3, 1), LogTime(3)), Ok(None));
    let late = retries.find_in_session(&place(1, 0), LogTime(4));
    assert_eq!(late, Err(Failed::Unknown), "it was acknowledged");
    assert_eq!(retries.find_in_session(&place(2, 1), LogTime(5)), Ok(None), "commands overtake");
    assert_eq!(retries.sessions.bytes(), 0);
}

#[test]
fn a_session_is_forgotten_after_its_retention_without_a_command_and_never_comes_back() {
    let mut retries = opened();
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(99)), Ok(None));
    retries.remember_in_session(&place(1, 0), vec![1], Index(9));
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(198)), first(1, 9));
    let expired = Err(Failed::SessionExpired);
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(298)), expired);
    let another = retries.open_session(Index(8), LogTime(298), 100);
    assert_eq!(another, Ok(()), "another entry opens another one");
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(299)), expired);
    assert_eq!(retries.sessions.bytes(), 0);
}

#[test]
fn replies_that_nobody_acknowledges_are_bounded() {
    let mut retries = opened();
    for number in 1..=SESSION_REPLIES_MAX as u64 {
        assert_eq!(retries.find_in_session(&place(number, 0), LogTime(1)), Ok(None));
        retries.remember_in_session(&place(number, 0), vec![0], Index(number));
    }
    let full = session_full("session_replies_max");
    assert_eq!(retries.find_in_session(&place(1_000, 0), LogTime(1)), full);
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(1)), first(0, 1));
    let acknowledged = retries.find_in_session(&place(1_000, 1), LogTime(1));
    assert_eq!(acknowledged, Ok(None), "one less is kept");
}

#[test]
fn sessions_are_bounded() {
    let mut retries = Retries::default();
    for index in 0..SESSIONS_MAX as u64 {
        assert_eq!(retries.open_session(Index(index), LogTime(index), u64::MAX), Ok(()));
    }
    let full = Err(Failed::SessionsFull { limit: "sessions_max" });
    assert_eq!(retries.open_session(Index(1 << 40), LogTime(1 << 20), 1), full);
}

#[test]
fn the_bytes_of_all_sessions_replies_are_bounded() {
    let mut retries = opened();
    assert_eq!(retries.open_session(Index(8), LogTime(0), 100), Ok(()));
    let large = usize::try_from(SESSION_BYTES_MAX).unwrap();
    assert_eq!(retries.find_in_session(&place(1, 0), LogTime(1)), Ok(None));
    retries.remember_in_session(&place(1, 0), vec![0; large], Index(9));
    let other = SessionPlace { session: Index(8), number: 1, answered: 0 };
    let full = session_full("session_bytes_max");
    assert_eq!(retries.find_in_session(&other, LogTime(1)), full);
    let next = retries.find_in_session(&place(2, 1), LogTime(1));
    assert_eq!(next, Ok(None), "the first was acknowledged");
    assert_eq!(retries.find_in_session(&other, LogTime(1)), Ok(None));
}

proptest! {
    /// Whatever comes in whatever order: each number is new at most once, and a table that was
    /// frozen and restored gives the same answers.
    #[test]
    fn each_number_is_new_at_most_once(
        steps in proptest::collection::vec(
            (1u64..20, 0u64..20, 0u64..40, any::<bool>()),
            1..200,
        )
    ) {
        let (mut retries, mut now, mut applied) = (opened(), 0, BTreeSet::new());
        for (number, answered, later, is_restored) in steps {
            now += later;
            if is_restored {
                retries = restored(&retries);
            }
            let place = place(number, answered.min(number - 1));
            if retries.find_in_session(&place, LogTime(now)) == Ok(None) {
                prop_assert!(applied.insert(number), "{} is new again", number);
                retries.remember_in_session(&place, vec![1; 3], Index(now));
            }
        }
    }
}
