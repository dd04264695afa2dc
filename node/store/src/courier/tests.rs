//! Tests with two stores that exchange bundles in memory. Each store exports `out/` and accepts
//! requests under `in/`.

mod activity;
mod files;
mod limits;
mod rollbacks;
mod rules;

use super::*;
use crate::store::remote::{RemoteReply, Request, Write};
use crate::store::{Command, Reply, Store, remote};
use bytes::Bytes;
use holm_raft_core::Index;
use holm_state::{StateMachine, codec};
use holm_transport::KeyPair;
use std::error::Error;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

/// The courier name under which each cluster knows its remote cluster.
const OTHER: &str = "other";

#[derive(Clone)]
struct Site {
    store: Store,
    key: KeyPair,
    epoch: u64,
}

fn key(byte: u8) -> KeyPair {
    KeyPair::from_private_key([byte; 32].into())
}

fn policy(other: u8) -> Policy {
    let (gives, accepts) = (vec!["out/".into()], vec!["in/".into()]);
    Policy { gives, accepts, ..Policy::new(key(other).public()) }
}

fn sites() -> (Site, Site) {
    (Site::new(1, policy(2)), Site::new(2, policy(1)))
}

impl Site {
    fn new(key_byte: u8, policy: Policy) -> Self {
        let mut site = Self { store: Store::default(), key: key(key_byte), epoch: 0 };
        site.add(policy, key_byte.into());
        site
    }

    fn step(&mut self, step: remote::Step) -> Result<StepReply, CourierError> {
        self.store.apply_courier_step(step, Index(9))
    }

    fn add(&mut self, policy: Policy, nonce: u64) {
        self.step(Step::Add { name: OTHER.into(), terms: policy, drawn: nonce, replace: true })
            .unwrap();
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) {
        self.store.apply(Command::Put { key: key.into(), value: value.into(), expect: None });
    }

    fn delete(&mut self, key: &str) {
        self.store.apply(Command::Delete { key: key.into(), expect: None });
    }

    fn request(&mut self, request: Request) -> Result<StepReply, CourierError> {
        self.step(Step::Request { name: OTHER.into(), epoch: self.epoch, request })
    }

    fn request_put(&mut self, key: &str, expect: Option<u64>) {
        let write = Write { key: key.into(), value: Some("asked".into()), ttl_ms: None, expect };
        self.request(Request::Write(write)).unwrap();
    }

    fn outcome(&self, request: u64) -> Outcome<RemoteReply> {
        self.store.couriers().get(OTHER).unwrap().outcome(request)
    }

    fn reply(&self, request: u64) -> Reply {
        match self.outcome(request) {
            Outcome::Answered(RemoteReply::Written { reply, .. }) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the imported keys, formatted as `KEY@REVISION`.
    fn imported(&self) -> Vec<String> {
        let keys = self.store.couriers().get(OTHER).unwrap().imported_keys().iter();
        keys.map(|row| format!("{}@{}", row.key, row.revision)).collect()
    }

    /// Returns the chunks of the next bundle, with one item per chunk.
    fn chunks(&self) -> Vec<remote::Chunk> {
        let contents = self.store.contents(OTHER, self.epoch).unwrap().with_chunk_bytes(1);
        contents.chunks(SystemTime::UNIX_EPOCH).unwrap().collect()
    }

    /// Returns the next bundle's base revision and its numbers of keys, requests and replies.
    fn next_bundle(&self) -> [u64; 4] {
        let Chunk::Begin(manifest) = self.chunks().remove(0) else { panic!("no manifest") };
        [manifest.since, manifest.keys, manifest.requests, manifest.answers]
    }

    fn export_plain(&self) -> InMemory {
        let mut medium = InMemory::default();
        Writer::new(&mut medium, OTHER, &self.key).write_all(self.chunks()).unwrap();
        medium
    }

    fn export_full(&mut self) -> InMemory {
        let mut medium = InMemory::default();
        let contents = self.store.contents(OTHER, self.epoch).unwrap().full();
        let chunks = contents.chunks(SystemTime::UNIX_EPOCH).unwrap();
        let written = Writer::new(&mut medium, OTHER, &self.key).write_all(chunks).unwrap();
        self.step(Step::Packed(written.manifest)).unwrap();
        medium
    }

    /// Imports the bundle on `medium`, but fails after `chunks` chunks. Each chunk is proposed
    /// twice, with a snapshot round trip in between.
    fn import_partially(
        &mut self,
        medium: &InMemory,
        new_origin: NewOrigin,
        mut chunks: u64,
    ) -> Result<ImportStatus, Box<dyn Error>> {
        let ((bundles, mut errors), key) = (find(medium)?, self.key.clone());
        errors.pop().map_or(Ok(()), Err)?;
        let mut propose = |delivery| -> Result<ImportStatus, Box<dyn Error>> {
            chunks = chunks.checked_sub(1).ok_or("simulated power loss")?;
            let step = Step::Take { epoch: self.epoch, delivery };
            let StepReply::Taken(status) = self.step(step.clone())? else {
                panic!("unexpected reply")
            };
            self.store = codec::decode(&codec::encode(&self.store.snapshot(), Vec::new())?)?;
            assert_eq!(self.step(step), Ok(StepReply::Taken(status.clone())));
            Ok(status)
        };
        let import =
            bundles[0].import(&key, new_origin, |delivery| std::future::ready(propose(delivery)));
        match std::pin::pin!(import).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(status) => status,
            Poll::Pending => unreachable!("the future never blocks"),
        }
    }

    /// Imports a bundle. Returns the numbers of changed keys, applied requests and new replies.
    fn import_plain(&mut self, medium: &InMemory) -> [u64; 3] {
        let status = self.import_partially(medium, NewOrigin::Refuse, u64::MAX).unwrap();
        [status.keys, status.requests, status.answers]
    }

    fn reset(&mut self, medium: &InMemory) {
        assert!(self.import_partially(medium, NewOrigin::Reset, u64::MAX).unwrap().reset);
    }

    /// Asserts that the bundle is rejected without changing the store, and returns the error
    /// message.
    #[track_caller]
    fn rejection(&mut self, medium: &InMemory) -> String {
        let before = self.store.clone();
        let message =
            self.import_partially(medium, NewOrigin::Refuse, u64::MAX).unwrap_err().to_string();
        assert_eq!(self.store, before, "{message}");
        message
    }
}
