//! Commands that a leader proposes on its own initiative: clock entries and new session keys.
//!
//! Expiry uses log time, the timestamp of the newest log entry, which advances only when entries
//! are appended. A clock entry carries only a timestamp. Without clock entries, nothing would
//! expire in an idle cluster.

use crate::config::time::millis;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::state::system::Command;
use holm_raft_core::{Index, Term, bug};
use std::time::Duration;

/// The minimum number of ticks between two proposals of system commands.
const PAUSE_TICKS: u64 = 20;

/// Schedules the commands that a leader proposes on its own initiative.
#[derive(Default)]
pub(crate) struct ClockEntries {
    /// The earliest tick for the next proposal.
    next_tick: u64,
    /// The term of the current leadership, and the clock's milliseconds at its first tick.
    leader_since: Option<(Term, u64)>,
    /// Whether the next command is due even if nothing expires.
    is_requested: bool,
    /// The last index of the log at the time when the next command became due.
    due_behind: Option<Index>,
}

impl ClockEntries {
    /// Requests a log entry, whatever its content.
    pub(crate) const fn request(&mut self) {
        self.is_requested = true;
    }

    /// Counts the ticks that an idle test cluster has skipped towards the pause between proposals.
    pub(crate) const fn on_ticks_skipped(&mut self, ticks: u64) {
        self.next_tick = self.next_tick.saturating_sub(ticks);
    }

    /// Returns the time until the next clock entry, if this member leads and will need one.
    pub(crate) fn time_until_due(&self, cx: &Context) -> Option<Duration> {
        let (_, since) = self.leader_since?;
        let leader_for_ms = cx.env.clock.now().saturating_sub(since);
        cx.system.ms_until_clock_entry(leader_for_ms).map(Duration::from_millis)
    }

    /// If this member is the leader, proposes the system command that is currently due, if
    /// any. Examples are a clock entry, whose timestamp lets keys expire in an idle cluster, and a
    /// new key for user sessions. A lost proposal is repeated later. `now` is in milliseconds.
    pub(crate) fn propose_if_due(
        &mut self,
        cx: &mut Context,
        log: &LogWriter,
        applied: Index,
        now: u64,
    ) {
        if cx.raft.leader() != Some(cx.me) {
            self.leader_since = None;
            self.due_behind = None;
            return;
        }

        // A member may lose and regain the leadership between two calls.
        let term = cx.raft.status_summary().term;
        self.leader_since.take_if(|(led_term, _)| *led_term != term);
        let (_, since) = *self.leader_since.get_or_insert((term, now));
        let leader_for_ms = now.saturating_sub(since);

        if cx.is_stopping() || cx.is_state_blocked() {
            return;
        }

        // The core starts a transfer only once a write finds no space. Local callers cause none.
        if log.is_disk_full() {
            if cx.raft.can_store(cx.me.node) && applied == cx.raft.status_summary().last.index {
                cx.propose_system(&Command::AdvanceClock);
            }
            return;
        }

        if self
            .due_behind
            .is_some_and(|index| applied < index.min(cx.raft.status_summary().last.index))
        {
            return;
        }

        if cx.schedule.has_reached(self.next_tick) {
            self.propose_needed(cx, applied, leader_for_ms);
        }

        if let Some(delay_ms) = cx.system.ms_until_clock_entry(leader_for_ms) {
            let delay_ticks = delay_ms.div_ceil(millis(cx.config.tick));
            cx.schedule.wake_at(cx.ticks().saturating_add(delay_ticks).max(self.next_tick));
        }
    }

    /// Records log time before a voter stops, because the time since the last entry is known only
    /// in memory. A follower does so too, as the leader may have no quorum left at its own stop.
    /// Returns the index after which the entry will be.
    pub(crate) fn propose_before_stop(cx: &mut Context, log: &LogWriter) -> Option<Index> {
        let is_data_voter = cx.raft.configuration().is_voter(cx.me) && !cx.is_witness;
        let can_append = cx.raft.leader().is_some() && !log.is_disk_full();

        // The interval of a new leader is the shortest.
        if !(is_data_voter && can_append && cx.system.needs_clock_entry(0)) {
            return None;
        }

        let last = cx.raft.status_summary().last.index;
        cx.read_clock();
        cx.propose_system(&Command::AdvanceClock);
        Some(last)
    }

    /// Proposes the command that the state needs or that was requested, if any.
    fn propose_needed(&mut self, cx: &mut Context, applied: Index, leader_for_ms: u64) {
        let needed = cx.system.next_leader_command(&*cx.env.entropy, leader_for_ms);
        let requested = self.is_requested.then_some(Command::AdvanceClock);
        let has_waited = self.due_behind.take().is_some();
        let Some(command) = needed.or(requested) else { return };

        // The entries in flight may make the command needless. It waits for them only once, because
        // a constant load always has more.
        let last = cx.raft.status_summary().last.index;
        if applied < last && !has_waited {
            self.due_behind = Some(last);
            return;
        }

        self.is_requested = false;
        self.next_tick = cx.ticks() + PAUSE_TICKS;
        bug!(ClockEntriesTooFrequent => self.next_tick -= PAUSE_TICKS / 2; self.request());
        bug!(ClockEntriesTooRare => self.next_tick += PAUSE_TICKS);

        cx.propose_system(&command);
    }
}
