//! Mock peers, for tests that write a core's incoming messages themselves.
//!
//! A core ignores a peer until the peer has connected and sent its report. The mock peers do both.
//! Their reports have no evidence: they pass every check, and remember nothing about other members.

use bytes::Bytes;
use holm_raft_core::probe::View;
use holm_raft_core::{Input, MemberId, Message, Output, Raft, Report};

pub(crate) const REPORT_VERSION: u64 = 1;
const NOTIFICATION: u64 = 0;
const RESPONSE: u64 = 2;
/// The largest valid term or index.
const NUMBER_MAX: u64 = 1 << 62;
/// A report begins with its version, kind, incarnation, boot, round, leader flag and term.
const HEADER_BYTES: usize = 7 * size_of::<u64>();

/// Returns the core's pending work.
pub(crate) fn poll(raft: &mut Raft) -> Output {
    let mut output = Output::default();
    raft.poll(&mut output);
    output
}

/// Delivers a message from a connected peer.
pub(crate) fn deliver(raft: &mut Raft, message: Message) {
    introduce_sender(raft, &message);
    raft.step(Input::Message(message));
}

/// Supplies what precedes `message` in a real cluster: the connection, and a leader's report.
pub(crate) fn introduce_sender(raft: &mut Raft, message: &Message) {
    let Message { from, to, term, .. } = *message;
    let is_connected = View(raft).connections().any(|(peer, _)| peer.node == from.node);
    if !is_connected && from.node != to.node {
        connect(raft, from);
    }

    // A copy of the core tells whether the message is a valid one of a leader.
    let mut copy = raft.clone();
    copy.step(Input::Message(message.clone()));
    if copy.leader() == Some(from) && copy.status_summary().term == term {
        let header = [REPORT_VERSION, NOTIFICATION, from.incarnation.0, 0, 0, 1, term.0];
        raft.step(Input::Control { from, data: without_evidence(&encode(&header)) });
    }
}

/// Connects a peer, and responds to the resulting requests.
pub(crate) fn connect(raft: &mut Raft, peer: MemberId) {
    raft.step(Input::Connected(peer));

    // Polling a copy leaves the core's other work to the test.
    for (from, data) in poll(&mut raft.clone()).control {
        if let Some((boot, round)) = Report::decode(&data).and_then(|report| report.request()) {
            let sender = from.incarnation.0;
            let header = [REPORT_VERSION, RESPONSE, sender, boot.0, round, 0, NUMBER_MAX];
            raft.step(Input::Control { from, data: without_evidence(&encode(&header)) });
        }
    }
}

/// Replaces everything in a report that could reveal a rollback or a divergence.
pub(crate) fn without_evidence(report: &[u8]) -> Bytes {
    let highest_position = encode(&[NUMBER_MAX, NUMBER_MAX, 0, NUMBER_MAX, NUMBER_MAX]);
    let no_commit_bounds_or_history = encode(&[0; 4]);
    [&report[..HEADER_BYTES], &highest_position, &no_commit_bounds_or_history].concat().into()
}

/// Encodes the fields of a report or of a metadata record.
pub(crate) fn encode(fields: &[u64]) -> Bytes {
    fields.iter().flat_map(|field| field.to_le_bytes()).collect()
}
