//! Each limit refuses by its name, and wrong terms are refused.

use super::*;
use crate::Table;
use crate::state::table::removals::REMOVALS_MAX;
use holm_transport::PublicKey;

/// How often a step succeeds, and the limit that stops it.
fn until_refused<T>(mut step: impl FnMut(u16) -> Result<T, Refusal>) -> (u16, &'static str) {
    match (0..20_000).find_map(|count| Some((count, step(count).err()?))) {
        Some((count, Refusal::Limit { limit, .. })) => (count, limit.name()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn couriers_requests_and_given_keys_are_bounded() {
    let (mut harbour, plant) = sides();
    let added = until_refused(|count| {
        let terms = Terms::new(PublicKey(count.to_le_bytes().repeat(16).try_into().unwrap()));
        harbour.step(Step::Add { name: count.to_string(), terms, drawn: 0, replace: false })
    });
    assert_eq!(added, (999, "couriers_max"));
    for (bytes, expected) in [
        (1, (10_000, "courier_requests_max")),
        (1 << 20, (63, "courier_request_bytes_max")),
        (2 << 20, (0, "courier_item_bytes_max")),
    ] {
        let (mut plant, value) = (plant.clone(), Some(vec![0; bytes].into()));
        let request = Request::Write(Write { value, ..Write::default() });
        assert_eq!(until_refused(|_| plant.request(request.clone())), expected);
    }
    let value = Bytes::from(vec![0; 1 << 20]);
    let given = until_refused(|count| {
        harbour.put(&format!("out/{count}"), value.clone());
        harbour.store.contents(OTHER, 0)?.pieces(SystemTime::UNIX_EPOCH).map(drop)
    });
    assert_eq!(given, (256, "courier_given_mib_max"));
}

#[test]
fn too_many_unconfirmed_answers_stop_requests_until_the_next_exchange() {
    type Wordy = Couriers<(), (), Bytes>;
    let (answer, mut served) = (Bytes::from(vec![0; 1 << 20]), 0);
    let mut apply = |side: &mut Wordy, step| {
        side.apply(step, |_, ()| {
            served += 1;
            Ok(answer.clone())
        })
    };
    let (mut harbour, mut plant, name) = (Wordy::default(), Wordy::default(), || OTHER.to_owned());
    for side in [&mut harbour, &mut plant] {
        apply(side, Step::Add { name: name(), terms: terms(1), drawn: 1, replace: false }).unwrap();
    }
    for _ in 0..100 {
        apply(&mut plant, Step::Request { name: name(), epoch: 0, request: () }).unwrap();
    }
    let mut carry = |sender: &Wordy, receiver: &mut Wordy| {
        let contents = sender.contents(OTHER, &Table::<String, ()>::default(), 0)?;
        let (from, new_origin) = (key(1).public(), NewOrigin::Refuse);
        (0..).zip(contents.pieces(SystemTime::UNIX_EPOCH)?).try_for_each(|(number, piece)| {
            let delivery = Delivery { from, bundle: 0, number, new_origin, piece };
            apply(receiver, Step::Take { epoch: 0, delivery }).map(drop)
        })
    };
    assert_eq!(until_refused(|_| carry(&plant, &mut harbour)), (0, "courier_answer_bytes_max"));
    carry(&harbour, &mut plant).unwrap();
    carry(&plant, &mut harbour).unwrap();
    carry(&harbour, &mut plant).unwrap();
    assert_eq!((served, plant.list(0)[0].open_requests), (100, 0));
    assert_eq!(plant.get(OTHER).unwrap().outcome(1), Outcome::Forgotten);
}

#[test]
fn a_bundle_is_whole_if_the_table_has_forgotten_removals_since_the_confirmation() {
    let (mut harbour, mut plant) = sides();
    ["out/a", "out/b"].iter().for_each(|key| harbour.put(key, "v"));
    plant.take(&harbour.pack());
    harbour.take(&plant.pack());
    harbour.delete("out/a");
    for key in (0..REMOVALS_MAX).map(|count| count.to_string()) {
        harbour.put(&key, "v");
        harbour.delete(&key);
    }
    plant.take(&harbour.pack());
    assert_eq!(plant.held(), ["out/b@2"]);
}

#[test]
fn wrong_names_and_terms_are_refused() {
    let (mut harbour, _) = sides();
    let before = harbour.store.clone();
    for (name, terms, why) in [
        ("", terms(3), "lower-case"),
        ("Plant", terms(3), "lower-case"),
        ("..", terms(3), "lower-case"),
        ("a/b", terms(3), "lower-case"),
        ("plant", terms(2), "has this key already"),
        ("plant", Terms { one_way: true, ..terms(3) }, "can't accept"),
        (OTHER, terms(3), "other terms"),
    ] {
        let added = harbour.step(Step::Add { name: name.into(), terms, drawn: 7, replace: false });
        assert!(added.unwrap_err().to_string().contains(why), "{name}");
    }
    harbour.add(terms(2), 7);
    assert_eq!(harbour.store, before, "the same terms again change nothing either");
}
