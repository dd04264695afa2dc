//! What a leader knows of one follower: [`Progress`]. Every transition is a method.
//!
//! A leader *probes* a follower with one append at a time until it answers, then *replicates* with
//! a window of appends in flight, `next` ahead of `matched`. When the log no longer reaches back to
//! the follower, it sends a *snapshot* (paper §7).

use crate::install_snapshot::{Baseline, Sending};
use crate::log::Weights;
use crate::types::{Index, MemberId};
use alloc::collections::VecDeque;

/// Invariant, asserted by [`Progress::check`]: `matched < next`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    pub(crate) member: MemberId,
    /// The highest index known to be durable there and equal to the leader's.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    /// The highest commit index sent.
    pub(crate) commit_sent: Index,
    /// The latest heartbeat round it answered.
    pub(crate) round: u64,
    /// The heartbeat round before the last append. An answer to a later round shows that the append
    /// should have arrived.
    sent_in: u64,
    /// Whether it answered anything since the last quorum check.
    pub(crate) active: bool,
    state: ProgressState,
}

/// The last index of each unanswered append.
type Inflight = VecDeque<Index>;

/// Limits on what is in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InflightLimits {
    pub(crate) appends_max: usize,
    /// In one append.
    pub(crate) entries_max: u64,
    pub(crate) bytes_max: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ProgressState {
    /// Unknown where the logs agree. `asked` while an append is unanswered.
    Probe { asked: bool },
    /// Appends are sent without waiting for answers. `nudge`: the last one may be lost, and no
    /// later one would reveal that.
    Replicate { inflight: Inflight, nudge: bool },
    /// The log no longer reaches back to it.
    Snapshot(Sending),
}

impl Progress {
    /// An unknown follower. The first append asks whether it holds everything before `next`.
    pub(crate) const fn new(member: MemberId, next: Index) -> Self {
        Self {
            member,
            matched: Index(0),
            next,
            commit_sent: Index(0),
            round: 0,
            sent_in: 0,
            active: true,
            state: ProgressState::Probe { asked: false },
        }
    }

    /// The follower has lost entries: probes again from `next`, as for an unknown follower.
    pub(crate) fn restart(&mut self, next: Index) {
        (self.matched, self.next, self.commit_sent) = (Index(0), next, Index(0));
        self.state = ProgressState::Probe { asked: false };
    }

    /// Whether the window allows another append.
    pub(crate) fn may_send(&self, window: InflightLimits) -> bool {
        match &self.state {
            ProgressState::Probe { asked } => !asked,
            ProgressState::Replicate { nudge: true, .. } => true,
            ProgressState::Replicate { inflight, .. } => inflight.len() < window.appends_max,
            ProgressState::Snapshot(_) => false,
        }
    }

    /// Whether to send an append for its answer, even without entries.
    pub(crate) const fn must_ask(&self) -> bool {
        matches!(
            self.state,
            ProgressState::Probe { .. } | ProgressState::Replicate { nudge: true, .. }
        )
    }

    /// The last index that the next append may carry; `next.prev()` if the window is full.
    pub(crate) fn window_end(
        &self,
        log_end: Index,
        window: InflightLimits,
        weights: &Weights,
    ) -> Index {
        let prev = self.next.prev();
        let after = match &self.state {
            ProgressState::Replicate { nudge: true, .. } => return prev,
            ProgressState::Replicate { inflight, .. } if !inflight.is_empty() => self.matched,
            _ => prev,
        };
        let most = log_end.min(Index(prev.0 + window.entries_max));
        // A single entry may be in flight whatever its size.
        if most <= after.next() {
            return most;
        }
        let least = if after == prev { prev.next() } else { prev };
        most.min(weights.reach(after, window.bytes_max)).max(least)
    }

