//! Checks what a power cut would leave of each disk, without waiting for one. A copy is taken after
//! each creation, rename and removal of a file, and at some other calls.
//!
//! Invariants of a copy whose disk no fault has damaged:
//! - A start and a replay can read it, and find no corrupt file.
//! - It keeps all of the member's [`Promises`].
//! - Together with the member's database, it has the whole state.
//! - It presents only committed entries as committed.

use super::database::{self, Contents, Files};
use super::host::CLUSTER_NAME;
use super::separate;
use super::single_member::{WallClock, restore_env};
use crate::common::schedule::Mode;
use crate::node_sim::checkers::{log_time, restarts};
use crate::node_sim::context::conditions::{setting, uses_databases};
use crate::node_sim::context::findings::{
    Findings, count_event, event_count, may_be_corrupt, now, report,
};
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, running};
use crate::node_sim::schedule::StateFault;
use holm_raft_core::probe::{self, stated_promise};
use holm_raft_core::{Ballot, Body, EntryId, Index, MemberId, Message, StatusSummary, Term, limit};
use holm_runtime::storage::preview::Preview;
use holm_runtime::storage::replay::RetainedLog;
use holm_runtime::{Config, Environment, ReplayError, VerifyLog};
use holm_state::durable::receipts::{Ledger, Owner};
use holm_wal::SimDisk;
use std::collections::BTreeMap;

const NAME: &str = "a power cut would lose nothing";

/// A check reads the whole disk, so only one in this many other calls has one. Both numbers are
/// prime, so that a periodic procedure is checked at each of its steps in turn.
const CALLS_PER_CHECK: u64 = 53;
const SHORT_RUN_CALLS_PER_CHECK: u64 = 17;
const NAME_CHANGES: [&str; 3] = ["create", "rename", "remove"];

/// What a member has told others, or has shown to its clients, on its current disk.
#[derive(Clone, Copy, Default)]
struct Promises {
    /// The member and its incarnation.
    identity: Option<MemberId>,
    /// The highest index that was both committed and durable.
    committed: Index,
    /// The latest vote, with its term (Raft paper, figure 2).
    vote: Option<(Term, MemberId)>,
    /// The latest acknowledgement of entries, with its term.
    acknowledged: (Term, Index),
    /// The duration of the latest promise not to vote, and its end in microseconds.
    no_vote_millis: u64,
    no_vote_until: u64,
}

#[derive(Default)]
struct MemberDisk {
    promises: Promises,
    /// Whether a fault has corrupted or deleted a file.
    is_damaged: bool,
    /// Whether the previous call has created, renamed or removed a file.
    has_changed_name: bool,
}

#[derive(Default)]
struct Disks {
    by_member: BTreeMap<u64, MemberDisk>,
    calls: u64,
}

impl RunState for Disks {}

fn with_disk<T>(member: u64, access: impl FnOnce(&mut MemberDisk) -> T) -> T {
    Disks::with(|disks| access(disks.by_member.entry(member).or_default()))
}

pub(crate) fn record_iteration(member: MemberId, status: &StatusSummary) {
    with_disk(member.node.0, |MemberDisk { promises, .. }| {
        promises.identity = Some(member);
        promises.committed = status.durable.min(status.committed).max(promises.committed);
    });
}

pub(crate) fn record_sent(Message { from, to, term, body }: &Message) {
    with_disk(from.node.0, |MemberDisk { promises, .. }| match *body {
        Body::Voted(Ballot::Granted) => promises.vote = Some((*term, *to)),
        Body::Appended { matched } => {
            promises.acknowledged = promises.acknowledged.max((*term, matched));
        }
        Body::HeartbeatAck { round } if let Some(millis) = stated_promise(round) => {
            promises.no_vote_millis = millis;
            promises.no_vote_until = now() + millis * 1_000;
        }
        _ => {}
    });
}

/// Forgets the promises of a member whose disk was replaced.
pub(crate) fn forget(member: u64) {
    with_disk(member, |disk| *disk = MemberDisk::default());
}

/// Records that a fault may damage a member's files. Checks resume with the member's next disk.
pub(crate) fn record_damage(member: u64) {
    with_disk(member, |disk| disk.is_damaged = true);
}

/// Checks a member's disk before a call of `method`, if that is due.
pub(crate) fn on_disk_call(config: &mut Config, disk: &SimDisk, database: &Files, method: &str) {
    let member = config.node;
    let is_short = setting(|settings| settings.short);
    let period = if is_short { SHORT_RUN_CALLS_PER_CHECK } else { CALLS_PER_CHECK };
    let calls = Disks::with(|disks| {
        disks.calls += 1;
        disks.calls
    });

    let changes_name = NAME_CHANGES.contains(&method);
    let Some(promises) = with_disk(member, |disk| {
        let follows_change = std::mem::replace(&mut disk.has_changed_name, changes_name);
        let is_due = follows_change || calls.is_multiple_of(period);
        (is_due && !disk.is_damaged).then_some(disk.promises)
    }) else {
        return;
    };

    // The damage of a majority also affects the other disks.
    let may_exceed_model = setting(|settings| settings.exact || settings.mode != Mode::Within);
    if separate::is_separate(member) || may_exceed_model && may_be_corrupt() {
        return;
    }

    // A start reads either the whole log, or the footers of its full segments.
    config.verify_log = if calls.is_multiple_of(2) { VerifyLog::All } else { VerifyLog::Tail };

    count_event("disks checked for a power cut");
    let copy = disk.after_power_cut(calls);
    if let Err(problem) = unobserved(|| check_copy(config, &copy, database, &promises)) {
        report!(NAME, "if member {member} lost its power now, {problem}");
    }
}

