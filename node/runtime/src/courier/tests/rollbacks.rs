//! Rules 12 to 14 of docs/couriers.md. A clone of a side stands for a copy of its disk.

use super::*;
use crate::state::couriers::limits::CHECKPOINTS_SENT_MIN;
use crate::state::store::{Change, Changed};
use std::cell::Cell;
use std::time::Duration;

thread_local!(static COUNTER: Cell<u64> = const { Cell::new(1_000_000) });

/// A number that no rollback repeats. It serves as random number and as clock.
fn next() -> u64 {
    COUNTER.replace(COUNTER.get() + 1)
}

fn forked() -> Result<Taken, Refusal> {
    Err(Refusal::Forked { name: OTHER.into() })
}

fn maybe_older() -> Result<Taken, Refusal> {
    Err(Refusal::MaybeOlder { name: OTHER.into() })
}

fn old() -> Result<Taken, Refusal> {
    Err(Refusal::OldOrigin { name: OTHER.into() })
}

#[derive(Clone, Copy, PartialEq)]
enum Flags {
    None,
    Reset,
    Force,
}

impl Side {
    fn submit(&mut self, request: Request) {
        let step =
            Step::RequestWithId { name: OTHER.into(), epoch: self.epoch, id: next(), request };
        self.step(step).unwrap();
    }

    fn submit_put(&mut self, key: &str, expect: Option<u64>) {
        let value = Some("asked".into());
        self.submit(Request::Write(Write { key: key.into(), value, ttl_ms: None, expect }));
    }

    fn seal(&self, pieces: impl Iterator<Item = remote::Piece>) -> InMemory {
        let mut stick = InMemory::default();
        Writer::new(&mut stick, OTHER, &self.key).write_all(pieces).unwrap();
        stick
    }

    /// A whole bundle as version 0.1.1 packs it.
    fn export_unchecked(&self) -> InMemory {
        let contents = self.store.contents(OTHER, self.epoch).unwrap().whole();
        self.seal(contents.pieces(SystemTime::UNIX_EPOCH + Duration::from_secs(next())).unwrap())
    }

    /// A whole bundle with a checkpoint.
    fn export(&mut self) -> InMemory {
        self.export_at(next())
    }

    fn export_at(&mut self, seconds: u64) -> InMemory {
        let mut contents = self.store.contents(OTHER, self.epoch).unwrap().whole();
        self.step(contents.checkpoint(next())).unwrap();
        self.seal(contents.pieces(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap())
    }

    /// Takes a bundle with all checks. The store goes through a snapshot after each piece.
    fn import(&mut self, stick: &InMemory, flags: Flags) -> Result<Taken, Refusal> {
        let (key, force) = (self.key.clone(), flags == Flags::Force);
        let new_origin = if flags == Flags::None { NewOrigin::Refuse } else { NewOrigin::Reset };
        let mut propose = |delivery, history| -> Result<Taken, Box<dyn Error>> {
            let done =
                self.step(Step::TakeChecked { epoch: self.epoch, delivery, history, force })?;
            let restored = codec::decode(&codec::encode(&self.store, Vec::new())?)?;
            assert_eq!(self.store, restored);
            let Done::Taken(taken) = done else { panic!("another reply") };
            Ok(taken)
        };
        let bundle = find(stick).unwrap().0.remove(0);
        let taking =
            bundle.take_checked(&key, new_origin, |a, b| std::future::ready(propose(a, b)));
        match std::pin::pin!(taking).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(taken) => taken.map_err(|error| *error.downcast().unwrap()),
            Poll::Pending => unreachable!("nothing waits"),
        }
    }

    fn receive(&mut self, from: &mut Self) -> Taken {
        self.import(&from.export(), Flags::None).unwrap()
    }

    fn held_value(&self, key: &str) -> Bytes {
        self.store.couriers().get(OTHER).unwrap().held().get(key).unwrap().value.clone()
    }

    fn is_rolled_back(&self) -> bool {
        self.store.couriers().list(self.epoch)[0].rolled_back
    }
}

#[test]
fn request_with_a_reused_number_gets_its_own_answer_and_earlier_ones_are_not_repeated() {
    let (mut harbour, mut plant) = sides();
    plant.submit_put("in/in the copy", None);
    let mut copy = plant.clone();
    // Both requests with the number 2 have the same bytes.
    plant.submit_put("in/a", None);
    harbour.receive(&mut plant);
    copy.submit_put("in/a", None);
    assert_eq!(copy.receive(&mut harbour).answers, 0);
    assert!(copy.is_rolled_back() && copy.outcome(2) == Outcome::Open);
    let stick = copy.export();
    assert_eq!(harbour.import(&stick, Flags::None), forked());
    assert_eq!(harbour.import(&stick, Flags::Reset).unwrap().requests, 1);
    copy.receive(&mut harbour);
    assert_eq!((copy.outcome(1), copy.reply(2)), (Outcome::Forgotten, Reply::Put { revision: 3 }));
    assert!(!copy.is_rolled_back());
}

