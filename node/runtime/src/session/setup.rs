//! Prepares the session keys for `Node::sessions`, with or without a quorum.

use super::key_cache::KeyCache;
use crate::cluster::error::Error;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::{Deadline, Handle, WeakHandle};
use crate::state::system::keys::{self, RotationPolicy};
use crate::state::system::{Command, State};
use holm_raft_core::bug;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Has the cluster adopt `policy`, and waits for a usable key until the request timeout.
pub(super) async fn run(
    node: &Handle,
    policy: RotationPolicy,
    key_cache: &KeyCache,
) -> Result<(), Error> {
    let deadline = Deadline::new(node.caller_timeout(None));
    let number = node.system.session_setups.fetch_add(1, Relaxed) + 1;

    // The keys on this member's disk appear only once it has replayed its log.
    let replay = node.read_barrier(ReadOptions::default().with_consistency(Consistency::Local));
    if let Err(error @ (Error::Witness | Error::Stopped { .. })) = replay.await {
        return Err(error);
    }

    let has_policy = |state: &State| state.keys.policy() == Some(policy);
    if !node.system.with_state(|state, _| has_policy(state)) {
        tokio::spawn(set_policy(WeakHandle::downgrade(node), policy, number));
    }

    // A caller may seal a token or rotate the keys next, so wait for what is about to arrive.
    let has_leader = node.has_leader();
    bug!(SessionSetupNeedsLeader => if !has_leader { return Err(deadline.unavailable()) });
    let ready = node.system.wait_for(|state, _| {
        let (key, stored) = state.keys.active()?;
        let has_key = key_cache.can_unwrap(key, stored.wrapped.as_ref()?);
        (has_key && (has_policy(state) || !has_leader)).then_some(())
    });
    deadline.run(ready).await;
    Ok(())
}

/// Proposes `policy` until it is applied, the member stops, or the setup `number` is superseded.
async fn set_policy(weak: WeakHandle, policy: RotationPolicy, number: u64) {
    let command = Command::Key(keys::Command::SetPolicy(policy));
    while let Some(node) = weak.upgrade_with_leader().await {
        if node.system.session_setups.load(Relaxed) != number
            || node.propose_system(&command).await.is_ok()
        {
            return;
        }

        // The handle must not keep the member running during the pause.
        drop(node);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
