//! One process of a member. [`serve`] runs the node, and checks the state that each start recovers,
//! and the reason for each stop.
//!
//! A machine with an invitation first joins the cluster with its one-time ticket, retrying until it
//! is admitted or the ticket is withdrawn.

use super::any_node::{AnyNode, with_node};
use super::database;
use super::host::{CLUSTER_NAME, Exit};
use super::member::MemberState;
use super::{calls, disk_faults, older_builds, receiver, separate, staging};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::common::restart_states::Found;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::{committed_log, restarts};
use crate::node_sim::context::cluster::record_down;
use crate::node_sim::context::conditions::{is_witness, uses_databases, uses_store};
use crate::node_sim::context::findings::{
    count_event, ensure, event_count, may_be_corrupt, now, report, report_violation, trace_note,
};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, configurations};
use crate::node_sim::schedule::{StateFault, streams};
use holm_raft_core::EntryId;
use holm_runtime::cluster::error::{LOST_DATA, TICKET_REFUSALS};
use holm_runtime::join::{JoinError, JoinTicket, join};
use holm_runtime::members::StorageKind;
use holm_runtime::store::{Command, Store};
use holm_runtime::{Environment, OpenError, Role, Status, Stop};
use holm_state::durable::receipts::{Ledger, Owner};
use holm_wal::{CommitHint, Options, Snapshots, Wal};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The target of this file's log lines, which is part of each seed's trace.
const LOG_TARGET: &str = "holm_sim::node_sim::process";

/// The number of times that a run may start the wrong state machine.
const OTHER_PROGRAM_STARTS_MAX: u64 = 4;
/// The time for which the wrong state machine tries to write.
const OTHER_PROGRAM_TIMEOUT: Duration = Duration::from_secs(2);

/// How a founder reports that the cluster's current configuration does not list it.
const FORMED_ALREADY: &str = "was formed already";

/// How a member reports that a copy of the state does not fit on its disk.
const LOADS_WITHOUT_SPACE: [&str; 2] = [
    "the storage failed (no storage space)",
    "restoring the staged backup failed: no storage space",
];

/// Joins the cluster if necessary, and runs the member's node until it stops.
pub(crate) async fn serve(state: Arc<MemberState>) -> Exit {
    // A machine that is no founder stays off until an operator adds it.
    if !state.is_founder.load(Ordering::Relaxed) && now() == 0 {
        return Exit::StayOff;
    }

    if separate::is_separate(state.node) {
        return separate::serve(&state).await;
    }

    if state.incarnation.load(Ordering::Relaxed) != 0
        && state.storage == StorageKind::Disk
        && state.count_restart_states().is_err()
    {
        count_event("restart: corrupt log");
    }

    calls::record_start(state.node, &state.host.disk());
    older_builds::choose(&state);
    let env = state.env();
    if !try_join(&state, &env).await {
        return state.restart_later();
    }
    if !staging::repeat(&state, &env).await {
        return state.restart_later();
    }
    if let Some(exit) = state.start_by_mistake(&env).await {
        return exit;
    }

    // The node may fetch a database if its own is new and can't be compared, or if its image is
    // corrupt. Tell the checker, which would otherwise report that problem as having no cause.
    let is_new = state.database.contents().receipts.is_empty();
    if uses_databases() && (is_new && may_lack_initial_state() || may_be_corrupt()) {
        StateFaults::with(|faults| faults.causes.insert((state.node, StateFault::LoseDatabase)));
    }

    let Ok(node) = state.open(env).await.inspect_err(|error| state.check_open_error(error)) else {
        return state.restart_later();
    };
    let status = node.status().borrow().clone();
    state.check_start(&status);
    state.incarnation.store(status.incarnation.0, Ordering::Relaxed);

    if let AnyNode::Registers(node) = &node
        && state.plan().has_action("publish")
    {
        receiver::spawn_delivery(node);
    }

    let stop = with_node!(node, inner => state.host.publish(node.clone(), inner.stopped()).await);
    record_down(state.node, &format!("stopped: {stop}"));
    state.end_disk_jobs();
    state.after_stop(&stop)
}

/// Whether the members may know no initial state with which a new database could be compared: the
/// cluster has begun with data, or some of its members have run with another state version.
fn may_lack_initial_state() -> bool {
    event_count("clusters with an old log") + event_count("starts of older builds") > 0
}

/// The coverage event that explains why a member stops with [`Stop::Shutdown`].
pub(crate) const SHUTDOWNS: &str = "graceful shutdowns";
/// The coverage event of a member that stops because it has lost acknowledged data.
pub(crate) const ROLLBACK_STOPS: &str = "stops after a rollback";

/// The names of the checkers in this module.
const NAME: &str = "no member stops by itself";
pub(crate) const DURABLE: &str = "durability of acknowledgements";

impl MemberState {
    pub(super) fn restart_later(&self) -> Exit {
        const DELAY_MS: RangeInclusive<u64> = 50..=500;

        Exit::RestartAfter(Duration::from_millis(self.host.random().in_range(DELAY_MS)))
    }

