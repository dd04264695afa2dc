//! Tests that each limit is enforced and reported by name, and that invalid policies are rejected.

use super::*;
use crate::store::Transaction;
use crate::store::edit::Edit;
use holm_state::Table;
use holm_state::collections::table::TOMBSTONES_MAX;
use holm_transport::PublicKey;

/// Repeats `step` until a limit rejects it. Returns the number of successes and the limit's name.
fn until_refused<T>(mut step: impl FnMut(u16) -> Result<T, CourierError>) -> (u16, &'static str) {
    match (0..20_000).find_map(|count| Some((count, step(count).err()?))) {
        Some((count, CourierError::Limit { limit, .. })) => (count, limit.name()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn limits_bound_couriers_requests_and_keys() {
    let (mut harbour, plant) = sites();
    let added = until_refused(|count| {
        let policy = Policy::new(PublicKey(count.to_le_bytes().repeat(16).try_into().unwrap()));
        harbour.step(Step::Add { name: count.to_string(), terms: policy, drawn: 0, replace: false })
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
    let exported = until_refused(|count| {
        harbour.put(&format!("out/{count}"), value.clone());
        harbour.store.contents(OTHER, 0)?.chunks(SystemTime::UNIX_EPOCH).map(drop)
    });
    assert_eq!(exported, (256, "courier_given_mib_max"));
}

#[test]
fn unconfirmed_reply_limit_pauses_requests() {
    type LargeReplyCouriers = Couriers<(), (), Bytes>;
    let (reply, mut served) = (Bytes::from(vec![0; 1 << 20]), 0);
    let mut apply = |couriers: &mut LargeReplyCouriers, step| {
        couriers.apply(step, |_, ()| {
            served += 1;
            Ok(reply.clone())
        })
    };
    let (mut harbour, mut plant, name) =
        (LargeReplyCouriers::default(), LargeReplyCouriers::default(), || OTHER.to_owned());
    for couriers in [&mut harbour, &mut plant] {
        apply(couriers, Step::Add { name: name(), terms: policy(1), drawn: 1, replace: false })
            .unwrap();
    }
    for _ in 0..100 {
        apply(&mut plant, Step::Request { name: name(), epoch: 0, request: () }).unwrap();
    }
    let mut transfer = |sender: &LargeReplyCouriers, receiver: &mut LargeReplyCouriers| {
        let contents = sender.contents(OTHER, &Table::<String, ()>::default(), 0)?;
        let (from, new_origin) = (key(1).public(), NewOrigin::Refuse);
        (0..).zip(contents.chunks(SystemTime::UNIX_EPOCH)?).try_for_each(|(number, chunk)| {
            let delivery = Delivery { from, bundle: 0, number, new_origin, piece: chunk };
            apply(receiver, Step::Take { epoch: 0, delivery }).map(drop)
        })
    };
    assert_eq!(until_refused(|_| transfer(&plant, &mut harbour)), (0, "courier_answer_bytes_max"));
    transfer(&harbour, &mut plant).unwrap();
    transfer(&plant, &mut harbour).unwrap();
    transfer(&harbour, &mut plant).unwrap();
    assert_eq!((served, plant.list(0)[0].open_requests), (100, 0));
    assert_eq!(plant.get(OTHER).unwrap().outcome(1), Outcome::Forgotten);
}

#[test]
fn export_is_full_after_tombstones_expire() {
    let (mut harbour, mut plant) = sites();
    ["out/a", "out/b"].iter().for_each(|key| harbour.put(key, "v"));
    plant.import_plain(&harbour.export_plain());
    harbour.import_plain(&plant.export_plain());
    harbour.delete("out/a");
    for key in (0..TOMBSTONES_MAX).map(|count| count.to_string()) {
        harbour.put(&key, "v");
        harbour.delete(&key);
    }
    plant.import_plain(&harbour.export_plain());
    assert_eq!(plant.imported(), ["out/b@2"]);
}

#[test]
fn huge_prefix_deletion_reaches_replica() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "v");
    harbour.put("out/b", "v");
    plant.import_plain(&harbour.export_plain());
    harbour.import_plain(&plant.export_plain());
    (0..TOMBSTONES_MAX).for_each(|count| harbour.put(&format!("out/a{count}"), "v"));
    let deletion = Edit::Transaction(&Transaction::delete_prefix("out/a"));
    harbour.store.apply_extension(&deletion.encode(), Index(9)).unwrap();
    plant.import_plain(&harbour.export_plain());
    assert_eq!(plant.imported(), ["out/b@2"]);
}

#[test]
fn add_rejects_invalid_name_or_policy() {
    let (mut harbour, _) = sites();
    let before = harbour.store.clone();
    for (name, policy, message) in [
        ("", policy(3), "lower-case"),
        ("Plant", policy(3), "lower-case"),
        ("..", policy(3), "lower-case"),
        ("a/b", policy(3), "lower-case"),
        ("plant", policy(2), "already uses this key"),
        ("plant", Policy { one_way: true, ..policy(3) }, "can't accept"),
        (OTHER, policy(3), "different policy"),
    ] {
        let added =
            harbour.step(Step::Add { name: name.into(), terms: policy, drawn: 7, replace: false });
        assert!(added.unwrap_err().to_string().contains(message), "{name}");
    }
    harbour.add(policy(2), 7);
    assert_eq!(harbour.store, before, "adding the same policy again is a no-op");
}
