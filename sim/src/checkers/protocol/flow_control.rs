//! A leader sends entries and commit indexes as soon as a follower's window allows, and no more
//! than it allows. Heartbeats would hide such faults from the other checkers.

use crate::checkers::{Check, ensure};
use holm_raft_core::probe::{Follower, View};
use holm_raft_core::{Body, Index, MemberId, Outbound, Ready, Term};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const PROMPT: &str = "a leader sends at once";
const WINDOW: &str = "a leader respects the window";

/// What a leader has sent in its term.
#[derive(Default)]
pub(super) struct FlowControl {
    term: Term,
    /// The size of each entry of this term.
    weights: BTreeMap<u64, u64>,
    sent: BTreeMap<MemberId, Sent>,
}

#[derive(Clone, Copy, Default)]
struct Sent {
    commit: Index,
    /// The heartbeat round before the latest append.
    round: u64,
    /// Whether the latest append was empty, and only asked where the follower's log ends.
    is_probe: bool,
}

impl FlowControl {
    pub(super) fn check_ready(&mut self, view: View<'_>, ready: &Ready) -> Check {
        let Some(round) = view.round() else { return Ok(()) };
        let status = view.0.status_summary();
        if self.term != status.term {
            *self = Self { term: status.term, ..Self::default() };
        }
        let entries = ready.persist.iter().flat_map(|persist| &persist.entries);
        self.weights.extend(entries.map(|entry| (entry.id.index.0, entry.weight())));
        for outbound in &ready.send {
            match *outbound {
                Outbound::Entries { to, prev, last, commit, .. } => {
                    let now = Sent { commit, round, is_probe: prev == last };
                    let before = self.sent.insert(to, now).unwrap_or_default();
                    let mut recipient = pipelined(view).filter(|it| it.member == to);
                    recipient.try_for_each(|it| self.check_append(view, it, before, now))?;
                }
                Outbound::Message(ref message) if let Body::Committed { commit } = message.body => {
                    self.sent.entry(message.to).or_default().commit = commit;
                }
                _ => {}
            }
        }
        pipelined(view).try_for_each(|follower| {
            let sent = self.sent.get(&follower.member).copied().unwrap_or_default();
            let is_due = if follower.matched == status.last.index {
                sent.commit < status.committed
            } else {
                !sent.is_probe && self.fits_window(view, follower, status.last.index)
            };
            let is_witness = view.0.configuration().is_witness(follower.member);
            ensure((!is_due || is_witness).into(), PROMPT, || {
                let (me, to, next) = (view.config().me.node, follower.member.node, follower.next);
                format!(
                    "member {me} has committed {} of {} entries, but has sent member {to} only {} \
                     entries and the commit index {}",
                    status.committed,
                    status.last.index,
                    next.prev(),
                    sent.commit
                )
            })
        })
    }

    fn check_append(&self, view: View<'_>, follower: Follower, before: Sent, now: Sent) -> Check {
        let (me, to) = (view.config().me.node, follower.member.node);
        if now.is_probe {
            return ensure((follower.round > before.round).into(), WINDOW, || {
                format!("member {me} probes member {to}, although nothing indicates a loss")
            });
        }
        let (first, last) = (follower.matched.0 + 1, follower.next.0 - 1);
        let (bytes, appends) =
            (self.bytes(first..=last).unwrap_or(0), follower.appends.unwrap_or(0));
        let (appends_max, bytes_max) = view.window(to);
        ensure(
            (appends <= appends_max && (bytes <= bytes_max || first == last)).into(),
            WINDOW,
            || {
                format!(
                    "member {me} has {appends} appends with {bytes} bytes in flight to member {to}"
                )
            },
        )
    }

    /// Whether a follower's next entry exists, and is certain to fit into the configured window.
    fn fits_window(&self, view: View<'_>, follower: Follower, last: Index) -> bool {
        let (Follower { matched, next, appends, .. }, config) = (follower, view.config());
        // The core's size estimates may include this many more entries at each end.
        let margin = (last.0 - matched.0) / 19 + 1;
        let estimate =
            || self.bytes(matched.0.saturating_sub(margin)..=last.0.min(next.0 + margin));
        let bytes_max = || config.inflight_bytes_max.min(view.window(follower.member.node).1);
        next <= last
            && appends < Some(config.inflight_appends_max)
            && (appends == Some(0) || estimate().is_some_and(|bytes| bytes <= bytes_max()))
    }

    /// Returns the size of these entries, if all have been written in this term.
    fn bytes(&self, indexes: RangeInclusive<u64>) -> Option<u64> {
        let are_known =
            [indexes.start(), indexes.end()].iter().all(|it| self.weights.contains_key(it));
        are_known.then(|| self.weights.range(indexes).map(|(_, weight)| weight).sum())
    }
}

/// Returns the followers that need neither a first probe nor a snapshot.
fn pipelined(view: View<'_>) -> impl Iterator<Item = Follower> {
    view.followers().filter(|follower| follower.appends.is_some())
}
