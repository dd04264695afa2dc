//! Tests of the tracer and of the comparison.

use super::*;
use crate::{Outbox, Since, Table};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

fn types<T: DeserializeOwned>(version: u32) -> Types {
    Types { version, accepted: Vec::new(), roots: vec![Root::of::<T>("Command", version)] }
}

/// Declares types, and traces the one named `T` in a build of a state version.
macro_rules! build {
    ($version:literal: $($item:item)*) => {{
        $(#[derive(Deserialize)] #[allow(dead_code)] $item)*
        types::<T>($version)
    }};
    ($($item:item)*) => { build!(0: $($item)*) };
}

fn accepting(mut types: Types, edits: &Edits) -> Types {
    types.accepted.extend(edits.0.iter().map(|edit| edit.id.clone()));
    types
}

#[test]
fn harmful_edits_are_named() {
    let roles = || {
        build! { enum T { Grant(u64), Revoke(u64), Ban(u64) } }
    };
    let row = || {
        build! { struct T { id: u32, level: u8, users: Vec<Option<Box<T>>> } }
    };
    for (old, new, expected) in [
        (
            roles(),
            build! { enum T { Revoke(u64), Grant(u64) } },
            "0 of `Command` was `Grant` and is",
        ),
        (
            roles(),
            build! { enum T { Grant(u64), Ban(u64) } },
            "variant 1 of `Command` was `Revoke`",
        ),
        (roles(), build! { enum T { Grant(i64) } }, "`Command.Grant` was an unsigned integer"),
        (roles(), build! { enum T { Grant(u64, bool) } }, "is now a struct or a tuple"),
        (row(), build! { struct T { level: u32, id: u8, users: Vec<Option<Box<T>>> } }, "field 0"),
        (
            row(),
            build! { struct T { id: u32, level: u16, users: Vec<Option<Box<T>>> } },
            "was a `u8`",
        ),
        (row(), build! { struct T { id: u32, level: u8, users: Vec<T> } }, "was an `Option`"),
        (
            row(),
            build! {
                struct T {
                    id: u32,
                    #[serde(skip)]
                    level: u8,
                    users: Vec<Option<Box<T>>>,
                }
            },
            "`Command` had `{ id, level, users }` and now has `{ id, users }`",
        ),
        (
            build! { struct T { row: Row } struct Row { a: u8, b: u8 } },
            build! {
                struct T {
                    row: Row,
                    #[serde(default)]
                    more: u8,
                }
                struct Row {
                    a: u8,
                    b: u8,
                }
            },
            "had `{ row }` and now has `{ row, more }`",
        ),
        (
            build!(1: struct T { id: u8, #[serde(with = "Since::<1>")] age: u8 }),
            build!(2: struct T { id: u8, #[serde(with = "Since::<2>")] age: u8 }),
            "had `{ id, age }` and now has `{ id }`",
        ),
    ] {
        let text = new.check(&old).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
        assert!(old.check(&new).is_err(), "{text}");
    }
}

#[test]
fn harmless_edits_pass_in_both_directions() {
    let old = build! { enum T { SetKey { user_id: u32, key: Vec<u8> }, Clear } };
    for new in [
        build! {
            enum T {
                SetKey { user_id: u32, key: Vec<u8> },
                Clear,
                Appended(String),
            }
        },
        build! { enum T { SetKey { user_id: u128, key: bytes::Bytes }, Clear } },
        build! {
            enum T {
                SetKey(Key),
                Clear,
            }
            struct Key {
                user_id: Id,
                key: Vec<u8>,
            }
            struct Id(u64);
        },
        build! { enum T { SetKey(Id, BTreeSet<u8>), Clear } struct Id { number: u32 } },
        build! { enum T { #[serde(alias = "SetKey")] Put(u32, Vec<u8>), Clear } },
        build! {
            enum T {
                SetKey {
                    #[serde(alias = "user_id")]
                    who: u32,
                    key: Vec<u8>,
                },
                Clear,
            }
        },
        build! {
            #[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
            enum T {
                SetKey { user_id: u32, key: Vec<u8> },
                Clear,
            }
        },
        build!(3: enum T {
            SetKey { user_id: u32, #[serde(with = "Since::<1>")] age: u8, key: Vec<u8> },
            Clear { #[serde(with = "Since::<3>")] is_forced: bool },
        }),
    ] {
        assert_eq!((new.check(&old), old.check(&new)), (Ok(()), Ok(())), "{new:?}");
    }
}

#[test]
fn accepted_edit_excuses_no_later_one() {
    let first = || {
        build! { enum T { Grant, Revoke } }
    };
    let renamed = build! { enum T { Allow, Revoke } };
    let edits = renamed.check(&first()).unwrap_err();
    assert!(edits.to_string().ends_with("add \"2978e452\" to `ACCEPTED_CHANGES`"), "{edits}");

    let renamed = accepting(renamed, &edits);
    assert_eq!((renamed.check(&first()), first().check(&renamed)), (Ok(()), Ok(())));
    let appended = accepting(build! { enum T { Allow, Revoke, Ban } }, &edits);
    assert_eq!(appended.check(&first()), Ok(()));

    let later = accepting(build! { enum T { Allow, Ban } }, &edits);
    assert!(later.check(&renamed).is_err() && later.check(&first()).is_err());
    let second_edits = later.check(&renamed).unwrap_err();
    assert_eq!(accepting(later, &second_edits).check(&first()), Ok(()), "the ids combine");
    assert!(accepting(first(), &edits).check(&renamed).is_err(), "the reverse is another edit");
}

#[test]
fn rollback_lacks_a_variant_or_a_version() {
    let old = build! { enum T { Grant } };
    for new in [build! { enum T { Grant, Revoke } }, build!(1: enum T { Grant })] {
        assert_eq!((old.is_rollback_from(&new), new.is_rollback_from(&old)), (true, false));
    }
}

/// Asserts that the tracer finds a swap behind a value of each type, which it has to make up.
macro_rules! assert_traced {
    ($($type:ty),* $(,)?) => {$({
        let old = build!(struct T($type, Role); enum Role { User, Admin });
        let new = build!(struct T($type, Role); enum Role { Admin, User });
        assert_eq!(old.gaps(), [""; 0], stringify!($type));
        assert!(new.check(&old).is_err(), stringify!($type));
        assert_eq!(Types::decode(&old.encode()), Some(old));
    })*};
}

#[test]
fn library_types_hide_no_edit() {
    assert_traced!(IpAddr, Duration, NonZeroU8, char, [u8; 32], HashMap<String, f64>);
    assert_traced!(crate::Map<String, u8>);
    assert_traced!(Table<String, u8>, Outbox<String>, BTreeMap<IpAddr, Result<u8, ()>>);
}

#[test]
fn what_cannot_be_traced_is_a_gap() {
    struct Never;
    impl<'de> Deserialize<'de> for Never {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            u8::deserialize(from).and(Err(serde::de::Error::custom("no value is valid")))
        }
    }

    let invite = build! { enum T { Invite(Never, bool), Named { never: Never, flag: bool } } };
    assert_eq!(invite.gaps(), ["Command.Invite.1"]);
    assert_eq!(types::<serde_json::Value>(0).gaps(), ["Command"]);
}

#[test]
fn panic_at_a_made_up_value_is_not_repeated() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    struct Strict;
    impl<'de> Deserialize<'de> for Strict {
        fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            String::deserialize(from)?;
            CALLS.fetch_add(1, Ordering::Relaxed);
            panic!("no value is valid");
        }
    }

    assert_eq!(types::<(Strict, u8)>(0).gaps(), ["Command.1"]);
    assert!(CALLS.load(Ordering::Relaxed) <= 2);
}

#[test]
fn oversized_types_lose_their_oldest_versions() {
    let old = build!(1: struct T { id: u8, #[serde(with = "Since::<1>")] age: u8 });
    let bytes = old.encode().len();
    let trimmed = old.within(bytes - 1);
    assert_eq!(build! { struct T { other: bool } }.check(&trimmed), Ok(()));
    assert!(build!(1: struct T { other: bool }).check(&trimmed).is_err());
}

/// A change of the tracer or of a collection's field names would refuse stored data.
#[test]
fn stored_types_keep_their_encoding() {
    let current = build! { struct T { rows: Table<String, u64>, events: Outbox<bool> } };
    assert_eq!(current.digest(), 4_701_338_020_988_038_005);
}
