//! Decides when a member saves the time since its last entry, its local time, and the session
//! tokens that it has refused, so that a restart revives no credential. A healthy member saves only
//! at the first credential, after a refusal, and when its wall clock has moved against log time.

use crate::driver::context::Context;
use crate::storage::member_files::Update;

/// The time after which a member that has started without a leader first saves. The interval then
/// doubles, so that constant power cuts lose at most half of the time.
const INTERVAL_MS_MIN: u64 = 5_000;
const INTERVAL_MS_MAX: u64 = 60_000;
/// The shortest time between two saves of refusals.
const REFUSAL_INTERVAL_MS: u64 = 1_000;

/// All times are uptimes.
#[derive(Default)]
pub(crate) struct IsolationSaver {
    has_had_leader: bool,
    saved_at_ms: Option<u64>,
}

impl IsolationSaver {
    pub(super) fn advance(&mut self, cx: &Context) {
        self.has_had_leader |= cx.raft.leader().is_some();
        let is_alone = !self.has_had_leader || cx.system.is_isolated();

        let saved_at_ms = self.saved_at_ms.unwrap_or(0);
        let age_ms = cx.uptime_ms() - saved_at_ms;
        let interval_ms = saved_at_ms.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
        let is_time_due = is_alone && age_ms >= interval_ms && cx.system.has_sessions();
        let may_save_refusal = self.saved_at_ms.is_none() || age_ms >= REFUSAL_INTERVAL_MS;

        if is_time_due || (may_save_refusal && cx.system.has_unsaved_expiry()) {
            self.save(cx);
        }
    }

    /// With a leader, the clock entry of the stop keeps the time.
    pub(crate) fn before_stop(&mut self, cx: &Context) {
        let is_alone = cx.raft.leader().is_none() || cx.system.is_isolated();
        if (is_alone && cx.system.has_sessions())
            || cx.system.has_unsaved_expiry()
            || cx.system.has_unsaved_local_time()
        {
            self.save(cx);
        }
    }

    fn save(&mut self, cx: &Context) {
        if let Some(record) = cx.system.take_isolation() {
            self.saved_at_ms = Some(cx.uptime_ms());
            cx.files.save(Update::Isolation(Box::new(record)));
        }
    }
}
