//! `SharedState`: this member's copy of the system state. The applier task writes the state, and
//! other tasks read it under a lock without going through the applier.

mod credentials;
mod staleness;

use super::epochs::Subject;
use super::expired_tokens::{DatedToken, ExpiredTokens};
use super::local_time::{LocalClock, LocalTime, MemberTags};
use super::previous_run::PreviousRun;
use super::{Command, Reply, State};
use crate::cluster::capabilities::{Capabilities, Capability, LEVEL_5};
use crate::cluster::id::ClusterId;
use crate::cluster::member_info::{public_epoch, recovery_count};
use crate::config::access::{AccessRules, SharedAccessRules};
use crate::config::environment::{Clock, Entropy};
use crate::config::token::TokenHash;
use crate::health::access::AccessSummary;
use crate::state::capacity::Capacity;
use crate::state::retries::RetryCache;
use crate::state::signals::{Outage, StartingDeliveries};
use crate::state::system::wrapping::KeyWrapper;
use crate::state::views::Views;
use holm_raft_core::{EntryId, Index, LogTime, MemberId, bug};
use holm_transport::{Epoch, KeyRing};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum interval between clock entries, in milliseconds. An idle leader appends these
/// entries only to advance log time, as long as any state depends on it.
pub(crate) const CLOCK_ENTRY_INTERVAL_MS_MAX: u64 = 60_000;
/// The minimum interval between clock entries, in milliseconds.
const CLOCK_ENTRY_INTERVAL_MS_MIN: u64 = 200;
/// The maximum time after the newest entry for which log time is extrapolated from the local clock,
/// in milliseconds. A live leader has sent another entry by then.
const EXTRAPOLATION_MS_MAX: u64 = CLOCK_ENTRY_INTERVAL_MS_MAX + 30_000;
const NANOS_PER_MILLI: u128 = 1_000_000;
/// The expiry time of a state in which nothing expires.
const NO_EXPIRY_MS: u64 = u64::MAX;

/// The system state, and the other facts about the cluster that this member's tasks share.
pub struct SharedState {
    current: RwLock<AppliedState>,
    /// The cached replies for retried commands.
    retries: Mutex<RetryCache>,
    /// The log time at which the next item in the application's state expires, in milliseconds.
    /// `NO_EXPIRY_MS` if nothing expires.
    app_expiry_ms: AtomicU64,
    last_write: AtomicU64,
    last_change: AtomicU64,
    /// The clock's reading at the start of the latest read index that the applier has, or 0.
    confirmed_at_ms: AtomicU64,
    /// Notified when the state or the secrets change.
    changed: Notify,
    /// A copy of the number of revoked access tokens, which saves each command and request a lock.
    revoked_token_count: AtomicU32,
    /// Notified when that number changes.
    tokens_revoked: Notify,
    /// Notified when the published status changes.
    pub(crate) status_changed: Notify,
    pub(crate) outage: Outage,
    pub(crate) starting_deliveries: StartingDeliveries,
    /// Whether an outbox has grown beyond its capacity since the last acknowledgement.
    pub(crate) has_backlog: AtomicBool,
    /// Whether the application's `advance` keeps leaving something due.
    pub(crate) is_overdue: AtomicBool,
    clock: Arc<dyn Clock>,
    /// The clock's reading when this process opened the member.
    started_ms: u64,
    /// Whether this member is the cluster's only voter.
    pub(crate) is_only_voter: AtomicBool,
    /// The cluster secrets. `None` if the cluster uses insecure links.
    secrets: RwLock<Option<KeyRing>>,
    /// The cluster's name.
    name: String,
    /// The cluster's epoch.
    epoch: AtomicU64,
    /// The cluster's id in the epoch for which it was last needed. Computing it takes a hash.
    cluster_id: Mutex<Option<(Epoch, ClusterId)>>,
    /// The newest `Extension` of the store that the applied state uses.
    pub(crate) extension: AtomicU8,
    /// The size and the size limit of the built-in store.
    pub(crate) capacity: Capacity,
    /// Held during `Node::snapshot`, so that concurrent calls run one after the other.
    pub(crate) snapshot_lock: tokio::sync::Mutex<()>,
    /// Held during an eviction of large replies. Has the clock time of the next search for them.
    pub(crate) eviction_lock: tokio::sync::Mutex<u64>,
    /// The number of calls of `Node::sessions`. Only the latest may still set its options.
    pub(crate) session_setups: AtomicU64,
    /// The work on views of the state that runs beside the applier.
    pub(crate) views: Views,
    /// The time that the applier's current step on the whole state may take, in milliseconds, or 0.
    pub(crate) slow_step_ms_max: AtomicU64,
    /// Whether the state may still lack a new cluster's initial version.
    pub(crate) awaits_initial_version: AtomicBool,
    /// The highest state version that all members are known to support.
    pub(crate) common_version: AtomicU32,
    /// Whether a member is known to run a release before 0.2.0, or a learner may.
    pub(crate) has_older_release: AtomicBool,
    /// Whether a majority of the voters has another state of the application.
    pub(crate) is_outvoted: AtomicBool,
    /// Whether the application keeps its state in a database. Set while the member opens.
    pub(crate) has_database: AtomicBool,
    /// The access rules of this member's HTTP API, if the member serves one.
    access_rules: Mutex<Option<SharedAccessRules>>,
}

