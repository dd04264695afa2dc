//! Compares the calls into the application with the members' roles and the committed log.
//!
//! Invariants:
//! - The witness never passes an entry to its state machine.
//! - A state machine is advanced to the entries in order, and with their log times.

use super::log_time;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::ensure;
use crate::node_sim::context::running::current_member;
use holm_runtime::{Index, Position};
use std::time::Duration;

const NAME: &str = "the application sees the committed log";

/// Checks a call of `advance` on a state machine whose previous position had the index `previous`.
pub(crate) fn check_advance(previous: Index, to: Position) {
    let member = current_member();
    let index = to.index.0;
    let is_committed = log_time::term_at(index).is_some();

    let problem = if is_witness(member) {
        "although it is the witness"
    } else if to.index < previous {
        "after a later one"
    } else if is_committed && to.time != Duration::from_millis(log_time::time_at(index)) {
        "with another time than the log has"
    } else {
        ""
    };
    ensure(problem.is_empty(), NAME, || {
        format!("member {member} advances its state to entry {index}, {problem}")
    });
}
