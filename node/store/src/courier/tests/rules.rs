//! Tests of the rules in docs/internals/bundle-format.md. Rule 1 needs real processes, and rules 10
//! and 11 are tested in `files`.

use super::*;
use crate::store::{Change, Put};

#[test]
fn rule_2_imported_keys_stay_separate() {
    let (mut harbour, mut plant) = sites();
    let gives = ["out/a", "out/", "b", "out/"].map(String::from).to_vec();
    harbour.add(Policy { gives, ..policy(2) }, 3);
    ["secret", "out/a", "b", "outer"].iter().for_each(|key| harbour.put(key, "v"));
    plant.import_plain(&harbour.export_plain());
    assert_eq!(plant.imported(), ["b@3", "out/a@2"]);
    assert_eq!((plant.store.key("out/a"), plant.store.revision()), (None, 0));
    assert_eq!(harbour.import_plain(&plant.export_plain()), [0, 0, 0]);
    harbour.put("secret", "new");
    assert_eq!(harbour.next_bundle(), [4, 0, 0, 0]);
}

#[test]
fn rule_2_keys_with_ttl_are_not_exported() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "permanent");
    plant.import_plain(&harbour.export_plain());
    harbour.import_plain(&plant.export_plain());
    let put = [("out/a".to_owned(), Put { value: "brief".into(), ttl_ms: Some(9) })].into();
    harbour.store.apply_extension(&Change { put, ..Change::default() }.encode(), Index(1)).unwrap();
    for medium in [harbour.export_plain(), harbour.export_full()] {
        let mut plant = plant.clone();
        assert_eq!((plant.import_plain(&medium), plant.imported().len()), ([1, 0, 0], 0));
    }
}

#[test]
fn rule_3_bundle_repeats_unconfirmed_data() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "v");
    plant.import_plain(&harbour.export_plain());
    plant.request_put("in/1", None);
    harbour.import_plain(&plant.export_plain());
    harbour.put("out/b", "v");
    harbour.request_put("in/2", None);
    let _lost = harbour.export_full();
    harbour.delete("out/a");
    assert_eq!(harbour.next_bundle(), [1, 2, 1, 1]);
    assert_eq!(plant.import_plain(&harbour.export_plain()), [2, 1, 1]);
    assert_eq!(plant.imported(), ["out/b@3"]);
    harbour.import_plain(&plant.export_plain());
    assert_eq!(harbour.next_bundle(), [4, 0, 0, 0]);
}

#[test]
fn rule_4_import_is_atomic_and_resumable() {
    let (mut harbour, mut plant) = sites();
    ["out/a", "out/c", "out/e", "out/z"].iter().for_each(|key| harbour.put(key, "v"));
    plant.import_plain(&harbour.export_plain());
    let before = plant.imported();
    ["out/b", "out/d"].iter().for_each(|key| harbour.put(key, "v"));
    ["out/a", "out/z"].iter().for_each(|key| harbour.delete(key));
    ["in/1", "in/2"].iter().for_each(|key| harbour.request_put(key, None));
    let (medium, after) = (harbour.export_plain(), ["out/b@5", "out/c@2", "out/d@6", "out/e@3"]);
    // The bundle has nine chunks: the manifest, four keys, the switch, two requests and the end.
    for chunks in 1..9 {
        let mut plant = plant.clone();
        plant.import_partially(&medium, NewOrigin::Refuse, chunks).unwrap_err();
        assert!(
            if chunks < 6 { plant.imported() == before } else { plant.imported() == after },
            "{chunks}"
        );
        let mut by_another_bundle = plant.clone();
        by_another_bundle.import_plain(&harbour.export_plain());
        plant.import_partially(&medium, NewOrigin::Refuse, 10 - chunks).unwrap();
        for plant in [plant, by_another_bundle] {
            assert!(plant.imported() == after && plant.store.revision() == 2, "{chunks}");
        }
    }
}

#[test]
fn rule_4_revision_gap_is_rejected() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "v");
    plant.import_plain(&harbour.export_plain());
    let mut restored = Site { epoch: 1, ..plant.clone() };
    harbour.put("out/b", "v");
    plant.import_plain(&harbour.export_plain());
    harbour.import_plain(&plant.export_plain());
    let gap = CourierError::Gap { name: OTHER.into(), since: 2, held: 1 };
    assert_eq!(restored.rejection(&harbour.export_plain()), gap.to_string());
    assert_eq!(restored.import_plain(&harbour.export_full()), [1, 0, 0]);
}

#[test]
fn rule_5_requests_apply_once_in_order() {
    let (mut harbour, mut plant) = sites();
    ["in/b", "out/x", "in/a"].iter().for_each(|key| plant.request_put(key, None));
    let put = [("in/c".to_owned(), Put::default())].into();
    let change = Change { put, ..Change::default() };
    for change in [
        Change { delete: ["secret".to_owned()].into(), ..change.clone() },
        Change { expect: [("secret".to_owned(), 0)].into(), ..change.clone() },
        Change { expect: [("out/x".to_owned(), 0)].into(), ..change },
    ] {
        plant.request(Request::Change(change)).unwrap();
    }
    assert_eq!(harbour.import_plain(&plant.export_plain()), [0, 3, 0]);
    plant.request_put("in/b", None);
    assert_eq!(harbour.import_plain(&plant.export_plain()), [0, 1, 0]);
    assert_eq!([plant.outcome(7), plant.outcome(8)], [Outcome::Open, Outcome::NotMade]);
    assert_eq!(plant.import_plain(&harbour.export_plain()), [0, 0, 7]);
    for (request, revision) in [(1, 1), (3, 2), (7, 4)] {
        assert_eq!(plant.reply(request), Reply::Put { revision });
    }
    for (request, key) in [(2, "out/x"), (4, "secret"), (5, "secret")] {
        assert_eq!(
            plant.outcome(request),
            Outcome::Answered(RemoteReply::Forbidden { key: key.into() })
        );
    }
}

