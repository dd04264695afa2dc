//! The workload for the internal calls that only the server's HTTP routes make.
//!
//! Invariants:
//! - A remote status comes from the member that was asked.
//! - A record keeps its first value, which only the key that encrypted it can decrypt.

use super::rpc::check_unanswered;
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time::{last_index, time_at};
use crate::node_sim::context::activity::RemoteSnapshots;
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::context::limits;
use crate::node_sim::world::register::Register;
use holm_raft_core::limit::Limit;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Error, Node};
use std::time::Duration;

const REMOTE: &str = "remote calls reach their member";
const RECORDS: &str = "records are written once";

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the status and a snapshot of the member `other`.
pub(super) async fn check_remote_calls(node: &Node<Register>, other: u64) {
    let id = node.id();
    let Ok(response) = node.handle().peer_report(other, STATUS_TIMEOUT).await else {
        let is_busy =
            [Limit::InboxRequests, Limit::OutgoingCalls].into_iter().any(limits::was_reached);
        if !Excuse::LimitReached.applies_if(is_busy) {
            check_unanswered(id, other, STATUS_TIMEOUT);
        }
        return;
    };
    let status = &response.status;
    ensure(status.node == other, REMOTE, || {
        format!("member {id} asked member {other}, but got the status of member {}", status.node)
    });
    count_event("remote statuses");

    // The checkers of restarts and transfers cover the snapshot's content.
    let _waiting = RemoteSnapshots::begin(other);
    if node.handle().snapshot_on(other).await.is_ok() {
        count_event("remote snapshots");
    }
}

/// Writes two values to a write-once record that is named after `operation`, and checks that the
/// first one stays. Also checks that only the record's own name decrypts that value.
pub(super) async fn check_record(node: &Node<Register>, operation: u64) -> Result<(), Error> {
    let id = node.id();
    let name = operation.to_le_bytes();

    let first = node.handle().encrypt_record(&name, b"first");
    let plaintexts =
        [&name[..], b"another key"].map(|key| node.handle().decrypt_record(key, &first));
    ensure(plaintexts == [Some(b"first".to_vec()), None], RECORDS, || {
        format!("member {id} does not decrypt record {operation} with exactly its own key")
    });

    let start = time_at(last_index());
    for value in [&first[..], b"second"] {
        let stored = node.handle().put_record_if_absent(&[&name], value).await?;
        let is_first =
            stored == first && node.handle().record(&[&name]).is_none_or(|record| record == first);
        let age = Duration::from_millis(time_at(last_index()) - start);
        ensure(
            is_first || Excuse::RetentionOver.applies_if(age >= limits::retention()),
            RECORDS,
            || format!("member {id} has replaced the value of record {operation}"),
        );
    }
    count_event("records written");
    Ok(())
}
