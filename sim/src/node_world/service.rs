//! What a machine does when it is on: `serve` starts its node, and restarts it like a service
//! manager. It checks what each start finds, and why each node stops.

use super::findings::{broken, happened, now};
use super::incarnations;
use super::joining;
use super::member::MemberState;
use super::promises;
use super::trace::record_down;
use holm::members::StorageKind;
use holm::{OpenError, Role, Stop};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Starts a node, and restarts it if it stops because of its disk. Ends when the member has left
/// the cluster, or when its disk must be checked first.
pub(super) async fn serve(state: Arc<MemberState>) {
    // A member that joins later is switched on then.
    if !state.is_founder.load(Ordering::Relaxed) && now() == 0 {
        return;
    }
    loop {
        let edges = state.edges();
        if !joining::has_joined(&state, &edges).await {
            state.pause().await;
            continue;
        }
        match state.open(edges).await {
            Ok(opened) => {
                let found = opened.status().borrow().clone();
                if found.role() == Role::Repairing {
                    happened("starts with a log to repair");
                } else {
                    state.check_durable(found.last);
                }
                promises::check_restart(state.node, found.term);
                if state.storage == StorageKind::Memory {
                    incarnations::record_start(state.node, found.incarnation.0);
                }
                state.incarnation.store(found.incarnation.0, Ordering::Relaxed);
                *state.running.lock().expect("nobody panicked") = Some(opened.clone());
                let stop = opened.stopped().await;
                *state.running.lock().expect("nobody panicked") = None;
                record_down(state.node, &format!("it stopped: {stop}"));
                // The process has ended, and its disk jobs with it.
                state.disk().kill();
                if state.after_stop(&stop) == Next::Off {
                    return;
                }
            }
            Err(error) => state.check_open_error(&error),
        }
        state.pause().await;
    }
}

/// What a service manager does after a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Restart,
    Off,
}

/// The checkers' names.
const NAME: &str = "no member stops by itself";
pub(super) const DURABLE: &str = "durability of acknowledgements";

impl MemberState {
    /// Checks that a start finds everything that the member had acknowledged (paper figure 2).
    fn check_durable(&self, last: u64) {
        let (node, floor) = (self.node, self.floor.load(Ordering::Relaxed));
        if last < floor {
            let says = format!("member {node} acknowledged {floor}, but its log ends at {last}");
            broken(DURABLE, says);
        }
    }

    fn after_stop(&self, stop: &Stop) -> Next {
        let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        match stop {
            Stop::Disk(why) if why.contains("has forgotten what it acknowledged") => {
                broken(DURABLE, format!("member {}: {why}", self.node));
            }
            Stop::Disk(_) if is(&self.doubtful) => {
                happened("members that a damaged disk stopped");
                return Next::Off;
            }
            Stop::Disk(_) if is(&self.failing) => {
                happened("members that a failed sync stopped");
            }
            Stop::Removed(_) if is(&self.is_leaving) => {
                happened("members that left");
                return Next::Off;
            }
            other => broken(NAME, format!("member {} stopped: {other}", self.node)),
        }
        Next::Restart
    }

    pub(super) fn check_open_error(&self, error: &OpenError) {
        let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        let full = matches!(error, OpenError::Log(holm_wal::Error::Full { .. }));
        let excused = is(&self.failing) || is(&self.doubtful) || full;
        if !excused {
            broken(NAME, format!("member {} can't be started: {error}", self.node));
        }
        tracing::info!(node = self.node, %error, "not opened");
    }
}
