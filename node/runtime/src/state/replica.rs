//! `Replica`: the complete replicated state of one member. A replica applies commands to the
//! application's state machine, and snapshots and restores the state machine together with the
//! retry cache and Holm's system state. Restoring the state machine without the retry cache would
//! apply a retried command twice.

pub(crate) mod database;
pub(crate) mod epoch_start;
mod error;
mod expiry;
pub(crate) mod frozen;
#[doc(hidden)]
pub mod harness;
mod initial;
mod initial_memory;
pub(crate) mod stamps;
#[cfg(test)]
mod tests;

pub(crate) use error::ReplicaError;

use crate::state::command_list::CommandList;
use crate::state::envelope::{Body, Dedup, Envelope, IdempotencyKey};
use crate::state::reply::{Applied, ProposalOutput, ProposalResult, RequestError};
use crate::state::retries::CachedReply;
use crate::state::system;
use crate::state::system::claims::Fence;
use crate::state::views::JobControl;
use bytes::Bytes;
use database::DatabaseState;
use expiry::ExpirySchedule;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{EntryId, Index, LogTime, bug};
use holm_state::codec::{self, Layout};
use holm_state::context::{ApplyContext, Notes};
use holm_state::digest::digest;
use holm_state::durable::{AnyView, ViewUse};
use holm_state::hash::{StateHash, StateHasher};
use holm_state::machine::{Position, StateMachine};
use holm_state::version::{needed_version, with_version};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::type_name;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) type Observer<S> = Box<dyn FnMut(&S, Index) + Send>;

/// A state machine, together with the state that Holm replicates beside it.
pub(crate) struct Replica<S> {
    pub(crate) state: S,
    /// Holm's system state and the retry cache.
    pub(super) system: Arc<system::SharedState>,
    /// Whether the error about an undecodable reply has already been logged.
    has_logged_reply_error: bool,
    /// The first error about left-over bytes that was only logged.
    pub(crate) leftover_error: Option<ReplicaError>,
    /// The index of the latest upgrade that this process has applied, and the layout before it.
    last_upgrade: Option<(Index, Layout)>,
    /// A copy of the system state's rules, which saves each command a lock.
    context: ApplyContext,
    expiry: ExpirySchedule,
    /// Whether a call has shown that the database does not implement `due`.
    has_default_due: bool,
    /// Whether a call has shown that the database implements `advance`.
    has_own_advance: bool,
    /// Lets a test cluster see the state after each command.
    pub(crate) observer: Option<Observer<S>>,
    /// Set when the replica is opened, if the state is in a database.
    database: Option<Box<DatabaseState>>,
}

impl<S: StateMachine> Replica<S> {
    pub(crate) fn new(state: S, system: Arc<system::SharedState>) -> Self {
        Self {
            state,
            context: system.with_state(|system, _| system.apply_context()),
            expiry: ExpirySchedule::default(),
            has_default_due: false,
            has_own_advance: false,
            system,
            has_logged_reply_error: false,
            leftover_error: None,
            last_upgrade: None,
            observer: None,
            database: None,
        }
    }

    /// Returns the layout of the command and the reply of the entry at `index`.
    fn layout_at(&self, index: Index) -> Layout {
        match self.last_upgrade {
            Some((upgrade, previous)) if index < upgrade => previous,
            // A state without versions saves the lock.
            _ if S::STATE_VERSION == 0 => Layout::new(0, 0),
            _ => Layout::new(self.system.version(), S::STATE_VERSION),
        }
    }

