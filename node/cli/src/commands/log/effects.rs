//! What an entry does to the built-in store, which depends on the store's state before it.

use holm_raft_core::Entry;
use holm_runtime::storage::replay::EntrySummary;
use holm_runtime::store::Store;
use holm_runtime::store::actions::{Action, COURIER, EXPIRE, PUT};
use holm_runtime::{Replay, ReplayError, StateMachine};
use std::collections::BTreeSet;
use std::time::Duration;

/// Applies an entry to the store, and returns what the entry did.
pub(super) fn apply_to_store(
    replay: &mut Replay<Store>,
    entry: &Entry,
    summary: &EntrySummary,
) -> Result<Vec<Action>, ReplayError> {
    let due = replay.state().due();
    let mut actions = replay.state().expiries(Duration::from_millis(entry.time.0));
    let revision = replay.state().revision() + actions.len() as u64;
    let before = (!summary.commands.is_empty()).then(|| replay.state().clone());
    let replies = replay.step(entry)?;

    // Keys expire only at an entry that reaches the store.
    if replay.state().due() == due {
        actions.clear();
    }

    for (position, command) in summary.commands.iter().enumerate() {
        let reply = replies.as_ref().ok().and_then(|replies| replies.get(position));
        for mut action in Action::of(command, reply.map_or(&[], Vec::as_slice)) {
            action.no_effect = replies.as_ref().err().copied().or(action.no_effect);
            actions.push(action);
        }
    }

    // Holm's own commands can be rejected too.
    if let Err(reason) = replies
        && summary.commands.is_empty()
    {
        actions.push(Action { kind: summary.kind, no_effect: Some(reason), ..Action::default() });
    }

    // A courier applies the requests of the remote cluster.
    if actions.last().is_some_and(|action| action.kind == COURIER) {
        actions.extend(replay.state().changes_since(revision));
    }

    if let Some(before) = before {
        mark_new_keys(&mut actions, &before);
    }
    Ok(actions)
}

/// Marks the writes of keys that the store lacked `before` the entry, or that expired at the entry.
fn mark_new_keys(actions: &mut [Action], before: &Store) {
    let expiry_count = actions.partition_point(|action| action.kind == EXPIRE);
    let (expiries, commands) = actions.split_at_mut(expiry_count);
    let expired: BTreeSet<_> = expiries.iter().filter_map(|action| action.key.as_deref()).collect();

    let is_new = |key| expired.contains(key) || before.get(key).is_none();
    for action in commands.iter_mut().filter(|it| it.kind == PUT && it.no_effect.is_none()) {
        action.creates_key = action.key.as_deref().is_some_and(is_new);
    }
}
