//! Checks that the running driver never syncs, creates, renames or removes a file. Simulated calls
//! take no time, but a real one would stop the member's heartbeats, relaying and requests.

use crate::node_sim::context::findings::ensure;
use std::cell::Cell;

thread_local! {
    /// Whether the task that is running on this run's thread is a driver.
    static IS_DRIVER_RUNNING: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn record_poll(is_running: bool) {
    IS_DRIVER_RUNNING.set(is_running);
}

pub(crate) fn is_in_driver() -> bool {
    IS_DRIVER_RUNNING.get()
}

pub(crate) fn check_disk_call(member: u64, call: &str) {
    ensure(!IS_DRIVER_RUNNING.get(), "the driver never waits for the disk", || {
        format!("the driver of member {member} calls `{call}` itself")
    });
}