    /// Runs `work`, which changes the state, under the current rules. Records what the state's
    /// collections note meanwhile.
    fn in_context<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let (result, notes) = Notes::collect(|| self.context.run(|| work(self)));
        self.expiry.note(notes.expiry);
        if let Some(has_backlog) = notes.has_backlog {
            self.system.has_backlog.store(has_backlog, Ordering::Relaxed);
        }
        result
    }

    fn update_context(&mut self) {
        self.context = self.system.with_state(|system, _| system.apply_context());
    }

    /// Checks that a snapshot of the state machine can be encoded and decoded again.
    pub(crate) fn check(&self) -> Result<(), ReplicaError> {
        if S::is_always_readable() {
            return Ok(());
        }

        // A new cluster keeps the initial state's fields of later versions.
        let mut frozen = self.freeze();
        frozen.upgrade = None;
        frozen.encode(0).map(drop)
    }

    /// Ends a batch at the entry `last`. Commits the database's transaction, and publishes the
    /// applied index, its log time, and the state machine's next expiry time.
    pub(crate) fn end_batch(&mut self, last: EntryId, time: LogTime) -> Result<(), ReplicaError> {
        self.commit(last)?;
        self.publish_expiry()?;
        self.system.set_applied(last.index, time);
        Ok(())
    }

    pub(super) fn publish_expiry(&mut self) -> Result<(), ReplicaError> {
        // `due` may read a table that `on_upgrade` has yet to create.
        if self.system.awaits_initial_version.load(Ordering::Relaxed) {
            return Ok(());
        }

        let due = self.due()?;
        self.system.set_app_expiry(self.expiry.next(due));
        let is_overdue = self.expiry.is_overdue() || self.lacks_due();
        self.system.is_overdue.store(is_overdue, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the log time at which the next item in the state machine expires.
    fn due(&mut self) -> Result<Option<Duration>, ReplicaError> {
        let Some(database) = self.state.holm_database() else { return Ok(self.state.due()) };
        let (due, is_default) = database.0.due();
        self.has_default_due = is_default;
        due.map_err(ReplicaError::database("due"))
    }

    /// Publishes the size of the built-in store.
    pub(crate) fn publish_size(&self) {
        let (keys, bytes) = (S::HOLM_HOOKS.size)(&self.state);
        self.system.capacity.set_size(keys, bytes);
    }

    /// Returns whether applying a command would first remove many expired entries from the retry
    /// cache, which is slow and may happen after an idle period. `dedup`, the command's way of
    /// detecting retries, selects the affected part of the cache.
    fn expires_many_replies(&self, dedup: &Dedup, now: LogTime) -> bool {
        match dedup {
            Dedup::None | Dedup::Idempotent => false,
            Dedup::Keyed(_) => self.system.retries().keys.has_many_expired(now),
            Dedup::InSession(_) | Dedup::OpensSession { .. } => {
                self.system.retries().sessions.has_many_expired(now)
            }
        }
    }

    /// Like [`expires_many_replies`](Self::expires_many_replies), for any of `envelopes`.
    pub(crate) fn batch_expires_many_replies<'a>(
        &self,
        envelopes: impl Iterator<Item = &'a Envelope>,
        now: LogTime,
    ) -> bool {
        // Each check may count a thousand entries, and depends only on the kind of deduplication.
        let mut previous = None;
        envelopes.map(|envelope| &envelope.dedup).any(|dedup| {
            let kind = std::mem::discriminant(dedup);
            previous.replace(kind) != Some(kind) && self.expires_many_replies(dedup, now)
        })
    }

    /// Removes the expired idempotency keys or sessions from the retry cache. The work is done on a
    /// copy, because incoming requests also take the cache's lock, possibly on the driver's thread.
    fn expire_replies(&self, dedup: &Dedup, now: LogTime) {
        let mut copy = self.system.retries().clone();
        if let Dedup::Keyed(_) = dedup {
            copy.keys.expire(now);
        } else {
            copy.sessions.expire(now);
        }
        std::mem::swap(&mut *self.system.retries(), &mut copy);
    }

    /// Returns whether the state machine expects this command to be slow.
    pub(crate) fn is_slow(envelope: &Envelope) -> bool {
        match &envelope.body {
            Body::Command(command) | Body::Fenced(_, command) => (S::HOLM_HOOKS.is_slow)(command),
            Body::System(_) | Body::Batch(_) => false,
        }
    }

    /// See [`SharedState::last_change`](system::SharedState::last_change).
    pub(crate) fn last_change(&self) -> Index {
        self.system.last_change()
    }

    /// Returns whether the closures of reads and watches need a blocking thread.
    pub(crate) fn reads_may_block(&self) -> bool {
        let applied = self.system.with_state(|_, applied| applied);
        self.state.may_block(Position::of(applied.index, applied.time))
    }

    /// Lets the state machine prefetch the memory for its upcoming commands.
    pub(crate) fn prefetch<'a>(&self, envelopes: impl Iterator<Item = &'a Envelope>) {
        let mut commands = envelopes.filter_map(|envelope| match &envelope.body {
            Body::Command(command) | Body::Fenced(_, command) => Some(&command[..]),
            Body::System(_) | Body::Batch(_) => None,
        });
        (S::HOLM_HOOKS.prefetch_encoded)(&self.state, &mut commands);
    }

    /// Applies a committed command and caches the reply for retries. A retry gets the cached reply
    /// instead. A fenced command is rejected if the claim (a lease on a key) that it depends on is
    /// no longer valid. The outer error means that the command cannot be decoded, which stops the
    /// member.
    pub(crate) fn apply(
        &mut self,
        envelope: &Envelope,
        index: Index,
        now: LogTime,
    ) -> Result<ProposalResult<S::Reply>, ReplicaError> {
        self.apply_observed(envelope, index, now, |_, _, _| ControlFlow::Continue(()))
    }

    /// Like [`apply`](Self::apply). Calls `observe` after each command that reaches the state
    /// machine's `apply`, with the encoded command and its reply. A break skips the rest of a
    /// batch.
    pub(crate) fn apply_observed(
        &mut self,
        envelope: &Envelope,
        index: Index,
        now: LogTime,
        observe: impl FnMut(&mut Self, &[u8], &S::Reply) -> ControlFlow<()>,
    ) -> Result<ProposalResult<S::Reply>, ReplicaError> {
        if envelope.has_note {
            self.system.record_note();
        }

        // The proposer checks its client's token again, and retries.
        if self.has_missed_revocation(envelope) {
            return Ok(Err(RequestError::Refused));
        }

        if let Body::Batch(_) = envelope.body {
            self.system.record_batch();
        }

        // The cache lookups below remove expired entries under a lock. Remove a large backlog
        // first, without holding that lock.
        if self.expires_many_replies(&envelope.dedup, now) {
            self.expire_replies(&envelope.dedup, now);
        }

        let cached = match &envelope.dedup {
            Dedup::None | Dedup::Idempotent => Ok(None),
            Dedup::OpensSession { retention } => {
                let opened = self.system.retries().open_session(index, now, *retention);
                return Ok(opened.map(|()| ProposalOutput::Opened(index)));
            }
            Dedup::Keyed(key) => self.system.retries().find(key, now),
            Dedup::InSession(position) => self.system.retries().find_in_session(position, now),
        };
        bug!(RetryTakenForOtherCommand =>
        if matches!((&envelope.dedup, &cached), (Dedup::Keyed(_), Ok(Some(_)))) {
            return Ok(Err(RequestError::KeyReused));
        });

        match cached {
            Ok(None) => {}
            Ok(Some(first)) => {
                let layout = self.layout_at(Index(first.index));
                return Ok(replay_reply::<S>(&envelope.body, &first, layout));
            }
            Err(error) => return Ok(Err(error)),
        }

        self.in_context(|replica| replica.apply_new(envelope, index, now, observe))
    }

    /// Applies a committed command that is not a retry, and caches its reply. The inner error goes
    /// to the caller, and the outer error stops the member.
    fn apply_new(
        &mut self,
        envelope: &Envelope,
        index: Index,
        now: LogTime,
        mut observe: impl FnMut(&mut Self, &[u8], &S::Reply) -> ControlFlow<()>,
    ) -> Result<ProposalResult<S::Reply>, ReplicaError> {
        if !matches!(envelope.body, Body::System(_)) {
            self.system.set_last_write(index);
            self.system.set_last_change(index);
            bug!(RotationOverlooksWrites => self.system.set_last_change(Index(0)));
        }

        // An extension is a command of the built-in store that is outside its `Command` enum.
        let is_extension = S::HOLM_HOOKS.is_extension;
        match &envelope.body {
            // A fenced command depends on a lease, which has ended.
            Body::Fenced(fence, _) if !self.is_fence_valid(fence, now) => {
                Ok(Err(RequestError::Fenced))
            }
            Body::Command(command) | Body::Fenced(_, command) if is_extension(command) => {
                self.trace_entry(index, now, command);
                // `advance` tells the state machine the entry's index and log time, so that it can
                // expire data.
                self.state.advance(Position::of(index, now));
                let reply = (S::HOLM_HOOKS.apply_extension)(&mut self.state, command, index);
                let reply = reply.map_err(|reason| ReplicaError::Command { index, reason })?;

                self.publish_extension();
                self.log_event(index);
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Extension(Applied { reply, index })))
            }
            // The database has applied this entry before the restart.
            Body::Command(_) | Body::Fenced(..) | Body::Batch(_) if self.is_stored(index) => {
                self.recall_reply(&envelope.dedup, now, index)?;
                // The caller belonged to an earlier run of the process.
                Ok(Err(RequestError::ReplyLost))
            }
            Body::Command(command) | Body::Fenced(_, command) => {
                self.trace_entry(index, now, command);
                self.advance(Position::of(index, now))?;
                let reply = self.apply_command(command, index)?;
                let _ = observe(self, command, &reply);
                self.keep_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Applied(Applied { reply, index })))
            }
            Body::Batch(commands) => {
                let Some(reply) = self.apply_batch(commands, index, now, observe)? else {
                    // A retry must not repeat the commands that have taken effect.
                    self.store_reply(&envelope.dedup, now, index, Vec::new());
                    return Ok(Err(RequestError::ReplyLost));
                };
                self.keep_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::Batch(Applied { reply, index })))
            }
            Body::System(command) => {
                let reply = self.apply_system(command, index, now)?;
                self.cache_reply(&envelope.dedup, now, index, &reply);
                Ok(Ok(ProposalOutput::System(Applied { reply, index })))
            }
        }
    }

    /// Applies the commands of one entry in order, and returns their replies, unless `observe`
    /// breaks before the last one.
    fn apply_batch(
        &mut self,
        commands: &CommandList,
        index: Index,
        now: LogTime,
        mut observe: impl FnMut(&mut Self, &[u8], &S::Reply) -> ControlFlow<()>,
    ) -> Result<Option<Vec<S::Reply>>, ReplicaError> {
        self.advance(Position::of(index, now))?;

        let count = commands.iter().count();
        let mut replies = Vec::with_capacity(count);
        for command in commands.iter() {
            let reply = self.apply_command(command, index)?;
            let flow = observe(self, command, &reply);
            replies.push(reply);

            if flow.is_break() && replies.len() < count {
                return Ok(None);
            }
            bug!(BatchAppliedInPart => break);
        }
        Ok(Some(replies))
    }

    /// Reports an entry to the simulator's model of the store.
    fn trace_entry(&self, index: Index, time: LogTime, command: &[u8]) {
        probe::emit(|| Probe::Applying { cluster: self.system.name(), index, time, command });
    }

    /// Decodes and applies a command of the application.
    fn apply_command(&mut self, encoded: &[u8], index: Index) -> Result<S::Reply, ReplicaError> {
        // The built-in store decodes its commands itself.
        if let Some(apply_encoded) = S::HOLM_HOOKS.apply_encoded {
            let reply = apply_encoded(&mut self.state, encoded);
            return reply.map_err(|error| Self::undecodable(index, &error));
        }

        let command = self.decode_command(encoded, index)?;
        match self.transaction()? {
            Some(database) => database.0.apply(command).map_err(ReplicaError::database("apply")),
            None => Ok(self.state.apply(command)),
        }
    }

    /// Decodes a command of the application, in the layout of its entry.
    pub(crate) fn decode_command(
        &mut self,
        encoded: &[u8],
        index: Index,
    ) -> Result<S::Command, ReplicaError> {
        let command = self.layout_at(index).decode(|| codec::decode(encoded)).or_else(|_| {
            let (command, rest) = postcard::take_from_bytes(encoded)
                .map_err(|error| Self::undecodable(index, &error))?;
            let error = Self::undecodable(index, &format!("{} bytes are left over", rest.len()));
            self.on_leftover(error, self.system.version()).map(|()| command)
        });
        command.or_else(|error| S::replace_undecodable(encoded).ok_or(error))
    }

    fn undecodable(index: Index, problem: &dyn std::fmt::Display) -> ReplicaError {
        let reason = format!("{problem}, as {}", type_name::<S::Command>());
        ReplicaError::Command { index, reason }
    }

    /// Handles bytes that were left over after decoding, which usually means that another build
    /// has written them. `version` is that of the application's state. At version 0, programs may
    /// rely on ignoring such bytes, so the error is only logged, once.
    fn on_leftover(&mut self, error: ReplicaError, version: u32) -> Result<(), ReplicaError> {
        if version > 0 {
            return Err(error);
        }

        if self.leftover_error.is_none() {
            tracing::error!("this member's state may diverge: {error}");
            self.leftover_error = Some(error);
        }
        Ok(())
    }

    /// Applies a system command, and passes its effects on to the state machine.
    fn apply_system(
        &mut self,
        encoded: &[u8],
        index: Index,
        now: LogTime,
    ) -> Result<system::Reply, ReplicaError> {
        let command = system::Command::decode(encoded)
            .map_err(|reason| ReplicaError::Command { index, reason })?;

        if let system::Command::RaiseVersion(_) | system::Command::RevokeTokens(_) = command {
            self.system.set_last_change(index);
        }

        match command {
            system::Command::EvictLargeReplies => {
                self.system.retries().evict_large_replies();
            }
            // The database has applied this entry before the restart.
            _ if self.is_stored(index) => {}
            // A clock entry exists only to advance log time, so the state machine must see it too.
            system::Command::AdvanceClock => {
                self.trace_entry(index, now, &[]);
                self.advance(Position::of(index, now))?;
                self.expiry.on_clock_entry();
            }
            system::Command::RaiseVersion(version) => {
                ReplicaError::check_version(version, S::STATE_VERSION)?;
                self.advance(Position::of(index, now))?;
                self.upgrade(version, index)?;
            }
            system::Command::SetInitialVersion(version) => {
                ReplicaError::check_version(version, S::STATE_VERSION)?;
                self.upgrade(version, index)?;
                self.advance(Position::of(index, now))?;
            }
            _ => {}
        }

        let reply = self.system.apply(command, index, now);
        self.update_context();
        Ok(reply)
    }

    /// Tells the state machine an entry's index and log time, so that it can expire data.
    fn advance(&mut self, to: Position) -> Result<(), ReplicaError> {
        self.expiry.on_advance(to.time);
        let Some(database) = self.transaction()? else {
            self.state.advance(to);
            return Ok(());
        };

        let (result, is_default) = database.0.advance(to);
        self.has_own_advance = !is_default;
        result.map_err(ReplicaError::database("advance"))
    }

    /// Returns whether calls have shown that a database has `advance` but no `due`. It can't be
    /// copied, so `open` could not try that.
    const fn lacks_due(&self) -> bool {
        self.has_own_advance && self.has_default_due
    }

    /// Raises the state to this build's version, as an entry at `index` would.
    pub(crate) fn upgrade_to_build(
        &mut self,
        index: Index,
        now: LogTime,
    ) -> Result<(), ReplicaError> {
        if self.system.version() < S::STATE_VERSION {
            let command = system::Command::RaiseVersion(S::STATE_VERSION).encode();
            self.in_context(|replica| replica.apply_system(&command, index, now))?;
        }
        Ok(())
    }

    /// Migrates the state machine through each version up to `target`.
    fn upgrade(&mut self, target: u32, index: Index) -> Result<(), ReplicaError> {
        if self.system.version() < target {
            self.last_upgrade = Some((index, self.layout_at(index)));
        }

        for previous in self.system.version()..target {
            let version = previous + 1;
            match self.transaction()? {
                Some(database) => {
                    let result = database.0.on_upgrade(version).map_err(|error| error.to_string());
                    result.map_err(|reason| ReplicaError::Upgrade { version, reason })?;
                    database.0.set_state_version(version);
                }
                None => self.state.on_upgrade(version),
            }

            // The upgrade may have replaced an outbox.
            self.system.has_backlog.store(false, Ordering::Relaxed);

            // The replay after a restart does not log the upgrade again.
            if !self.system.may_have_applied(index) {
                tracing::info!(%index, "upgraded the state to version {version}");
            }
        }
        Ok(())
    }

    /// Returns a job that hashes the current state. No transaction may be open.
    pub(crate) fn hash_job(
        &mut self,
        control: JobControl,
    ) -> impl FnOnce() -> Result<StateHash, String> + use<S> {
        let view = match self.state.holm_database() {
            Some(database) => database.0.view(),
            None => {
                let snapshot = self.state.snapshot();
                let view: AnyView = Box::new(|purpose| match purpose {
                    ViewUse::Hash(hasher) => S::hash_state(snapshot, hasher),
                    ViewUse::Save(_) => unreachable!("the view is only hashed"),
                });
                Ok(view)
            }
        };

        // Cached replies are left out, because their bytes may depend on the order of a hash map.
        let system = self.system.freeze();
        let shared = Arc::clone(&self.system);

        move || {
            let mut hasher = StateHasher::new(Arc::clone(&control.is_cancelled));
            let hash = || {
                with_version(system.version, || view?(ViewUse::Hash(&mut hasher)))?;
                hasher.finish(&system, S::STATE_VERSION)
            };
            shared.views.run(&control, || hash().map_err(|error| error.to_string()))
        }
    }

    fn required_extension(&self) -> u8 {
        (S::HOLM_HOOKS.required_extension)(&self.state)
    }

    /// Shares with the member's other tasks the newest extension (level of store features) that the
    /// state has used, and that every member must therefore support.
    fn publish_extension(&self) {
        self.system.extension.fetch_max(self.required_extension(), Ordering::Relaxed);
    }

    /// Logs the effect of the extension at `index`, unless the member may have logged the effect
    /// before its restart.
    fn log_event(&mut self, index: Index) {
        let event = (S::HOLM_HOOKS.take_event)(&mut self.state);
        if let Some(event) = event.filter(|_| !self.system.may_have_applied(index)) {
            tracing::info!("{event}");
        }
    }

    /// Returns whether a command's proposer may have accepted an access token that is revoked.
    fn has_missed_revocation(&self, envelope: &Envelope) -> bool {
        bug!(MissedRevocationIgnored => return false);
        envelope.revocations < self.system.revoked_token_count()
    }

    fn is_fence_valid(&self, fence: &Fence, now: LogTime) -> bool {
        bug!(FenceLetsAll => return true);
        self.system.with_state(|state, _| state.claims.is_valid(&fence.key, fence.token, now))
    }

    /// Caches `reply` under the command's idempotency key or session position, if the command has
    /// one.
    fn cache_reply<R: Serialize + DeserializeOwned>(
        &mut self,
        dedup: &Dedup,
        now: LogTime,
        index: Index,
        reply: &R,
    ) {
        if let Some(encoded) = self.encode_for_retries(dedup, index, reply) {
            self.store_reply(dedup, now, index, encoded);
        }
    }

    /// Like [`cache_reply`](Self::cache_reply), and also stores the reply in the database's open
    /// transaction. After a restart, the command is not applied again to reproduce the reply.
    fn keep_reply<R: Serialize + DeserializeOwned>(
        &mut self,
        dedup: &Dedup,
        now: LogTime,
        index: Index,
        reply: &R,
    ) {
        if let Some(encoded) = self.encode_for_retries(dedup, index, reply) {
            self.record_reply(index, &encoded);
            self.store_reply(dedup, now, index, encoded);
        }
    }

    /// Inserts an encoded reply into the retry cache, under its idempotency key or its session.
    fn store_reply(&self, dedup: &Dedup, now: LogTime, index: Index, reply: Vec<u8>) {
        match dedup {
            Dedup::Keyed(key) => self.system.retries().insert(key, now, reply, index),
            Dedup::InSession(position) => {
                bug!(SessionWithoutReplies => return);
                self.system.retries().insert_in_session(position, reply, index);
            }
            Dedup::None | Dedup::Idempotent | Dedup::OpensSession { .. } => {}
        }
    }

    /// Encodes a reply for the retry cache, if the command's reply is cached. A reply that does
    /// not survive its encoding is cached as empty, and an error is logged once. The member
    /// continues: the command is applied, and the original caller still gets the reply.
    fn encode_for_retries<R: Serialize + DeserializeOwned>(
        &mut self,
        dedup: &Dedup,
        index: Index,
        reply: &R,
    ) -> Option<Vec<u8>> {
        if !dedup.caches_reply() {
            return None;
        }

        // The cache is a part of each snapshot, which older builds may load.
        let layout = self.layout_at(index);
        if !layout.is_newest() && needed_version(reply, layout.version()) > layout.version() {
            return Some(encode_whole_or_nothing(reply, layout));
        }

        let encoded = layout.run(|| {
            let bytes = codec::encode(reply, Vec::new())?;
            codec::check(reply, &bytes).map(|()| bytes)
        });

        if let Err(reason) = &encoded
            && !self.has_logged_reply_error
        {
            self.has_logged_reply_error = true;
            tracing::error!(%index, "a reply cannot be cached for retries: {reason}");
        }
        Some(encoded.unwrap_or_default())
    }
}