struct AppliedState {
    state: State,
    /// The position of the last applied entry.
    position: LogPosition,
    /// The local clock time at which that entry was applied, in milliseconds.
    applied_at_ms: u64,
    previous_run: PreviousRun,
    /// What earlier processes of this member have measured.
    earlier_isolation: Isolation,
    expired_tokens: ExpiredTokens,
    /// Whether `expired_tokens` or the outages have changed since they were handed out for saving.
    has_unsaved_expiry: bool,
    local_clock: LocalClock,
    local_time: LocalTime,
    /// `local_time` as it was last handed out for saving.
    saved_local_time: LocalTime,
    tags: MemberTags,
}

/// What a member saves so that a restart revives no session or ticket.
#[derive(Clone, Default)]
pub(crate) struct IsolationRecord {
    isolation: Isolation,
    expired_tokens: ExpiredTokens,
    local_time: LocalTime,
}

impl IsolationRecord {
    /// Encodes the parts one after another, in postcard.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let parts = (&self.isolation, &self.expired_tokens, &self.local_time);
        postcard::to_stdvec(&parts).expect("numbers are serializable")
    }

    /// 0.1.5 writes and reads only the first part, and 0.1.6 only the first two.
    pub(crate) fn decode(body: &[u8]) -> Self {
        let (isolation, rest) = postcard::take_from_bytes(body).unwrap_or_default();
        let (expired_tokens, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let local_time = postcard::from_bytes(rest).unwrap_or_default();
        Self { isolation, expired_tokens, local_time }
    }
}

/// The time for which a member has run without applying an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Isolation {
    /// The index of the last applied entry.
    index: u64,
    elapsed_ms: u64,
}

/// The index and log time of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) index: Index,
    pub(crate) time: LogTime,
}

