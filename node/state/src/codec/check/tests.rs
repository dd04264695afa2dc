//! Tests that a value is refused exactly if decoding would not return it.

use super::*;
use crate::codec::{Downgrade, Layout, decode};
use crate::version::Since;
use proptest::collection::{hash_map, hash_set, vec};
use proptest::option;
use proptest::prelude::*;
use serde::{Deserialize, Deserializer, Serializer, de, ser};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;

/// Declares types that can be compared and encoded.
macro_rules! values {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        $item
    )*};
}

values! {
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Plain {
        #[serde(default, rename = "n", alias = "number")]
        small_number: u8,
        #[serde(skip)]
        cache: (),
        #[serde(with = "Since::<1>")]
        limit: u8,
        map: HashMap<u8, HashSet<u8>>,
        chained: Chained,
        json: Json<HashMap<u8, u8>>,
    }

    struct Job {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        queue: Option<u8>,
        is_urgent: bool,
        payload: Vec<u8>,
    }

    struct TupleJob(#[serde(skip_serializing_if = "Option::is_none")] Option<u8>, bool, Vec<u8>);

    /// Its decoder accepts the end of the input, so an omitted field may survive.
    struct Tolerant {
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_default")]
        first: Option<u8>,
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_default")]
        second: Option<u8>,
    }

    struct WriteOnly {
        name: String,
        #[serde(skip_deserializing)]
        note: String,
    }

    struct ReadOnly {
        #[serde(skip_serializing)]
        id: u8,
        payload: Vec<u8>,
    }

    /// Serde's decoder does not count the skipped variant, but its encoder does.
    enum Level {
        Low,
        #[serde(skip)]
        Internal,
        High,
        Highest,
    }

    #[serde(tag = "type")]
    enum Tagged {
        Open { port: u8 },
    }

    #[serde(untagged)]
    enum Untagged {
        Number(u8),
    }

    struct Flat {
        #[serde(flatten)]
        more: BTreeMap<String, u8>,
    }

    enum Request {
        Ping,
        Number(Untagged),
        Open { id: u8, rule: Option<Tagged> },
        Extend { flat: Flat },
    }

    #[serde(from = "u8", into = "u8")]
    struct Even(u8);

    /// Its encoding varies even in the bytes that it has, like that of compressed or encrypted
    /// data.
    #[serde(from = "Vec<u8>", into = "Vec<u8>")]
    struct Chained(HashSet<u8>);

    struct Account {
        name: u8,
        #[serde(default, with = "Since::<1>")]
        limit: u8,
    }
}

fn or_default<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u8>, D::Error> {
    Ok(Option::deserialize(from).unwrap_or_default())
}

impl From<u8> for Even {
    fn from(number: u8) -> Self {
        Self(number & !1)
    }
}

impl From<Even> for u8 {
    fn from(even: Even) -> Self {
        even.0
    }
}

impl From<Chained> for Vec<u8> {
    fn from(set: Chained) -> Self {
        let mut previous = 0;
        set.0.into_iter().map(|byte| byte ^ std::mem::replace(&mut previous, byte)).collect()
    }
}

impl From<Vec<u8>> for Chained {
    fn from(differences: Vec<u8>) -> Self {
        let mut byte = 0;
        let mut set = HashSet::new();
        for difference in differences {
            byte ^= difference;
            set.insert(byte);
        }
        Self(set)
    }
}

/// A value as JSON text, which is the usual way to carry a tagged enum through postcard.
#[derive(Clone, Debug, PartialEq)]
struct Json<T>(T);

impl<T: Serialize> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&serde_json::to_string(&self.0).map_err(ser::Error::custom)?)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        serde_json::from_str(&String::deserialize(from)?).map(Self).map_err(de::Error::custom)
    }
}

/// Checks `value` as a command of a build with the version `supported`.
fn propose<T: Serialize + DeserializeOwned>(value: &T, supported: u32) -> Result<(), String> {
    check_command(value, &encode(value, Vec::new())?, supported)
}

/// Asserts that the checks of a reply and of a snapshot agree with `PartialEq`.
#[track_caller]
fn assert_exact<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: &T) {
    let bytes = postcard::to_stdvec(value);
    let copy = bytes.and_then(|bytes| postcard::from_bytes::<T>(&bytes));
    let survives = copy.as_ref() == Ok(value);

    let reply = encode(value, Vec::new()).and_then(|bytes| check(value, &bytes));
    assert_eq!(reply.is_ok(), survives, "{value:?} became {copy:?}: {reply:?}");

    let has_leftover = encode(value, Vec::new()).is_ok_and(|bytes| decode::<T>(&bytes).is_err());
    let snapshot = Expected::new(value, 1, 1).round_trip(value, identity);
    assert_eq!(snapshot.is_ok(), survives && !has_leftover, "{value:?}: {snapshot:?}");
}

/// Small numbers are also valid lengths, flags and tags, so shifted fields often decode.
fn byte() -> impl Strategy<Value = u8> + Clone {
    0..3_u8
}

