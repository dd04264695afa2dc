//! The system state of this member: `Shared`. The task that applies commands writes it, and others
//! read it without asking that task.

use super::{Command, Reply, State};
use crate::cluster::cluster_id::ClusterId;
use crate::cluster::member_info::{public_epoch, recoveries};
use crate::config::edges::{Clock, Entropy};
use crate::state::retries::Retries;
use crate::state::system::wrapping::Wrapping;
use holm_raft_core::{Index, LogTime, bug};
use holm_transport::{Epoch, KeyRing};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{
    Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
};
use std::time::Duration;
use tokio::sync::Notify;

/// The longest interval between the marks of an idle leader while anything depends on log time, in
/// milliseconds.
pub(crate) const MARK_EVERY_MS: u64 = 60_000;
/// The shortest such interval, in milliseconds.
const MARK_INTERVAL_MS_MIN: u64 = 200;
/// How many milliseconds after the newest entry log time may be estimated with the local clock. A
/// leader that is alive has sent another entry by then.
const BELIEVED_MS: u64 = MARK_EVERY_MS + 30_000;

/// The system state, and what else this member's tasks share about the cluster.
pub struct Shared {
    current: RwLock<Current>,
    /// What is kept for retries.
    retries: Mutex<Retries>,
    /// The log time at which something in the embedder's state expires next, in milliseconds;
    /// `u64::MAX` if nothing does.
    due_outside: AtomicU64,
    /// Notified when the state or the secrets change.
    changed: Notify,
    clock: Arc<dyn Clock>,
    /// `None` where links are insecure.
    secrets: RwLock<Option<KeyRing>>,
    /// The last index that this member may have applied before it restarted; 0 once it has caught
    /// up.
    known_before: AtomicU64,
    /// The cluster's name.
    name: String,
    /// The cluster's epoch.
    epoch: AtomicU64,
    /// The newest `Extension` of the store that every member is known to understand.
    pub(crate) extension: AtomicU8,
    /// Where browsers find this member's page, if it has one.
    page: OnceLock<String>,
}

struct Current {
    state: State,
    /// The newest entry.
    moment: Moment,
    /// When that entry was applied, by the local clock.
    since: u64,
}

/// An entry of the log, by its index and log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    pub(crate) index: Index,
    pub(crate) time: LogTime,
}

impl Shared {
    /// The empty state of a member of this cluster.
    pub(crate) fn new(clock: Arc<dyn Clock>, name: &str, epoch: Epoch) -> Self {
        let moment = Moment { index: Index(0), time: LogTime(0) };
        let current = Current { state: State::default(), moment, since: clock.now() };
        let (secrets, changed, epoch) = (RwLock::new(None), Notify::new(), epoch.0.into());
        let (current, known_before) = (RwLock::new(current), AtomicU64::new(0));
        let (retries, name) = (Mutex::default(), name.to_owned());
        let due_outside = AtomicU64::new(u64::MAX);
        Self {
            current,
            retries,
            due_outside,
            changed,
            clock,
            secrets,
            known_before,
            name,
            epoch,
            extension: AtomicU8::new(0),
            page: OnceLock::new(),
        }
    }

    /// The member restarts with a log up to this index, and may have applied all of it before.
    pub(crate) fn starts_on(&self, last: Index) {
        self.known_before.store(last.0, Ordering::Relaxed);
    }

    /// This member has applied everything that was committed when it asked the leader.
    pub(crate) fn caught_up(&self) {
        self.known_before.store(0, Ordering::Relaxed);
    }

    /// Whether this member may have applied more before it restarted: after a power cut its note of
    /// the commit index may be old.
    pub(crate) fn is_behind_itself(&self) -> bool {
        let before = self.known_before.load(Ordering::Relaxed);
        before > 0 && self.read().moment.index.0 < before
    }

    /// Tells the others where browsers find this member's page.
    pub fn has_page_at(&self, url: String) {
        // It stays where it is as long as the process runs.
        let _ = self.page.set(url);
    }

    /// Where browsers find this member's page; empty if it has none.
    pub fn page(&self) -> &str {
        self.page.get().map_or("", String::as_str)
    }

