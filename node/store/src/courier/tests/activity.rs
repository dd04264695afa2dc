//! Tests of rules 15 and 16 in docs/internals/bundle-format.md, of the list of requests, and of log
//! messages.

use super::rollbacks::{Flags, next};
use super::*;
use crate::store::{Change, Put};

/// An export time in seconds that is decades ahead of the tests' clock.
const FUTURE: u64 = 1 << 32;

impl Site {
    fn summary(&self) -> Summary {
        self.store.couriers().list(self.epoch).remove(0)
    }

    fn replace_key(&mut self, byte: u8) -> Result<StepReply, CourierError> {
        self.step(Step::ReplaceKey { name: OTHER.into(), key: key(byte).public() })
    }

    /// Imports a bundle, and returns whether the time of the last import has advanced.
    fn counts_as_new(&mut self, medium: &InMemory) -> bool {
        let before = self.summary().imported_at_ms;
        self.import(medium, Flags::None).unwrap();
        self.summary().imported_at_ms > before
    }

    fn take_event(&mut self) -> Option<String> {
        (Store::HOLM_HOOKS.take_event)(&mut self.store)
    }
}

#[test]
fn rule_15_new_key_keeps_all_state() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "v");
    plant.put("out/b", "v");
    plant.receive(&mut harbour);
    harbour.receive(&mut plant);
    plant.submit_put("in/1", None);
    harbour.submit_put("in/2", None);
    let with_old_key = plant.export();
    plant.key = key(3);
    harbour.replace_key(3).unwrap();
    assert_eq!((harbour.summary().terms, harbour.imported()), (policy(3), vec!["out/b@1".into()]));
    assert_eq!(harbour.next_bundle(), [0, 1, 1, 0], "a full bundle, with the open request");
    let error = CourierError::ReplacedKey { name: OTHER.into() };
    assert_eq!(harbour.import(&with_old_key, Flags::Reset), Err(error));
    let statuses = [harbour.receive(&mut plant), plant.receive(&mut harbour)];
    assert!(statuses.iter().all(|status| status.requests == 1 && !status.reset), "{statuses:?}");
    assert_eq!(plant.reply(1), Reply::Put { revision: 2 });
    assert_eq!(plant.summary().own_key, Some(key(3).public()));
    // A mistaken replacement can be undone.
    harbour.replace_key(2).unwrap();
    harbour.import(&with_old_key, Flags::None).unwrap();
}

#[test]
fn reordered_prefixes_keep_the_origin() {
    let gives = |prefixes: &[&str]| Policy {
        gives: prefixes.iter().map(ToString::to_string).collect(),
        ..policy(2)
    };
    let (mut harbour, mut plant) = (Site::new(1, gives(&["a/", "b/"])), Site::new(2, policy(1)));
    // A member that runs 0.1.1 starts a new origin, so this member must too.
    let mut released = harbour.clone();
    let mut released_plant = plant.clone();
    released_plant.import_plain(&released.export_plain());
    released.add(gives(&["b/", "a/"]), 7);
    assert!(released_plant.rejection(&released.export_plain()).contains("changed its prefixes"));

    plant.receive(&mut harbour);
    harbour.add(gives(&["b/", "a/", "a/b"]), 7);
    assert!(!plant.receive(&mut harbour).reset);
    harbour.add(gives(&["a/"]), 8);
    let error = CourierError::OtherOrigin { name: OTHER.into() };
    assert_eq!(plant.import(&harbour.export(), Flags::None), Err(error));
}

#[test]
fn rule_16_only_new_bundle_renews_age() {
    let (mut harbour, mut plant) = sites();
    let ahead = harbour.export_at(FUTURE);
    assert!(plant.counts_as_new(&ahead) && !plant.counts_as_new(&ahead));
    for seconds in [next(), 1] {
        let medium = harbour.export_at(seconds);
        assert!(plant.counts_as_new(&medium) && !plant.counts_as_new(&ahead));
        assert_eq!(plant.summary().packed_at_ms, Some(seconds * 1000));
    }
}

#[test]
fn rule_16_holds_without_checkpoints() {
    let (harbour, mut plant) = sites();
    let export_at = |seconds| {
        let contents = harbour.store.contents(OTHER, 0).unwrap();
        let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        harbour.write_bundle(contents.chunks(time).unwrap())
    };
    let bundles = [next(), FUTURE, next(), next()].map(export_at);
    assert_eq!(bundles.each_ref().map(|medium| plant.counts_as_new(medium)), [true; 4]);
    assert_eq!(bundles.each_ref().map(|medium| plant.counts_as_new(medium)), [false; 4]);
}

#[test]
fn answered_request_keeps_keys_only() {
    let (mut harbour, mut plant) = sites();
    plant.request_put("in/old", None);
    harbour.import_plain(&plant.export_plain());
    plant.import_plain(&harbour.export_plain());
    let change = |value: &'static str| {
        let put = [("in/a".into(), Put { value: value.into(), ttl_ms: None })].into();
        Request::Change(Change { put, delete: ["in/b".into()].into(), ..Change::default() })
    };
    plant.submit(change("secret"));
    harbour.receive(&mut plant);
    plant.submit(change("open"));
    plant.receive(&mut harbour);
    let courier = plant.store.couriers().get(OTHER).unwrap();
    let requests: Vec<_> =
        courier.request_numbers().map(|number| courier.request(number)).collect();
    assert_eq!(requests, [None, Some(&change("")), Some(&change("open"))]);
    assert_eq!(change("").keys(), (vec!["in/a"], vec!["in/b"]));
}

#[test]
fn repeated_import_has_no_log_message() {
    let (mut harbour, mut plant) = sites();
    harbour.put("out/a", "v");
    for keys in [1, 0] {
        let medium = harbour.export();
        assert_eq!(
            harbour.take_event().unwrap(),
            "courier other: exporting a bundle of revision 1"
        );
        plant.import(&medium, Flags::None).unwrap();
        let expected = format!("imported a bundle of revision 1 (keys changed: {keys},");
        assert!(plant.take_event().unwrap().contains(&expected));
        plant.import(&medium, Flags::None).unwrap();
        assert_eq!(plant.take_event(), None);
    }
}
