//! The driver's part in detecting rollbacks and divergences, whose rules are in the Raft core: it
//! carries the core's reports, stores the history and the alarms, and stops a rolled-back member.

use crate::cluster::member_info::epoch_of;
use crate::config::stop::Stop;
use crate::config::time::millis;
use crate::driver::context::Context;
use crate::messages::control::{ControlMessage, Overview};
use crate::storage::alarm::Alarm;
use crate::storage::member_files::{MemberFiles, Update};
use bytes::Bytes;
use holm_raft_core::{Index, Input, MemberId, NodeId, bug};
use holm_transport::Epoch;
use std::collections::BTreeMap;

/// The time for which a rolled-back member still responds, so that its peers can report the cause.
const STOP_DELAY_MS: u64 = 1_000;

/// Connects the core's detection of rollbacks and divergences to the network, the disk and the log
/// output.
#[derive(Default)]
pub(crate) struct RollbackDetector {
    /// The members that were rolled back, each with a description of the evidence.
    rolled_back: BTreeMap<MemberId, String>,
    /// The number of rollbacks detected since startup.
    detected_total: u64,
    /// The number of messages from each member that contradict the local log or term.
    invalid_messages: BTreeMap<NodeId, u64>,
    history: Bytes,
    alarm: Option<Alarm>,
    /// The tick at which this member stops if it was rolled back.
    stop_at: u64,
}

impl RollbackDetector {
    pub(crate) fn new(files: &MemberFiles) -> Self {
        Self { alarm: files.alarm, history: files.history.clone(), ..Self::default() }
    }

    /// Saves the core's record of past leaderships, if it has changed.
    pub(crate) fn save_history(&mut self, cx: &Context, history: Bytes) {
        if history != self.history {
            self.history = history.clone();
            cx.files.save(Update::History(history));
        }
    }

    /// Handles detected faults. Fails if this member has to stop.
    pub(crate) fn advance(&mut self, cx: &Context) -> Result<(), Stop> {
        self.log_rollbacks(cx);
        self.advance_alarm(cx)
    }

    /// Logs the beginning and the end of each peer's rollback.
    fn log_rollbacks(&mut self, cx: &Context) {
        let node = cx.config.node;
        self.rolled_back.retain(|member, _| {
            let persists = cx.raft.rollbacks().any(|(other, _)| other == *member);
            if !persists {
                tracing::info!(node, "member {} has its acknowledged data again", member.node);
            }
            persists
        });

        for (member, rollback) in cx.raft.rollbacks() {
            self.rolled_back.entry(member).or_insert_with(|| {
                let description =
                    Alarm::RolledBack.describe(member.node.0, Some(rollback.to_string()));
                if member != cx.me {
                    self.detected_total += 1;
                    tracing::error!(node, "{description}");
                }
                description
            });
        }
    }

    /// Saves a marker file (the alarm) if this member was rolled back or has diverged. After a
    /// rollback, stops the member with a delay, so that its peers can report the cause.
    fn advance_alarm(&mut self, cx: &Context) -> Result<(), Stop> {
        let rollback = self.rolled_back.get(&cx.me);
        if self.alarm.is_none() && (rollback.is_some() || cx.raft.has_diverged()) {
            let alarm = rollback.map_or(Alarm::Diverged, |_| Alarm::RolledBack);
            self.alarm = Some(alarm);
            cx.files.save(Update::Alarm(alarm));
            self.stop_at = cx.ticks() + cx.exchange_ticks(STOP_DELAY_MS / millis(cx.config.tick));
        }

        let Some(alarm) = self.alarm else { return Ok(()) };
        if alarm == Alarm::RolledBack
            && cx.schedule.has_reached(self.stop_at)
            && cx.files.is_saved(alarm.file_name())
        {
            let stored = || alarm.describe(cx.config.node, None);
            return Err(Stop::Disk(rollback.cloned().unwrap_or_else(stored)));
        }
        Ok(())
    }

    /// Returns the description of the member's rollback, if one was detected.
    pub(crate) fn rollback_of(&self, member: MemberId) -> Option<&String> {
        self.rolled_back.get(&member)
    }

    /// The number of rollbacks detected since startup.
    pub(crate) const fn total(&self) -> u64 {
        self.detected_total
    }

    /// Counts a message that contradicts the local log or term. Logs the first such message from
    /// each peer, and then again whenever the count has doubled.
    pub(crate) fn log_invalid_message(&mut self, cx: &Context, from: MemberId, kind: &str) {
        let total = self.invalid_messages.entry(from.node).or_default();
        *total += 1;
        if total.is_power_of_two() {
            tracing::warn!(
                node = cx.config.node,
                from = from.node.0,
                kind,
                total,
                "a message that contradicts this member's log or term was dropped; if either \
                 member runs on an older copy of its disk, move its data directory aside and \
                 run `holm members replace` for it"
            );
        }
    }
}