    /// This member's configuration has this epoch.
    pub(crate) fn belongs_to(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Relaxed);
    }

    /// The epoch of the cluster as a number; 0 if it was never recovered, or is not known yet.
    pub fn epoch(&self) -> u64 {
        public_epoch(Epoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// Identifies the cluster's history: its full epoch, which also differs between two formations.
    /// `None` until this member has a configuration.
    pub fn history(&self) -> Option<u64> {
        Some(self.epoch.load(Ordering::Relaxed)).filter(|epoch| Epoch(*epoch) != Epoch::NONE_YET)
    }

    /// Whether another history has had more restores and recoveries, and so may have replaced this
    /// member's.
    pub fn may_precede(&self, history: u64) -> bool {
        recoveries(Epoch(self.epoch.load(Ordering::Relaxed))) < recoveries(Epoch(history))
    }

    /// The cluster's id, which is final once an entry of the cluster is applied here.
    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId::new(&self.name, Epoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// The cluster's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// What is kept for retries.
    pub fn retries(&self) -> MutexGuard<'_, Retries> {
        self.retries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn secrets(&self) -> Option<KeyRing> {
        self.secrets.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the cluster's secrets.
    pub(crate) fn use_secrets(&self, ring: KeyRing) {
        *self.secrets.write().unwrap_or_else(PoisonError::into_inner) = Some(ring);
        self.changed.notify_waiters();
    }

    /// What the leader should propose now by itself: a change of the session keys, or a mark.
    /// The member has been leader for `led_ms` milliseconds.
    pub(crate) fn wanted(&self, entropy: &dyn Entropy, led_ms: u64) -> Option<Command> {
        let secrets = self.secrets();
        let key = secrets.and_then(|ring| {
            let wrapping = Wrapping { cluster: self.cluster(), ring: &ring };
            let now = self.now();
            self.look(|state, _| wrapping.wanted(&state.keys, now, entropy))
        });
        bug!(KeySealsBeforeItIsCommitted => if let Some(key) = key.clone().map(Command::Key) {
            let (index, time) = (self.look(|_, moment| moment.index), self.now());
            self.write().state.apply(key, index, time);
        });
        key.map(Command::Key).or_else(|| self.wants_mark(led_ms).then_some(Command::Mark))
    }

    /// Reads the state after the newest entry that is applied. Changes wait until `look` returns.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&State, Moment) -> R) -> R {
        let current = self.read();
        look(&current.state, current.moment)
    }

    /// Estimates log time: that of the newest entry, plus the time since then by the local clock.
    /// Without a leader the estimate runs ahead, and the next leader's entries set it back.
    pub fn now(&self) -> LogTime {
        let current = self.read();
        LogTime(current.moment.time.0.saturating_add(self.passed(&current)))
    }

    /// The same, but the estimate stops if nothing comes from a leader for long.
    pub(crate) fn believed_now(&self) -> LogTime {
        let current = self.read();
        LogTime(current.moment.time.0.saturating_add(self.passed(&current).min(BELIEVED_MS)))
    }

    /// When something in the embedder's state expires next.
    pub(crate) fn set_due_outside(&self, due: Option<Duration>) {
        // An entry has whole milliseconds, and must not come too early.
        let due = due.map(|due| due.as_nanos().div_ceil(1_000_000));
        let due = due.and_then(|due| u64::try_from(due).ok());
        self.due_outside.store(due.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Whether the leader should propose a mark.
    fn wants_mark(&self, led_ms: u64) -> bool {
        let now = self.now();
        let outside = self.due_outside.load(Ordering::Relaxed);
        self.look(|state, last| {
            let due = state.due().map_or(outside, |due| due.0.min(outside));
            let interval = mark_interval(led_ms, due.saturating_sub(last.time.0));
            let is_long_ago = now.0.saturating_sub(last.time.0) >= interval;
            let needs_time = state.needs_time() || outside < u64::MAX;
            due <= now.0 || (is_long_ago && needs_time)
        })
    }

    /// Waits until `look` returns something.
    pub(crate) async fn until<R>(&self, look: impl Fn(&State, Moment) -> Option<R>) -> R {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            if let Some(found) = self.look(&look) {
                return found;
            }
            changed.await;
        }
    }

    /// Applies a committed command.
    pub(crate) fn apply(&self, command: Command, index: Index, time: LogTime) -> Reply {
        let mut current = self.write();
        let reply = current.state.apply(command, index, time);
        self.reach(&mut current, Moment { index, time });
        drop(current);
        self.changed.notify_waiters();
        reply
    }

    /// The log is applied up to here.
    pub(crate) fn reached(&self, index: Index, time: LogTime) {
        self.reach(&mut self.write(), Moment { index, time });
    }

    pub(crate) fn freeze(&self) -> State {
        self.read().state.clone()
    }

    /// Restores the state that was frozen after this entry.
    pub(crate) fn restore(&self, state: State, index: Index, time: LogTime) {
        let mut current = self.write();
        current.state = state;
        self.reach(&mut current, Moment { index, time });
        drop(current);
        self.changed.notify_waiters();
    }

    fn reach(&self, current: &mut Current, moment: Moment) {
        if current.moment != moment {
            (current.moment, current.since) = (moment, self.clock.now());
        }
    }

    fn passed(&self, current: &Current) -> u64 {
        self.clock.now().saturating_sub(current.since)
    }

    fn read(&self) -> RwLockReadGuard<'_, Current> {
        // A panic during a write stops the member, so a poisoned lock does not matter.
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Current> {
        self.current.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The interval between the marks of an idle leader, in milliseconds. Log time since the last entry
/// is lost with the leader, so the interval is a tenth of the leader's time in office or of the
/// time until the next expiry, whichever is shorter. Frequent leader changes then delay an expiry
/// by about a tenth, and a stable leader with distant expiries rarely writes.
fn mark_interval(led_ms: u64, until_due_ms: u64) -> u64 {
    bug!(MarkOnlyOnceAMinute => return MARK_EVERY_MS);
    (led_ms.min(until_due_ms) / 10).clamp(MARK_INTERVAL_MS_MIN, MARK_EVERY_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that a test sets.
    #[derive(Default)]
    pub(crate) struct ManualClock(pub(crate) AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl Shared {
        pub(crate) fn in_test() -> Arc<Self> {
            Arc::new(Self::new(Arc::new(ManualClock::default()), "harbour", Epoch::FIRST))
        }
    }

    #[test]
    fn a_member_that_starts_again_is_behind_itself_until_it_has_applied_as_much_or_has_asked() {
        let shared = Shared::in_test();
        assert!(!shared.is_behind_itself(), "an empty log");
        shared.starts_on(Index(5));
        shared.reached(Index(4), LogTime(1));
        assert!(shared.is_behind_itself());
        shared.reached(Index(5), LogTime(1));
        assert!(!shared.is_behind_itself());
        shared.starts_on(Index(9));
        assert!(shared.is_behind_itself());
        shared.caught_up();
        assert!(!shared.is_behind_itself());
    }

    #[test]
    fn log_time_goes_on_with_the_own_clock_and_is_set_by_the_next_entry() {
        let clock = Arc::new(ManualClock::default());
        let shared = Shared::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        shared.reached(Index(3), LogTime(1_000));
        clock.0.store(250, Ordering::Relaxed);
        assert_eq!((shared.now(), shared.believed_now()), (LogTime(1_250), LogTime(1_250)));
        shared.reached(Index(3), LogTime(1_000));
        assert_eq!(shared.now(), LogTime(1_250), "the same entry says nothing new");
        clock.0.store(BELIEVED_MS * 2, Ordering::Relaxed);
        assert_eq!(shared.now(), LogTime(1_000 + BELIEVED_MS * 2));
        assert_eq!(shared.believed_now(), LogTime(1_000 + BELIEVED_MS), "nobody leads");
        shared.reached(Index(4), LogTime(1_300));
        assert_eq!((shared.now(), shared.believed_now()), (LogTime(1_300), LogTime(1_300)));
    }

    #[test]
    fn a_mark_is_wanted_when_something_is_due_and_now_and_then_but_never_for_nothing() {
        let clock = Arc::new(ManualClock::default());
        let shared = Shared::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        clock.0.store(MARK_EVERY_MS * 3, Ordering::Relaxed);
        assert!(!shared.wants_mark(u64::MAX), "there is nothing to forget");
        let issue = super::super::tickets::Command::Issue {
            name: super::super::tickets::Name([1; 32]),
            purpose: b"p".to_vec(),
            payload: Vec::new(),
            ttl: MARK_EVERY_MS * 20,
            remembered: 0,
            void_after: 1,
        };
        shared.apply(Command::Ticket(issue), Index(1), LogTime(0));
        assert!(!shared.wants_mark(u64::MAX));
        clock.0.store(MARK_EVERY_MS * 4 - 1, Ordering::Relaxed);
        assert!(!shared.wants_mark(u64::MAX));
        clock.0.store(MARK_EVERY_MS * 4, Ordering::Relaxed);
        assert!(shared.wants_mark(u64::MAX), "long ago");
        shared.apply(Command::Mark, Index(2), LogTime(MARK_EVERY_MS));
        assert!(!shared.wants_mark(u64::MAX));
        shared.apply(Command::Mark, Index(3), LogTime(MARK_EVERY_MS * 20 - 10));
        clock.0.store(MARK_EVERY_MS * 4 + 9, Ordering::Relaxed);
        assert!(!shared.wants_mark(u64::MAX));
        clock.0.store(MARK_EVERY_MS * 4 + 10, Ordering::Relaxed);
        assert!(shared.wants_mark(u64::MAX), "the ticket is due");
        shared.apply(Command::Mark, Index(4), LogTime(MARK_EVERY_MS * 20));
        assert!(!shared.wants_mark(u64::MAX));
        assert_eq!(shared.look(|state, _| state.due()), None);
    }

    #[test]
    fn a_mark_is_wanted_when_something_in_the_embedders_state_is_due() {
        let clock = Arc::new(ManualClock::default());
        let shared = Shared::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        shared.set_due_outside(Some(Duration::from_micros(9_001)));
        clock.0.store(9, Ordering::Relaxed);
        assert!(!shared.wants_mark(u64::MAX), "its log time would be too early");
        clock.0.store(10, Ordering::Relaxed);
        assert!(shared.wants_mark(u64::MAX));
        shared.set_due_outside(None);
        assert!(!shared.wants_mark(u64::MAX));
    }

    #[test]
    fn mark_interval_new_leader_or_near_expiry_is_short() {
        let hour = 3_600_000;
        assert_eq!(mark_interval(0, hour), MARK_INTERVAL_MS_MIN);
        assert_eq!(mark_interval(30_000, hour), 3_000);
        assert_eq!(mark_interval(hour, 5_000), 500);
        assert_eq!(mark_interval(hour, hour), MARK_EVERY_MS);
    }
}