#[test]
fn newest_request_without_a_reply_is_not_open() {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/in the backup", None);
    let mut restored = Site { epoch: 1, ..plant.clone() };
    harbour.import_plain(&plant.export_plain());

    harbour.reset(&restored.export_plain());
    restored.import_plain(&harbour.export_plain());
    assert_eq!(restored.outcome(1), Outcome::Forgotten);
}

#[test]
fn rule_5_restore_repeats_no_request() {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/in the backup", None);
    let mut restored = Site { epoch: 1, ..plant.clone() };
    plant.request_put("in/after the backup", None);
    harbour.import_plain(&plant.export_plain());
    restored.request_put("in/with the same number", None);
    assert_eq!(
        restored.import_plain(&harbour.export_plain()),
        [0, 0, 0],
        "those replies are for other requests"
    );
    harbour.reset(&restored.export_plain());
    restored.import_plain(&harbour.export_plain());
    assert_eq!(restored.outcome(1), Outcome::Forgotten);
    assert_eq!(restored.reply(2), Reply::Put { revision: 3 });
}

#[test]
fn rule_5_re_adding_repeats_no_request() {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/1", None);
    harbour.import_plain(&plant.export_plain());
    harbour.step(Step::Remove { name: OTHER.into(), force: false }).unwrap();
    harbour.add(policy(2), 3);
    plant.request_put("in/2", None);
    assert_eq!(
        (harbour.import_plain(&plant.export_plain()), harbour.store.revision()),
        ([0, 1, 0], 2)
    );
}

#[test]
fn rule_6_peer_log_orders_requests() {
    let (mut harbour, mut plant) = sites();
    harbour.put("in/a", "first");
    [Some(1), None, Some(3)].into_iter().for_each(|expect| plant.request_put("in/a", expect));
    harbour.put("in/a", "meanwhile");
    harbour.import_plain(&plant.export_plain());
    plant.import_plain(&harbour.export_plain());
    let put = |revision| Reply::Put { revision };
    assert_eq!(
        [1, 2, 3].map(|number| plant.reply(number)),
        [Reply::Conflict { revision: 2 }, put(3), put(4)]
    );
}

#[test]
fn rule_7_old_bundle_changes_nothing() {
    let (mut harbour, mut plant) = sites();
    let media = [(); 3].map(|()| {
        harbour.put("out/a", "v");
        harbour.request_put("in/a", None);
        harbour.export_plain()
    });
    assert_eq!(plant.import_plain(&media[2]), [1, 3, 0]);
    let before = plant.store.clone();
    for medium in &media {
        assert_eq!((plant.import_plain(medium), &plant.store), ([0, 0, 0], &before));
    }
}

#[test]
fn rule_8_new_origin_needs_reset() {
    let (mut harbour, mut plant) = sites();
    let recovered = Site { epoch: 1, ..harbour.clone() };
    let mut with_other_policy = harbour.clone();
    with_other_policy.add(Policy { gives: vec!["out/n".into()], ..policy(2) }, 3);
    harbour.put("out/lost", "v");
    plant.import_plain(&harbour.export_plain());
    for mut new in [recovered, with_other_policy] {
        let (mut plant, name) = (plant.clone(), || OTHER.to_owned());
        new.put("out/new", "v");
        new.import_plain(&plant.export_plain());
        assert_eq!(
            plant.rejection(&new.export_plain()),
            CourierError::OtherOrigin { name: name() }.to_string()
        );
        plant.reset(&new.export_plain());
        let old = plant
            .import_partially(&harbour.export_plain(), NewOrigin::Reset, u64::MAX)
            .unwrap_err();
        assert_eq!(old.to_string(), CourierError::OldOrigin { name: name() }.to_string());
        assert_eq!(plant.imported(), ["out/new@1"]);
    }
}

#[test]
fn rule_9_one_way_builds_on_full_bundle() {
    let one_way = |other| Policy { one_way: true, accepts: Vec::new(), ..policy(other) };
    let (mut harbour, mut plant) = (Site::new(1, one_way(2)), Site::new(2, one_way(1)));
    assert_eq!(plant.request(Request::Write(Write::default())), Err(CourierError::OneWay));
    harbour.put("out/a", "v");
    let weekly = harbour.export_full();
    let [_lost, hourly] = ["out/b", "out/c"].map(|key| {
        harbour.put(key, "v");
        harbour.export_plain()
    });
    assert!(plant.rejection(&hourly).contains("export a full bundle"));
    assert_eq!([plant.import_plain(&weekly), plant.import_plain(&hourly)], [[1, 0, 0], [2, 0, 0]]);
    harbour.import_plain(&plant.export_plain());
    assert_eq!(harbour.next_bundle(), [1, 2, 0, 0], "nothing is confirmed");
    assert!(sites().1.rejection(&weekly).contains("one-way on one side only"));
}

#[test]
fn key_rotation_keeps_open_requests() {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/1", None);
    harbour.import_plain(&plant.export_plain());
    plant.key = key(5);
    harbour.add(policy(5), 3);
    assert_eq!(
        [harbour.import_plain(&plant.export_plain()), plant.import_plain(&harbour.export_plain())],
        [[0; 3], [0, 0, 1]]
    );
}
