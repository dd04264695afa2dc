//! The metrics of a node. The driver, disk jobs, the applier and callers record into a
//! [`MetricsRecorder`], and readers get a [`Metrics`] snapshot. The node's behavior never depends
//! on its metrics.

use holm_raft_core::{Dropped, bug};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The bucket bounds for durations, in microseconds: powers of two from 16 µs to 2.1 s.
const MICROS_BOUNDS: [u64; 18] = doubling_bounds(16);
/// The bucket bounds for counts: powers of two up to 1,024, which is the number of messages and
/// requests that one iteration of the driver's event loop drains at most.
const COUNT_BOUNDS: [u64; 11] = doubling_bounds(1);

/// Returns `N` bucket bounds that start at `first` and double each time.
const fn doubling_bounds<const N: usize>(first: u64) -> [u64; N] {
    let mut bounds = [first; N];
    let mut position = 1;
    while position < N {
        bounds[position] = bounds[position - 1] * 2;
        position += 1;
    }
    bounds
}

/// A histogram of durations or counts.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Distribution {
    /// The inclusive upper bound of each bucket, in ascending order. Durations are in microseconds.
    pub bounds: &'static [u64],
    /// The number of values in each bucket. The last bucket has no bound, and counts all larger
    /// values.
    pub counts: Vec<u64>,
    /// The sum of all values.
    pub sum: u64,
}

/// A snapshot of a node's counters and histograms, accumulated since the node was opened.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Metrics {
    /// The number of times that the node has learned of a new leader.
    pub leader_changes: u64,
    /// The number of local proposals that are in flight.
    pub proposals_pending: u64,
    /// The number of local proposals that have failed.
    pub proposals_failed: u64,
    /// The number of messages that the Raft core has dropped, by reason.
    pub messages_dropped: BTreeMap<&'static str, u64>,
    /// The number of snapshots from a leader that this member has installed.
    pub snapshots_installed: u64,
    /// The number of times that this member has refused a user session, a single-use ticket or a
    /// claim (a lease on a key), under the keys `session`, `ticket` and `claim`.
    pub refused: BTreeMap<&'static str, u64>,
    /// The number of times that this member has detected corruption in its files, under the keys
    /// `log` and `snapshot`.
    pub corruptions: BTreeMap<&'static str, u64>,
    /// The duration of each iteration of the driver's event loop, excluding idle time, in
    /// microseconds.
    pub turns: Distribution,
    /// The number of inputs that each iteration of the driver's event loop handled.
    pub turn_inputs: Distribution,
    /// The duration of each fsync of the log, in microseconds.
    pub syncs: Distribution,
    /// The time to apply each batch of commands, in microseconds.
    pub applies: Distribution,
    /// The time to encode and save each snapshot, in microseconds.
    pub snapshot_saves: Distribution,
    /// The round-trip times to each other member by id, in microseconds.
    pub round_trips: BTreeMap<u64, Distribution>,
}

/// The kinds of credential that a member can refuse, as counted in the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CredentialKind {
    Session,
    Ticket,
    /// A claim on a key that has another holder, or an operation under a claim that has ended.
    Claim,
}

impl CredentialKind {
    const ALL: [Self; 3] = [Self::Session, Self::Ticket, Self::Claim];

    const fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Ticket => "ticket",
            Self::Claim => "claim",
        }
    }
}

/// The kind of file in which corruption was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CorruptFile {
    Log,
    Snapshot,
}

/// The thread-safe counters and histograms in which a node records its metrics.
#[derive(Debug)]
pub struct MetricsRecorder {
    leader_changes: AtomicU64,
    proposals_pending: AtomicU64,
    proposals_failed: AtomicU64,
    snapshots_installed: AtomicU64,
    /// Indexed by [`CredentialKind`].
    refused: [AtomicU64; CredentialKind::ALL.len()],
    /// Indexed by [`CorruptFile`].
    corruptions: [AtomicU64; 2],
    dropped: Mutex<Dropped>,
    iterations: Histogram,
    iteration_inputs: Histogram,
    syncs: Histogram,
    applies: Histogram,
    snapshot_saves: Histogram,
    /// The latency of successful proposals.
    proposal_latency: Histogram,
    /// For each member, the latest round-trip time and the histogram of all of them.
    round_trips: Mutex<BTreeMap<u64, (Duration, Histogram)>>,
}

