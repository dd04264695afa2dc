//! Checks the durability of outgoing messages. A member casts one vote per term (Raft paper, §5.2),
//! and sends acknowledgements, votes and vote requests only after the corresponding state is on
//! disk (figure 2). A restart must therefore find at least the term of every such message.

use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{ensure, report, report_violation};
use holm_raft_core::{Ballot, Body, Message};
use std::collections::BTreeMap;

const ONE_VOTE: &str = "one vote per term";
const DURABLE: &str = "responses wait for durability";

/// The durable state that a member's messages have implied so far.
#[derive(Default)]
struct Promises {
    /// The highest term in which the member voted, campaigned or acknowledged entries.
    term: u64,
    /// The term and the candidate of the member's latest vote.
    vote: (u64, u64),
    /// The term and the highest index that the member acknowledged in the current driver iteration.
    matched: (u64, u64),
    /// The log's last index after the latest durable write.
    synced: u64,
}

#[derive(Default)]
struct ByMember(BTreeMap<u64, Promises>);

impl RunState for ByMember {}

/// Records the term, vote or acknowledgement in an outgoing message, and reports a violation if the
/// sender votes for two candidates in one term.
pub(crate) fn check_message(Message { from, to, term, body }: &Message) {
    let (node, term) = (from.node.0, term.0);
    ByMember::with(|ByMember(by_member)| {
        let promises = by_member.entry(node).or_default();
        let vote = match body {
            Body::Vote { .. } => Some(node),
            Body::Voted(Ballot::Granted) => Some(to.node.0),
            Body::Appended { matched } => {
                promises.matched = promises.matched.max((term, matched.0));
                None
            }
            _ => return,
        };
        promises.term = promises.term.max(term);
        let Some(second) = vote else { return };
        let (previous_term, first) = std::mem::replace(&mut promises.vote, (term, second));
        ensure(previous_term != term || first == second, ONE_VOTE, || {
            format!("in term {term} member {node} votes for member {first} and for {second}")
        });
    });
}

/// Records that a write has become durable, after which the member's log ended at `last`.
pub(crate) fn record_synced(node: u64, last: u64) {
    ByMember::with(|ByMember(by_member)| by_member.entry(node).or_default().synced = last);
}

/// Checks at the end of a driver iteration that the member acknowledged no entry beyond `durable`,
/// the last index of its durable log.
pub(crate) fn check_iteration(node: u64, term: u64, mut durable: u64) {
    let premature = ByMember::with(|ByMember(by_member)| {
        let promises = by_member.get_mut(&node)?;
        let (acknowledged_term, matched) = std::mem::take(&mut promises.matched);
        // The core reports 0 while a snapshot replaces its log, but the old log is still on disk.
        if durable == 0 {
            durable = promises.synced;
        }
        // A later leader may have overwritten the entries that were acknowledged to the previous
        // leader.
        (acknowledged_term == term && matched > durable).then_some(matched)
    });
    if let Some(matched) = premature {
        report!(
            DURABLE,
            "member {node} acknowledges index {matched}, but its durable log ends at {durable}"
        );
    }
}

/// Checks that a restarted member's term is at least that of every vote, vote request and
/// acknowledgement that it has sent.
pub(crate) fn check_restart(node: u64, term: u64) {
    let promised = ByMember::with(|ByMember(by_member)| {
        by_member.get(&node).map_or(0, |promises| promises.term)
    });
    if term < promised {
        let message =
            format!("member {node} sent messages in term {promised}, but restarted in term {term}");
        report_violation(DURABLE, message);
    }
}

/// Forgets the promises of a member that returns as a new incarnation.
pub(crate) fn forget(node: u64) {
    ByMember::with(|ByMember(by_member)| _ = by_member.remove(&node));
}
