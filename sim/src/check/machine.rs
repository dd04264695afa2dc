//! One member's replica of an application's state machine, which gets the calls that it would get
//! in production: concurrent commands share an entry, and log time reaches what is due.

use super::adapter::{decode, describe, encode};
use super::workload::Workload;
use crate::checkers::{Check, Violation, ensure};
use bytes::Bytes;
use holm_raft_core::LogTime;
use holm_runtime::{Index, Position, StateMachine};
use holm_sim_core::core_sim::guest::Guest;
use holm_state::collections::table::expiry_ms;
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of successive expiries that a simulation tries on one state.
pub(crate) const EXPIRIES_MAX: usize = 32;

/// Returns the log time of the next expiry after `now`. One beyond a century stands for "never".
pub(crate) fn next_expiry(due: Option<Duration>, now: Duration) -> Option<Duration> {
    const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
    let due = due.filter(|due| *due < CENTURY)?;
    Some(Duration::from_millis(expiry_ms(due)).max(now))
}

/// A client's command, as the simulated log stores it.
#[derive(Serialize, Deserialize)]
pub(super) struct Request<'a> {
    /// The highest index that any member had applied when the client sent the command.
    pub(super) sent_after: u64,
    pub(super) command: &'a [u8],
}

impl<'a> Request<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> Self {
        postcard::from_bytes(bytes).expect("the simulator has encoded the request")
    }
}

/// Merges successive entries as a `Batcher` would. A command joins the previous one's entry only if
/// it was sent before that was applied, so no client sees a state from within that entry.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Entries {
    /// The index and the log time that the latest command has got.
    index: u64,
    time: u64,
    /// The index of that command in the simulated log.
    last: u64,
}

impl Entries {
    /// Returns the position for the command at `index`, which is an earlier one if it shares that.
    pub(super) fn place(&mut self, index: Index, time: LogTime, request: &Request<'_>) -> Position {
        if index.0 != self.last + 1 || request.sent_after >= self.index {
            self.index = index.0;
            self.time = time.0;
        }
        self.last = index.0;
        Position::of(Index(self.index), LogTime(self.time))
    }
}

/// What the simulator stores as the replica's snapshot.
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    /// The application's snapshot.
    state: Bytes,
    entries: Entries,
    /// The application's snapshot before the latest entry, and the commands of that entry.
    earlier_state: Bytes,
    commands: Vec<Bytes>,
}

pub(super) struct EmbeddedMachine<M: StateMachine> {
    machine: M,
    stored: Stored,
    /// Whether `machine` was restored after the latest call of `advance`.
    is_restored: bool,
    workload: Arc<Workload<M>>,
    /// The highest index after which any member of the run has tried the expiries.
    explored: Arc<AtomicU64>,
}

impl<M: StateMachine> EmbeddedMachine<M> {
    /// Creates a replica from the application's snapshot of its initial state.
    pub(super) fn new(
        initial: &[u8],
        workload: Arc<Workload<M>>,
        explored: Arc<AtomicU64>,
    ) -> Result<Self, Violation> {
        let machine = M::restore(decode(initial, "the first snapshot")?);
        Self::with(machine, Stored::default(), workload, explored)
    }

    /// Creates a replica from a result of [`Guest::snapshot`].
    pub(super) fn restore(
        snapshot: &[u8],
        workload: Arc<Workload<M>>,
        explored: Arc<AtomicU64>,
    ) -> Result<Self, Violation> {
        let stored: Stored = decode(snapshot, "a snapshot")?;
        let machine = M::restore(decode(&stored.state, "a snapshot")?);
        Self::with(machine, stored, workload, explored)
    }

    fn with(
        machine: M,
        stored: Stored,
        workload: Arc<Workload<M>>,
        explored: Arc<AtomicU64>,
    ) -> Result<Self, Violation> {
        let mut replica = Self { machine, stored, is_restored: true, workload, explored };
        replica.store_state()?;
        Ok(replica)
    }

    fn store_state(&mut self) -> Check {
        self.stored.state = encode(&self.machine.snapshot(), "a snapshot")?;
        Ok(())
    }

    /// Applies the latest entry again from its start. A real member takes no snapshot within an
    /// entry, so one need not keep what `advance` has stored for `apply`.
    fn repeat_entry(&mut self, position: Position) -> Check {
        self.machine = M::restore(decode(&self.stored.earlier_state, "a snapshot")?);
        self.machine.advance(position);
        for command in &self.stored.commands {
            self.machine.apply(decode(command, "a command")?);
        }
        Ok(())
    }

    /// Lets a copy of the state idle until everything in it has expired, which a run is too short
    /// for.
    fn try_expiries(&self, mut position: Position) -> Check {
        if self.machine.due().is_none() {
            return Ok(());
        }

        let mut copy = M::restore(decode(&self.stored.state, "a snapshot")?);
        for _ in 0..EXPIRIES_MAX {
            let Some(time) = next_expiry(copy.due(), position.time) else { break };
            position = Position { index: position.index.next(), time };
            advance(&mut copy, position)?;

            (self.workload.invariant)(&copy).map_err(|message| {
                let says = format!("{message}; no command came before the expiry at {time:?}");
                Violation::found("invariant", says)
            })?;
        }
        Ok(())
    }
}

/// Advances `machine`, and checks that nothing is still due afterwards.
fn advance(machine: &mut impl StateMachine, to: Position) -> Check {
    machine.advance(to);

    let due = machine.due();
    ensure(due.is_none_or(|due| due > to.time).into(), "due", || {
        format!(
            "after `advance` to {:?}, `due` still returns {:?}; `advance` must remove everything \
             that is due by then",
            to.time,
            due.unwrap_or_default()
        )
    })
}

impl<M: StateMachine> Guest for EmbeddedMachine<M> {
    fn advance(&mut self, index: Index, time: LogTime) -> Check {
        advance(&mut self.machine, Position::of(index, time))?;
        self.store_state()
    }

    /// Also checks the workload's invariant.
    fn apply(&mut self, index: Index, time: LogTime, request: &[u8]) -> Result<Bytes, Violation> {
        let request = Request::decode(request);
        let position = self.stored.entries.place(index, time, &request);
        let is_shared = position.index != index;

        if !is_shared {
            self.stored.earlier_state = self.stored.state.clone();
            self.stored.commands.clear();
            advance(&mut self.machine, position)?;
        } else if self.is_restored {
            self.repeat_entry(position)?;
        }
        self.is_restored = false;

        let reply = self.machine.apply(decode(request.command, "a command")?);
        self.stored.commands.push(Bytes::copy_from_slice(request.command));
        (self.workload.invariant)(&self.machine).map_err(|message| {
            let command = describe::<M::Command>(request.command);
            let sharing =
                if is_shared { ", which shares its entry, as under a `Batcher`" } else { "" };
            Violation::found(
                "invariant",
                format!("{message}; the last command was {command}{sharing}"),
            )
        })?;

        let reply = encode(&reply, "a reply")?;
        self.store_state()?;
        if self.explored.fetch_max(index.0, Ordering::Relaxed) < index.0 {
            self.try_expiries(position)?;
        }
        Ok(reply)
    }

    fn snapshot(&self) -> Result<Bytes, Violation> {
        encode(&self.stored, "a snapshot")
    }

    fn as_any(&self) -> &dyn Any {
        &self.machine
    }
}