    /// Drops the pending disk jobs of a process that has ended by itself.
    fn end_disk_jobs(&self) {
        self.host.disk().kill();
        disk_faults::record_crash(self.node);
    }

    /// Makes an operator's mistakes at some starts of one member: puts data into a new database, or
    /// runs the built-in store instead of the registers. Returns the exit of that program.
    async fn start_by_mistake(&self, env: &Environment) -> Option<Exit> {
        let settings = &self.plan().settings;
        let random = &mut Random::new(settings.seed, streams::OPERATOR_MISTAKES);
        let is_chosen = random.between(1, settings.members) == self.node && !is_witness(self.node);
        let is_possible = !settings.exact
            && settings.mode == Mode::Within
            && self.plan().is_mixed()
            && self.storage == StorageKind::Disk
            && !uses_store();
        if !is_chosen || !is_possible || self.host.random().one_in(2) {
            return None;
        }

        if random.one_in(4)
            && !Excuse::UnnamedBackup.applies_if(database::has_file(&self.host.disk(), "staged"))
        {
            return self.run_another_program(env).await;
        }
        self.populate_new_database();
        None
    }

    /// Puts data that no log entry has written into a new database. The node must refuse it.
    fn populate_new_database(&self) {
        // Each refusal costs a restart, and the recovery after the faults has a deadline.
        let refusals_max = if self.plan().is_wide_area() { 1 } else { 2 };

        if uses_databases()
            && event_count("databases refused") < refusals_max
            && self.database.contents().receipts.is_empty()
            && !database::has_file(&self.host.disk(), "database-loading")
        {
            self.database.populate(self.host.disk());
        }
    }

    /// Runs the built-in store on the storage of the registers, and checks that it can't write.
    /// Returns `None` if the store did not start.
    async fn run_another_program(&self, env: &Environment) -> Option<Exit> {
        // Each start takes seconds, and formation and recovery have deadlines.
        if event_count("starts of another program") >= OTHER_PROGRAM_STARTS_MAX {
            return None;
        }
        count_event("starts of another program");

        let node =
            self.open_with(env.clone(), |builder| builder.open(Store::default())).await.ok()?;
        let proposal = node.propose(Command::Add { name: "sum".into(), by: 1 });
        if let Ok(Ok(_)) = tokio::time::timeout(OTHER_PROGRAM_TIMEOUT, proposal).await {
            report!("another program can't write", "member {} writes to the store", self.node);
        }

        record_down(self.node, &format!("stopped: {}", node.shutdown().await));
        self.end_disk_jobs();
        Some(self.restart_later())
    }

    /// Returns whether a mistake of the operator explains why the node has refused to run.
    fn is_rightly_refused(&self, reason: &str) -> bool {
        self.discard_refused_database(reason)
            || older_builds::upgrade_if_refused(self.node, reason)
            || staging::is_expected_refusal(self.node, reason)
    }

    /// Empties the database if the node has rightly refused it, with `reason`, for data that no log
    /// entry has written. Returns whether it did.
    fn discard_refused_database(&self, reason: &str) -> bool {
        let is_refused = reason.contains("log does not explain")
            && self.database.contents().register.is_unexplained();
        if is_refused {
            count_event("databases refused");
            self.database.wipe();
        }
        is_refused
    }