    /// The state's name in the status.
    pub(crate) const fn name(&self) -> &'static str {
        match self.state {
            ProgressState::Probe { .. } => "probe",
            ProgressState::Replicate { .. } => "replicate",
            ProgressState::Snapshot(_) => "snapshot",
        }
    }

    /// An append up to `last` was sent after heartbeat `round`. If `last` is below `next`, it had
    /// no entries.
    pub(crate) fn sent(&mut self, last: Index, commit: Index, round: u64) {
        self.sent_in = round;
        self.commit_sent = self.commit_sent.max(commit);
        match &mut self.state {
            ProgressState::Probe { asked } => *asked = true,
            ProgressState::Replicate { inflight, nudge } => {
                *nudge = false;
                if last >= self.next {
                    inflight.push_back(last);
                    self.next = last.next();
                }
            }
            ProgressState::Snapshot(_) => unreachable!("no appends during a snapshot"),
        }
    }

    /// The follower holds everything up to `matched`; `now` says where the leader's log is. Returns
    /// whether that is news.
    pub(crate) fn appended(&mut self, matched: Index, now: Baseline) -> bool {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match &mut self.state {
            ProgressState::Replicate { inflight, .. } => {
                while inflight.front().is_some_and(|last| *last <= matched) {
                    inflight.pop_front();
                }
            }
            // The log has moved on from the snapshot it installed, or this answer is older than
            // that.
            ProgressState::Snapshot(sending) if self.matched < now.log_start => {
                if sending.is_done(self.matched) {
                    self.install(now);
                }
            }
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => {
                self.next = self.matched.next();
                self.state = ProgressState::Replicate { inflight: Inflight::new(), nudge: false };
            }
        }
        news
    }

    /// The follower rejected an append after `prev`; the logs may agree at `agree`. Returns whether
    /// to ask again. The answer to an older question changes nothing.
    pub(crate) fn rejected(&mut self, prev: Index, agree: Index) -> bool {
        let stale = match self.state {
            ProgressState::Probe { .. } => prev != self.next.prev(),
            ProgressState::Replicate { .. } => prev <= self.matched,
            ProgressState::Snapshot(_) => true,
        };
        if stale {
            return false;
        }
        self.next = agree.next().min(prev).max(self.matched.next());
        self.state = ProgressState::Probe { asked: false };
        true
    }

    /// The follower answered a heartbeat. Appends sent before that heartbeat and still unanswered
    /// may be lost: ask again. Returns whether there is something to ask.
    pub(crate) fn heartbeat_answered(&mut self, round: u64) -> bool {
        self.round = self.round.max(round);
        if let ProgressState::Snapshot(sending) = &mut self.state {
            sending.answered();
            return false;
        }
        if round <= self.sent_in {
            return false;
        }
        match &mut self.state {
            ProgressState::Probe { asked } => *asked = false,
            ProgressState::Replicate { inflight, nudge } => *nudge = !inflight.is_empty(),
            ProgressState::Snapshot(_) => unreachable!("returned above"),
        }
        self.must_ask()
    }

    /// The log no longer reaches back to the follower: begins to send a snapshot.
    pub(crate) fn install(&mut self, now: Baseline) {
        self.state = ProgressState::Snapshot(Sending::new(now));
    }

    /// The snapshot on its way to the follower.
    pub(crate) const fn sending(&self) -> Option<&Sending> {
        match &self.state {
            ProgressState::Snapshot(sending) => Some(sending),
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => None,
        }
    }

    pub(crate) const fn sending_mut(&mut self) -> Option<&mut Sending> {
        match &mut self.state {
            ProgressState::Snapshot(sending) => Some(sending),
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => None,
        }
    }

    pub(crate) fn check(&self) {
        assert!(self.matched < self.next, "what is known to match is not sent again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install_snapshot::ChunkLimits;
    use crate::snapshot::SnapshotId;
    use crate::types::{EntryId, Incarnation, NodeId, Term};

    const START: Baseline = Baseline { appended_bytes: 0, log_start: Index(0) };
    const WINDOW: InflightLimits = InflightLimits { appends_max: 2, entries_max: 4, bytes_max: 50 };

    /// Each entry weighs 10 bytes, except the tenth, which weighs 100.
    fn weights() -> Weights {
        let mut weights = Weights::default();
        (1..=20).for_each(|index| weights.append(Index(index), if index == 10 { 100 } else { 10 }));
        weights
    }

    /// The end of the next append, if one may be sent.
    fn window_end(follower: &Progress) -> Option<u64> {
        let end = || follower.window_end(Index(20), WINDOW, &weights()).0;
        follower.may_send(WINDOW).then(end)
    }

    fn progress(next: u64) -> Progress {
        Progress::new(MemberId::new(NodeId(2), Incarnation(2)), Index(next))
    }

    #[test]
    fn a_probe_waits_for_its_answer_and_then_appends_are_pipelined() {
        let mut follower = progress(12);
        assert_eq!(window_end(&follower), Some(15), "four entries");
        follower.sent(Index(15), Index(0), 0);
        assert_eq!(window_end(&follower), None, "one question at a time");
        assert!(follower.appended(Index(12), START));
        assert_eq!((follower.matched, follower.next), (Index(12), Index(13)));
        follower.sent(Index(14), Index(0), 0);
        assert_eq!(window_end(&follower), Some(17), "fifty bytes");
        follower.sent(Index(17), Index(0), 0);
        assert_eq!(window_end(&follower), None, "two appends");
        assert!(follower.appended(Index(15), START));
        assert_eq!(window_end(&follower), Some(20), "what is not answered counts from its middle");
    }

    #[test]
    fn an_entry_larger_than_the_window_goes_alone() {
        let mut follower = progress(8);
        follower.appended(Index(7), START);
        assert_eq!(window_end(&follower), Some(9), "not the large one");
        follower.sent(Index(9), Index(0), 0);
        assert_eq!(window_end(&follower), Some(9), "it has to wait");
        follower.appended(Index(9), START);
        assert_eq!(window_end(&follower), Some(10));
        follower.sent(Index(10), Index(0), 0);
        assert_eq!(window_end(&follower), Some(10), "nothing beside it");
        follower.appended(Index(10), START);
        assert_eq!(window_end(&follower), Some(14));
    }

    #[test]
    fn only_a_heartbeat_after_the_append_causes_a_repeat() {
        let mut follower = progress(12);
        follower.sent(Index(15), Index(0), 3);
        follower.heartbeat_answered(3);
        assert_eq!(window_end(&follower), None, "the answer may still come");
        follower.heartbeat_answered(4);
        assert_eq!(window_end(&follower), Some(15));
        follower.appended(Index(12), START);
        follower.sent(Index(14), Index(0), 4);
        follower.heartbeat_answered(4);
        assert!(!follower.must_ask());
        follower.heartbeat_answered(5);
        assert!(follower.must_ask(), "the last append may be lost");
        assert_eq!(window_end(&follower), Some(14), "asked without entries");
    }

    #[test]
    fn the_window_is_as_wide_as_it_says() {
        let mut follower = progress(12);
        follower.appended(Index(11), START);
        assert!(!follower.must_ask(), "nothing is amiss");
        assert!(!follower.appended(Index(11), START), "no news");
        follower.sent(Index(12), Index(0), 1);
        let end = |window| follower.window_end(Index(20), window, &weights()).0;
        assert_eq!(
            end(InflightLimits { bytes_max: 40, ..WINDOW }),
            15,
            "three more beside the first"
        );
        assert_eq!(end(InflightLimits { bytes_max: 19, ..WINDOW }), 12, "none more");
        assert_eq!(end(InflightLimits { entries_max: 2, ..WINDOW }), 14);
        assert_eq!(follower.window_end(Index(13), WINDOW, &weights()), Index(13));
        assert!(!follower.may_send(InflightLimits { appends_max: 1, ..WINDOW }));
        assert!(follower.may_send(InflightLimits { appends_max: 2, ..WINDOW }));
        follower.appended(Index(12), START);
        assert!(follower.may_send(InflightLimits { appends_max: 1, ..WINDOW }), "it is answered");
    }

    #[test]
    fn a_follower_that_answers_only_heartbeats_is_asked_again() {
        let mut follower = progress(5);
        follower.appended(Index(4), START);
        follower.heartbeat_answered(1);
        assert!(!follower.must_ask(), "nothing is under way");
        follower.sent(Index(5), Index(0), 1);
        follower.sent(Index(6), Index(0), 1);
        assert!(!follower.may_send(WINDOW));
        follower.heartbeat_answered(2);
        assert!(follower.must_ask() && follower.may_send(WINDOW), "however full the window is");
        assert_eq!(window_end(&follower), Some(6), "with nothing in it");
        follower.sent(Index(6), Index(0), 2);
        assert!(!follower.must_ask(), "once");
    }

    #[test]
    fn a_rejection_steps_back_to_the_hint_but_never_below_matched() {
        let mut follower = progress(9);
        follower.sent(Index(9), Index(0), 0);
        assert!(!follower.rejected(Index(5), Index(2)), "an answer to another question");
        assert!(follower.rejected(Index(8), Index(4)));
        assert_eq!(follower.next, Index(5));
        follower.sent(Index(9), Index(0), 0);
        follower.appended(Index(9), START);
        assert!(!follower.rejected(Index(8), Index(0)), "it is known to match");
        follower.sent(Index(12), Index(0), 0);
        assert!(follower.rejected(Index(12), Index(3)));
        assert_eq!(follower.next, Index(10));
    }

    #[test]
    fn replication_resumes_once_the_log_reaches_back_to_the_follower() {
        let mut follower = progress(3);
        follower.install(START);
        follower.appended(Index(1), Baseline { log_start: Index(8), ..START });
        assert_eq!(follower.name(), "snapshot");
        follower.appended(Index(8), Baseline { log_start: Index(8), ..START });
        assert_eq!((follower.name(), follower.next), ("replicate", Index(9)));
    }

    #[test]
    fn a_follower_whose_snapshot_is_outdated_is_offered_another() {
        let limits = ChunkLimits { bytes_max: 10, inflight_max: 10 };
        let last = EntryId::new(Term(1), Index(8));
        let mut follower = progress(3);
        follower.install(START);
        let sending = follower.sending_mut().expect("begun");
        sending.next_chunk(limits);
        sending.received(SnapshotId { last, length: 5, checksum: 0 }, 5);
        follower.appended(Index(8), Baseline { log_start: Index(9), ..START });
        let sending = follower.sending_mut().expect("once more");
        assert_eq!(sending.next_chunk(limits), Some((None, 0)));
    }
}
