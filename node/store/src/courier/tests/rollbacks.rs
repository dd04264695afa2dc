//! Tests of rules 12 to 14 in docs/internals/bundle-format.md. A clone of a site represents a copy
//! of its disk.

use super::*;
use crate::courier_state::limits::CHECKPOINTS_SENT_MIN;
use crate::store::{Change, Changed};
use std::cell::Cell;
use std::time::Duration;

thread_local!(static COUNTER: Cell<u64> = const { Cell::new(1_000_000) });

/// Returns a number that no rollback can repeat. Tests use the number both as a random id and as a
/// clock.
pub(super) fn next() -> u64 {
    COUNTER.replace(COUNTER.get() + 1)
}

fn forked() -> Result<ImportStatus, CourierError> {
    Err(CourierError::Forked { name: OTHER.into() })
}

fn maybe_older() -> Result<ImportStatus, CourierError> {
    Err(CourierError::MaybeOlder { name: OTHER.into() })
}

fn old() -> Result<ImportStatus, CourierError> {
    Err(CourierError::OldOrigin { name: OTHER.into() })
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Flags {
    None,
    Reset,
    Force,
}

impl Site {
    pub(super) fn submit(&mut self, request: Request) {
        let step =
            Step::RequestWithId { name: OTHER.into(), epoch: self.epoch, id: next(), request };
        self.step(step).unwrap();
    }

    pub(super) fn submit_put(&mut self, key: &str, expect: Option<u64>) {
        let value = Some("asked".into());
        self.submit(Request::Write(Write { key: key.into(), value, ttl_ms: None, expect }));
    }

    pub(super) fn write_bundle(&self, chunks: impl Iterator<Item = remote::Chunk>) -> InMemory {
        let mut medium = InMemory::default();
        Writer::new(&mut medium, OTHER, &self.key).write_all(chunks).unwrap();
        medium
    }

    /// Exports a full bundle without a checkpoint, as version 0.1.1 does.
    fn export_unchecked(&self) -> InMemory {
        let contents = self.store.contents(OTHER, self.epoch).unwrap().full();
        self.write_bundle(
            contents.chunks(SystemTime::UNIX_EPOCH + Duration::from_secs(next())).unwrap(),
        )
    }

    /// Exports a full bundle with a checkpoint.
    pub(super) fn export(&mut self) -> InMemory {
        self.export_at(next())
    }

    pub(super) fn export_at(&mut self, seconds: u64) -> InMemory {
        let mut contents = self.store.contents(OTHER, self.epoch).unwrap().full();
        self.step(contents.checkpoint(next())).unwrap();
        self.write_bundle(
            contents.chunks(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap(),
        )
    }

    /// Imports a bundle with all rollback checks, and verifies a snapshot round trip after each
    /// chunk.
    pub(super) fn import(
        &mut self,
        medium: &InMemory,
        flags: Flags,
    ) -> Result<ImportStatus, CourierError> {
        let (key, force) = (self.key.clone(), flags == Flags::Force);
        let new_origin = if flags == Flags::None { NewOrigin::Refuse } else { NewOrigin::Reset };
        let mut propose = |delivery, history| -> Result<ImportStatus, Box<dyn Error>> {
            let (epoch, now_ms) = (self.epoch, next() * 1000);
            let reply = self.step(Step::TakeChecked { epoch, delivery, history, force, now_ms })?;
            let restored = codec::decode(&codec::encode(&self.store, Vec::new())?)?;
            assert_eq!(self.store, restored);
            let StepReply::Taken(status) = reply else { panic!("unexpected reply") };
            Ok(status)
        };
        let bundle = find(medium).unwrap().0.remove(0);
        let import =
            bundle.import_checked(&key, new_origin, |a, b| std::future::ready(propose(a, b)));
        match std::pin::pin!(import).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(status) => status.map_err(|error| *error.downcast().unwrap()),
            Poll::Pending => unreachable!("the future never blocks"),
        }
    }

    pub(super) fn receive(&mut self, from: &mut Self) -> ImportStatus {
        self.import(&from.export(), Flags::None).unwrap()
    }

    fn imported_value(&self, key: &str) -> Bytes {
        self.store.couriers().get(OTHER).unwrap().imported_keys().get(key).unwrap().value.clone()
    }

    fn is_rolled_back(&self) -> bool {
        self.store.couriers().list(self.epoch)[0].rolled_back
    }
}

#[test]
fn reused_request_number_gets_own_reply() {
    let (mut harbour, mut plant) = sites();
    plant.submit_put("in/in the copy", None);
    let mut copy = plant.clone();
    // Both requests with the number 2 have the same bytes.
    plant.submit_put("in/a", None);
    harbour.receive(&mut plant);
    copy.submit_put("in/a", None);
    assert_eq!(copy.receive(&mut harbour).answers, 0);
    assert!(copy.is_rolled_back() && copy.outcome(2) == Outcome::Open);
    let medium = copy.export();
    assert_eq!(harbour.import(&medium, Flags::None), forked());
    assert_eq!(harbour.import(&medium, Flags::Reset).unwrap().requests, 1);
    copy.receive(&mut harbour);
    assert_eq!((copy.outcome(1), copy.reply(2)), (Outcome::Forgotten, Reply::Put { revision: 3 }));
    assert!(!copy.is_rolled_back());
}

#[test]
fn fork_is_rejected_until_reset() {
    for writes in 1..=3 {
        let (mut harbour, mut plant) = sites();
        let mut copy = harbour.clone();
        ["out/a", "out/lost"].iter().for_each(|key| harbour.put(key, "lost"));
        let lost = harbour.export();
        plant.import(&lost, Flags::None).unwrap();
        (0..writes).for_each(|_| copy.put("out/a", "new"));
        let medium = copy.export();
        assert_eq!(plant.import(&medium, Flags::None), forked());
        assert!(plant.import(&medium, Flags::Reset).unwrap().reset);
        assert_eq!(plant.imported(), [format!("out/a@{writes}")]);
        assert_eq!(plant.imported_value("out/a"), "new");
        assert_eq!(plant.import(&lost, Flags::Force), old());
        assert_eq!(plant.import(&harbour.export(), Flags::Reset), maybe_older());
    }
}

#[test]
fn fork_without_checkpoints_is_detected() {
    for writes in 1..=3 {
        let (mut harbour, mut plant) = sites();
        let mut copy = harbour.clone();
        ["out/0", "out/1"].iter().for_each(|key| harbour.put(key, "lost"));
        for _twice in 0..2 {
            assert!(!plant.import(&harbour.export_unchecked(), Flags::Reset).unwrap().reset);
        }
        (0..writes).for_each(|number| copy.put(&format!("out/{number}"), "new"));
        let medium = copy.export_unchecked();
        assert_eq!(plant.import(&medium, Flags::None), forked());
        assert!(plant.import(&medium, Flags::Reset).unwrap().reset);
        assert_eq!((plant.imported().len(), plant.imported_value("out/0")), (writes, "new".into()));
    }
}

#[test]
fn rollback_with_old_peer_changes_origin() {
    let (mut harbour, mut plant) = sites();
    let mut copy = plant.clone();
    plant.submit_put("in/lost", None);
    assert_eq!(harbour.import_plain(&plant.export()), [0, 1, 0]);
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    copy.submit_put("in/new", None);
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert!(copy.is_rolled_back() && copy.outcome(1) == Outcome::Open);
    harbour.reset(&copy.export());
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert_eq!((copy.reply(1), copy.is_rolled_back()), (Reply::Put { revision: 2 }, false));
}

#[test]
fn expect_from_lost_history_conflicts() {
    for epoch in [0, 1] {
        let (mut harbour, mut plant) = sites();
        let mut copy = Site { epoch, ..harbour.clone() };
        harbour.put("in/a", "seen");
        plant.receive(&mut harbour);
        plant.submit_put("in/a", Some(1));
        let expect = [("in/a".to_owned(), 1), ("in/b".to_owned(), 0)].into();
        plant.submit(Request::Change(Change { expect, ..Change::default() }));
        plant.submit_put("in/b", Some(0));
        copy.put("in/a", "never seen");
        plant.import(&copy.export(), Flags::Reset).unwrap();
        plant.submit_put("in/a", Some(1));
        copy.receive(&mut plant);
        plant.receive(&mut copy);
        let replies = [1, 3, 4].map(|number| plant.reply(number));
        let put = |revision| Reply::Put { revision };
        assert_eq!(replies, [Reply::Conflict { revision: 1 }, put(2), put(3)]);
        let changed = Changed::Conflict { revisions: [("in/a".to_owned(), 1)].into() };
        assert_eq!(plant.outcome(2), Outcome::Answered(RemoteReply::Changed { changed, index: 9 }));
    }
}

#[test]
fn expect_from_old_peer_fails_after_restore() {
    let (mut harbour, mut plant) = sites();
    let mut restored = Site { epoch: 1, ..harbour.clone() };
    harbour.put("in/a", "seen");
    plant.import_plain(&harbour.export());
    plant.request_put("in/a", Some(1));
    restored.put("in/a", "never seen");
    assert_eq!(restored.import(&plant.export_unchecked(), Flags::None).unwrap().refused, 1);
}

#[test]
fn reset_to_earlier_origin_is_rejected() {
    let (mut harbour, mut plant) = sites();
    plant.receive(&mut harbour);
    let [earlier, later] = [("out/typo", 2), ("out/", 1)].map(|(prefix, seconds)| {
        harbour.add(Policy { gives: vec![prefix.into()], ..policy(2) }, next());
        harbour.export_at(seconds)
    });
    assert!(plant.import(&later, Flags::Reset).unwrap().reset);
    assert_eq!(plant.import(&earlier, Flags::Force), old());
}

#[test]
fn reset_to_earlier_timestamp_needs_force() {
    let (mut harbour, mut plant) = sites();
    let earlier = Site { epoch: 1, ..harbour.clone() }.export_unchecked();
    plant.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert_eq!(plant.import(&earlier, Flags::None), maybe_older());
    assert_eq!(plant.import(&earlier, Flags::Reset), maybe_older());
    assert!(plant.import(&earlier, Flags::Force).unwrap().reset);
    let medium = harbour.export();
    assert_eq!(plant.import(&medium, Flags::Reset), maybe_older());
    assert!(plant.import(&medium, Flags::Force).unwrap().reset);
    assert!(!plant.receive(&mut harbour).reset);
}

#[test]
fn many_lost_bundles_need_no_reset() {
    for one_way in [false, true] {
        let policy = |other| Policy { one_way, accepts: Vec::new(), ..policy(other) };
        let (mut harbour, mut plant) = (Site::new(1, policy(2)), Site::new(2, policy(1)));
        harbour.put("out/a", "v");
        plant.receive(&mut harbour);
        harbour.receive(&mut plant);
        for _ in 0..CHECKPOINTS_SENT_MIN + 1 {
            let step = harbour.store.contents(OTHER, 0).unwrap().checkpoint(next());
            harbour.step(step).unwrap();
        }
        harbour.put("out/b", "v");
        assert_eq!(plant.receive(&mut harbour).keys, 1);
    }
}

#[test]
fn concurrent_checkpoint_is_rejected() {
    let (mut harbour, _) = sites();
    let [a, b] = [1, 2].map(|id| harbour.store.contents(OTHER, 0).unwrap().checkpoint(id));
    assert_eq!(
        [harbour.step(a.clone()), harbour.step(a)],
        [Ok(StepReply::Changed), Ok(StepReply::Changed)]
    );
    assert_eq!(harbour.step(b), Err(CourierError::ConcurrentPack));
}
