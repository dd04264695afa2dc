//! A leader sends entries and commit indexes as soon as a follower's window allows, and no more
//! than it allows. Heartbeats would hide such faults from the other checkers.

use crate::checkers::{Check, ensure};
use holm_raft_core::probe::{Follower, View};
use holm_raft_core::{Body, Index, MemberId, Outbound, Output, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

const PROMPT: &str = "a leader sends at once";
const WINDOW: &str = "a leader respects the window";
/// The core's size estimates may be off by one entry in this many, at each end of a range.
const ENTRIES_PER_ESTIMATE_ERROR: u64 = 19;

// The documented window on a thin link that is congested.
const THIN_BYTES_PER_SECOND: u64 = 125_000;
const CONGESTED_APPENDS: u64 = 4;
const CONGESTED_APPEND_MILLIS: u64 = 100;

/// What a leader has sent in its term.
#[derive(Clone, Default)]
pub(super) struct FlowControl {
    term: Term,
    /// The size of each entry of this term.
    weights: BTreeMap<u64, u64>,
    sent: BTreeMap<MemberId, Sent>,
    /// The followers that have rejected an append or needed a snapshot, until appends resume.
    interrupted: BTreeSet<MemberId>,
    /// The match index of each follower when appends last resumed.
    resumed_at: BTreeMap<MemberId, Index>,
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
    /// Records that `follower` has rejected an append, which may begin a slow start.
    pub(super) fn record_rejection(&mut self, follower: MemberId) {
        self.interrupted.insert(follower);
    }

    /// Records what a leader sends in `ready`, and checks that it is not too much or too little.
    pub(super) fn check_ready(&mut self, view: View<'_>, ready: &Output) -> Check {
        // Only a leader has a heartbeat round.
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
                    for follower in pipelined(view).filter(|follower| follower.member == to) {
                        self.check_append(view, follower, before, now)?;
                    }
                }
                Outbound::Message(ref message) if let Body::Committed { commit } = message.body => {
                    self.sent.entry(message.to).or_default().commit = commit;
                }
                _ => {}
            }
        }

        for follower in view.followers() {
            if follower.appends.is_none() {
                self.interrupted.insert(follower.member);
            } else if self.interrupted.remove(&follower.member) {
                self.resumed_at.insert(follower.member, follower.matched);
            }
        }

        self.check_nothing_is_due(view)
    }

    /// Checks that the leader withholds no entry or commit index that it could send now.
    fn check_nothing_is_due(&self, view: View<'_>) -> Check {
        let status = view.0.status_summary();
        for follower in pipelined(view) {
            let sent = self.sent.get(&follower.member).copied().unwrap_or_default();
            let is_due = if follower.matched == status.last.index {
                sent.commit < status.committed
            } else {
                !sent.is_probe && self.fits_window(view, follower, status.last.index)
            };

            // A leader withholds entries from the witness on purpose.
            let is_witness = view.0.configuration().is_witness(follower.member);
            ensure((!is_due || is_witness).into(), PROMPT, || {
                let me = view.config().me.node;
                let to = follower.member.node;
                format!(
                    "member {me} has committed {} of {} entries, but has sent member {to} only {} \
                     entries and the commit index {}",
                    status.committed,
                    status.last.index,
                    follower.next.prev(),
                    sent.commit
                )
            })?;
        }
        Ok(())
    }

    /// Checks that the append `now`, which follows `before`, respects the follower's window.
    fn check_append(&self, view: View<'_>, follower: Follower, before: Sent, now: Sent) -> Check {
        let me = view.config().me.node;
        let to = follower.member.node;

        // An empty append asks where the follower's log ends. It is justified only if the follower
        // has responded to a heartbeat that was sent after the previous append.
        if now.is_probe {
            return ensure((follower.round > before.round).into(), WINDOW, || {
                format!("member {me} probes member {to}, although nothing indicates a loss")
            });
        }

        let first = follower.matched.0 + 1;
        let last = follower.next.0 - 1;
        let bytes = self.bytes(first..=last).unwrap_or(0);
        let appends = follower.appends.unwrap_or(0);

        // A single entry may exceed the window.
        let (appends_max, bytes_max) = view.window(to);
        let appends_max = limit_by_congestion(view, follower, appends_max);
        let fits = appends <= appends_max && (bytes <= bytes_max || first == last);
        ensure(fits.into(), WINDOW, || {
            format!("member {me} has {appends} appends with {bytes} bytes in flight to member {to}")
        })
    }

    /// Whether a follower's next entry exists, and is certain to fit into the configured window.
    fn fits_window(&self, view: View<'_>, follower: Follower, last: Index) -> bool {
        let Follower { matched, next, appends, .. } = follower;
        let config = view.config();

        // The core's size estimates may include this many more entries at each end.
        let margin = (last.0 - matched.0) / ENTRIES_PER_ESTIMATE_ERROR + 1;
        let estimate =
            || self.bytes(matched.0.saturating_sub(margin)..=last.0.min(next.0 + margin));
        let bytes_max = || {
            let (_, window_bytes) = view.window(follower.member.node);
            config.inflight_bytes_max.min(window_bytes)
        };

        let fits_beside_others = || {
            self.fits_slow_start(view, follower)
                && estimate().is_some_and(|bytes| bytes <= bytes_max())
        };

        next <= last
            && appends < Some(limit_by_congestion(view, follower, config.inflight_appends_max))
            && (appends == Some(0) || fits_beside_others())
    }

    /// Whether a slow start allows a follower's next entry: as many entries may be in flight as the
    /// follower has acknowledged since the loss. Without a loss there is no such limit.
    fn fits_slow_start(&self, view: View<'_>, follower: Follower) -> bool {
        let Follower { member, matched, next, .. } = follower;
        let Some(resumed_at) = self.resumed_at.get(&member) else { return true };

        let acknowledged = matched.0.saturating_sub(resumed_at.0);
        !view.is_in_slow_start(member.node) || next.0 - matched.0 <= acknowledged
    }

    /// Returns the size of these entries, if all have been written in this term.
    fn bytes(&self, indexes: RangeInclusive<u64>) -> Option<u64> {
        let are_known =
            self.weights.contains_key(indexes.start()) && self.weights.contains_key(indexes.end());
        are_known.then(|| self.weights.range(indexes).map(|(_, weight)| weight).sum())
    }
}

/// Returns `appends`, or the smaller window of a follower whose link is thin and congested.
fn limit_by_congestion(view: View<'_>, follower: Follower, appends: usize) -> usize {
    let Some(link) = view.links().get(&follower.member.node) else { return appends };
    let is_thin = link.bytes_per_second.is_some_and(|rate| rate < THIN_BYTES_PER_SECOND);
    if !is_thin || !link.is_congested {
        return appends;
    }

    let congested = CONGESTED_APPENDS + link.round_trip_millis / CONGESTED_APPEND_MILLIS;
    appends.min(usize::try_from(congested).unwrap_or(usize::MAX))
}

/// Returns the followers that need neither a first probe nor a snapshot.
fn pipelined(view: View<'_>) -> impl Iterator<Item = Follower> {
    view.followers().filter(|follower| follower.appends.is_some())
}
