//! Enforces what a witness may do.
//!
//! A witness is not trusted with the data, so each data member checks its messages: only responses
//! and status queries pass. A witness in turn stops rather than store data, and so does any member
//! whose kind in the replicated configuration differs from that in its own settings.

#[cfg(test)]
mod tests;

use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::health::witness::WitnessStatus;
use crate::state::witness::SNAPSHOT_DATA;
use crate::storage::witness::{check_kind, kind_mismatch};
use holm_raft_core::{Body, EntryKind, MemberId};

/// The number of ticks without redundancy after which the leader warns. A new leader needs a moment
/// to confirm the redundancy.
const WARNING_TICKS: u64 = 100;

/// Counts the refused messages of the witness, and tracks its state.
#[derive(Default)]
pub(crate) struct WitnessMonitor {
    refused_total: u64,
    /// The tick since which this member has led without redundancy.
    exposed_since: Option<u64>,
    /// Whether the log has a warning about that, and no all-clear since.
    has_warned: bool,
}

impl WitnessMonitor {
    /// Counts a message that a witness may not send. Logs the first, and again whenever the count
    /// has doubled.
    pub(crate) fn refuse(&mut self, cx: &Context, from: MemberId) {
        self.refused_total += 1;
        if self.refused_total.is_power_of_two() {
            tracing::warn!(
                node = cx.config.node,
                total = self.refused_total,
                "refused a message that a witness may not send; check whether member {} is \
                 configured as a witness, or is compromised",
                from.node
            );
        }
    }

    /// The number of messages refused since startup.
    pub(crate) const fn refused_total(&self) -> u64 {
        self.refused_total
    }

    /// Logs the loss and return of redundancy. Fails if this
    /// member is not of the kind that the cluster expects.
    pub(crate) fn advance(&mut self, cx: &Context) -> Result<(), Stop> {
        check_kind(&cx.config, cx.me, cx.raft.configuration()).map_err(Stop::Refused)?;

        let status = cx.report.read().witness;

        self.log_redundancy(cx, status);
        Ok(())
    }

    /// Warns once if this member has led for `WARNING_TICKS` while only the witness completes the
    /// quorum, and logs when the data voters hold all writes again.
    fn log_redundancy(&mut self, cx: &Context, status: Option<WitnessStatus>) {
        let node = cx.config.node;

        // Prefer the core's flag. `status` is also negative for a configuration that can never be
        // redundant, about which a warning was already logged.
        let core_flag = cx.raft.witness_status().map(|status| status.is_redundant);
        let is_redundant = core_flag.or(status.and_then(|status| status.redundant));
        match is_redundant {
            Some(false) if cx.raft.leader() == Some(cx.me) => {
                let since = *self.exposed_since.get_or_insert(cx.ticks());
                if !self.has_warned && cx.schedule.has_reached(since + WARNING_TICKS) {
                    self.has_warned = true;
                    tracing::warn!(
                        node,
                        "the witness stands in for missing voters, so new writes may exist at one \
                         site only; bring the voters back before this site stops"
                    );
                }
            }
            Some(true) if self.has_warned => {
                self.has_warned = false;
                self.exposed_since = None;
                tracing::info!(node, "a quorum of data voters holds all writes again");
            }
            _ => self.exposed_since = None,
        }
    }
}

/// On a witness, fails if a message carries data, before the data can reach the disk.
pub(crate) fn check_for_data(cx: &Context, body: &Body) -> Result<(), Stop> {
    let has_data = match body {
        _ if !cx.is_witness => false,
        Body::Append { entries, .. } => {
            entries.iter().any(|entry| entry.kind == EntryKind::Command)
        }
        // A snapshot for a witness contains only the placeholder `SNAPSHOT_DATA`.
        Body::Snapshot(chunk) => chunk.length != SNAPSHOT_DATA.len() as u64,
        _ => false,
    };
    if has_data { Err(Stop::Refused(kind_mismatch(&cx.config))) } else { Ok(()) }
}
