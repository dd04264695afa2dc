//! Two stores that exchange bundles in memory. Each gives `out/` and accepts `in/`.

mod files;
mod limits;
mod rollbacks;
mod rules;

use super::*;
use crate::StateMachine;
use crate::state::codec;
use crate::state::store::remote::{self, Answer, Request, Write};
use crate::state::store::{Command, Reply, Store};
use bytes::Bytes;
use holm_raft_core::Index;
use holm_transport::KeyPair;
use std::error::Error;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

/// What each side calls the other.
const OTHER: &str = "other";

#[derive(Clone)]
struct Side {
    store: Store,
    key: KeyPair,
    epoch: u64,
}

fn key(byte: u8) -> KeyPair {
    KeyPair::of([byte; 32].into())
}

fn terms(other: u8) -> Terms {
    let (gives, accepts) = (vec!["out/".into()], vec!["in/".into()]);
    Terms { gives, accepts, ..Terms::new(key(other).public()) }
}

fn sides() -> (Side, Side) {
    (Side::new(1, terms(2)), Side::new(2, terms(1)))
}

impl Side {
    fn new(own: u8, terms: Terms) -> Self {
        let mut side = Self { store: Store::default(), key: key(own), epoch: 0 };
        side.add(terms, own.into());
        side
    }

    fn step(&mut self, step: remote::Step) -> Result<Done, Refusal> {
        self.store.courier(step, Index(9))
    }

    fn add(&mut self, terms: Terms, drawn: u64) {
        self.step(Step::Add { name: OTHER.into(), terms, drawn, replace: true }).unwrap();
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) {
        self.store.apply(Command::Put { key: key.into(), value: value.into(), expect: None });
    }

    fn delete(&mut self, key: &str) {
        self.store.apply(Command::Delete { key: key.into(), expect: None });
    }

    fn request(&mut self, request: Request) -> Result<Done, Refusal> {
        self.step(Step::Request { name: OTHER.into(), epoch: self.epoch, request })
    }

    fn ask(&mut self, key: &str, expect: Option<u64>) {
        let write = Write { key: key.into(), value: Some("asked".into()), ttl_ms: None, expect };
        self.request(Request::Write(write)).unwrap();
    }

    fn outcome(&self, request: u64) -> Outcome<Answer> {
        self.store.couriers().get(OTHER).unwrap().outcome(request)
    }

    fn reply(&self, request: u64) -> Reply {
        match self.outcome(request) {
            Outcome::Answered(Answer::Written { reply, .. }) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// The held keys, as `KEY@REVISION`.
    fn held(&self) -> Vec<String> {
        let keys = self.store.couriers().get(OTHER).unwrap().held().iter();
        keys.map(|row| format!("{}@{}", row.key, row.revision)).collect()
    }

    /// The pieces of the next bundle, with one item in each.
    fn pieces(&self) -> Vec<remote::Piece> {
        let contents = self.store.contents(OTHER, self.epoch).unwrap().in_pieces_of(1);
        contents.pieces(SystemTime::UNIX_EPOCH).unwrap().collect()
    }

    /// The revision after which it begins, and its numbers of keys, requests and answers.
    fn next_bundle(&self) -> [u64; 4] {
        let Piece::Begin(it) = self.pieces().remove(0) else { panic!("no manifest") };
        [it.since, it.keys, it.requests, it.answers]
    }

    fn pack(&self) -> InMemory {
        let mut stick = InMemory::default();
        Writer::new(&mut stick, OTHER, &self.key).write_all(self.pieces()).unwrap();
        stick
    }

    fn pack_whole(&mut self) -> InMemory {
        let mut stick = InMemory::default();
        let contents = self.store.contents(OTHER, self.epoch).unwrap().whole();
        let pieces = contents.pieces(SystemTime::UNIX_EPOCH).unwrap();
        let written = Writer::new(&mut stick, OTHER, &self.key).write_all(pieces).unwrap();
        self.step(Step::Packed(written.manifest)).unwrap();
        stick
    }

    /// Takes the bundle on a stick, but fails after `pieces`. Each is proposed twice, and the store
    /// goes through a snapshot in between.
    fn take_some(
        &mut self,
        stick: &InMemory,
        new_origin: NewOrigin,
        mut pieces: u64,
    ) -> Result<Taken, Box<dyn Error>> {
        let ((bundles, mut errors), key) = (find(stick)?, self.key.clone());
        errors.pop().map_or(Ok(()), Err)?;
        let mut propose = |delivery| -> Result<Taken, Box<dyn Error>> {
            pieces = pieces.checked_sub(1).ok_or("the power is gone")?;
            let step = Step::Take { epoch: self.epoch, delivery };
            let Done::Taken(taken) = self.step(step.clone())? else { panic!("another reply") };
            self.store = codec::decode(&codec::encode(&self.store.snapshot(), Vec::new())?)?;
            assert_eq!(self.step(step), Ok(Done::Taken(taken.clone())));
            Ok(taken)
        };
        let taking = bundles[0].take(&key, new_origin, |it| std::future::ready(propose(it)));
        match std::pin::pin!(taking).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(taken) => taken,
            Poll::Pending => unreachable!("nothing waits"),
        }
    }

    /// Returns the numbers of new keys, requests that took effect, and answers.
    fn take(&mut self, stick: &InMemory) -> [u64; 3] {
        let taken = self.take_some(stick, NewOrigin::Refuse, u64::MAX).unwrap();
        [taken.keys, taken.requests, taken.answers]
    }

    fn reset(&mut self, stick: &InMemory) {
        assert!(self.take_some(stick, NewOrigin::Reset, u64::MAX).unwrap().reset);
    }

    /// Checks that a bundle is refused and changes nothing, and returns why.
    #[track_caller]
    fn refusal(&mut self, stick: &InMemory) -> String {
        let before = self.store.clone();
        let why = self.take_some(stick, NewOrigin::Refuse, u64::MAX).unwrap_err().to_string();
        assert_eq!(self.store, before, "{why}");
        why
    }
}
