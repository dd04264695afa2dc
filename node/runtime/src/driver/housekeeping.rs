//! The driver's ticks, and its *housekeeping*: the work of its components that no single input
//! triggers, such as retries, expiries and the status.
//!
//! The driver sleeps until the earliest deadline of the Raft core and of the
//! context's `Schedule`. Housekeeping runs at the tick after a change, and at
//! the deadlines that the components name. An idle member therefore wakes only for heartbeats, and
//! to refresh what changes without an event, such as the transport's counters.

use super::Driver;
use super::context::Context;
use super::context::schedule::RateLimit;
use super::idle_ticks::IdleTicks;
use super::lifecycle::phases::InputKind;
use super::open;
use super::peers::link_monitor::LinkMonitor;
use super::requests::membership::{postpone_diskless_promotions, readmit_restarted_members};
use crate::config::stop::Stop;
use crate::config::time::millis;
use holm_raft_core::{Input, MemberId, MemberRole, WitnessStatus, bug};

/// The number of ticks between two scans for expired requests, calls and snapshot transfers.
const EXPIRY_TICKS: u64 = 64;
/// The number of ticks between two checks for in-memory members that have restarted.
const READMIT_TICKS: u64 = 10;
/// The time between two refreshes of a small, idle cluster.
const REFRESH_MS: u64 = 1_000;
/// Housekeeping and the status grow with the cluster. Each this many members therefore add a tick
/// between two updates of the status, and `REFRESH_MS` between two refreshes.
const MEMBERS_PER_INTERVAL: u64 = 10;
/// A learner's pause between two refreshes is `REFRESH_MS` for each this many members.
const LEARNER_MEMBERS_PER_REFRESH: u64 = 4;

/// The timers of the work that belongs to no component.
#[derive(Default)]
pub(super) struct Housekeeping {
    status: RateLimit,
    readmission: RateLimit,
    /// The tick of the last scan for expired requests.
    expired_at: u64,
    /// The uptime at which a peer last connected or disconnected.
    links_changed_at_ms: u64,
    observed: CoreState,
    /// `None` outside a test cluster.
    pub(super) idle_ticks: Option<IdleTicks>,
}

/// The part of the core's state that ticks and heartbeats can change without any output.
#[derive(Default, PartialEq, Eq)]
struct CoreState {
    role: &'static str,
    leader: Option<MemberId>,
    election_ticks: u32,
    is_disk_stalled: bool,
    witness: Option<WitnessStatus>,
}

impl Housekeeping {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            idle_ticks: cx.env.clock.holm_test_activity().map(IdleTicks::new),
            ..Self::default()
        }
    }

    pub(super) fn on_link_changed(&mut self, cx: &Context) {
        self.links_changed_at_ms = cx.uptime_ms();
    }

    /// Records a change if the core's state has changed since the previous call.
    pub(super) fn observe_core(&mut self, cx: &mut Context) {
        let current = CoreState {
            role: cx.raft.status_summary().role,
            leader: cx.raft.leader(),
            election_ticks: cx.raft.effective_election_ticks(),
            is_disk_stalled: cx.raft.is_disk_stalled(),
            witness: cx.raft.witness_status(),
        };

        if self.observed != current {
            self.observed = current;
            cx.schedule.on_change();
        }
    }

    /// Names the next refresh as a deadline. Routes and errors change for a while after a link has,
    /// so the pause then starts at one tick, and doubles.
    fn schedule_refresh(&self, cx: &Context) {
        let links_age_ms = cx.uptime_ms() - self.links_changed_at_ms;
        cx.schedule.wake_after(links_age_ms.clamp(1, refresh_interval_ms(cx)));
    }
}

/// Returns the time between two refreshes of an idle member.
fn refresh_interval_ms(cx: &Context) -> u64 {
    let configuration = cx.raft.configuration();
    if configuration.role(cx.me) != Some(MemberRole::Learner) {
        return REFRESH_MS * size_factor(cx);
    }

    // The pause grows like the cost of a refresh, so the cost per second stays about the same.
    let members = configuration.members().len() as u64;
    REFRESH_MS * (members / LEARNER_MEMBERS_PER_REFRESH).max(1)
}

/// Returns the factor by which a cluster of this size extends the intervals of periodic work.
pub(crate) const fn interval_factor(members: usize) -> u64 {
    1 + members as u64 / MEMBERS_PER_INTERVAL
}

fn size_factor(cx: &Context) -> u64 {
    interval_factor(cx.raft.configuration().members().len())
}

impl Driver {
    /// Returns the number of ticks up to and including the next one for which the driver wakes.
    pub(super) fn ticks_until_deadline(&self) -> u32 {
        bug!(DriverIgnoresCoreDeadline => return self.cx.schedule.ticks_until_due());
        // Under load, housekeeping is always due, and the others need not be asked.
        match self.cx.schedule.ticks_until_due() {
            1 => 1,
            ticks => ticks
                .min(self.cx.raft.ticks_until_deadline())
                .min(self.requests.commit_notifications.ticks_until_due(&self.cx)),
        }
    }

    /// Passes the core the `count` ticks through which the driver has slept, each with its time.
    pub(super) fn pass_idle_ticks(&mut self, count: u32) {
        if count == 0 {
            return;
        }

        let now = self.cx.env.clock.now();
        let tick_ms = millis(self.cx.config.tick);
        for age_ticks in (0..u64::from(count)).rev() {
            self.cx.schedule.count_tick();
            self.cx.raft.step(Input::Tick { now: now.saturating_sub(age_ticks * tick_ms) });
        }
    }