#[test]
fn fork_at_any_revision_is_refused_and_a_reset_repairs_the_held_keys() {
    for writes in 1..=3 {
        let (mut harbour, mut plant) = sides();
        let mut copy = harbour.clone();
        ["out/a", "out/lost"].iter().for_each(|key| harbour.put(key, "lost"));
        let lost = harbour.export();
        plant.import(&lost, Flags::None).unwrap();
        (0..writes).for_each(|_| copy.put("out/a", "new"));
        let stick = copy.export();
        assert_eq!(plant.import(&stick, Flags::None), forked());
        assert!(plant.import(&stick, Flags::Reset).unwrap().reset);
        assert_eq!(plant.held(), [format!("out/a@{writes}")]);
        assert_eq!(plant.held_value("out/a"), "new");
        assert_eq!(plant.import(&lost, Flags::Force), old());
        assert_eq!(plant.import(&harbour.export(), Flags::Reset), maybe_older());
    }
}

#[test]
fn fork_of_a_sender_without_checkpoints_is_found_in_its_whole_bundle() {
    for writes in 1..=3 {
        let (mut harbour, mut plant) = sides();
        let mut copy = harbour.clone();
        ["out/0", "out/1"].iter().for_each(|key| harbour.put(key, "lost"));
        for _twice in 0..2 {
            assert!(!plant.import(&harbour.export_unchecked(), Flags::Reset).unwrap().reset);
        }
        (0..writes).for_each(|number| copy.put(&format!("out/{number}"), "new"));
        let stick = copy.export_unchecked();
        assert_eq!(plant.import(&stick, Flags::None), forked());
        assert!(plant.import(&stick, Flags::Reset).unwrap().reset);
        assert_eq!((plant.held().len(), plant.held_value("out/0")), (writes, "new".into()));
    }
}

#[test]
fn rollback_with_a_receiver_without_checks_leads_to_a_new_origin() {
    let (mut harbour, mut plant) = sides();
    let mut copy = plant.clone();
    plant.submit_put("in/lost", None);
    assert_eq!(harbour.take(&plant.export()), [0, 1, 0]);
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    copy.submit_put("in/new", None);
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert!(copy.is_rolled_back() && copy.outcome(1) == Outcome::Open);
    harbour.reset(&copy.export());
    copy.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert_eq!((copy.reply(1), copy.is_rolled_back()), (Reply::Put { revision: 2 }, false));
}

#[test]
fn expect_of_a_lost_history_conflicts_even_after_the_reset() {
    for epoch in [0, 1] {
        let (mut harbour, mut plant) = sides();
        let mut copy = Side { epoch, ..harbour.clone() };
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
        assert_eq!(plant.outcome(2), Outcome::Answered(Answer::Changed { changed, index: 9 }));
    }
}

#[test]
fn expect_of_a_sender_without_checkpoints_conflicts_after_a_restore() {
    let (mut harbour, mut plant) = sides();
    let mut restored = Side { epoch: 1, ..harbour.clone() };
    harbour.put("in/a", "seen");
    plant.take(&harbour.export());
    plant.ask("in/a", Some(1));
    restored.put("in/a", "never seen");
    assert_eq!(restored.import(&plant.export_unchecked(), Flags::None).unwrap().refused, 1);
}

#[test]
fn reset_to_an_earlier_origin_is_refused_whatever_the_clock_says() {
    let (mut harbour, mut plant) = sides();
    plant.receive(&mut harbour);
    let [earlier, later] = [("out/typo", 2), ("out/", 1)].map(|(gives, seconds)| {
        harbour.add(Terms { gives: vec![gives.into()], ..terms(2) }, next());
        harbour.export_at(seconds)
    });
    assert!(plant.import(&later, Flags::Reset).unwrap().reset);
    assert_eq!(plant.import(&earlier, Flags::Force), old());
}

#[test]
fn reset_to_a_bundle_with_an_earlier_time_needs_force_and_can_be_undone() {
    let (mut harbour, mut plant) = sides();
    let earlier = Side { epoch: 1, ..harbour.clone() }.export_unchecked();
    plant.import(&harbour.export_unchecked(), Flags::None).unwrap();
    assert_eq!(plant.import(&earlier, Flags::None), maybe_older());
    assert_eq!(plant.import(&earlier, Flags::Reset), maybe_older());
    assert!(plant.import(&earlier, Flags::Force).unwrap().reset);
    let stick = harbour.export();
    assert_eq!(plant.import(&stick, Flags::Reset), maybe_older());
    assert!(plant.import(&stick, Flags::Force).unwrap().reset);
    assert!(!plant.receive(&mut harbour).reset);
}

#[test]
fn many_lost_bundles_need_no_reset() {
    for one_way in [false, true] {
        let terms = |other| Terms { one_way, accepts: Vec::new(), ..terms(other) };
        let (mut harbour, mut plant) = (Side::new(1, terms(2)), Side::new(2, terms(1)));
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
fn checkpoint_after_a_concurrent_one_is_refused() {
    let (mut harbour, _) = sides();
    let [a, b] = [1, 2].map(|id| harbour.store.contents(OTHER, 0).unwrap().checkpoint(id));
    assert_eq!([harbour.step(a.clone()), harbour.step(a)], [Ok(Done::Changed), Ok(Done::Changed)]);
    assert_eq!(harbour.step(b), Err(Refusal::ConcurrentPack));
}
