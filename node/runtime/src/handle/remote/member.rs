//! Serves the requests of remote clients on a member. A `timeout` of `None` is the node's own.

use super::{
    HistoryId, OTHER_CLUSTER, OTHER_HISTORY, OTHER_STATE_MACHINE, Served, SessionId,
    SessionPosition, rejected,
};
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::writes::submit::{DedupSource, Write};
use crate::handle::{Deadline, Handle, Node, ProposeOptions};
use crate::messages::identity::MachineName;
use crate::state::envelope::Dedup;
use holm_raft_core::bug;
use std::time::Duration;

/// Fails unless a client of the state machine `name` may use this member. As between members, the
/// empty name matches all but the built-in store's.
pub fn check_state_name(node: &Handle, name: &str) -> Result<(), Error> {
    let own_name = node.machine.name;
    let named = |name: &str| MachineName { name: name.to_owned(), ..MachineName::default() };
    if own_name == name || named(own_name).check(&named(name)).is_ok() {
        return Ok(());
    }

    let reason = format!("this member's state machine is named {own_name:?}, not {name:?}");
    Err(rejected(OTHER_STATE_MACHINE, reason))
}

/// Opens a session, if this member continues the `expected` history. The value is the session's
/// retention in milliseconds.
pub async fn open_session(
    node: &Handle,
    expected: Option<HistoryId>,
    timeout: Option<Duration>,
) -> Result<Served<u64>, Error> {
    let deadline = node.proposal_deadline(timeout);
    let history = check_history(node, expected, deadline).await?;
    let index = node.open_client_session(&deadline).await?;
    Ok(Served { history, index, value: node.retention_ms() })
}

/// Proposes a command at its position in a session.
pub async fn propose<S: StateMachine>(
    node: &Node<S>,
    position: SessionPosition<SessionId>,
    command: S::Command,
    timeout: Option<Duration>,
) -> Result<Served<S::Reply>, Error> {
    // The log gets this build's own encoding, never the client's bytes.
    let write = node.handle.encode::<S>(command, None, ProposeOptions { key: None, timeout })?;

    // A restore or a recovery may have lost a session's replies, so it ends the session.
    let SessionPosition { session, number, acknowledged } = position;
    let history = check_history(&node.handle, Some(session.history), write.deadline).await?;
    if history != session.history {
        return Err(Error::SessionExpired);
    }

    let position = SessionPosition { session: session.index, number, acknowledged };
    let write = Write { dedup: DedupSource::Given(Dedup::InSession(position)), ..write };
    let applied = node.handle.submit(write).await?.downcast();
    Ok(Served { history, index: applied.index, value: applied.reply })
}

/// Performs a read, if this member continues the `expected` history. Without `max_staleness`, it
/// is linearizable.
pub async fn query<S: StateMachine, R: Send + 'static>(
    node: &Node<S>,
    expected: Option<HistoryId>,
    max_staleness: Option<Duration>,
    timeout: Option<Duration>,
    read: impl FnOnce(&S) -> R + Send + 'static,
) -> Result<Served<R>, Error> {
    let consistency = max_staleness.map_or(Consistency::Linearizable, Consistency::Bounded);
    let mut options = ReadOptions { consistency, timeout };
    bug!(RemoteQueryServedLocally => options.consistency = Consistency::Local);
    let result = node.handle.read_with(options, read).await?;
    let history = require_continuation(own_history(&node.handle), expected)?;
    Ok(Served { history, index: result.index, value: result.value })
}

/// Returns this member's history, which is final once the member has applied an entry.
pub fn own_history(node: &Handle) -> HistoryId {
    let (name, epoch) = node.system.name_and_epoch();
    HistoryId::new(name, epoch.0)
}

/// Returns this member's history, or fails if it does not continue the `expected` one.
async fn check_history(
    node: &Handle,
    expected: Option<HistoryId>,
    deadline: Deadline,
) -> Result<HistoryId, Error> {
    // A new member may not know its history yet, and learns it by catching up.
    if expected != Some(own_history(node)) {
        let caught_up = Box::pin(node.catch_up_by(&deadline)).await;
        caught_up.map_err(|error| deadline.not_proposed(error))?;
    }
    require_continuation(own_history(node), expected)
}

fn require_continuation(own: HistoryId, expected: Option<HistoryId>) -> Result<HistoryId, Error> {
    match expected {
        Some(expected) if !own.has_same_name(expected) => {
            let reason = "this member is not in the cluster that the client has used so far";
            Err(rejected(OTHER_CLUSTER, reason))
        }
        Some(expected) if !own.continues(expected) => {
            let reason = "this cluster was formed or restored apart from the one the client used";
            Err(rejected(OTHER_HISTORY, reason))
        }
        _ => Ok(own),
    }
}
