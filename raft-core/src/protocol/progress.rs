//! A leader's view of one follower, [`Progress`], with a method for each state transition.
//!
//! The leader first *probes* a follower with one append at a time, until the logs match. The leader
//! then *replicates* with a window of appends in flight, so `next` runs ahead of `matched`. If the
//! entries that the follower needs are compacted, the leader sends a *snapshot* (paper §7).

use crate::extensions::{Agreement, Eligibility, FlowControl};
use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::protocol::install_snapshot::{LogPosition, SnapshotSender};
use crate::protocol::slow_start::SlowStart;
use crate::protocol::weights::Weights;
use crate::vocabulary::{Config, Index, MemberId};
use alloc::collections::VecDeque;

/// The replication progress of one follower. Invariant, asserted by [`Progress::check`]:
/// `matched < next`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    pub(crate) member: MemberId,
    /// The highest index known to be durable on the follower and to match the leader's log.
    pub(crate) matched: Index,
    /// The next index to send.
    pub(crate) next: Index,
    /// The highest commit index sent.
    pub(crate) commit_sent: Index,
    /// The latest heartbeat round that the follower has acknowledged.
    pub(crate) round: u64,
    /// The heartbeat round that preceded the last append. A response to a later round shows that
    /// the append should have arrived.
    last_append_round: u64,
    /// Whether the follower has responded since the last quorum check, or was quiet then.
    pub(crate) active: bool,
    pub(crate) flow_control: FlowControl,
    pub(crate) eligibility: Eligibility,
    pub(crate) agreement: Agreement,
    /// Limits the entries in flight.
    slow_start: SlowStart,
    state: ProgressState,
}

/// The last index of each append in flight.
type Inflight = VecDeque<Index>;

/// Limits on the appends in flight to one follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InflightLimits {
    pub(crate) appends_max: usize,
    /// The maximum number of entries in one append.
    pub(crate) entries_max: u64,
    pub(crate) bytes_max: u64,
    /// The maximum size of the entries in a probe, if probes have a limit of their own.
    pub(crate) probe_bytes_max: Option<u64>,
}