impl Default for MetricsRecorder {
    fn default() -> Self {
        Self {
            leader_changes: AtomicU64::new(0),
            proposals_pending: AtomicU64::new(0),
            proposals_failed: AtomicU64::new(0),
            snapshots_installed: AtomicU64::new(0),
            refused: Default::default(),
            corruptions: Default::default(),
            dropped: Mutex::default(),
            iterations: Histogram::new(&MICROS_BOUNDS),
            iteration_inputs: Histogram::new(&COUNT_BOUNDS),
            syncs: Histogram::new(&MICROS_BOUNDS),
            applies: Histogram::new(&MICROS_BOUNDS),
            snapshot_saves: Histogram::new(&MICROS_BOUNDS),
            proposal_latency: Histogram::new(&MICROS_BOUNDS),
            round_trips: Mutex::default(),
        }
    }
}

impl MetricsRecorder {
    /// Counts a change of leader.
    pub fn record_leader_change(&self) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_snapshot_install(&self) {
        self.snapshots_installed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_refusal(&self, kind: CredentialKind) {
        self.refused[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_corruption(&self, file: CorruptFile) {
        self.corruptions[file as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Records an iteration of the driver's event loop that ends now.
    pub(crate) fn record_iteration(&self, started_at: Instant, inputs: usize) {
        self.iterations.add_duration(started_at.elapsed());
        self.iteration_inputs.add(u64::try_from(inputs).unwrap_or(u64::MAX));
    }

    pub(crate) fn record_apply(&self, started_at: Instant) {
        self.applies.add_duration(started_at.elapsed());
    }

    /// Replaces the counts of messages that the Raft core has dropped.
    pub(crate) fn record_dropped(&self, dropped: Dropped) {
        *lock(&self.dropped) = dropped;
    }

    /// Records the latest round-trip time to a member. Callers may report the same measurement
    /// repeatedly, so two consecutive identical values count once.
    pub fn record_round_trip(&self, node: u64, duration: Duration) {
        let mut by_member = lock(&self.round_trips);
        // `Duration::MAX` stands for "no measurement yet", so the first value always counts.
        let empty_entry = || (Duration::MAX, Histogram::new(&MICROS_BOUNDS));
        let (latest, histogram) = by_member.entry(node).or_insert_with(empty_entry);

        if *latest != duration {
            *latest = duration;
            histogram.add_duration(duration);
        }
    }

    /// Counts a proposal as pending while the returned guard exists. The proposal counts as failed
    /// unless [`succeed`](PendingProposalGuard::succeed) is called on the guard.
    pub(crate) fn start_proposal(&self, started_at: Instant) -> PendingProposalGuard<'_> {
        self.proposals_pending.fetch_add(1, Ordering::Relaxed);
        PendingProposalGuard { recorder: self, has_succeeded: false, started_at }
    }

    /// Returns the latency histogram of successful proposals.
    pub(crate) fn proposal_latency_histogram(&self) -> Distribution {
        self.proposal_latency.snapshot()
    }

    /// Wraps `job` so that its run time is recorded in the selected histogram.
    pub(crate) fn timed<R>(
        self: &Arc<Self>,
        histogram: fn(&Self) -> &Histogram,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Box<dyn FnOnce() -> R + Send> {
        let recorder = Arc::clone(self);
        Box::new(move || {
            let started_at = Instant::now();
            let result = job();
            histogram(&recorder).add_duration(started_at.elapsed());
            result
        })
    }

    pub(crate) const fn syncs(&self) -> &Histogram {
        &self.syncs
    }

    pub(crate) const fn snapshot_saves(&self) -> &Histogram {
        &self.snapshot_saves
    }

    /// Returns a snapshot of all metrics.
    pub fn snapshot(&self) -> Metrics {
        // The Raft core drops a message that is addressed to another member (`misdirected`), comes
        // from a non-member (`stranger`), could not come from a correct member (`impossible`),
        // responds to an earlier term or role (`outdated`), or arrives while the disk is full
        // (`full`).
        let Dropped { misdirected, stranger, impossible, outdated, full } = *lock(&self.dropped);

        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let by_member = lock(&self.round_trips);
        Metrics {
            leader_changes: count(&self.leader_changes),
            proposals_pending: count(&self.proposals_pending),
            proposals_failed: count(&self.proposals_failed),
            messages_dropped: BTreeMap::from([
                ("misdirected", misdirected),
                ("stranger", stranger),
                ("impossible", impossible),
                ("outdated", outdated),
                ("full", full),
            ]),
            snapshots_installed: count(&self.snapshots_installed),
            refused: CredentialKind::ALL
                .into_iter()
                .zip(self.refused.each_ref().map(count))
                .map(|(kind, count)| (kind.name(), count))
                .collect(),
            corruptions: BTreeMap::from([
                ("log", count(&self.corruptions[CorruptFile::Log as usize])),
                ("snapshot", count(&self.corruptions[CorruptFile::Snapshot as usize])),
            ]),
            // A turn is one iteration of the driver's event loop.
            turns: self.iterations.snapshot(),
            turn_inputs: self.iteration_inputs.snapshot(),
            syncs: self.syncs.snapshot(),
            applies: self.applies.snapshot(),
            snapshot_saves: self.snapshot_saves.snapshot(),
            round_trips: by_member
                .iter()
                .map(|(node, (_, histogram))| (*node, histogram.snapshot()))
                .collect(),
        }
    }
}

/// A guard that counts a proposal as pending, and as failed if it is dropped before `succeed` is
/// called.
pub(crate) struct PendingProposalGuard<'a> {
    recorder: &'a MetricsRecorder,
    has_succeeded: bool,
    started_at: Instant,
}

impl PendingProposalGuard<'_> {
    /// Records the proposal's success and latency, and passes `reply` through.
    pub(crate) fn succeed<T>(mut self, reply: T) -> T {
        self.has_succeeded = true;
        self.recorder.proposal_latency.add_duration(self.started_at.elapsed());
        reply
    }
}

impl Drop for PendingProposalGuard<'_> {
    fn drop(&mut self) {
        bug!(FailedProposalStaysPending => if !self.has_succeeded { return });
        self.recorder.proposals_pending.fetch_sub(1, Ordering::Relaxed);
        if !self.has_succeeded {
            self.recorder.proposals_failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A histogram that any thread can update without a lock.
#[derive(Debug)]
pub(crate) struct Histogram {
    bounds: &'static [u64],
    counts: Vec<AtomicU64>,
    sum: AtomicU64,
}

impl Histogram {
    fn new(bounds: &'static [u64]) -> Self {
        // One extra bucket counts the values above the last bound.
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    fn add_duration(&self, duration: Duration) {
        self.add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    fn add(&self, value: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    fn snapshot(&self) -> Distribution {
        Distribution {
            bounds: self.bounds,
            counts: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_uses_lowest_fitting_bucket() {
        let histogram = Histogram::new(&COUNT_BOUNDS);
        for value in [0, 1, 2, 3, 4, 1024, 1025] {
            histogram.add(value);
        }
        let distribution = histogram.snapshot();
        assert_eq!(distribution.bounds, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024]);
        assert_eq!(distribution.counts, [2, 1, 2, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
        assert_eq!(distribution.sum, 2059);
    }

    #[test]
    fn dropped_proposal_guard_counts_as_failure() {
        let recorder = Arc::new(MetricsRecorder::default());
        let counts = || {
            let metrics = recorder.snapshot();
            (metrics.proposals_pending, metrics.proposals_failed)
        };
        let (one, other) =
            (recorder.start_proposal(Instant::now()), recorder.start_proposal(Instant::now()));
        assert_eq!(counts(), (2, 0));
        assert_eq!(one.succeed(7), 7);
        assert_eq!(counts(), (1, 0));
        drop(other);
        assert_eq!(counts(), (0, 1));
    }

    #[test]
    fn repeated_round_trip_counts_once() {
        let recorder = MetricsRecorder::default();
        for micros in [500, 500, 500, 700, 500] {
            recorder.record_round_trip(2, Duration::from_micros(micros));
        }
        let metrics = recorder.snapshot();
        assert_eq!(metrics.round_trips[&2].counts.iter().sum::<u64>(), 3);
        assert_eq!(metrics.round_trips[&2].sum, 1700);
    }
}
