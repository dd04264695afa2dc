//! Bounds what the members do while nothing changes, whatever fault lasts.

use super::{NAME, Truth};
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::system_model::SystemModel;
use crate::node_sim::context::RunState;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{count_event, ensure, event_count};
use crate::node_sim::context::{cluster, timeline};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use holm_runtime::StateMachine;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

// The bytes that one member may send for another: heartbeats with overviews, on each hop of their
// route; pings and dials; and, once or for each entry and start, handshakes or a snapshot.
const BYTES_PER_TICK: u64 = 60;
const BYTES_PER_SECOND: u64 = 500;
const BYTES_PER_CHANGE: u64 = 8_000;
/// The lines that one member may log about another, once or for each entry and start.
const LINES_PER_CHANGE: u64 = 5;
/// The entries of the requests that began before a freeze, and those of expiries and deliveries.
const PENDING_ENTRIES: u64 = 100;
const ENTRIES_PER_SECOND: u64 = 2;
/// The disk operations with which an idle member releases the spare space of its log.
const CLEANUP_OPERATIONS: u64 = 40;

/// What the whole cluster has done so far.
struct Totals {
    /// The highest committed index, and the highest one in any log.
    entries: u64,
    appended: u64,
    /// The applied index and the number of snapshots of each running member.
    progress: BTreeMap<u64, (u64, u64)>,
    starts: u64,
    terms: u64,
    transfers: u64,
    bytes: u64,
    lines: u64,
    snapshots: u64,
    disk_operations: u64,
}

impl Truth<'_> {
    fn totals(&self) -> Totals {
        let sum = |kind| self.members.iter().map(|it| activity::count(it.node, kind)).sum();
        let with_snapshots =
            |(id, applied)| (id, (applied, activity::count(id, Activity::Snapshot)));
        Totals {
            entries: log_time::last_index(),
            appended: log_time::highest_appended(),
            progress: cluster::applied_indexes().into_iter().map(with_snapshots).collect(),
            starts: sum(Activity::Start),
            terms: cluster::highest_term(),
            transfers: event_count("transfers by priority"),
            bytes: sum(Activity::Byte),
            lines: sum(Activity::LogLine),
            snapshots: sum(Activity::Snapshot),
            disk_operations: configured(self.members).map(|it| it.disk().operations()).sum(),
        }
    }

    /// Returns whether anything is due to expire or to be delivered, which takes entries.
    async fn has_pending_expiry(&self) -> bool {
        /// These create session keys, which are rotated by their age, or events.
        const ACTIONS: [&str; 5] =
            ["update-session", "log-out", "rotate-keys", "revoke-key", "publish"];

        let Some(node) = configured(self.members).find_map(Member::any_node) else { return true };
        !self.is_calm()
            || SystemModel::with(|model| model.has_pending_expiry())
            || ACTIONS.into_iter().any(|keyword| self.plan.has_action(keyword))
            || with_node!(node, node => {
                request!(patient node.read(|state| state.due().is_some())).await != Ok(false)
            })
    }

    /// Observes the cluster for `period`. Expiries still cause entries, and a database may crash.
    pub(super) async fn check_traffic(&self, period: Duration) {
        let may_write = self.has_pending_expiry().await;
        let before = self.totals();
        sleep(period).await;
        let after = self.totals();

        let settings = &self.plan.settings;
        let pairs = settings.members * (settings.members - 1);
        let seconds = period.as_secs() + 1;
        let ticks = seconds * 1_000_000 / settings.tick;
        let increase = |of: fn(&Totals) -> u64| of(&after).saturating_sub(of(&before));

        // A restored cluster begins with a jump of its indexes and terms.
        let changes = 1 + increase(|it| it.entries) + increase(|it| it.starts);
        if changes.max(increase(|it| it.terms)) > u32::MAX.into() {
            return;
        }

        let hops = if self.plan.is_full_mesh() && !self.net.has_cut() { 1 } else { 3 };
        let bytes =
            hops * ticks * BYTES_PER_TICK + seconds * BYTES_PER_SECOND + changes * BYTES_PER_CHANGE;
        let is_quiet = self.is_calm() && !Disturbances::of_run().had_fault_within(period);

        let entries_max = match is_quiet && !may_write && !timeline::is_frozen() {
            true => 0,
            false => PENDING_ENTRIES + seconds * ENTRIES_PER_SECOND,
        };
        let operations_max =
            if entries_max == 0 { settings.members * CLEANUP_OPERATIONS } else { u64::MAX };

        // A transfer by priority is an intended election, and the hold time limits their number.
        let causes = increase(|it| it.starts) + increase(|it| it.transfers);
        let elections_max = if is_quiet { 0 } else { 3 + causes + seconds / 60 };

        // A new leader may commit a backlog that was appended before the period.
        let new_entries = after.entries.saturating_sub(before.appended);

        // A lasting fault may cause a retry and a line each minute.
        let retries = changes + seconds / 60;

        // Each entry of a backlog that a member has applied in the period excuses one of its
        // own snapshots.
        let caught_up = after.progress.iter().filter_map(|(member, (applied, snapshots))| {
            let (applied_before, snapshots_before) = before.progress.get(member)?;
            let backlog = before.entries.min(*applied).checked_sub(*applied_before)?;
            Some(backlog.min(snapshots.saturating_sub(*snapshots_before)))
        });
        let snapshots_max = settings.members * retries + caught_up.sum::<u64>();

        for (amount, unit, max) in [
            (increase(|it| it.bytes), "bytes", pairs * bytes),
            (increase(|it| it.lines), "log lines", pairs * retries * LINES_PER_CHANGE),
            (increase(|it| it.snapshots), "snapshots", snapshots_max),
            (increase(|it| it.terms), "elections", elections_max),
            (new_entries, "entries", entries_max),
            (increase(|it| it.disk_operations), "disk operations", operations_max),
        ] {
            ensure(amount <= max, NAME, || {
                format!(
                    "the members cause {amount} {unit} in {period:?} without a change, above {max}"
                )
            });
        }
        count_event("idle periods within their bounds");
    }
}