impl Config {
    pub(crate) const fn inflight_limits(&self) -> InflightLimits {
        InflightLimits {
            appends_max: self.inflight_appends_max,
            entries_max: self.append_entries_max,
            bytes_max: self.inflight_bytes_max,
            probe_bytes_max: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ProgressState {
    /// The match point is unknown. `in_flight` is set while a probe awaits its response.
    Probe { in_flight: bool },
    /// Appends are pipelined. `suspects_loss` is set if the last append may be lost and no later
    /// append would reveal the loss.
    Replicate { inflight: Inflight, suspects_loss: bool },
    /// The entries that the follower needs are compacted.
    Snapshot(SnapshotSender),
}

impl Progress {
    /// Creates the progress of a follower whose log is unknown. The first append probes whether the
    /// follower holds the entry before `next`.
    pub(crate) const fn new(member: MemberId, next: Index) -> Self {
        Self {
            member,
            matched: Index(0),
            next,
            commit_sent: Index(0),
            round: 0,
            last_append_round: 0,
            active: true,
            flow_control: FlowControl::NEW,
            eligibility: Eligibility::NEW,
            agreement: Agreement::NONE,
            slow_start: SlowStart::UNLIMITED,
            state: ProgressState::Probe { in_flight: false },
        }
    }

    /// Resets the progress of a follower that has lost entries, and probes again from `next`.
    pub(crate) fn restart(&mut self, next: Index) {
        self.matched = Index(0);
        self.next = next;
        self.commit_sent = Index(0);
        self.flow_control = FlowControl::NEW;
        self.state = ProgressState::Probe { in_flight: false };
    }

    /// Returns the number of appends in flight, if they are pipelined.
    pub(crate) fn pipelined_appends(&self) -> Option<usize> {
        let ProgressState::Replicate { inflight, .. } = &self.state else { return None };
        Some(inflight.len())
    }

    /// Whether the window allows another append.
    pub(crate) fn can_send(&self, window: InflightLimits) -> bool {
        bug!(AppendsExceedWindow => if self.pipelined_appends().is_some() { return true });
        match &self.state {
            ProgressState::Probe { in_flight } => !in_flight,
            // After a suspected loss, an empty append may be sent as a probe even if the window is
            // full.
            ProgressState::Replicate { suspects_loss: true, .. } => true,
            ProgressState::Replicate { inflight, .. } => {
                limit::record_usage(Limit::InflightAppends, || inflight.len());
                !limit::is_hit(Limit::InflightAppends, inflight.len() >= window.appends_max)
            }
            ProgressState::Snapshot(_) => false,
        }
    }

    /// Whether the leader must send an append to get a response, even an append without entries.
    pub(crate) const fn needs_probe(&self) -> bool {
        matches!(
            self.state,
            ProgressState::Probe { .. } | ProgressState::Replicate { suspects_loss: true, .. }
        )
    }

    /// Returns the last index that the next append may carry, within the limits on entries per
    /// append and bytes in flight. `weights` provides the sizes of the log's entries. Returns
    /// `next.prev()`, which means no entries, if the window is full or an append may be lost.
    pub(crate) fn window_end(
        &self,
        log_end: Index,
        window: InflightLimits,
        weights: &Weights,
    ) -> Index {
        let prev = self.next.prev();

        // The entries after `window_start` count against the byte limit.
        let window_start = match &self.state {
            ProgressState::Replicate { suspects_loss: true, .. } => return prev,
            ProgressState::Replicate { inflight, .. } if !inflight.is_empty() => self.matched,
            _ => prev,
        };

        let end_max = log_end.min(Index(prev.0 + window.entries_max));
        limit::is_hit(Limit::AppendEntries, end_max < log_end);

        // A probe may be rejected, so it should not carry much data.
        if matches!(self.state, ProgressState::Probe { .. })
            && let Some(bytes) = window.probe_bytes_max
        {
            return end_max.min(weights.last_index_within(prev, bytes)).max(prev);
        }

        // After a loss, the window reopens gradually.
        let allowed = self.slow_start.limit(end_max.0.saturating_sub(window_start.0));
        let end_max = Index(window_start.0 + allowed).max(prev).min(end_max);

        // A single entry may be in flight regardless of its size.
        if end_max <= window_start.next() {
            return end_max;
        }

        // With no entries in flight, send at least one entry. Otherwise the append may be empty.
        let end_min = if window_start == prev { prev.next() } else { prev };
        let end = end_max.min(weights.last_index_within(window_start, window.bytes_max));
        limit::is_hit(Limit::InflightBytes, end < end_max);
        end.max(end_min)
    }

    /// Returns the name of the state, as shown in `FollowerStatus`.
    pub(crate) const fn name(&self) -> &'static str {
        match self.state {
            ProgressState::Probe { .. } => "probe",
            ProgressState::Replicate { .. } => "replicate",
            ProgressState::Snapshot(_) => "snapshot",
        }
    }

    /// Records that an append up to index `last` was sent after heartbeat `round`. If `last` is
    /// below `next`, the append was empty.
    pub(crate) fn on_append_sent(&mut self, last: Index, commit: Index, round: u64) {
        self.last_append_round = round;
        self.commit_sent = self.commit_sent.max(commit);

        match &mut self.state {
            ProgressState::Probe { in_flight } => *in_flight = true,
            ProgressState::Replicate { inflight, suspects_loss } => {
                *suspects_loss = false;
                if last >= self.next {
                    inflight.push_back(last);
                    self.next = last.next();
                }
            }
            ProgressState::Snapshot(_) => unreachable!("no appends during a snapshot"),
        }
    }

    /// Records that the follower's log matches up to `matched`, and switches to replication if the
    /// leader still has the following entries. Returns whether the match index advanced.
    pub(crate) fn on_appended(&mut self, matched: Index, log_position: LogPosition) -> bool {
        let has_advanced = matched > self.matched;
        match self.snapshot_sender() {
            // The entries after a snapshot cross the link that has lost its chunks.
            Some(sender) if sender.is_in_slow_start() => self.slow_start.on_loss(),
            _ => self.slow_start.on_acknowledged(matched.0.saturating_sub(self.matched.0)),
        }

        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());

        match &mut self.state {
            ProgressState::Replicate { inflight, .. } => {
                while inflight.front().is_some_and(|last| *last <= matched) {
                    inflight.pop_front();
                }
            }
            // The follower still needs compacted entries. If the follower has installed the
            // snapshot, the leader has since compacted further and must send a newer snapshot.
            // Otherwise the current transfer continues.
            ProgressState::Snapshot(sender) if self.matched < log_position.log_start => {
                if sender.is_done(self.matched) {
                    self.start_snapshot(log_position);
                }
            }
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => {
                self.next = self.matched.next();
                self.state =
                    ProgressState::Replicate { inflight: Inflight::new(), suspects_loss: false };
            }
        }

        has_advanced
    }

    /// Handles the follower's rejection of an append after index `prev`. The logs may match at
    /// `match_hint`. Returns whether the leader should probe again; a stale rejection changes
    /// nothing.
    pub(crate) fn on_rejected(&mut self, prev: Index, match_hint: Index) -> bool {
        // A rejection is stale unless it refers to the current probe or, during replication, to an
        // index beyond the match index.
        let is_stale = match self.state {
            ProgressState::Probe { .. } => prev != self.next.prev(),
            ProgressState::Replicate { .. } => prev <= self.matched,
            ProgressState::Snapshot(_) => true,
        };
        if is_stale {
            return false;
        }

        // Once the logs have matched, only a lost append explains a rejection.
        if self.pipelined_appends().is_some() {
            self.slow_start.on_loss();
        }

        // Retry after the hint, but no later than the rejected index and always above `matched`.
        self.next = match_hint.next().min(prev).max(self.matched.next());
        self.state = ProgressState::Probe { in_flight: false };
        true
    }

    /// Handles a heartbeat response. An unacknowledged append that was sent before the heartbeat
    /// may be lost, unless the heartbeat is among the `overtaking_rounds` that may have overtaken
    /// it. Returns whether the leader should send another append to find out.
    pub(crate) fn on_heartbeat_ack(&mut self, round: u64, overtaking_rounds: u64) -> bool {
        self.round = self.round.max(round);
        self.agreement.on_response(round);
        if let ProgressState::Snapshot(sender) = &mut self.state {
            sender.on_any_response();
            return false;
        }

        // A heartbeat that preceded the last append reveals nothing about that append.
        if round <= self.last_append_round + overtaking_rounds {
            return false;
        }

        match &mut self.state {
            ProgressState::Probe { in_flight } => *in_flight = false,
            ProgressState::Replicate { inflight, suspects_loss } => {
                *suspects_loss = !inflight.is_empty()
            }
            ProgressState::Snapshot(_) => unreachable!("returned above"),
        }
        self.needs_probe()
    }

    /// Records that the link to the follower is congested, which makes retransmissions expensive.
    pub(crate) const fn on_congestion(&mut self) {
        self.slow_start.on_congestion();
        if let Some(sender) = self.snapshot_sender_mut() {
            sender.on_congestion();
        }
    }

    /// Records that the congestion has ended, and that the follower keeps up with the log.
    pub(crate) const fn end_slow_start(&mut self) {
        self.slow_start = SlowStart::UNLIMITED;
    }

    /// Whether a loss on a congested link still limits the entries in flight.
    pub(crate) const fn is_in_slow_start(&self) -> bool {
        self.slow_start.is_active()
    }

    /// Treats the appends in flight as lost. The next heartbeat response triggers a probe.
    pub(crate) fn abandon_appends(&mut self) {
        if self.pipelined_appends().is_some_and(|appends| appends > 0) {
            self.next = self.matched.next();
            self.state = ProgressState::Probe { in_flight: true };
        }
    }

    /// Starts a snapshot transfer, because the entries that the follower needs are compacted.
    pub(crate) fn start_snapshot(&mut self, log_position: LogPosition) {
        self.state = ProgressState::Snapshot(SnapshotSender::new(log_position));
    }

    /// Returns the snapshot transfer to this follower, if one is in progress.
    pub(crate) const fn snapshot_sender(&self) -> Option<&SnapshotSender> {
        match &self.state {
            ProgressState::Snapshot(sender) => Some(sender),
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => None,
        }
    }

    pub(crate) const fn snapshot_sender_mut(&mut self) -> Option<&mut SnapshotSender> {
        match &mut self.state {
            ProgressState::Snapshot(sender) => Some(sender),
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => None,
        }
    }

    pub(crate) fn check(&self) {
        assert!(self.matched < self.next, "the next index is above the match index");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::install_snapshot::ChunkLimits;
    use crate::vocabulary::SnapshotId;
    use crate::vocabulary::{EntryId, Incarnation, NodeId, Term};

    const START: LogPosition = LogPosition { appended_bytes: 0, log_start: Index(0) };
    const WINDOW: InflightLimits =
        InflightLimits { appends_max: 2, entries_max: 4, bytes_max: 50, probe_bytes_max: None };

    /// Each entry has 10 bytes, except the tenth, which has 100.
    fn weights() -> Weights {
        let mut weights = Weights::default();
        (1..=20).for_each(|index| weights.append(Index(index), if index == 10 { 100 } else { 10 }));
        weights
    }

    /// Returns the last index of the next append, if an append may be sent.
    fn window_end(follower: &Progress) -> Option<u64> {
        let end = || follower.window_end(Index(20), WINDOW, &weights()).0;
        follower.can_send(WINDOW).then(end)
    }

    fn progress(next: u64) -> Progress {
        Progress::new(MemberId::new(NodeId(2), Incarnation(2)), Index(next))
    }

    #[test]
    fn successful_probe_enables_pipelining() {
        let mut follower = progress(12);
        assert_eq!(window_end(&follower), Some(15), "four entries");
        follower.on_append_sent(Index(15), Index(0), 0);
        assert_eq!(window_end(&follower), None, "one probe at a time");
        assert!(follower.on_appended(Index(12), START));
        assert_eq!((follower.matched, follower.next), (Index(12), Index(13)));
        follower.on_append_sent(Index(14), Index(0), 0);
        assert_eq!(window_end(&follower), Some(17), "fifty bytes");
        follower.on_append_sent(Index(17), Index(0), 0);
        assert_eq!(window_end(&follower), None, "two appends");
        assert!(follower.on_appended(Index(15), START));
        assert_eq!(window_end(&follower), Some(20), "a partly acknowledged append counts in part");
    }

    #[test]
    fn appends_start_small_after_loss_on_congested_link() {
        for (is_congested, expected) in [(false, [4, 4, 0]), (true, [1, 2, 4])] {
            let mut follower = progress(12);
            if is_congested {
                follower.on_congestion();
            }
            follower.on_appended(Index(11), START);
            follower.on_append_sent(Index(15), Index(0), 0);
            follower.on_rejected(Index(15), Index(11));
            follower.on_appended(Index(12), START);

            let lengths = [(); 3].map(|()| {
                let matched = follower.matched.0;
                let end = window_end(&follower).unwrap();
                follower.on_appended(Index(end), START);
                end - matched
            });
            assert_eq!(lengths, expected);
        }
    }

    #[test]
    fn snapshot_window_reopens_slowly_after_loss_on_congested_link() {
        const LIMITS: ChunkLimits = ChunkLimits { bytes_max: 10, inflight_max: 50 };
        let snapshot = SnapshotId { last: EntryId::ZERO, length: 1_000, checksum: 0 };

        for (is_congested, expected) in [(false, [1, 5, 5, 5, 5]), (true, [1, 1, 2, 4, 5])] {
            let mut follower = progress(1);
            follower.start_snapshot(START);
            if is_congested {
                follower.on_congestion();
            }

            // With a timeout of one tick, the first tick causes a retransmission.
            let sender = follower.snapshot_sender_mut().unwrap();
            sender.on_received(snapshot, 0);
            sender.tick(1, LIMITS);

            let mut stored = 0;
            let windows = [(); 5].map(|()| {
                let chunks = core::iter::from_fn(|| sender.next_chunk(LIMITS)).count() as u64;
                stored += chunks * LIMITS.bytes_max;
                sender.on_received(snapshot, stored);
                chunks
            });
            assert_eq!(windows, expected);
        }
    }

    #[test]
    fn oversized_entry_is_sent_alone() {
        let mut follower = progress(8);
        follower.on_appended(Index(7), START);
        assert_eq!(window_end(&follower), Some(9), "not the large one");
        follower.on_append_sent(Index(9), Index(0), 0);
        assert_eq!(window_end(&follower), Some(9), "it has to wait");
        follower.on_appended(Index(9), START);
        assert_eq!(window_end(&follower), Some(10));
        follower.on_append_sent(Index(10), Index(0), 0);
        assert_eq!(window_end(&follower), Some(10), "nothing beside it");
        follower.on_appended(Index(10), START);
        assert_eq!(window_end(&follower), Some(14));
    }

    #[test]
    fn only_later_heartbeat_triggers_resend() {
        let mut follower = progress(12);
        follower.on_append_sent(Index(15), Index(0), 3);
        follower.on_heartbeat_ack(3, 0);
        assert_eq!(window_end(&follower), None, "the response may still come");
        follower.on_heartbeat_ack(4, 0);
        assert_eq!(window_end(&follower), Some(15));
        follower.on_appended(Index(12), START);
        follower.on_append_sent(Index(14), Index(0), 4);
        follower.on_heartbeat_ack(4, 0);
        assert!(!follower.needs_probe());
        follower.on_heartbeat_ack(5, 0);
        assert!(follower.needs_probe(), "the last append may be lost");
        assert_eq!(window_end(&follower), Some(14), "an empty append");
    }

    #[test]
    fn window_respects_each_limit() {
        let mut follower = progress(12);
        follower.on_appended(Index(11), START);
        assert!(!follower.needs_probe(), "nothing is amiss");
        assert!(!follower.on_appended(Index(11), START), "no progress");
        follower.on_append_sent(Index(12), Index(0), 1);
        let end = |window| follower.window_end(Index(20), window, &weights()).0;
        assert_eq!(
            end(InflightLimits { bytes_max: 40, ..WINDOW }),
            15,
            "three more beside the first"
        );
        assert_eq!(end(InflightLimits { bytes_max: 19, ..WINDOW }), 12, "none more");
        assert_eq!(end(InflightLimits { entries_max: 2, ..WINDOW }), 14);
        assert_eq!(follower.window_end(Index(13), WINDOW, &weights()), Index(13));
        assert!(!follower.can_send(InflightLimits { appends_max: 1, ..WINDOW }));
        assert!(follower.can_send(InflightLimits { appends_max: 2, ..WINDOW }));
        follower.on_appended(Index(12), START);
        assert!(
            follower.can_send(InflightLimits { appends_max: 1, ..WINDOW }),
            "the append is acknowledged"
        );
    }

    #[test]
    fn lost_appends_trigger_empty_probe() {
        let mut follower = progress(5);
        follower.on_appended(Index(4), START);
        follower.on_heartbeat_ack(1, 0);
        assert!(!follower.needs_probe(), "nothing is in flight");
        follower.on_append_sent(Index(5), Index(0), 1);
        follower.on_append_sent(Index(6), Index(0), 1);
        assert!(!follower.can_send(WINDOW));
        follower.on_heartbeat_ack(2, 0);
        assert!(follower.needs_probe() && follower.can_send(WINDOW), "however full the window is");
        assert_eq!(window_end(&follower), Some(6), "with nothing in it");
        follower.on_append_sent(Index(6), Index(0), 2);
        assert!(!follower.needs_probe(), "once");
    }

    #[test]
    fn rejection_backs_up_to_hint_or_match() {
        let mut follower = progress(9);
        follower.on_append_sent(Index(9), Index(0), 0);
        assert!(!follower.on_rejected(Index(5), Index(2)), "a stale rejection");
        assert!(follower.on_rejected(Index(8), Index(4)));
        assert_eq!(follower.next, Index(5));
        follower.on_append_sent(Index(9), Index(0), 0);
        follower.on_appended(Index(9), START);
        assert!(!follower.on_rejected(Index(8), Index(0)), "it is known to match");
        follower.on_append_sent(Index(12), Index(0), 0);
        assert!(follower.on_rejected(Index(12), Index(3)));
        assert_eq!(follower.next, Index(10));
    }

    #[test]
    fn replication_resumes_after_snapshot() {
        let mut follower = progress(3);
        follower.start_snapshot(START);
        follower.on_appended(Index(1), LogPosition { log_start: Index(8), ..START });
        assert_eq!(follower.name(), "snapshot");
        follower.on_appended(Index(8), LogPosition { log_start: Index(8), ..START });
        assert_eq!((follower.name(), follower.next), ("replicate", Index(9)));
    }

    #[test]
    fn outdated_snapshot_triggers_new_offer() {
        let limits = ChunkLimits { bytes_max: 10, inflight_max: 10 };
        let last = EntryId::new(Term(1), Index(8));
        let mut follower = progress(3);
        follower.start_snapshot(START);
        let sender = follower.snapshot_sender_mut().expect("begun");
        sender.next_chunk(limits);
        sender.on_received(SnapshotId { last, length: 5, checksum: 0 }, 5);
        follower.on_appended(Index(8), LogPosition { log_start: Index(9), ..START });
        let sender = follower.snapshot_sender_mut().expect("once more");
        let offer = sender.next_chunk(limits).unwrap();
        assert_eq!((offer.snapshot, offer.offset), (None, 0));
    }
}
