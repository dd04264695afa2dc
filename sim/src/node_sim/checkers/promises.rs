//! Checks the durability of outgoing messages. A member casts one vote per term (Raft paper, §5.2),
//! and sends acknowledgements, votes and vote requests only after the corresponding state is on
//! disk (figure 2). A restart must therefore find at least the term of every such message.

use crate::node_sim::context::findings::report_violation;
use std::cell::RefCell;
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

std::thread_local! {
    static PROMISES: RefCell<BTreeMap<u64, Promises>> = RefCell::default();
}

/// Records the term, vote or acknowledgement in an outgoing message of `node`, and reports a
/// violation if `node` votes for two candidates in one term. The relevant values of `kind` are
/// "vote" (a vote request), "voted" (its response) and "appended" (an AppendEntries response).
pub(crate) fn check_message(node: u64, kind: &str, (to, term): (u64, u64), content: &str) {
    let is_vote = kind == "voted" && content == "Granted";
    if !is_vote && !matches!(kind, "vote" | "appended") {
        return;
    }
    let double_vote = PROMISES.with_borrow_mut(|by_member| {
        let promises = by_member.entry(node).or_default();
        promises.term = promises.term.max(term);
        match kind {
            "appended" => {
                // A rejection has no match index, and counts as 0.
                let matched = content.strip_prefix("matched=").and_then(|index| index.parse().ok());
                promises.matched = promises.matched.max((term, matched.unwrap_or(0)));
                None
            }
            _ => {
                // A candidate has voted for itself.
                let candidate = if is_vote { to } else { node };
                // Each vote is a pair of term and candidate.
                let previous = std::mem::replace(&mut promises.vote, (term, candidate));
                (previous.0 == term && previous.1 != candidate).then_some((previous.1, candidate))
            }
        }
    });
    if let Some((first, second)) = double_vote {
        let content =
            format!("in term {term} member {node} votes for member {first} and for {second}");
        report_violation(ONE_VOTE, content);
    }
}

/// Records that a write has become durable, after which the member's log ended at `last`.
pub(crate) fn record_synced(node: u64, last: u64) {
    PROMISES.with_borrow_mut(|by_member| by_member.entry(node).or_default().synced = last);
}

/// Checks at the end of a driver iteration that the member acknowledged no entry beyond `durable`,
/// the last index of its durable log.
pub(crate) fn check_iteration(node: u64, term: u64, mut durable: u64) {
    let premature = PROMISES.with_borrow_mut(|by_member| {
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
        let content = format!(
            "member {node} acknowledges index {matched}, but its durable log ends at {durable}"
        );
        report_violation(DURABLE, content);
    }
}

/// Checks that a restarted member's term is at least that of every vote, vote request and
/// acknowledgement that it has sent.
pub(crate) fn check_restart(node: u64, term: u64) {
    let promised =
        PROMISES.with_borrow(|by_member| by_member.get(&node).map_or(0, |promises| promises.term));
    if term < promised {
        let content =
            format!("member {node} sent messages in term {promised}, but restarted in term {term}");
        report_violation(DURABLE, content);
    }
}

/// Forgets the promises of a member that returns as a new incarnation.
pub(crate) fn forget(node: u64) {
    PROMISES.with_borrow_mut(|by_member| _ = by_member.remove(&node));
}