/// Sends one of the core's control messages, the reports in which members compare their logs.
pub(crate) fn send_report(cx: &Context, to: NodeId, report: Bytes) {
    bug!(ReportsNotExchanged => return);

    // The core repeats a request that gets no response.
    let report = ControlMessage::Report(epoch_of(cx.raft.configuration()), report);
    let _ = cx.transport.send_urgent_control(to, report.encode());
}

/// Passes a peer's report on its log to the core, which checks it for a disk rollback. A report
/// from another cluster `epoch` is ignored: the connection may predate the epoch of either end, so
/// the handshake does not rule that out.
pub(crate) fn on_report(cx: &mut Context, from: MemberId, epoch: Epoch, report: Bytes) {
    if epoch.is_compatible_with(epoch_of(cx.raft.configuration())) {
        // The report may release a vote, with which this member timestamps its first entry.
        cx.read_clock();
        cx.raft.step(Input::Control { from, data: report });
    }
}

/// Adds to this leader's `overview` what `recipient` needs to detect a rollback.
pub(crate) fn overview_for(cx: &Context, recipient: MemberId, mut overview: Overview) -> Overview {
    let (index, configuration) = cx.newest_configuration();
    overview.configuration = Some(index);

    // The incarnations double the size, so they are omitted if the recipient's log has them.
    if overview.matched.get(&recipient.node).is_none_or(|matched| *matched < index.0) {
        for (member, _) in configuration.members() {
            overview.incarnations.insert(member.id.node, member.id.incarnation);
        }
    }
    overview
}

/// Passes the match indexes that the current leader has broadcast (`overview`) to the core, so that
/// this member can detect a peer's disk rollback even after that leader has failed.
pub(crate) fn on_overview(cx: &mut Context, leader: MemberId, overview: &Overview) {
    let summary = cx.raft.status_summary();
    if summary.leader != Some(leader) || summary.term.0 != overview.term {
        return;
    }

    for member in described_members(cx, leader, overview) {
        let matched = overview.matched.get(&member.node).copied().unwrap_or(0);
        cx.raft.step(Input::MatchIndex { member, matched: Index(matched) });
    }
}

/// Returns the members to which the match indexes in the `overview` of `leader` certainly belong.
/// The acknowledgements of a replacement would make the replaced member look rolled back.
fn described_members(cx: &Context, leader: MemberId, overview: &Overview) -> Vec<MemberId> {
    let (index, configuration) = cx.newest_configuration();
    let configured = configuration.members().map(|(member, _)| member.id);
    bug!(OverviewIgnoresIncarnations => return configured.collect());

    if !overview.incarnations.is_empty() {
        let named = overview.incarnations.iter();
        return named.map(|(node, incarnation)| MemberId::new(*node, *incarnation)).collect();
    }

    // A delayed overview may describe even this member's predecessor.
    if overview.last < index.0 {
        return Vec::new();
    }

    // If the leader names no configuration, any entry that this log lacks may be one.
    let needed = overview.configuration.unwrap_or(Index(overview.last));
    let last = cx.raft.status_summary().last;
    let has_configuration = last.term.0 == overview.term && last.index >= needed;

    // The leader replicates to this member, so its configuration has at least these two.
    configured.filter(|id| has_configuration || *id == leader || *id == cx.me).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::applier::AnyReplica;
    use crate::state::replica::Replica;
    use crate::testing::{Cluster, Counter};
    use holm_raft_core::{Body, Incarnation, Message, Term};

    const THREE: MemberId = MemberId { node: NodeId(3), incarnation: Incarnation(7) };

    #[tokio::test(start_paused = true)]
    async fn invalid_messages_logged_at_powers_of_two() {
        let log_file = tempfile::NamedTempFile::new().unwrap();
        let writer = std::sync::Arc::new(log_file.reopen().unwrap());
        let tracing = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _tracing = crate::capture_log(tracing);
        let cluster = Cluster::<Counter>::new(1);
        let (config, env) = (cluster.config(1), cluster.env(1));
        let make_replica = |own| Box::new(Replica::new(Counter(0), own)) as Box<dyn AnyReplica>;
        let stopped = tokio::sync::watch::channel(None).1;
        let result = crate::driver::open::open(
            config,
            env,
            <_>::default(),
            <_>::default(),
            crate::cluster::capabilities::Capabilities::CURRENT,
            Box::new(make_replica),
            stopped,
        )
        .await;
        let (mut driver, _handle) = result.unwrap();
        for _ in 0..5 {
            // Rounds are numbered from 1.
            let body = Body::Heartbeat { round: 0, commit: Index(0) };
            let message = Message { from: THREE, to: driver.cx.me, term: Term(1), body };
            driver.pass_to_core(message);
        }
        let lines = std::fs::read_to_string(log_file.path()).unwrap();
        let warnings =
            lines.matches("a message that contradicts this member's log or term").count();
        assert_eq!(warnings, 3, "{lines}");
    }
}
