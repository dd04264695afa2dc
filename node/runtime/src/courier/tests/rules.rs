//! The rules of docs/couriers.md. Rule 1 needs processes, and 10 and 11 are in `files`.

use super::*;
use crate::state::store::{Change, Put};

#[test]
fn rule_2_given_keys_are_kept_apart_under_the_givers_revisions_and_never_passed_on() {
    let (mut harbour, mut plant) = sides();
    let gives = ["out/a", "out/", "b", "out/"].map(String::from).to_vec();
    harbour.add(Terms { gives, ..terms(2) }, 3);
    ["secret", "out/a", "b", "outer"].iter().for_each(|key| harbour.put(key, "v"));
    plant.take(&harbour.pack());
    assert_eq!(plant.held(), ["b@3", "out/a@2"]);
    assert_eq!((plant.store.key("out/a"), plant.store.revision()), (None, 0));
    assert_eq!(harbour.take(&plant.pack()), [0, 0, 0]);
    harbour.put("secret", "new");
    assert_eq!(harbour.next_bundle(), [4, 0, 0, 0]);
}

#[test]
fn rule_2_keys_with_a_ttl_are_not_given() {
    let (mut harbour, mut plant) = sides();
    harbour.put("out/a", "lasting");
    plant.take(&harbour.pack());
    harbour.take(&plant.pack());
    let put = [("out/a".to_owned(), Put { value: "brief".into(), ttl_ms: Some(9) })].into();
    harbour.store.apply_extension(&Change { put, ..Change::default() }.encode(), Index(1)).unwrap();
    for stick in [harbour.pack(), harbour.pack_whole()] {
        let mut plant = plant.clone();
        assert_eq!((plant.take(&stick), plant.held().len()), ([1, 0, 0], 0));
    }
}

#[test]
fn rule_3_a_bundle_holds_all_that_is_not_confirmed() {
    let (mut harbour, mut plant) = sides();
    harbour.put("out/a", "v");
    plant.take(&harbour.pack());
    plant.ask("in/1", None);
    harbour.take(&plant.pack());
    harbour.put("out/b", "v");
    harbour.ask("in/2", None);
    let _lost = harbour.pack_whole();
    harbour.delete("out/a");
    assert_eq!(harbour.next_bundle(), [1, 2, 1, 1]);
    assert_eq!(plant.take(&harbour.pack()), [2, 1, 1]);
    assert_eq!(plant.held(), ["out/b@3"]);
    harbour.take(&plant.pack());
    assert_eq!(harbour.next_bundle(), [4, 0, 0, 0]);
}

#[test]
fn rule_4_keys_switch_at_one_index_and_an_interrupted_take_goes_on() {
    let (mut harbour, mut plant) = sides();
    ["out/a", "out/c", "out/e", "out/z"].iter().for_each(|key| harbour.put(key, "v"));
    plant.take(&harbour.pack());
    let before = plant.held();
    ["out/b", "out/d"].iter().for_each(|key| harbour.put(key, "v"));
    ["out/a", "out/z"].iter().for_each(|key| harbour.delete(key));
    ["in/1", "in/2"].iter().for_each(|key| harbour.ask(key, None));
    let (stick, after) = (harbour.pack(), ["out/b@5", "out/c@2", "out/d@6", "out/e@3"]);
    // A manifest, four keys, the switch, two requests, and the end.
    for pieces in 1..9 {
        let mut plant = plant.clone();
        plant.take_some(&stick, NewOrigin::Refuse, pieces).unwrap_err();
        assert!(
            if pieces < 6 { plant.held() == before } else { plant.held() == after },
            "{pieces}"
        );
        let mut by_another_bundle = plant.clone();
        by_another_bundle.take(&harbour.pack());
        plant.take_some(&stick, NewOrigin::Refuse, 10 - pieces).unwrap();
        for plant in [plant, by_another_bundle] {
            assert!(plant.held() == after && plant.store.revision() == 2, "{pieces}");
        }
    }
}

#[test]
fn rule_4_a_bundle_that_begins_beyond_the_held_revision_is_refused() {
    let (mut harbour, mut plant) = sides();
    harbour.put("out/a", "v");
    plant.take(&harbour.pack());
    let mut restored = Side { epoch: 1, ..plant.clone() };
    harbour.put("out/b", "v");
    plant.take(&harbour.pack());
    harbour.take(&plant.pack());
    let gap = Refusal::Gap { name: OTHER.into(), since: 2, held: 1 };
    assert_eq!(restored.refusal(&harbour.pack()), gap.to_string());
    assert_eq!(restored.take(&harbour.pack_whole()), [1, 0, 0]);
}

#[test]
fn rule_5_requests_take_effect_in_order_once_and_only_where_they_are_accepted() {
    let (mut harbour, mut plant) = sides();
    ["in/b", "out/x", "in/a"].iter().for_each(|key| plant.ask(key, None));
    let put = [("in/c".to_owned(), Put::default())].into();
    let change = Change { put, ..Change::default() };
    for change in [
        Change { delete: ["secret".to_owned()].into(), ..change.clone() },
        Change { expect: [("secret".to_owned(), 0)].into(), ..change.clone() },
        Change { expect: [("out/x".to_owned(), 0)].into(), ..change },
    ] {
        plant.request(Request::Change(change)).unwrap();
    }
    assert_eq!(harbour.take(&plant.pack()), [0, 3, 0]);
    plant.ask("in/b", None);
    assert_eq!(harbour.take(&plant.pack()), [0, 1, 0]);
    assert_eq!([plant.outcome(7), plant.outcome(8)], [Outcome::Open, Outcome::NotMade]);
    assert_eq!(plant.take(&harbour.pack()), [0, 0, 7]);
    for (request, revision) in [(1, 1), (3, 2), (7, 4)] {
        assert_eq!(plant.reply(request), Reply::Put { revision });
    }
    for (request, key) in [(2, "out/x"), (4, "secret"), (5, "secret")] {
        assert_eq!(
            plant.outcome(request),
            Outcome::Answered(Answer::Forbidden { key: key.into() })
        );
    }
}

