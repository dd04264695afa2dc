//! Confirms once a minute that the state is current, for as long as it has sessions or tickets.
//!
//! A confirmation is a ReadIndex request (thesis §6.4) for which no caller waits. It writes
//! nothing, any release answers it, and neither a deposed leader nor a backlog of entries can fake
//! it.

use crate::driver::context::Context;
use holm_raft_core::{Index, Input, MemberId, RequestNumber};
use std::time::Duration;

/// The time after which a request is repeated. It doubles each time, because the link may be slow.
const TIMEOUT_MS_MIN: u64 = 500;
const TIMEOUT_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(crate) struct Confirmations {
    request: Option<Request>,
}

#[derive(Clone, Copy)]
struct Request {
    number: RequestNumber,
    leader: MemberId,
    /// The clock's reading.
    started_ms: u64,
    timeout_ms: u64,
    /// The read index, once the leader has responded.
    index: Option<Index>,
}

impl Confirmations {
    /// Completes a confirmation whose read index is `applied`, and starts the next one when due.
    pub(crate) fn advance(&mut self, cx: &mut Context, applied: Index) {
        if let Some(Request { index: Some(index), started_ms, .. }) = self.request {
            if applied < index {
                return cx.schedule.wake_for_sample();
            }
            self.request = None;
            cx.system.confirm_current(started_ms);
            cx.system.record_read_index(started_ms);
            cx.schedule.wake_next_tick();
        }

        // A new leader is asked at once.
        let leader = cx.raft.leader();
        if let Some(request) = self.request.take_if(|request| leader != Some(request.leader)) {
            cx.raft.step(Input::Forget { number: request.number });
        }

        match self.ms_until_due(cx) {
            Some(0) => self.send_request(cx),
            Some(delay_ms) => cx.schedule.wake_after(delay_ms),
            None => {}
        }
    }

    /// Returns the time until this component needs a tick.
    pub(crate) fn time_until_due(&self, cx: &Context) -> Option<Duration> {
        self.ms_until_due(cx).map(Duration::from_millis)
    }

    /// Whether a confirmation only waits for the applier.
    pub(crate) fn is_answered(&self) -> bool {
        self.request.is_some_and(|request| request.index.is_some())
    }

    /// Notes the response to the request, if it is among the core's `reads`. A refused request is
    /// repeated like a lost one.
    pub(crate) fn on_reads(&mut self, cx: &Context, reads: &[(RequestNumber, Option<Index>)]) {
        if let Some(request) = &mut self.request
            && let Some((_, index)) = reads.iter().find(|(number, _)| *number == request.number)
        {
            request.index = *index;
            cx.schedule.wake_next_tick();
        }
    }

    /// Returns the time until the next request, or `None` if none can or need be sent.
    fn ms_until_due(&self, cx: &Context) -> Option<u64> {
        if cx.raft.leader().is_none() || cx.is_stopping() || self.is_answered() {
            return None;
        }

        let Some(request) = self.request else { return cx.system.ms_until_confirmation() };
        Some((request.started_ms + request.timeout_ms).saturating_sub(cx.env.clock.now()))
    }

    /// Sends a request, in place of any that has timed out.
    fn send_request(&mut self, cx: &mut Context) {
        let Some(leader) = cx.raft.leader() else { return };

        let mut timeout_ms = TIMEOUT_MS_MIN;
        if let Some(earlier) = self.request {
            cx.raft.step(Input::Forget { number: earlier.number });
            timeout_ms = (2 * earlier.timeout_ms).min(TIMEOUT_MS_MAX);
        }

        let number = cx.next_request_number();
        let started_ms = cx.env.clock.now();
        self.request = Some(Request { number, leader, started_ms, timeout_ms, index: None });
        cx.raft.step(Input::Read { number });
        cx.schedule.wake_after(timeout_ms);
    }
}