/// Encodes a reply that sets a field which `layout` omits. Older builds ignore trailing bytes in
/// the cache, but would misread any other field, so such a reply is lost.
fn encode_whole_or_nothing(reply: &impl Serialize, layout: Layout) -> Vec<u8> {
    let whole = codec::encode(reply, Vec::new());
    match (whole, layout.run(|| codec::encode(reply, Vec::new()))) {
        (Ok(whole), Ok(reduced)) if whole.starts_with(&reduced) => whole,
        _ => Vec::new(),
    }
}

/// Builds the result for a retried command from the cached reply of its first execution.
fn replay_reply<S: StateMachine>(
    body: &Body,
    first: &CachedReply,
    layout: Layout,
) -> ProposalResult<S::Reply> {
    let index = Index(first.index);
    // An extension is a command of the built-in store that is outside its `Command` enum.
    let is_extension = S::HOLM_HOOKS.is_extension;
    let output = match body {
        Body::Command(command) | Body::Fenced(_, command) if is_extension(command) => {
            postcard::from_bytes(&first.reply)
                .map(|reply| ProposalOutput::Extension(Applied { reply, index }))
        }
        Body::Command(_) | Body::Fenced(..) => decode_reply(&first.reply, layout)
            .map(|reply| ProposalOutput::Applied(Applied { reply, index })),
        Body::Batch(_) => decode_reply(&first.reply, layout)
            .map(|reply| ProposalOutput::Batch(Applied { reply, index })),
        Body::System(_) => postcard::from_bytes(&first.reply)
            .map(|reply| ProposalOutput::System(Applied { reply, index })),
    };

    // An undecodable reply affects only this caller. The replicated state is still correct.
    output.map_err(|_| RequestError::ReplyLost)
}

/// Decodes a cached reply. A program without versions may rely on ignoring left-over bytes.
fn decode_reply<R: DeserializeOwned>(bytes: &[u8], layout: Layout) -> postcard::Result<R> {
    layout.decode(|| codec::decode(bytes)).or_else(|_| postcard::from_bytes(bytes))
}

/// Builds the idempotency key for a command. The command's fingerprint prevents reuse of the key
/// for a different command.
pub(crate) fn idempotency_key(bytes: Bytes, command: &[u8], retention: u64) -> IdempotencyKey {
    IdempotencyKey { bytes, fingerprint: digest(command), retention }
}

/// Builds the idempotency key for a system command, which Holm applies itself. A prefix makes the
/// fingerprint differ from that of a state machine command with the same bytes, because the two
/// cached replies have different types.
pub(crate) fn system_idempotency_key(
    bytes: Bytes,
    command: &[u8],
    retention: u64,
) -> IdempotencyKey {
    idempotency_key(bytes, &[b"holm own ", command].concat(), retention)
}
