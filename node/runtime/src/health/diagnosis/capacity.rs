//! Finds a built-in store or a disk that is full, or nearly so.

use super::{Problem, ProblemCode, Severity};
use crate::health::disk_space::DiskSpace;
use crate::health::report::MemberReport;
use crate::health::status::DiskState;
use bytesize::ByteSize;
use holm_state::usage::StoreUsage;

/// The size of the largest value that the HTTP API accepts.
const FULL_MARGIN_BYTES: u64 = 1 << 20;

/// Warns about a store that is nearly full. Once a value of the maximum size no longer fits, writes
/// may fail, which is a problem.
pub(super) fn find_full_store(store: &StoreUsage) -> Option<Problem> {
    let free_bytes = store.limit_bytes?.saturating_sub(store.bytes);
    let is_full = free_bytes < FULL_MARGIN_BYTES;
    let severity = if is_full { Severity::Persistent } else { Severity::Warning };
    let hint = format!("{}; writes beyond the limit are rejected", store.limit_cause.hint());
    store.is_nearly_full().then(|| {
        severity.problem_at(store.limit_node, ProblemCode::StoreFull, describe_store(store), hint)
    })
}

/// Reports a member that still writes, but may soon lack the space.
pub(super) fn find_low_disk(report: &MemberReport) -> Option<Problem> {
    let space = report.disk_space.filter(DiskSpace::is_low)?;
    if report.status.disk.state == DiskState::Full {
        return None;
    }

    let id = report.status.node;
    let description = format!(
        "member {id}: disk space is low, {} free for a state of {}",
        ByteSize(space.free_bytes),
        ByteSize(space.state_bytes)
    );
    let hint = "free disk space or enlarge the disk, before the member stops writing";
    Some(Severity::Persistent.problem_at(id, ProblemCode::DiskLow, description, hint))
}

/// Describes the size of the store, and its limit.
pub fn describe_store(store: &StoreUsage) -> String {
    let size = ByteSize(store.bytes);
    match (store.percent(), store.limit_bytes.map(ByteSize), store.limit_node) {
        (Some(percent), Some(limit), Some(id)) => {
            format!("the store is {percent} % full ({size} of {limit}, the limit of member {id})")
        }
        _ => format!("the store holds {size}, and has no limit"),
    }
}