    /// Counts for the coverage table in which states a restart finds the log, the snapshots and the
    /// database. Fails if the log is corrupt.
    fn count_restart_states(&self) -> Result<(), holm_wal::Error> {
        // Opening a log may write to it, so read a copy.
        let disk = self.host.disk().duplicate().attach();
        let names = &disk.list().unwrap_or_default();
        let options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };
        let (wal, log) = &Wal::open(Arc::clone(&disk), options)?;
        let hint = &CommitHint::for_wal(wal)?;
        let (snapshots, newest, partial) = &Snapshots::open_checked(disk)?;
        let snapshot = newest.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.meta.last);
        let partial = partial.as_ref();

        let mut ledger = Ledger::new(Owner::new(CLUSTER_NAME, log.identity.member));
        let has_database = uses_databases()
            && !uses_store()
            && !is_witness(self.node)
            && ledger.resume(self.database.contents().receipts.values().cloned().collect()).is_ok();
        let database = has_database.then_some(ledger.stored.index.0);

        let found = Found { names, wal, log, hint, snapshots, snapshot, partial, database };
        for state in found.states() {
            count_event(state);
        }
        Ok(())
    }

    /// Checks that a start has recovered everything that the member had acknowledged (Raft paper,
    /// figure 2), unless the member is repairing a corrupt log.
    fn check_start(&self, status: &Status) {
        let node = self.node;
        let last = status.last;
        let durable = self.durable_index.load(Ordering::Relaxed);

        if status.role() == Role::Repairing {
            count_event("starts with a log to repair");
            ensure(may_be_corrupt(), DURABLE, || {
                format!("member {node} has lost entries without any corruption")
            });
        } else if last < durable {
            report!(DURABLE, "member {node} acknowledged {durable}, but its log ends at {last}");
        }

        // The samples of the previous process may be those of another disk.
        restarts::sample(node, None);
        if !may_be_corrupt() {
            restarts::check_start(status);
        }

        match self.storage {
            StorageKind::Disk => committed_log::check_disk(status, &self.host.disk()),
            StorageKind::Memory => configurations::record_start(node, status.incarnation.0),
        }
    }

    /// Reports a violation unless an injected fault or a removal explains why the node stopped, and
    /// decides whether to restart it.
    fn after_stop(&self, stop: &Stop) -> Exit {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        match stop {
            Stop::Disk(reason) if reason.contains(LOST_DATA) => {
                count_event(ROLLBACK_STOPS);
                report!(DURABLE, "member {}: {reason}", self.node);
            }
            Stop::Disk(reason) if reason.contains(database::CRASH) => {}
            _ if self.is_rightly_refused(&stop.to_string()) => {}
            Stop::Disk(reason)
                if LOADS_WITHOUT_SPACE.iter().any(|failure| reason.starts_with(failure))
                    && Excuse::LoadNeedsSpace.applies_if(disk_faults::was_full(self.node)) => {}

            Stop::Disk(_) if calls::has_failed(self.node) => {
                count_event("members that a failed call stopped");
            }

            // `is_suspect`: a fault has corrupted the disk, and that fault's task handles the
            // restart.
            Stop::Disk(_) if is_set(&self.is_suspect) => {
                count_event("members that a damaged disk stopped");
                return Exit::StayOff;
            }
            Stop::Disk(_) if is_set(&self.has_disk_errors) => {
                count_event("members that a crash point stopped");
            }
            Stop::Removed(_) if is_set(&self.is_leaving) => {
                count_event("members that left");
                return Exit::StayOff;
            }
            // A founder that is removed before it has any configuration stops as a non-member.
            Stop::Refused(reason)
                if reason.contains(FORMED_ALREADY) && is_set(&self.is_leaving) =>
            {
                return Exit::StayOff;
            }
            Stop::Shutdown if event_count(SHUTDOWNS) > 0 => {}
            other => report!(NAME, "member {} stopped: {other}", self.node),
        }
        self.restart_later()
    }

    /// Reports a violation unless an injected disk fault explains why the node failed to open.
    pub(crate) fn check_open_error(&self, error: &OpenError) {
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);

        // Before a new database loads the cluster's copy, its own contents are saved.
        let lacks_space = error.to_string().contains("no storage space");
        let is_load_refused = matches!(error, OpenError::State(_))
            && lacks_space
            && self.database.contents().receipts.is_empty();
        let is_new = self.incarnation.load(Ordering::Relaxed) == 0;
        let is_expected = self.is_rightly_refused(&error.to_string())
            || calls::has_failed(self.node)
            || is_set(&self.has_disk_errors)
            || is_set(&self.is_suspect)
            || Excuse::LoadNeedsSpace.applies_if(is_load_refused)
            || Excuse::NewLogNeedsSpace
                .applies_if(is_new && lacks_space && disk_faults::is_flaky(self.node));

        if !is_expected && !error.to_string().contains(database::CRASH) {
            report!(NAME, "member {} can't be started: {error}", self.node);
        }
        tracing::info!(target: LOG_TARGET, node = self.node, %error, "not opened");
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

/// Makes one join attempt if the machine has an invitation. Returns whether the machine may start
/// its node, because it has no invitation or has been admitted.
pub(crate) async fn try_join(state: &MemberState, env: &Environment) -> bool {
    let invitation = state.invitation.lock().expect("lock is not poisoned").clone();
    let Some(Invitation { ticket, mut addresses, issued_at_index }) = invitation else {
        return true;
    };

    // An operator names members of the ticket's cluster. A separate one rightly refuses it.
    for member in
        state.plan().layout().members.iter().filter(|member| separate::node(member.id).is_some())
    {
        addresses.retain(|address| member.address.as_ref() != Some(address));
    }

    let mut config = state.join_config();
    let result = join(&mut config, env, &ticket, &addresses, JOIN_TIMEOUT).await;
    trace_note(|| match &result {
        Ok(()) => format!("member {} was admitted", state.node),
        Err(reason) => format!("member {} was not admitted: {reason}", state.node),
    });

    let [_, _, already_used] = TICKET_REFUSALS;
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
            if reason == already_used
                && configurations::last_index_as_member(state.node) > issued_at_index =>
        {
            count_event("tickets spent by members that were removed");
        }
        // A ticket must admit its holder again on a retry, even if it has been used.
        Err(JoinError::Refused { why: reason }) if TICKET_REFUSALS.contains(&&*reason) => {
            let message =
                format!("member {} has a valid ticket, but was refused: {reason}", state.node);
            report_violation("a ticket admits its holder", message);
        }
        Err(_) => {}
    }
    false
}
