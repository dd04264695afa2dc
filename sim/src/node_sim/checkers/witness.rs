//! The invariants of a run with a witness:
//!
//! - No byte of a command reaches the witness's decrypted inbox or its disk.
//! - The witness sends only responses, and offers no repairs.

use crate::checkers::membership::is_response;
use crate::common::disk_image::copy_files;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{count_event, ensure, report};
use holm_raft_core::{Body, EntryKind, Message};
use holm_wal::SimDisk;

const NO_DATA: &str = "witness receives no data";
const RESPONDS: &str = "witness only responds";

/// The byte with which clients pad their commands.
pub(crate) const PADDING_BYTE: u8 = 7;
/// Parts of the clients' commands: the padding, and the text of idempotency keys.
pub(crate) const MARKERS: [&[u8]; 2] = [&[PADDING_BYTE; 12], b" command "];

/// Returns whether `bytes` contain a recognizable part of a client's command.
fn has_marker(bytes: &[u8]) -> bool {
    MARKERS.iter().any(|marker| bytes.windows(marker.len()).any(|window| window == *marker))
}

/// Checks that a Raft message that the witness has decrypted carries no application data.
pub(crate) fn check_received(message: &Message) {
    match &message.body {
        Body::Append { entries, .. } => {
            let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
            for entry in commands {
                check_payload("command", &entry.data, |_| true);
            }
        }
        Body::Propose { data, .. } => check_payload("command", data, |_| true),
        // A witness's snapshot holds only a format version.
        Body::Snapshot(chunk) => check_payload("snapshot", &chunk.data, |data| data.len() > 1),
        _ => {}
    }
}

pub(crate) fn check_control(bytes: &[u8]) {
    check_payload("control message", bytes, has_marker);
}

/// Reports a violation if `is_data` finds application data in a payload that the witness received.
fn check_payload(kind: &str, bytes: &[u8], is_data: fn(&[u8]) -> bool) {
    if is_data(bytes) {
        report!(NO_DATA, "the witness receives a {kind} of {} bytes", bytes.len());
    }
    count_event("payloads searched at the witness");
}

pub(crate) fn check_sent(Message { from, body, .. }: &Message) {
    if is_witness(from.node.0) && !is_response(body) {
        report!(RESPONDS, "the witness, member {}, sends `{}`", from.node, body.name());
    }
}

pub(crate) fn check_repair_offer(node: u64) {
    ensure(!is_witness(node), RESPONDS, || format!("the witness, member {node}, offers a repair"));
}

/// Checks that the witness's disk holds no part of a command. Matches on the data members' disks
/// are counted, to show that the search works.
pub(crate) fn check_disk(node: u64, disk: &SimDisk) {
    match copy_files(disk).unwrap_or_default().iter().find(|(_, bytes)| has_marker(bytes)) {
        Some((name, _)) if is_witness(node) => {
            report!(NO_DATA, "file {name} of member {node} holds part of a command");
        }
        Some(_) => count_event("markers found on data members"),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::schedule::Mode;
    use crate::node_sim::checkers::failed_checker;
    use crate::node_sim::context::conditions;
    use crate::node_sim::schedule::Plan;
    use holm_raft_core::{EntryId, Incarnation, Index, MemberId, NodeId, Term};

    /// Calls `check` with the witness of a run, and returns the checker that has failed.
    fn check_witness(check: impl FnOnce(u64) + Send + 'static) -> Option<&'static str> {
        failed_checker(move || {
            let plan = Plan::generate_with_witness(0, Mode::Within);
            conditions::choose(&plan);
            check(plan.witness().expect("the plan has a witness"));
        })
    }

    fn send(body: Body) -> Option<&'static str> {
        check_witness(move |witness| {
            let from = MemberId::new(NodeId(witness), Incarnation(1));
            check_sent(&Message { from, to: from, term: Term(1), body });
        })
    }

    fn store(bytes: &'static [u8]) -> Option<&'static str> {
        check_witness(move |witness| {
            let disk = SimDisk::new(0, SimDisk::inline_runner());
            let file = disk.attach().create_to_fill("log", bytes.len() as u64).unwrap();
            file.write(0, &[bytes]).unwrap();
            check_disk(witness, &disk);
        })
    }

    #[test]
    fn request_from_witness_fails() {
        assert_eq!(send(Body::Appended { matched: Index(1) }), None);
        assert_eq!(send(Body::PreVote { last: EntryId::default() }), Some(RESPONDS));
    }

    #[test]
    fn command_on_disk_of_witness_fails() {
        assert_eq!(store(b"an entry without data"), None);
        assert_eq!(store(b"client 1 command 2"), Some(NO_DATA));
    }
}