    /// Handles the tick at a deadline: advances the core's timers, and runs the housekeeping if it
    /// is due.
    pub(super) fn tick(&mut self) -> Result<(), Stop> {
        self.cx.schedule.count_tick();
        let is_housekeeping_due = self.cx.schedule.take_due();
        if is_housekeeping_due {
            self.finish_restore()?;
        }

        // The core's timeouts depend on the state of the links, so update that before its tick.
        let now = self.cx.env.clock.now();
        self.machine.snapshots.defer_queued_chunk_retries(&mut self.cx);
        self.peers.links.measure(&mut self.cx);
        if self.cx.is_leader() {
            postpone_diskless_promotions(&mut self.cx);
        }
        self.cx.raft.step(Input::Tick { now });

        if is_housekeeping_due { self.keep_house(now) } else { Ok(()) }
    }

    /// Runs the housekeeping of all components, which name their next deadlines meanwhile.
    fn keep_house(&mut self, now: u64) -> Result<(), Stop> {
        self.machine.advance(&mut self.cx, &mut self.log.writer)?;
        match self.machine.needed_copy(&self.cx) {
            Some(index_min) => {
                let (status, _) = self.reporter.channels();
                self.peers.fetcher.start(&self.cx, status.subscribe(), index_min);
            }
            None => self.peers.fetcher.cancel(),
        }

        // The announcement to the peers has the state machine's health, and whether callers wait.
        if self.machine.applier.has_watchers() || self.requests.has_reads() {
            self.peers.links.on_caller(&self.cx);
        }
        self.peers.links.report(&self.cx);

        self.requests.advance(&self.cx, self.peers.links.to_leader(&self.cx), now);
        self.expire_abandoned(now);
        self.machine.snapshots.complete_requests(&self.cx, &mut self.log.writer);
        self.log.advance(&self.cx, self.machine.applier.committed(), now)?;

        // Query the features that the peers' builds support.
        self.peers.negotiation.advance(&mut self.cx);
        // On the leader, propose the commands that are due, such as a timestamp that expires keys.
        if self.startup.lifecycle.handles(InputKind::QuorumRequest) {
            let applied = self.machine.applier.applied();
            self.machine.clock_entries.propose_if_due(&mut self.cx, &self.log.writer, applied, now);
            self.machine.confirmations.advance(&mut self.cx, applied);
        }

        // Handshakes reveal other clusters with this name and secret.
        let mismatches = self.cx.transport.take_epoch_mismatches();
        self.peers.split.advance(&self.cx, &self.peers.overviews, &mismatches);
        self.startup.advance(&mut self.cx, &mut self.machine, &mismatches)?;

        self.peers
            .update_access(&mut self.cx, self.startup.lifecycle.phase().is_bootstrapping())?;
        if self.cx.is_leader()
            && self.housekeeping.readmission.take_turn(&self.cx.schedule, READMIT_TICKS)
        {
            readmit_restarted_members(&mut self.cx);
        }

        // On the leader, send all members' match indexes to the followers.
        self.peers.overviews.broadcast(&self.cx);
        if self.housekeeping.status.take_turn(&self.cx.schedule, size_factor(&self.cx)) {
            self.publish_status(None);
        }
        self.peers.witness.advance(&self.cx)?;

        // A test cluster skips ticks by its own rule, which relies on housekeeping at all others.
        if self.housekeeping.idle_ticks.is_some() {
            self.cx.schedule.wake_next_tick();
        }
        self.housekeeping.schedule_refresh(&self.cx);
        Ok(())
    }

    /// Publishes the status for a caller, unless it is as recent as that of a small cluster.
    pub(super) fn refresh_status(&mut self) {
        if self.reporter.age_ms(&self.cx) > REFRESH_MS {
            self.publish_status(None);
        }
    }

    /// Removes abandoned requests, calls, state hashes and snapshot transfers.
    fn expire_abandoned(&mut self, now: u64) {
        let elapsed_ticks = self.cx.ticks() - self.housekeeping.expired_at;
        if elapsed_ticks >= EXPIRY_TICKS {
            self.housekeeping.expired_at = self.cx.ticks();
            self.requests.expire(&mut self.cx);
            self.requests.rpc.expire_calls(&self.cx, now);
            self.machine.snapshots.release_sent_snapshots(&self.cx, &self.log.writer);

            // A caller can't claim its hash while it waits behind a slow `view`.
            if self.cx.system.slow_step_limit().is_zero() {
                self.cx.system.views.expire_hashes(elapsed_ticks * millis(self.cx.config.tick));
            }
        }

        if self.requests.has_reads()
            || self.requests.rpc.has_calls()
            || self.machine.snapshots.is_sending()
        {
            self.cx.schedule.wake_at(self.housekeeping.expired_at + EXPIRY_TICKS);
        }
    }

    /// Restarts the Raft core and the state from the first snapshot of a restore, once it is saved.
    fn finish_restore(&mut self) -> Result<(), Stop> {
        let Some(snapshot) = self.startup.poll_restore(&mut self.machine)? else {
            return Ok(());
        };

        // A tick is the first input of its iteration, so the old core has no output left.
        open::restart_core(&mut self.cx, self.log.writer.promise(), snapshot.meta.clone());
        LinkMonitor::apply_config(&mut self.cx);
        self.startup.observe_core(&self.cx);

        self.cx.publish_first_epoch();
        self.machine.restore(snapshot);
        self.requests.reads.release(&self.cx, &self.machine.applier);
        Ok(())
    }
}
