//! [`Register::enter`], through which every call from Holm into the application goes. It checks the
//! precondition that the API documentation states for that call.

use super::database::Phase;
use super::register::Register;
use super::separate;
use crate::node_sim::checkers::{blocking, log_time};
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::report;
use crate::node_sim::context::running::current_member;
use holm_runtime::Position;
use std::time::Duration;

const NAME: &str = "the application is called as documented";

/// A double holds the integers below this one exactly.
const FLOOR_LIMIT: u64 = 1 << 53;
const BATCH_EVENTS_MAX: usize = 1_000;

/// A method of the state machine or its database, or a closure of the application.
#[derive(Clone, Copy)]
pub(crate) enum Callback {
    Advance(Position),
    Apply,
    OnUpgrade(u32),
    OnNewEpoch(u64),
    Snapshot,
    /// The closure of a read or a watch.
    Read,
    /// The handler of `deliver`, with the number of events and whether some are missing.
    Deliver(usize, bool),
    Receipts,
    Begin,
    Commit,
    Sync,
    Due,
    View,
    Load,
}

impl Callback {
    /// Returns the call's name, and the phase in which a database may get it.
    const fn describe(self) -> (&'static str, Phase) {
        match self {
            Self::Advance(_) => ("advance", Phase::Transaction),
            Self::Apply => ("apply", Phase::Transaction),
            Self::OnUpgrade(_) => ("on_upgrade", Phase::Transaction),
            Self::OnNewEpoch(_) => ("on_new_epoch", Phase::Transaction),
            Self::Commit => ("commit", Phase::Transaction),
            Self::Snapshot => ("snapshot", Phase::Idle),
            Self::Read => ("read", Phase::Idle),
            Self::Deliver(..) => ("deliver", Phase::Idle),
            Self::Receipts => ("receipts", Phase::Idle),
            Self::Begin => ("begin", Phase::Idle),
            Self::Sync => ("sync", Phase::Idle),
            Self::Due => ("due", Phase::Idle),
            Self::View => ("view", Phase::Idle),
            Self::Load => ("load", Phase::Idle),
        }
    }
}

impl Register {
    pub(crate) fn enter(&self, callback: Callback) {
        if let Some(problem) = self.find_breach(callback) {
            let (name, _) = callback.describe();
            report!(NAME, "the application gets a call of `{name}` {problem}");
        }
    }

    fn find_breach(&self, callback: Callback) -> Option<&'static str> {
        use Callback::*;

        // Copies and separate clusters have logs of their own.
        let member = current_member();
        let is_in_cluster = member != 0 && !separate::is_separate(member);
        let has_other_time = |to: Position| {
            log_time::term_at(to.index.0).is_some()
                && to.time != Duration::from_millis(log_time::time_at(to.index.0))
        };

        if let Some(connection) = &self.connection {
            let (_, expected) = callback.describe();
            match (connection.phase, callback) {
                (phase, _) if phase != expected => return Some(phase.describe()),
                (_, Apply | Advance(_)) if connection.version != Some(self.version()) => {
                    return Some("without having been told the version of its data");
                }
                (_, Advance(to)) if to.index <= self.index => return Some("for a committed entry"),
                (_, Begin | Commit | Sync | Load) if blocking::is_in_driver() => {
                    return Some("that holds up the driver");
                }
                _ => {}
            }
        }

        Some(match callback {
            Advance(_) | Apply if is_in_cluster && is_witness(member) => "on the witness",
            Advance(to) if is_in_cluster && to.index < self.index => "after one for a later entry",
            Advance(to) if is_in_cluster && has_other_time(to) => {
                "with another time than the log's"
            }
            Apply if self.index.0 == 0 => "without a call of `advance`",
            OnUpgrade(version) if version != self.version() + 1 => {
                "for another than the next version"
            }
            OnNewEpoch(floor) if floor >= FLOOR_LIMIT => "with a floor that no double holds",
            OnNewEpoch(floor) if floor < self.latest().revision() => {
                "with a floor below a revision"
            }
            Deliver(0, false) => "without an event or a gap",
            Deliver(events, _) if events > BATCH_EVENTS_MAX => "with too many events",
            _ => return None,
        })
    }
}