#[test]
fn rule_5_no_request_takes_effect_again_after_its_sender_was_restored() {
    let (mut harbour, mut plant) = sides();
    plant.ask("in/in the backup", None);
    let mut restored = Side { epoch: 1, ..plant.clone() };
    plant.ask("in/after the backup", None);
    harbour.take(&plant.pack());
    restored.ask("in/with the same number", None);
    assert_eq!(restored.take(&harbour.pack()), [0, 0, 0], "those answers are for other requests");
    harbour.reset(&restored.pack());
    restored.take(&harbour.pack());
    assert_eq!(restored.outcome(1), Outcome::Forgotten);
    assert_eq!(restored.reply(2), Reply::Put { revision: 3 });
}

#[test]
fn rule_5_no_request_takes_effect_again_after_its_courier_was_removed_and_added() {
    let (mut harbour, mut plant) = sides();
    plant.ask("in/1", None);
    harbour.take(&plant.pack());
    harbour.step(Step::Remove { name: OTHER.into(), force: false }).unwrap();
    harbour.add(terms(2), 3);
    plant.ask("in/2", None);
    assert_eq!((harbour.take(&plant.pack()), harbour.store.revision()), ([0, 1, 0], 2));
}

#[test]
fn rule_6_the_other_clusters_log_is_the_only_order() {
    let (mut harbour, mut plant) = sides();
    harbour.put("in/a", "first");
    [Some(1), None, Some(3)].into_iter().for_each(|expect| plant.ask("in/a", expect));
    harbour.put("in/a", "meanwhile");
    harbour.take(&plant.pack());
    plant.take(&harbour.pack());
    let put = |revision| Reply::Put { revision };
    assert_eq!(
        [1, 2, 3].map(|it| plant.reply(it)),
        [Reply::Conflict { revision: 2 }, put(3), put(4)]
    );
}

#[test]
fn rule_7_an_old_bundle_has_nothing_new() {
    let (mut harbour, mut plant) = sides();
    let sticks = [(); 3].map(|()| {
        harbour.put("out/a", "v");
        harbour.ask("in/a", None);
        harbour.pack()
    });
    assert_eq!(plant.take(&sticks[2]), [1, 3, 0]);
    let before = plant.store.clone();
    for stick in &sticks {
        assert_eq!((plant.take(stick), &plant.store), ([0, 0, 0], &before));
    }
}

#[test]
fn rule_8_another_origin_is_refused_until_a_reset_and_the_old_one_afterwards() {
    let (mut harbour, mut plant) = sides();
    let recovered = Side { epoch: 1, ..harbour.clone() };
    let mut with_other_terms = harbour.clone();
    with_other_terms.add(Terms { gives: vec!["out/n".into()], ..terms(2) }, 3);
    harbour.put("out/lost", "v");
    plant.take(&harbour.pack());
    for mut new in [recovered, with_other_terms] {
        let (mut plant, name) = (plant.clone(), || OTHER.to_owned());
        new.put("out/new", "v");
        new.take(&plant.pack());
        assert_eq!(plant.refusal(&new.pack()), Refusal::OtherOrigin { name: name() }.to_string());
        plant.reset(&new.pack());
        let old = plant.take_some(&harbour.pack(), NewOrigin::Reset, u64::MAX).unwrap_err();
        assert_eq!(old.to_string(), Refusal::OldOrigin { name: name() }.to_string());
        assert_eq!(plant.held(), ["out/new@1"]);
    }
}

#[test]
fn rule_9_one_way_a_bundle_starts_where_the_last_whole_one_ended() {
    let one_way = |other| Terms { one_way: true, accepts: Vec::new(), ..terms(other) };
    let (mut harbour, mut plant) = (Side::new(1, one_way(2)), Side::new(2, one_way(1)));
    assert_eq!(plant.request(Request::Write(Write::default())), Err(Refusal::OneWay));
    harbour.put("out/a", "v");
    let weekly = harbour.pack_whole();
    let [_lost, hourly] = ["out/b", "out/c"].map(|key| {
        harbour.put(key, "v");
        harbour.pack()
    });
    assert!(plant.refusal(&hourly).contains("pack a whole bundle"));
    assert_eq!([plant.take(&weekly), plant.take(&hourly)], [[1, 0, 0], [2, 0, 0]]);
    harbour.take(&plant.pack());
    assert_eq!(harbour.next_bundle(), [1, 2, 0, 0], "nothing is confirmed");
    assert!(sides().1.refusal(&weekly).contains("one-way on one side only"));
}

#[test]
fn a_new_key_keeps_requests_and_needs_no_reset() {
    let (mut harbour, mut plant) = sides();
    plant.ask("in/1", None);
    harbour.take(&plant.pack());
    plant.key = key(5);
    harbour.add(terms(5), 3);
    assert_eq!([harbour.take(&plant.pack()), plant.take(&harbour.pack())], [[0; 3], [0, 0, 1]]);
}
