//! Routes the members' [`Probe`]s to the checkers, the coverage counters and the trace.

use crate::node_sim::checkers::{
    blocking, committed_log, features, hold_time, initial_version, log_time, protocol,
    relay_sessions, system_model, witness,
};
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::context::running::current_member;
use crate::node_sim::context::{cluster, configurations};
use crate::node_sim::workloads::{rewinds, store};
use crate::node_sim::world::{power_cuts, separate};
use holm_raft_core::probe::{Periodic, Probe};
use holm_raft_core::{Body, Configuration, Entry, Index, Input};

const RELAY_SESSIONS: &str = "sessions through others";

/// Passes an event from a member's code to the checkers and counters that need it.
pub(super) fn observe(probe: Probe<'_>) {
    // Restored copies run outside the members' machines, and have histories of their own.
    if current_member() == 0 || separate::is_separate(current_member()) {
        return;
    }

    record_transfer(probe);
    record_activity(probe);
    features::observe(probe);

    match probe {
        Probe::Applying { .. } | Probe::EpochStarted { .. } if !uses_store() => {}
        Probe::Sent(message) => {
            protocol::observe(probe);
            witness::check_sent(message);
            power_cuts::record_sent(message);
            cluster::record_sent(message);
        }
        Probe::StateDiverged => {
            report!("a right member raises no alarm", "member {} has diverged", current_member());
        }
        Probe::Received(message) => cluster::record_received(message),
        Probe::Iteration { member, status, applied, newest: (index, configuration) } => {
            record_configuration(member.node.0, index, configuration, status.committed);
            log_time::record_iteration(member.node.0, status, applied);
            power_cuts::record_iteration(member, status);
            cluster::record_iteration(member, status, applied);
        }
        Probe::Output(raft, _) => {
            cluster::record_commit(raft);
            cluster::record_redundancy(current_member(), raft);
            cluster::record_failed_disks(current_member(), raft);
            hold_time::check(current_member(), raft);
            log_time::record_output(current_member(), raft);
            protocol::observe(probe);
        }
        Probe::Started { .. } | Probe::Handling(..) | Probe::Releasing(..) | Probe::Screened(_) => {
            cluster::trace_arrivals(current_member(), probe);
            protocol::observe(probe);
        }
        Probe::Stepped(_)
        | Probe::Exchanging(_)
        | Probe::Written(..)
        | Probe::SyncStarted(_)
        | Probe::Synced(_) => protocol::observe(probe),
        Probe::Committed { node, entry } => record_committed(node.0, entry),
        Probe::Applying { index, time, command, .. } => {
            store::record_entry(index.0, time.0, command)
        }
        Probe::EpochStarted { floor, .. } => store::record_epoch(floor.0),
        Probe::DriverPolled { is_running } => blocking::record_poll(is_running),
        Probe::DiskCall(call) => blocking::check_disk_call(current_member(), call),
        Probe::WriteDeferred => count_event("writes that waited for a file"),
        Probe::SnapshotTaken => count_event("snapshots taken"),
        Probe::SnapshotInstalled => rewinds::record_install(current_member()),
        Probe::RepairOffered => witness::check_repair_offer(current_member()),
        Probe::Readmitting => count_event("members in memory let in again"),
        Probe::WitnessMessage(message) => witness::check_received(message),
        Probe::WitnessControl(bytes) => witness::check_control(bytes),
        Probe::TransportStarted { boot } => relay_sessions::record_start(boot),
        Probe::PeerReached { peer, boot } => {
            relay_sessions::record_reachable(current_member(), peer.0, boot);
        }
        Probe::Periodic(_) | Probe::MissingPeerLogged(_) | Probe::MissingLeaderLogged => {}
        Probe::RouteChanged => count_event("ways changed"),
        Probe::RelaySessionEstablished { is_renewal: false } => count_event(RELAY_SESSIONS),
        Probe::RelaySessionEstablished { is_renewal: true } => count_renewed_session(),
        Probe::PayloadEncrypted { peer, boot } => {
            relay_sessions::check_encrypted(current_member(), peer.0, boot);
        }
        Probe::FrameAccepted { source, boot, exchange, number } => {
            relay_sessions::check_accepted(current_member(), source.0, boot, exchange, number);
        }
    }
}

fn record_committed(member: u64, entry: &Entry) {
    committed_log::record(member, entry);
    initial_version::check_committed(member, entry);
    system_model::record_committed(member, entry);
}

fn count_renewed_session() {
    count_event(RELAY_SESSIONS);
    count_event("sessions renewed");
}

/// Records a requested leadership transfer as a disturbance, because proposals wait meanwhile.
fn record_transfer(probe: Probe<'_>) {
    if let Probe::Handling(_, Input::Transfer { .. }) = probe {
        Disturbances::of_run().record_fault();
    }
}

/// Counts the events that have a documented rate.
fn record_activity(probe: Probe<'_>) {
    let activity = match probe {
        Probe::Sent(message) if matches!(message.body, Body::Heartbeat { .. }) => {
            Activity::Heartbeat(message.to.node.0)
        }
        Probe::Handling(
            _,
            Input::Propose { .. } | Input::Read { .. } | Input::ReadByLease { .. },
        ) => Activity::Request,
        Probe::Periodic(Periodic::Overview(peer)) => Activity::Overview(peer.0),
        Probe::Periodic(Periodic::Announcement(peer)) => Activity::Announcement(peer.0),
        Probe::Periodic(Periodic::Ping(peer)) => Activity::Ping(peer.0),
        Probe::Periodic(Periodic::Dial(peer)) => Activity::Dial(peer.0),
        Probe::Periodic(Periodic::LinkStateRecord) => Activity::LinkStateRecord,
        Probe::SnapshotTaken => Activity::Snapshot,
        Probe::MissingPeerLogged(peer) => Activity::MissingPeerWarning(peer.0),
        Probe::MissingLeaderLogged => Activity::MissingLeaderWarning,
        _ => return,
    };
    activity::record(current_member(), activity);
}

/// Records a member's newest configuration, which is at `index`, and its commit index.
fn record_configuration(node: u64, index: Index, configuration: &Configuration, commit: Index) {
    configurations::record_latest(node, index, configuration);
    configurations::record_commit(node, commit.0);
    system_model::record_first_configuration(index, configuration, commit);
}
