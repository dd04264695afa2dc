//! The replicated state of the simulated cluster: `Register` has numbers by name, like an
//! embedder's state machine. It also keeps a hash of all applied commands, which each replica
//! compares with the others after the same number of commands, so that a divergence is found at the
//! first different command.

use super::findings::broken;
use crate::checkers::linearizable::What;
use holm::{Position, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Numbers by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Register {
    numbers: BTreeMap<u64, u64>,
    applied: u64,
    sum: u64,
    /// The applied commands, by client and number.
    commands: BTreeSet<(u64, u64)>,
    /// The latest command of each client, for [`KEPT`]. Mirrors follow it.
    latest: Table<u64, Latest>,
    now: Duration,
}

/// A client's latest command: its number, and the log time at which it was applied.
pub(super) type Latest = (u64, Duration);

/// How long the latest command of a client is kept.
pub(super) const KEPT: Duration = Duration::from_secs(1);

/// A change to a number, and who requested it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Command {
    pub(super) client: u64,
    pub(super) number: u64,
    pub(super) name: u64,
    pub(super) change: Change,
    /// Padding, which fills the log.
    pub(super) ballast: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Put(u64),
    Add(u64),
    /// Fenced by the claim with this token.
    Fenced(u64),
}

impl Change {
    /// The operation as the linearizability checker has it.
    pub(super) const fn what(self) -> What {
        match self {
            Self::Put(value) | Self::Fenced(value) => What::Put(value),
            Self::Add(value) => What::Add(value),
        }
    }
}

/// The checker's name: paper §5.4.3, figure 3.
const NAME: &str = "state machine safety";

std::thread_local! {
    /// The hash after each number of commands.
    static SUMS: RefCell<BTreeMap<u64, u64>> = RefCell::default();
}

impl Register {
    pub(super) fn number(&self, name: u64) -> u64 {
        self.numbers.get(&name).copied().unwrap_or(0)
    }

    /// Whether this command has been applied.
    pub(super) fn has(&self, client: u64, number: u64) -> bool {
        self.commands.contains(&(client, number))
    }

    /// The latest command of each client, unless that was long ago.
    pub(super) const fn latest(&self) -> &Table<u64, Latest> {
        &self.latest
    }

    /// Mixes a number into the hash: FNV-1a, by words.
    const fn mix(&mut self, part: u64) {
        self.sum = (self.sum ^ part).wrapping_mul(0x0100_0000_01b3).rotate_left(17);
    }

    /// The number of applied commands.
    pub(super) const fn applied(&self) -> u64 {
        self.applied
    }

    /// Compares the hash with that of other replicas after the same number of commands.
    fn compare(&self) {
        let Self { applied, sum, .. } = self;
        let known = SUMS.with_borrow_mut(|sums| *sums.entry(*applied).or_insert(*sum));
        if known != *sum {
            broken(NAME, format!("after {applied} commands one replica has another state"));
        }
    }
}

impl StateMachine for Register {
    type Command = Command;
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, command: Command) -> u64 {
        if !self.commands.insert((command.client, command.number)) {
            let Command { client, number, .. } = command;
            broken("exactly once", format!("command {number} of client {client} is applied again"));
        }
        let value = self.numbers.entry(command.name).or_default();
        let (reply, change) = match command.change {
            Change::Put(new) => (std::mem::replace(value, new), new),
            Change::Fenced(token) if token < *value => {
                let says = format!("an effect of claim {token} comes after one of claim {value}");
                broken("late owners are refused", says);
                (0, token)
            }
            Change::Fenced(token) => (std::mem::replace(value, token), token),
            Change::Add(more) => {
                *value = value.wrapping_add(more);
                (*value, more)
            }
        };
        let revision = self.latest.insert(command.client, (command.number, self.now));
        self.latest.expire_at(&command.client, self.now + KEPT);
        // Where keys expire at different entries, their revisions differ.
        for part in [command.client, command.number, command.name, change, revision] {
            self.mix(part);
        }
        self.applied += 1;
        self.compare();
        reply
    }

    /// Like the binary's store, so that both ways to apply are simulated.
    fn may_block(&self, to: Position) -> bool {
        self.due().is_some_and(|due| due <= to.time)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot.compare();
        snapshot
    }

    fn advance(&mut self, to: Position) {
        let early = |row: &holm::Latest<'_, u64, Latest>| {
            row.value.is_some_and(|(_, at)| to.time < *at + KEPT)
        };
        let kept = self.latest.iter().filter(early).count();
        self.now = to.time;
        self.latest.expire(to.time);
        if self.latest.len() != kept {
            broken("nothing expires early or late", format!("{} of {kept}", self.latest.len()));
        }
    }

    fn on_new_epoch(&mut self, floor: u64) {
        self.latest.raise_revision(floor);
    }

    fn due(&self) -> Option<Duration> {
        self.latest.due()
    }
}
