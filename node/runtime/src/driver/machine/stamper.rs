//! Decides at which entries the application's state is hashed for a *stamp*.
//!
//! Log time is divided into *windows*, whose length is a power of two. A member stamps the last
//! entry of each window, and the last entry before a pause. Members thus choose the same entries
//! without a message, even if their windows differ, and an idle member does nothing.

use crate::config::time::millis;
use crate::driver::context::Context;
use crate::state::replica::stamps::{Hashed, OnHashed, StampRequest};
use holm_raft_core::{Entry, Index, LogTime, bug};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The shortest window. A shorter one would show in the 99th percentile of a single client.
const WINDOW_MS_MIN: u64 = 512;
/// The time without entries that counts as a pause.
const PAUSE_MS: u64 = 128;
/// The time between two stamps is at least this many times as long as a stamp takes.
const COST_FACTOR: u32 = 128;

/// All times are readings of the member's clock.
pub(crate) struct Stamper {
    /// Whether peers have other digests, so that a stamp counts only if it is tested.
    pub(super) needs_test: bool,
    /// The first entry to stamp, or `None` for a member that makes no stamps.
    first: Option<Index>,
    job: Option<oneshot::Receiver<Hashed>>,
    /// The entry of the latest stamp, and whether that stamp was tested.
    stamped: (Index, bool),
    window_ms: u64,
    previous_cost: Duration,
    /// The earliest times for a stamp before a pause, and at the end of a window.
    pause_due_ms: u64,
    window_due_ms: u64,
    started_at_ms: u64,
    /// The latest entry that the applier has received, and the time at which that was noticed.
    sent: (Index, u64),
}

impl Stamper {
    pub(crate) fn new(first: Option<Index>) -> Self {
        Self {
            needs_test: false,
            first,
            job: None,
            stamped: (Index(0), false),
            window_ms: WINDOW_MS_MIN,
            previous_cost: Duration::MAX,
            pause_due_ms: 0,
            window_due_ms: 0,
            started_at_ms: 0,
            sent: (Index(0), 0),
        }
    }

    /// Returns the number of `entries` that precede the last start of a window among them, if that
    /// calls for a stamp. The entry before them has the log time `previous`.
    pub(super) fn find_window_end(
        &self,
        cx: &Context,
        previous: LogTime,
        entries: &[Entry],
    ) -> Option<usize> {
        let window_start = entries.last()?.time.0 & !(self.window_ms - 1);
        if previous.0 >= window_start {
            return None;
        }

        // A member that catches up passes windows quickly, and skips most of them.
        let count = entries.partition_point(|entry| entry.time.0 < window_start);
        let last = Index(entries[count].id.index.0 - 1);
        let is_due = self.job.is_none() && cx.env.clock.now() >= self.window_due_ms;
        (is_due && self.lacks_stamp(cx, last)).then_some(count)
    }

    /// Starts the stamp for the end of a window at `last`.
    pub(super) fn start_at_window_end(&mut self, cx: &Context, last: Index) -> StampRequest {
        self.window_due_ms = cx.env.clock.now() + self.window_ms / 2;
        self.start(cx, last)
    }

    /// Starts the stamp for the entry `sent` if no other has followed it for a while.
    pub(super) fn start_in_pause(&mut self, cx: &Context, sent: Index) -> Option<StampRequest> {
        if self.sent.0 != sent {
            self.sent = (sent, cx.env.clock.now());
        }

        match self.ms_until_due(cx)? {
            0 => return Some(self.start(cx, sent)),
            delay_ms => cx.schedule.wake_after(delay_ms),
        }
        None
    }

    /// Returns the time until the stamp before a pause, if one is needed.
    pub(crate) fn ms_until_due(&self, cx: &Context) -> Option<u64> {
        bug!(PauseNotStamped => return None);
        let (sent, sent_at_ms) = self.sent;
        if self.job.is_some() || !self.lacks_stamp(cx, sent) {
            return None;
        }

        // The test of an entry that has a stamp happens only once, so it need not wait.
        let due_ms = if sent == self.stamped.0 { 0 } else { self.pause_due_ms };
        Some(due_ms.max(sent_at_ms + PAUSE_MS).saturating_sub(cx.env.clock.now()))
    }

    /// Whether the entry at `index` is yet to get a stamp, or a tested one.
    fn lacks_stamp(&self, cx: &Context, index: Index) -> bool {
        // A database may lack its tables before its first upgrade.
        self.stamps(index)
            && (index, self.needs_test) > self.stamped
            && !cx.system.awaits_initial_version.load(Ordering::Relaxed)
    }

    /// Whether the member makes stamps, and has replayed its log once it has applied `index`.
    pub(super) fn stamps(&self, index: Index) -> bool {
        self.first.is_some_and(|first| index >= first)
    }

    pub(super) const fn is_running(&self) -> bool {
        self.job.is_some()
    }

    fn start(&mut self, cx: &Context, index: Index) -> StampRequest {
        self.stamped = (index, self.needs_test);
        self.started_at_ms = cx.env.clock.now();
        StampRequest { is_tested: self.needs_test, on_hashed: self.await_result(cx) }
    }

    /// Starts nothing else until the returned function is called or dropped.
    pub(super) fn await_result(&mut self, cx: &Context) -> OnHashed {
        let (sender, receiver) = oneshot::channel();
        self.job = Some(receiver);

        let wake = cx.wake_on_drop();
        Box::new(move |hashed| {
            // The send fails only if the driver has stopped.
            let _ = sender.send(hashed);
            drop(wake);
        })
    }

    /// Takes the result of the running job, and adapts the window to its cost.
    pub(super) fn take_result(&mut self) -> Option<Hashed> {
        let result = self.job.as_mut()?.try_recv();
        if !matches!(result, Err(TryRecvError::Empty)) {
            self.job = None;
        }
        let hashed = result.ok()?;

        // One slow stamp may have met a pause of the whole process.
        let cost = hashed.cost.min(std::mem::replace(&mut self.previous_cost, hashed.cost));
        let interval_ms = millis(cost * COST_FACTOR);
        self.window_ms = interval_ms.max(WINDOW_MS_MIN).next_power_of_two();
        self.pause_due_ms = self.started_at_ms + interval_ms;

        let is_tested = hashed.digest.as_ref().is_ok_and(|digest| digest.reliability.is_some());
        self.stamped = self.stamped.max((hashed.index, is_tested));
        Some(hashed)
    }
}