fn check_copy(
    config: &Config,
    copy: &SimDisk,
    database: &Files,
    promises: &Promises,
) -> Result<(), String> {
    // A replay comes first, because it must also read a directory that no start has recovered.
    let replayable = match RetainedLog::from_disk(&copy.attach()) {
        Ok(log) => *log.range().end(),
        Err(ReplayError::Log(error)) if promises.identity.is_some() => {
            return Err(format!("a replay would fail: {error}"));
        }
        // The member has no history yet, or is the witness.
        Err(_) => Index(0),
    };

    let env = Environment { disk: copy.attach(), ..restore_env(0, WallClock::from_random(0)) };
    let start =
        Preview::of(config, &env).map_err(|error| format!("a start would fail: {error}"))?;
    if let Some(name) = start.corrupt_files.first() {
        return Err(format!("its file `{name}` would be corrupt"));
    }

    // The first snapshot of a restored cluster precedes every commit.
    let snapshot = start.snapshot.unwrap_or_default().index;
    let committed = Findings::with(|findings| findings.commit).max(log_time::last_index());
    let presented = start.committed.max(replayable);
    if presented > snapshot && presented.0 > committed {
        return Err(format!("it would take the uncommitted entry {presented} for committed"));
    }

    // During a load, a start ignores the database.
    if uses_databases() && !database::has_file(copy, "database-loading") {
        check_database(&start, database)?;
    }

    promises.check_votes(&start)?;
    promises.check_entries(&start)
}

/// A power cut may leave any contents of the database since its last sync. The log must continue
/// the oldest, and include the newest.
fn check_database(start: &Preview, database: &Files) -> Result<(), String> {
    let me = start.wal.identity().member;
    let last_entry = |contents: Contents| {
        let mut ledger = Ledger::new(Owner::new(CLUSTER_NAME, me));
        let receipts = contents.receipts.values().cloned().collect();
        ledger
            .resume(receipts)
            .map_err(|error| format!("its database would be refused: {error}"))?;
        Ok::<_, String>(ledger.stored)
    };

    // The member fetches a copy if its database is new, or if a fault has reverted it.
    let is_new = database.contents().receipts.is_empty();
    let was_lost = event_count(StateFault::LoseDatabase.keyword()) > 0
        && StateFaults::with(|faults| {
            faults.causes.contains(&(me.node.0, StateFault::LoseDatabase))
        });
    if is_new || was_lost {
        return Ok(());
    }

    let snapshot = start.snapshot.unwrap_or_default().index;
    let oldest = last_entry(database.synced_contents())?.index;
    if start.is_checkpoint && oldest < snapshot {
        return Err(format!("its database would end at {oldest}, before its snapshot {snapshot}"));
    }

    let newest = last_entry(database.contents())?;
    if newest.index > snapshot && start.wal.term(newest.index) != Some(newest.term) {
        return Err(format!("its log would lack entry {newest}, which its database has"));
    }
    Ok(())
}

impl Promises {
    fn check_votes(&self, start: &Preview) -> Result<(), String> {
        let found = start.wal.identity().member;
        if self.identity.is_some_and(|identity| identity != found) {
            return Err("it would return as another incarnation".into());
        }

        let stored = start.hard_state;
        if let Some((term, candidate)) = self.vote
            && stored.term <= term
            && (stored.term, stored.vote) != (term, Some(candidate))
        {
            return Err(format!("it would forget its vote in term {term}"));
        }

        let millis = self.no_vote_millis;
        if now() < self.no_vote_until && start.promise_millis < millis {
            return Err(format!("it would forget its promise not to vote for {millis} ms"));
        }
        Ok(())
    }

    fn check_entries(&self, start: &Preview) -> Result<(), String> {
        // An entry's id implies all earlier ones (Raft paper, §5.3). The simulator learns the term
        // of an entry only once a member applies it.
        let index = self.committed;
        let EntryId { index: snapshot, .. } = start.snapshot.unwrap_or_default();
        let is_committed_term =
            |term: Term| log_time::term_at(index.0).is_none_or(|known| known == term.0);
        if snapshot < index && !start.wal.term(index).is_some_and(is_committed_term) {
            return Err(format!("it would lack the committed entry {index}, which was durable"));
        }

        // The leader of a later term may replace acknowledged entries.
        let (term, matched) = self.acknowledged;
        if (start.hard_state.term, start.wal.last().index.max(snapshot)) < (term, matched) {
            return Err(format!("it would forget that it has acknowledged entry {matched}"));
        }

        let applied = self.identity.map_or(0, |member| restarts::promised(member.incarnation.0));
        if start.committed.0 < applied {
            return Err(format!("it would not apply entry {applied}, which it had long applied"));
        }
        Ok(())
    }
}

/// Calls `work`, whose events and log lines the other checkers would take for the member's.
fn unobserved<T>(work: impl FnOnce() -> T) -> T {
    let observer = probe::OBSERVER.take();
    let hooks = limit::HOOKS.take();
    let result = running::muted(work);

    probe::OBSERVER.set(observer);
    limit::HOOKS.set(hooks);
    result
}