proptest! {
    #[test]
    fn plain_value_is_accepted_in_any_order(
        map in hash_map(byte(), hash_set(any::<u8>(), 0..4), 0..3),
        set in hash_set(any::<u8>(), 0..4),
        json in hash_map(any::<u8>(), byte(), 0..4),
        limit in byte(),
    ) {
        let chained = Chained(set);
        let value = Plain { small_number: 7, cache: (), limit, map, chained, json: Json(json) };
        assert_exact(&value);
        prop_assert_eq!(propose(&value, 1), Ok(()));
    }

    #[test]
    fn omitted_field_is_refused_unless_it_survives(
        jobs in vec((option::of(byte()), any::<bool>(), vec(byte(), 0..4)), 1..3),
    ) {
        let jobs = || jobs.iter().cloned();
        let named = jobs().map(|(queue, is_urgent, payload)| Job { queue, is_urgent, payload });
        assert_exact(&Vec::from_iter(named));
        assert_exact(&Vec::from_iter(jobs().map(|job| TupleJob(job.0, job.1, job.2))));

        let queues: Vec<_> = jobs().map(|job| job.0).collect();
        assert_exact(&Tolerant { first: queues[0], second: queues[queues.len() - 1] });
    }

    #[test]
    fn one_sided_attribute_is_refused_unless_it_survives(
        name in "[ab]{0,2}",
        note in "[ab]{0,2}",
        payload in vec(byte(), 0..4),
        number in byte(),
    ) {
        assert_exact(&WriteOnly { name, note });
        assert_exact(&ReadOnly { id: number, payload });
        assert_exact(&Even(number));
        assert_exact(&[Level::Low, Level::Internal, Level::High][usize::from(number)]);
    }

    #[test]
    fn self_describing_type_is_refused_where_it_occurs(id in byte(), port in option::of(byte())) {
        assert_exact(&Request::Open { id, rule: port.map(|port| Tagged::Open { port }) });
        assert_exact(&port.map(Untagged::Number));
        assert_exact(&port.map(|port| Flat { more: [("port".to_owned(), port)].into() }));
        assert_exact(&Json(port.map(|port| Tagged::Open { port })));
    }
}

#[test]
fn error_names_type_field_and_remedy() {
    let job = |payload| Job { queue: None, is_urgent: true, payload };
    let open = Request::Open { id: 1, rule: Some(Tagged::Open { port: 22 }) };
    let extend = Request::Extend { flat: Flat { more: BTreeMap::new() } };
    let write_only = WriteOnly { name: "a".into(), note: "b".into() };
    let account = Account { name: 1, limit: 5 };

    let plain = "give Holm a plain type";
    for (result, expected) in [
        (propose(&job(vec![]), 0), ["::Job can't", "`Job::queue` uses", "remove that attribute"]),
        (propose(&job(vec![0, 0]), 0), ["::Job can't", "same value; `Job::queue`", plain]),
        (propose(&open, 0), ["::Request can't", "`Open::rule` probably uses serde's `tag`", plain]),
        (
            propose(&Request::Number(Untagged::Number(1)), 0),
            ["`Request::Number`", "`untagged`", plain],
        ),
        (
            propose(&extend, 0),
            ["::Request can't", "`Extend::flat` probably uses serde's `flatten`", plain],
        ),
        (
            propose(&write_only, 0),
            ["::WriteOnly can't", "`WriteOnly::note`", "`skip_deserializing`"],
        ),
        (propose(&Level::High, 0), ["::Level can't", "`Level::High`", "`skip` on a variant"]),
        (propose(&Level::Internal, 0), ["::Level can't", "Level::Internal cannot be", plain]),
        (propose(&account, 0), ["::Account would", "`Account::limit`", "`STATE_VERSION` to 1"]),
        (check_nothing_omitted(&job(vec![])), ["::Job can't", "`Job::queue`", plain]),
    ] {
        let error = result.unwrap_err();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
    assert_eq!(propose(&Request::Ping, 0), Ok(()));
}

#[test]
fn snapshot_omits_only_default_or_declared_fields() {
    let save = |limit, version, supported| {
        let account = Account { name: 1, limit };
        let saved = Expected::new(&account, version, supported).round_trip(&account, identity);
        saved.map(|(copy, _)| copy.limit)
    };

    assert_eq!(save(5, 1, 1), Ok(5));
    assert_eq!(save(5, 0, 1), Ok(0), "`on_upgrade` initializes the field");
    assert_eq!(save(0, 0, 0), Ok(0));
    assert!(save(5, 0, 0).unwrap_err().contains("raise `STATE_VERSION`"));
    assert_eq!(propose(&Account { name: 1, limit: 0 }, 0), Ok(()));
}

#[test]
fn field_in_json_text_waits_for_its_version() {
    let layout = Layout::new(0, 1);
    let account = |limit| Json(Account { name: 1, limit });
    let text = |json: &str| encode(&json, Vec::new()).unwrap();

    // An older build would ignore the field.
    assert_eq!(layout.downgrade(&account(5)), Downgrade::Lossy);
    assert_eq!(
        layout.downgrade(&account(0)),
        Downgrade::Encoded(text(r#"{"name":1,"limit":null}"#))
    );

    for (json, limit) in
        [(r#"{"name":1}"#, 0), (r#"{"name":1,"limit":null}"#, 0), (r#"{"name":1,"limit":5}"#, 5)]
    {
        assert_eq!(layout.run(|| decode(&text(json))), Ok(account(limit)));
    }
}