impl SharedState {
    /// Creates the empty system state for a member of the cluster `name`.
    pub(crate) fn new(clock: Arc<dyn Clock>, name: &str, epoch: Epoch) -> Self {
        let position = LogPosition { index: Index(0), time: LogTime(0) };
        let current = AppliedState {
            state: State::default(),
            position,
            applied_at_ms: clock.now(),
            previous_run: PreviousRun::default(),
            earlier_isolation: Isolation::default(),
            expired_tokens: ExpiredTokens::default(),
            has_unsaved_expiry: false,
            local_clock: LocalClock::default(),
            local_time: LocalTime::default(),
            saved_local_time: LocalTime::default(),
            tags: MemberTags::default(),
        };

        Self {
            current: RwLock::new(current),
            retries: Mutex::default(),
            app_expiry_ms: AtomicU64::new(NO_EXPIRY_MS),
            last_write: AtomicU64::new(0),
            last_change: AtomicU64::new(0),
            confirmed_at_ms: AtomicU64::new(0),
            common_version: AtomicU32::new(0),
            has_older_release: AtomicBool::new(false),
            is_outvoted: AtomicBool::new(false),
            changed: Notify::new(),
            revoked_token_count: AtomicU32::new(0),
            tokens_revoked: Notify::new(),
            status_changed: Notify::new(),
            outage: Outage::default(),
            starting_deliveries: StartingDeliveries::default(),
            has_backlog: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            started_ms: clock.now(),
            is_only_voter: AtomicBool::new(false),
            clock,
            secrets: RwLock::new(None),
            name: name.to_owned(),
            epoch: AtomicU64::new(epoch.0),
            cluster_id: Mutex::default(),
            // 0 means that the store uses no commands beyond those of the first release.
            extension: AtomicU8::new(0),
            capacity: Capacity::default(),
            snapshot_lock: tokio::sync::Mutex::default(),
            eviction_lock: tokio::sync::Mutex::default(),
            session_setups: AtomicU64::new(0),
            views: Views::default(),
            slow_step_ms_max: AtomicU64::new(0),
            awaits_initial_version: AtomicBool::new(false),
            has_database: AtomicBool::new(false),
            access_rules: Mutex::default(),
        }
    }

    /// Records what the storage says about the time before the restart.
    pub(crate) fn resume(&self, me: MemberId, previous_run: PreviousRun, saved: IsolationRecord) {
        self.resume_local_time(me, saved.local_time);

        let mut current = self.write();
        current.previous_run = previous_run;
        current.earlier_isolation = saved.isolation;
        current.expired_tokens = saved.expired_tokens;
    }

    /// Returns the time since this process opened the member.
    pub(crate) fn uptime_ms(&self) -> u64 {
        self.clock.now().saturating_sub(self.started_ms)
    }

    /// Records a committed entry, which is needed only for the first of each term.
    pub(crate) fn on_committed(&self, entry: EntryId) {
        self.write().previous_run.on_committed(entry);
    }

    /// Records that this member has applied everything that was committed when it queried the
    /// leader.
    pub(crate) fn set_caught_up(&self) {
        if self.may_be_behind_previous_run() {
            self.write().previous_run = PreviousRun::default();
        }
    }

    /// Implements `Node::may_be_behind_previous_run`.
    pub(crate) fn may_be_behind_previous_run(&self) -> bool {
        let current = self.read();
        current.position.index < current.previous_run.last.index
    }

    /// Returns whether this member may have applied the entry at `index` before it restarted.
    pub(crate) fn may_have_applied(&self, index: Index) -> bool {
        index <= self.read().previous_run.last.index
    }

    /// Returns whether this member may have known before its restart that a session token with this
    /// `key` and `subject` is revoked, although its state does not show that yet.
    pub(crate) fn may_have_revoked(&self, key: u32, subject: Option<Subject>) -> bool {
        let current = self.read();
        current.previous_run.may_have_revoked(current.position.index, key, subject)
    }

    /// Registers the access rules of this member's HTTP API, in place of any earlier ones.
    pub fn set_access_rules(&self, rules: SharedAccessRules) {
        *self.lock_access_rules() = Some(rules);
    }

    pub(crate) fn access_rules(&self) -> Option<AccessRules> {
        self.lock_access_rules().as_ref().map(SharedAccessRules::get)
    }

    pub(crate) fn access_summary(&self) -> Option<AccessSummary> {
        self.lock_access_rules().as_ref().map(SharedAccessRules::summary)
    }

    fn lock_access_rules(&self) -> MutexGuard<'_, Option<SharedAccessRules>> {
        self.access_rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn revoked_token_count(&self) -> u32 {
        self.revoked_token_count.load(Ordering::Acquire)
    }

    /// Returns whether this member has applied the revocation of an access token. If not, its state
    /// has nothing that was written after such a revocation.
    pub fn is_token_revoked(&self, token: &TokenHash) -> bool {
        self.revoked_token_count() > 0 && self.read().state.revoked_tokens.contains(token)
    }

