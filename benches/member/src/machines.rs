//! The state machines that Holm's benchmark member can run.

use bytes::Bytes;
use holm::StateMachine;
use holm::store::{Command, Store};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// The result of [`Map::may_block`], which at first is the default.
pub(crate) static MAY_BLOCK: AtomicBool = AtomicBool::new(true);

/// The operations of the workloads.
pub(crate) trait KeyValue: StateMachine + Default {
    fn put(key: String, value: Bytes) -> Self::Command;
    fn increment(name: String) -> Self::Command;
    fn value(&self, key: &str) -> Option<Bytes>;
}

impl KeyValue for Store {
    fn put(key: String, value: Bytes) -> Command {
        Command::Put { key, value, expect: None }
    }

    fn increment(name: String) -> Command {
        Command::Add { name, by: 1 }
    }

    fn value(&self, key: &str) -> Option<Bytes> {
        self.get(key).map(|found| found.value)
    }
}

/// An application's own state machine, with the default behaviour. It does the same work as the
/// state machine of the openraft member.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Map {
    counters: BTreeMap<String, u64>,
    keys: BTreeMap<String, (Bytes, u64)>,
    revision: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum MapCommand {
    Put(String, Bytes),
    Increment(String),
}

impl StateMachine for Map {
    type Command = MapCommand;
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, command: MapCommand) -> u64 {
        match command {
            MapCommand::Put(key, value) => {
                self.revision += 1;
                self.keys.insert(key, (value, self.revision));
                self.revision
            }
            MapCommand::Increment(name) => {
                let counter = self.counters.entry(name).or_default();
                *counter += 1;
                *counter
            }
        }
    }

    fn may_block(&self, _: holm::Position) -> bool {
        MAY_BLOCK.load(Ordering::Relaxed)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

impl KeyValue for Map {
    fn put(key: String, value: Bytes) -> MapCommand {
        MapCommand::Put(key, value)
    }

    fn increment(name: String) -> MapCommand {
        MapCommand::Increment(name)
    }

    fn value(&self, key: &str) -> Option<Bytes> {
        self.keys.get(key).map(|(value, _)| value.clone())
    }
}
