//! The main task of a member's machine. [`serve`] starts the node and restarts it like a service
//! manager. It checks the state that each start recovers, and the reason for each stop.
//!
//! A machine with an invitation first joins the cluster with its one-time ticket, retrying until it
//! is admitted or the ticket is withdrawn.

use super::any_node::with_node;
use super::database::CRASH_IN_LOAD;
use super::member::MemberState;
use crate::node_sim::checkers::{committed_log, promises};
use crate::node_sim::context::cluster::record_down;
use crate::node_sim::context::configurations;
use crate::node_sim::context::findings::{
    count_event, event_count, now, report_violation, trace_note,
};
use crate::node_sim::workloads::operations::SHUTDOWNS;
use holm_runtime::join::{JoinError, JoinTicket, join};
use holm_runtime::members::StorageKind;
use holm_runtime::{Environment, OpenError, Role, Stop};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Starts the member's node, and restarts it whenever it stops. Returns when the member has been
/// removed from the cluster, or when the node has stopped because of a deliberately corrupted disk.
pub(crate) async fn serve(state: Arc<MemberState>) {
    // At the start of the run, only the members of the initial configuration (the founders) run.
    // Any other machine stays off until an operator adds it.
    if !state.is_founder.load(Ordering::Relaxed) && now() == 0 {
        return;
    }
    loop {
        let env = state.env();
        if !try_join(&state, &env).await {
            state.restart_delay().await;
            continue;
        }
        match state.open(env).await {
            Ok(node) => {
                let status = node.status().borrow().clone();
                // A member that is repairing a corrupt log may lack entries that it acknowledged.
                if status.role() == Role::Repairing {
                    count_event("starts with a log to repair");
                } else {
                    state.check_durable(status.last);
                }
                if state.storage == StorageKind::Disk {
                    committed_log::check_disk(&status, &state.host.disk());
                }
                // The recovered term must cover every vote and acknowledgement sent before the
                // restart.
                promises::check_restart(state.node, status.term);
                if state.storage == StorageKind::Memory {
                    configurations::record_start(state.node, status.incarnation.0);
                }
                state.incarnation.store(status.incarnation.0, Ordering::Relaxed);
                state.host.set_handle(Some(node.clone()));
                let stop = with_node!(node, node => node.stopped().await);
                state.host.set_handle(None);
                record_down(state.node, &format!("stopped: {stop}"));
                // The process has ended, so its pending disk jobs end too.
                state.host.disk().kill();
                if state.after_stop(&stop) == AfterStop::Off {
                    return;
                }
            }
            Err(error) => state.check_open_error(&error),
        }
        state.restart_delay().await;
    }
}

/// The service manager's decision after a node has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterStop {
    Restart,
    Off,
}

/// The names of the checkers in this module.
const NAME: &str = "no member stops by itself";
pub(crate) const DURABLE: &str = "durability of acknowledgements";

impl MemberState {
    /// Checks that a restarted member's log, which ends at `last`, contains everything that the
    /// member had acknowledged (Raft paper, figure 2).
    fn check_durable(&self, last: u64) {
        let (node, acknowledged) = (self.node, self.durable_index.load(Ordering::Relaxed));
        if last < acknowledged {
            let message =
                format!("member {node} acknowledged {acknowledged}, but its log ends at {last}");
            report_violation(DURABLE, message);
        }
    }

    /// Reports a violation unless an injected fault or a removal explains why the node stopped, and
    /// decides whether to restart it.
    fn after_stop(&self, stop: &Stop) -> AfterStop {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        match stop {
            Stop::Disk(reason) if reason.contains("has lost data that it acknowledged") => {
                report_violation(DURABLE, format!("member {}: {reason}", self.node));
            }
            Stop::Disk(reason) if reason.contains(CRASH_IN_LOAD) => {}
            // `is_suspect`: a fault has corrupted the disk, and that fault's task handles the
            // restart.
            Stop::Disk(_) if is_set(&self.is_suspect) => {
                count_event("members that a damaged disk stopped");
                return AfterStop::Off;
            }
            Stop::Disk(_) if is_set(&self.has_disk_errors) => {
                count_event("members that a failed sync stopped");
            }
            Stop::Removed(_) if is_set(&self.is_leaving) => {
                count_event("members that left");
                return AfterStop::Off;
            }
            Stop::Shutdown if event_count(SHUTDOWNS) > 0 => {}
            other => report_violation(NAME, format!("member {} stopped: {other}", self.node)),
        }
        AfterStop::Restart
    }

    /// Reports a violation unless an injected disk fault explains why the node failed to open.
    pub(crate) fn check_open_error(&self, error: &OpenError) {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        let is_disk_full = matches!(error, OpenError::Log(holm_wal::Error::Full { .. }));
        let is_expected = is_set(&self.has_disk_errors) || is_set(&self.is_suspect) || is_disk_full;
        if !is_expected && !error.to_string().contains(CRASH_IN_LOAD) {
            report_violation(NAME, format!("member {} can't be started: {error}", self.node));
        }
        tracing::info!(node = self.node, %error, "not opened");
    }
}

/// The ticket and the member addresses that a machine needs in order to join.
#[derive(Clone)]
pub(crate) struct Invitation {
    pub(crate) ticket: JoinTicket,
    pub(crate) addresses: Vec<String>,
    /// The index of the committed configuration when the ticket was issued.
    pub(crate) issued_at_index: u64,
}

/// The timeout of one join attempt.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes one join attempt if the machine has an invitation (a one-time ticket and addresses to
/// dial). Returns whether the machine may start its node, because it has no invitation or has been
/// admitted.
pub(crate) async fn try_join(state: &MemberState, env: &Environment) -> bool {
    let invitation = state.invitation.lock().expect("lock is not poisoned").clone();
    let Some(Invitation { ticket, addresses, issued_at_index }) = invitation else { return true };
    let mut config = state.join_config();
    let result = join(&mut config, env, &ticket, &addresses, JOIN_TIMEOUT).await;
    trace_note(|| match &result {
        Ok(()) => format!("member {} was admitted", state.node),
        Err(reason) => format!("member {} was not admitted: {reason}", state.node),
    });
    match result {
        Ok(()) => {
            *state.joined_topology.lock().expect("lock is not poisoned") = Some(config.topology);
            *state.invitation.lock().expect("lock is not poisoned") = None;
            count_event("members that joined by a ticket");
            return true;
        }
        Err(JoinError::Open(error)) => state.check_open_error(&error),
        // The machine was admitted, missed the response, and was removed again before this retry.
        Err(JoinError::Refused { why: reason })
            if reason.contains("used already")
                && configurations::last_index_as_member(state.node) > issued_at_index =>
        {
            count_event("tickets spent by members that were removed");
        }
        // A ticket must admit its holder again on a retry, even if it has been used.
        Err(JoinError::Refused { why: reason }) if reason.contains("ticket") => {
            let message =
                format!("member {} has a valid ticket, but was refused: {reason}", state.node);
            report_violation("a ticket admits its holder", message);
        }
        Err(_) => {}
    }
    false
}