    /// Waits until [`is_token_revoked`](Self::is_token_revoked) holds.
    pub async fn wait_until_token_revoked(&self, token: &TokenHash) {
        loop {
            // A notification is received from the moment at which this future is created.
            let revoked = self.tokens_revoked.notified();
            if self.is_token_revoked(token) {
                return;
            }
            revoked.await;
        }
    }

    /// Publishes the number of tokens that `state` has revoked. Call it under the write lock.
    fn publish_revocations(&self, state: &State) {
        let count = state.revoked_tokens.count();
        if self.revoked_token_count.swap(count, Ordering::AcqRel) != count {
            self.tokens_revoked.notify_waiters();
        }
    }

    /// Records the epoch of this member's cluster configuration.
    pub(crate) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Relaxed);
    }

    /// Returns the cluster's epoch, which changes with each restore or recovery, in the form shown
    /// to applications. 0 if the cluster was never recovered or its epoch is not known yet.
    pub fn epoch(&self) -> u64 {
        public_epoch(Epoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// Returns the id of the cluster's history, which is its internal epoch. Unlike
    /// `epoch`, the id also differs between two clusters that were formed
    /// separately. `None` until this member has a configuration.
    pub fn history(&self) -> Option<u64> {
        Some(self.epoch.load(Ordering::Relaxed)).filter(|epoch| Epoch(*epoch) != Epoch::UNASSIGNED)
    }

    /// Returns whether the cluster history with the id `history` has had more restores and
    /// recoveries than this member's history, and so may have replaced this member's history.
    pub fn may_precede(&self, history: u64) -> bool {
        recovery_count(Epoch(self.epoch.load(Ordering::Relaxed))) < recovery_count(Epoch(history))
    }

    pub(crate) fn set_last_write(&self, index: Index) {
        self.last_write.store(index.0, Ordering::Relaxed);
    }

    /// Returns the index of the application's last command since a snapshot was loaded, or 0.
    pub(crate) fn last_write(&self) -> Index {
        Index(self.last_write.load(Ordering::Relaxed))
    }

    pub(crate) fn set_last_change(&self, index: Index) {
        self.last_change.store(index.0, Ordering::Relaxed);
    }

    /// Returns the index from which on no command has changed what a restore would keep: the
    /// application's state, its version and the revoked tokens. A loaded snapshot counts as a
    /// change.
    pub(crate) fn last_change(&self) -> Index {
        Index(self.last_change.load(Ordering::Relaxed))
    }

    /// Returns the cluster's name and its internal epoch.
    pub(crate) fn name_and_epoch(&self) -> (&str, Epoch) {
        (&self.name, Epoch(self.epoch.load(Ordering::Relaxed)))
    }

    /// Returns the cluster's id, which is final once this member has applied an entry.
    pub(crate) fn cluster(&self) -> ClusterId {
        bug!(RestoreKeepsSessions => return ClusterId::new(&self.name, Epoch::FIRST));
        let epoch = Epoch(self.epoch.load(Ordering::Relaxed));
        let mut cached = self.cluster_id.lock().unwrap_or_else(PoisonError::into_inner);

        cached.take_if(|(cached_epoch, _)| *cached_epoch != epoch);
        cached.get_or_insert_with(|| (epoch, ClusterId::new(&self.name, epoch))).1
    }

    /// Returns the version of the application's state, as applied on this member.
    pub fn version(&self) -> u32 {
        self.read().state.version
    }

    /// Returns the number of the newest extension that the applied state uses.
    pub(crate) fn extension(&self) -> u8 {
        self.extension.load(Ordering::Relaxed)
    }

    /// Returns the capabilities that the applied state requires of every member.
    pub(crate) fn in_use(&self) -> Capabilities {
        let version = Capabilities::from(Capability::AutomaticVersion(self.version()));
        let is_raised = self.with_state(|state, _| state.has_level_5 || state.has_notes);
        if is_raised || self.revoked_token_count() > 0 { version.union(LEVEL_5) } else { version }
    }

    /// Records that the log has a batch of commands. Only the first call takes the write lock.
    pub(crate) fn record_batch(&self) {
        if !self.read().state.has_batches {
            self.write().state.has_batches = true;
        }
    }

    /// Like [`record_batch`](Self::record_batch), for a note.
    pub(crate) fn record_note(&self) {
        if !self.read().state.has_notes {
            self.write().state.has_notes = true;
        }
    }

    /// Returns the cluster's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Locks and returns the retry cache.
    pub fn retries(&self) -> MutexGuard<'_, RetryCache> {
        self.retries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn secrets(&self) -> Option<KeyRing> {
        self.secrets.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the cluster's secrets.
    pub(crate) fn set_secrets(&self, ring: KeyRing) {
        *self.secrets.write().unwrap_or_else(PoisonError::into_inner) = Some(ring);
        self.changed.notify_waiters();
    }

    /// Returns the system command that the leader should propose now, if any: a change of the keys
    /// that seal session tokens, or else a clock entry, which only advances log time.
    /// `leader_for_ms` is the time since this member became leader.
    pub(crate) fn next_leader_command(
        &self,
        entropy: &dyn Entropy,
        leader_for_ms: u64,
    ) -> Option<Command> {
        let secrets = self.secrets();
        let key = secrets.and_then(|ring| {
            let wrapping = KeyWrapper { cluster: self.cluster(), ring: &ring };
            let now = self.now();
            self.with_state(|state, _| wrapping.next_command(&state.keys, now, entropy))
        });
        bug!(KeySealsBeforeItIsCommitted => if let Some(key) = key.clone().map(Command::Key) {
            let (index, time) = (self.with_state(|_, position| position.index), self.now());
            self.write().state.apply(key, index, time);
        });

        key.map(Command::Key)
            .or_else(|| self.needs_clock_entry(leader_for_ms).then_some(Command::AdvanceClock))
    }

    /// Calls `reader` with the system state and the position of the last applied entry. Writers are
    /// blocked until `reader` returns.
    pub(crate) fn with_state<R>(&self, reader: impl FnOnce(&State, LogPosition) -> R) -> R {
        let current = self.read();
        reader(&current.state, current.position)
    }

    /// Estimates the current log time, the clock that leaders stamp on entries: the time of the
    /// last applied entry, plus the local time elapsed since. Log time stands still without a
    /// leader, so the estimate then runs ahead, and the next leader's entries set it back.
    /// Session tokens expire by this estimate, because for them an early expiry is the safe error.
    pub fn now(&self) -> LogTime {
        self.estimate(&self.read())
    }

    /// Like [`now`](Self::now), but the estimate stops advancing [`EXTRAPOLATION_MS_MAX`] after the
    /// last applied entry.
    pub(crate) fn capped_now(&self) -> LogTime {
        let current = self.read();
        let elapsed_ms = self.elapsed_ms(&current).min(EXTRAPOLATION_MS_MAX);
        LogTime(current.position.time.0.saturating_add(elapsed_ms))
    }

    /// Returns the remaining lifetime of a session token at the log time `now`, in milliseconds, or
    /// `None` once it has expired. This member then keeps it expired.
    pub(crate) fn check_expiry(&self, token: DatedToken, now: u64) -> Option<u64> {
        let current = self.read();
        if current.expired_tokens.contains(token) {
            return None;
        }

        let applied_time = current.position.time.0;
        if now < token.expires {
            return Some(token.expires - now);
        }
        drop(current);

        // A power cut can revert the last entry, so only an earlier expiry needs no record.
        let settled = applied_time.saturating_sub(EXTRAPOLATION_MS_MAX);
        if token.expires > settled {
            let mut current = self.write();
            current.expired_tokens.record_refusal(token, settled);
            current.has_unsaved_expiry = true;
        }
        None
    }

    /// Whether a leader would have sent another entry by now.
    pub(crate) fn is_isolated(&self) -> bool {
        self.elapsed_ms(&self.read()) > EXTRAPOLATION_MS_MAX
    }

    /// Whether the cluster uses sessions.
    pub(crate) fn has_sessions(&self) -> bool {
        self.read().state.keys.policy().is_some()
    }

    /// Whether a restart would revive a session token or a ticket.
    pub(crate) fn has_unsaved_expiry(&self) -> bool {
        let current = self.read();
        let has_changed = current.has_unsaved_expiry;

        // Until a confirmation, the origin changes with each entry of the backlog.
        let is_settled = current.local_time.contact.is_confirmed();
        drop(current);
        has_changed || (is_settled && self.has_unsaved_local_time())
    }

    /// Returns what a restart needs to keep credentials expired, if the cluster has any.
    pub(crate) fn take_isolation(&self) -> Option<IsolationRecord> {
        let mut current = self.write();
        self.record_isolation(&mut current);
        current.has_unsaved_expiry = false;
        if !current.state.has_credentials() {
            return None;
        }

        let elapsed_ms = self.elapsed_ms(&current);
        let isolation = Isolation { index: current.position.index.0, elapsed_ms };
        let local_time = self.take_local_time(&mut current);
        Some(IsolationRecord {
            isolation,
            expired_tokens: current.expired_tokens.clone(),
            local_time,
        })
    }

    /// Keeps the tokens expired that have expired during the current isolation, if there is one.
    fn record_isolation(&self, current: &mut AppliedState) {
        // Without sessions, an idle cluster has no entries, and the clock need not be read.
        if current.state.keys.policy().is_none() {
            return;
        }

        let start = current.position.time.0;
        let elapsed_ms = self.elapsed_ms(current);
        if elapsed_ms > EXTRAPOLATION_MS_MAX {
            current.expired_tokens.record_isolation(start, start.saturating_add(elapsed_ms));
            current.has_unsaved_expiry = true;
        }
    }

    /// Records the log time at which the next item in the application's state expires.
    pub(crate) fn set_app_expiry(&self, due: Option<Duration>) {
        // Round up: log time has whole milliseconds, and the clock entry must not come too early.
        let due = due.map(|due| due.as_nanos().div_ceil(NANOS_PER_MILLI));
        let due = due.and_then(|due| u64::try_from(due).ok());
        self.app_expiry_ms.store(due.unwrap_or(NO_EXPIRY_MS), Ordering::Relaxed);
    }

    /// Returns whether the leader should propose a clock entry, which only advances log time. That
    /// is the case if an item is due to expire, or if some state depends on log time and the last
    /// entry is older than the clock entry interval.
    pub(crate) fn needs_clock_entry(&self, leader_for_ms: u64) -> bool {
        self.ms_until_clock_entry(leader_for_ms) == Some(0)
    }

    /// Returns the time until a clock entry is needed, or `None` if nothing depends on log time.
    pub(crate) fn ms_until_clock_entry(&self, leader_for_ms: u64) -> Option<u64> {
        let now = self.now();
        let app_expiry = self.app_expiry_ms.load(Ordering::Relaxed);

        self.with_state(|state, last| {
            let due = state.due().map_or(app_expiry, |due| due.0.min(app_expiry));
            let idle_ms = now.0.saturating_sub(last.time.0);
            let interval = clock_entry_interval_ms(leader_for_ms.saturating_sub(idle_ms));
            let until_interval_ends = interval.saturating_sub(idle_ms);
            let until_due = due.saturating_sub(now.0);

            if state.needs_time() || app_expiry != NO_EXPIRY_MS {
                Some(until_due.min(until_interval_ends))
            } else {
                (due != NO_EXPIRY_MS).then_some(until_due)
            }
        })
    }

    /// Returns the time until the next item expires, which is close to `u64::MAX` if none will.
    #[cfg(all(any(test, feature = "testing"), not(madsim)))]
    pub(crate) fn ms_until_expiry(&self) -> u64 {
        let app_expiry = self.app_expiry_ms.load(Ordering::Relaxed);
        let system_expiry = self.with_state(|state, _| state.due());
        let due = system_expiry.map_or(app_expiry, |due| due.0.min(app_expiry));
        due.saturating_sub(self.now().0)
    }

    /// Waits until `condition` returns `Some`, and returns that value. The condition is checked
    /// again after each change of the system state.
    pub(crate) async fn wait_for<R>(
        &self,
        condition: impl Fn(&State, LogPosition) -> Option<R>,
    ) -> R {
        loop {
            // Register before the check, so that no change is missed in between.
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();

            if let Some(value) = self.with_state(&condition) {
                return value;
            }
            changed.await;
        }
    }

    /// Applies a committed system command and wakes the waiting tasks.
    pub(crate) fn apply(&self, command: Command, index: Index, time: LogTime) -> Reply {
        let mut current = self.write();
        self.before_advance(&mut current, index);
        let reply = current.state.apply(command, index, time);
        self.publish_revocations(&current.state);
        self.update_position(&mut current, LogPosition { index, time });
        drop(current);

        self.changed.notify_waiters();
        reply
    }

    /// Records that the log is applied up to this index and log time.
    pub(crate) fn set_applied(&self, index: Index, time: LogTime) {
        let mut current = self.write();
        self.before_advance(&mut current, index);
        self.update_position(&mut current, LogPosition { index, time });
    }

    pub(crate) fn freeze(&self) -> State {
        self.read().state.clone()
    }

    /// Replaces the state with one from a snapshot taken after the entry at `index`, and wakes the
    /// waiting tasks.
    pub(crate) fn restore(&self, state: State, index: Index, time: LogTime) {
        // The snapshot may contain later writes than the last one that was applied here.
        self.set_last_write(Index(0));
        self.set_last_change(index);

        let mut current = self.write();
        self.before_advance(&mut current, index);
        current.state = state;
        self.publish_revocations(&current.state);
        self.update_position(&mut current, LogPosition { index, time });
        drop(current);

        self.changed.notify_waiters();
    }

    fn update_position(&self, current: &mut AppliedState, position: LogPosition) {
        if current.position != position {
            self.record_isolation(current);
            current.position = position;
            current.applied_at_ms = self.clock.now();
            current.after_advance();
        }
    }

    fn estimate(&self, current: &AppliedState) -> LogTime {
        LogTime(current.position.time.0.saturating_add(self.elapsed_ms(current)))
    }

    fn elapsed_ms(&self, current: &AppliedState) -> u64 {
        let earlier = current.earlier_isolation;
        let earlier_ms =
            if earlier.index == current.position.index.0 { earlier.elapsed_ms } else { 0 };
        self.clock.now().saturating_sub(current.applied_at_ms).saturating_add(earlier_ms)
    }

    fn read(&self) -> RwLockReadGuard<'_, AppliedState> {
        // A panic during a write stops the member, so lock poisoning can be ignored.
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.current.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time that the applier's current step on the whole state may take, or zero.
    pub(crate) fn slow_step_limit(&self) -> Duration {
        Duration::from_millis(self.slow_step_ms_max.load(Ordering::Relaxed))
    }
}

/// Returns the time between an entry and the next clock entry, given for how long the leader had
/// been in office at that entry.
///
/// A leader that restarts and is elected again has lost the time since its last entry. The interval
/// therefore starts short and doubles, so that even constant restarts lose at most half the time.
fn clock_entry_interval_ms(leader_for_ms: u64) -> u64 {
    bug!(MarkOnlyOnceAMinute => return CLOCK_ENTRY_INTERVAL_MS_MAX);
    leader_for_ms.clamp(CLOCK_ENTRY_INTERVAL_MS_MIN, CLOCK_ENTRY_INTERVAL_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock that the test sets explicitly.
    #[derive(Default)]
    pub(crate) struct ManualClock(pub(crate) AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    impl SharedState {
        pub(crate) fn for_test() -> Arc<Self> {
            Arc::new(Self::new(Arc::new(ManualClock::default()), "harbour", Epoch::FIRST))
        }
    }

    #[test]
    fn log_time_extrapolates_from_last_entry() {
        let clock = Arc::new(ManualClock::default());
        let shared = SharedState::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        shared.set_applied(Index(3), LogTime(1_000));
        clock.0.store(250, Ordering::Relaxed);
        assert_eq!((shared.now(), shared.capped_now()), (LogTime(1_250), LogTime(1_250)));
        shared.set_applied(Index(3), LogTime(1_000));
        assert_eq!(shared.now(), LogTime(1_250), "the same entry does not reset the estimate");
        clock.0.store(EXTRAPOLATION_MS_MAX * 2, Ordering::Relaxed);
        assert_eq!(shared.now(), LogTime(1_000 + EXTRAPOLATION_MS_MAX * 2));
        assert_eq!(
            shared.capped_now(),
            LogTime(1_000 + EXTRAPOLATION_MS_MAX),
            "there is no leader"
        );
        shared.set_applied(Index(4), LogTime(1_300));
        assert_eq!((shared.now(), shared.capped_now()), (LogTime(1_300), LogTime(1_300)));
    }

    #[test]
    fn clock_entry_is_proposed_only_if_needed() {
        let clock = Arc::new(ManualClock::default());
        let shared = SharedState::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        clock.0.store(CLOCK_ENTRY_INTERVAL_MS_MAX * 3, Ordering::Relaxed);
        assert!(!shared.needs_clock_entry(u64::MAX), "nothing can expire");
        let issue = super::super::tickets::Command::Issue {
            name: super::super::tickets::TicketHash([1; 32]),
            purpose: b"p".to_vec(),
            payload: Vec::new(),
            ttl: CLOCK_ENTRY_INTERVAL_MS_MAX * 20,
            retention_ms: 0,
            void_after: 1,
        };
        shared.apply(Command::Ticket(issue), Index(1), LogTime(0));
        assert!(!shared.needs_clock_entry(u64::MAX));
        clock.0.store(CLOCK_ENTRY_INTERVAL_MS_MAX * 4 - 1, Ordering::Relaxed);
        assert!(!shared.needs_clock_entry(u64::MAX));
        clock.0.store(CLOCK_ENTRY_INTERVAL_MS_MAX * 4, Ordering::Relaxed);
        assert!(shared.needs_clock_entry(u64::MAX), "long ago");
        shared.apply(Command::AdvanceClock, Index(2), LogTime(CLOCK_ENTRY_INTERVAL_MS_MAX));
        assert!(!shared.needs_clock_entry(u64::MAX));
        shared.apply(
            Command::AdvanceClock,
            Index(3),
            LogTime(CLOCK_ENTRY_INTERVAL_MS_MAX * 20 - 10),
        );
        clock.0.store(CLOCK_ENTRY_INTERVAL_MS_MAX * 4 + 9, Ordering::Relaxed);
        assert!(!shared.needs_clock_entry(u64::MAX));
        clock.0.store(CLOCK_ENTRY_INTERVAL_MS_MAX * 4 + 10, Ordering::Relaxed);
        assert!(shared.needs_clock_entry(u64::MAX), "the ticket is due");
        shared.apply(Command::AdvanceClock, Index(4), LogTime(CLOCK_ENTRY_INTERVAL_MS_MAX * 20));
        assert!(!shared.needs_clock_entry(u64::MAX));
        assert_eq!(shared.with_state(|state, _| state.due()), None);
    }

    #[test]
    fn app_expiry_triggers_clock_entry() {
        let clock = Arc::new(ManualClock::default());
        let shared = SharedState::new(Arc::<ManualClock>::clone(&clock), "harbour", Epoch::FIRST);
        shared.set_app_expiry(Some(Duration::from_micros(9_001)));
        clock.0.store(9, Ordering::Relaxed);
        assert!(!shared.needs_clock_entry(u64::MAX), "its log time would be too early");
        clock.0.store(10, Ordering::Relaxed);
        assert!(shared.needs_clock_entry(u64::MAX));
        shared.set_app_expiry(None);
        assert!(!shared.needs_clock_entry(u64::MAX));
    }
}
