//! What the plans and schedule files of all simulators share. This file has their vocabulary.

pub mod actions;
pub mod cluster;
pub mod deviation;
pub mod expectation;
pub mod file;
pub mod settings;
pub mod shrink;
pub mod step;
mod step_events;
pub mod text;
pub mod timers;
pub mod value;

use super::random::Random;
use std::collections::BTreeSet;
use std::fmt;
use value::{FieldType, Value, words};

/// Selects whether the faults of a run stay within Holm's fault model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Only faults that Holm tolerates. No invariant may be violated.
    #[default]
    Within,
    /// Clocks drift beyond the bound that leases assume. Lease reads may be stale, but all other
    /// invariants must hold.
    BeyondDrift,
    /// The disks of a majority fail at once. Acknowledged writes may be lost and commits may stop,
    /// but all other invariants must hold. Node simulator only.
    BeyondDisks,
}

words!(Mode {
    "within" => Mode::Within,
    "beyond-drift" => Mode::BeyondDrift,
    "beyond-disks" => Mode::BeyondDisks,
});

/// The category of a scheduled action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A network fault.
    Link,
    /// A process fault, such as a kill, a pause or a power cut.
    Process,
    /// A disk fault.
    Disk,
    /// A clock fault.
    Clock,
    /// An operator's action, such as a membership change.
    Operator,
    /// A client request.
    Client,
}

impl Class {
    /// Returns whether this is a class of faults, as opposed to operator actions and client
    /// requests.
    #[must_use]
    pub const fn is_fault(self) -> bool {
        !matches!(self, Self::Operator | Self::Client)
    }
}

/// A parse error in a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the problem and its fix.
    pub what: String,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.what)
    }
}

impl std::error::Error for TextError {}

/// The location of a member: an island of data members, or the witness's own island.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    Data(u64),
    Witness,
}

impl FieldType for Site {
    const WORDS: &[&str] = &["witness"];

    fn value(self) -> Value {
        match self {
            Self::Data(number) => Value::Number(number),
            Self::Witness => Value::Word("witness"),
        }
    }

    fn from_value(value: Value) -> Self {
        value.number().map_or(Self::Witness, Self::Data)
    }
}

impl Site {
    /// Returns the island's number in traces and in the names of a topology.
    pub const fn island(self) -> u64 {
        const WITNESS_ISLAND: u64 = 100;

        match self {
            Self::Data(number) => number,
            Self::Witness => WITNESS_ISLAND,
        }
    }

    /// Returns a member's site if the data members alternate between two sites.
    pub const fn alternating(member: u64, witness: u64) -> Self {
        if member == witness { Self::Witness } else { Self::Data(2 - member % 2) }
    }
}

/// Returns whether the ordinary plan of this seed has a witness, as one in eight does.
pub const fn has_witness(seed: u64) -> bool {
    const WITNESS_STREAM: u64 = 17;

    Random::new(seed, WITNESS_STREAM).one_in(8)
}

/// The fields of an action whose values are member numbers.
pub const MEMBER_KEYS: [&str; 7] = ["member", "from", "to", "a", "b", "leaves", "at"];

/// Formats a count with the singular or plural form of a noun.
fn plural(count: usize, singular: &str, plural_form: &str) -> String {
    if count == 1 { format!("1 {singular}") } else { format!("{count} {plural_form}") }
}

/// Summarizes a schedule by its numbers of members, faults, operator steps and client operations.
/// `actions` holds the class of each action and, for a request, its client.
pub fn summarize(members: u64, actions: &[(Class, Option<u64>)]) -> String {
    let count = |matches_class: fn(Class) -> bool| {
        actions.iter().filter(|(class, _)| matches_class(*class)).count()
    };
    let clients: BTreeSet<u64> = actions.iter().filter_map(|(_, client)| *client).collect();
    let steps = count(|class| class == Class::Operator);
    format!(
        "{}, {}, {}, {} of {}, {} in all",
        plural(usize::try_from(members).unwrap_or(usize::MAX), "node", "nodes"),
        plural(count(Class::is_fault), "fault", "faults"),
        plural(steps, "operator's step", "operators' steps"),
        plural(count(|class| class == Class::Client), "operation", "operations"),
        plural(clients.len(), "client", "clients"),
        plural(actions.len(), "event", "events"),
    )
}
