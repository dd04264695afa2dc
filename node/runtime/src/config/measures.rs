//! The metrics of a node. The driver, the disk's jobs, the state's task and callers record in
//! [`Measures`]; [`Measured`] is a copy for readers. The node itself never reads them.

use holm_raft_core::Dropped;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The buckets of durations, in microseconds: from 16 µs to 2.1 s, each twice the one before.
const MICROS: [u64; 18] = doubled(16);
/// The buckets of counts: up to 1,024, which is the most inputs of one turn.
const COUNTS: [u64; 11] = doubled(1);

const fn doubled<const N: usize>(first: u64) -> [u64; N] {
    let mut bounds = [first; N];
    let mut at = 1;
    while at < N {
        bounds[at] = bounds[at - 1] * 2;
        at += 1;
    }
    bounds
}

/// A histogram of durations or counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Distribution {
    /// The highest value of each bucket, ascending: microseconds, or a count.
    pub bounds: &'static [u64],
    /// How many values each bucket has. There is one more than bounds, for all higher values.
    pub counts: Vec<u64>,
    /// The sum of all values.
    pub sum: u64,
}

/// What a node has measured since it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measured {
    /// How often it has learned of a new leader.
    pub leader_changes: u64,
    /// Proposals made here that are not answered yet.
    pub proposals_pending: u64,
    /// Proposals made here that ended in an error.
    pub proposals_failed: u64,
    /// Messages that the protocol dropped, by reason.
    pub messages_dropped: BTreeMap<&'static str, u64>,
    /// Snapshots from a leader that replaced this member's state.
    pub snapshots_installed: u64,
    /// How many sessions, tickets and claims were refused here (`session`, `ticket`, `claim`).
    pub refused: BTreeMap<&'static str, u64>,
    /// How long the driver's turns took, from the first input to the last action, in microseconds.
    pub turns: Distribution,
    /// How many inputs each turn had.
    pub turn_inputs: Distribution,
    /// How long syncs of the log took on the disk's thread, in microseconds.
    pub syncs: Distribution,
    /// How long it took to apply batches of commands, in microseconds.
    pub applies: Distribution,
    /// How long it took to encode a snapshot and save it, in microseconds.
    pub snapshot_saves: Distribution,
    /// The round-trip times to each other member, in microseconds.
    pub round_trips: BTreeMap<u64, Distribution>,
}

/// What a caller presents to prove a right, and what can be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presented {
    Session,
    Ticket,
    /// A claim on a key that somebody else holds, or an action under a claim that has ended.
    Claim,
}

impl Presented {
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
pub(crate) enum Corrupt {
    Log,
    Snapshot,
}

/// The counters and histograms that the node records in.
#[derive(Debug)]
pub struct Measures {
    leader_changes: AtomicU64,
    proposals_pending: AtomicU64,
    proposals_failed: AtomicU64,
    snapshots_installed: AtomicU64,
    /// By [`Presented`].
    refused: [AtomicU64; Presented::ALL.len()],
    /// By [`Corrupt`].
    corruptions: [AtomicU64; 2],
    dropped: Mutex<Dropped>,
    turns: Histogram,
    turn_inputs: Histogram,
    syncs: Histogram,
    applies: Histogram,
    snapshot_saves: Histogram,
    /// Of proposals that were answered.
    answers: Histogram,
    /// By member, with the latest round trip.
    round_trips: Mutex<BTreeMap<u64, (Duration, Histogram)>>,
}

impl Default for Measures {
    fn default() -> Self {
        Self {
            leader_changes: AtomicU64::new(0),
            proposals_pending: AtomicU64::new(0),
            proposals_failed: AtomicU64::new(0),
            snapshots_installed: AtomicU64::new(0),
            refused: Default::default(),
            corruptions: Default::default(),
            dropped: Mutex::default(),
            turns: Histogram::of(&MICROS),
            turn_inputs: Histogram::of(&COUNTS),
            syncs: Histogram::of(&MICROS),
            applies: Histogram::of(&MICROS),
            snapshot_saves: Histogram::of(&MICROS),
            answers: Histogram::of(&MICROS),
            round_trips: Mutex::default(),
        }
    }
}

impl Measures {
    /// Counts a change of leader.
    pub fn leader_changed(&self) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn snapshot_installed(&self) {
        self.snapshots_installed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self, presented: Presented) {
        self.refused[presented as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn found(&self, corrupt: Corrupt) {
        self.corruptions[corrupt as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// How often corruption was found, by the kind of file.
    pub(crate) fn corruptions(&self) -> [(&'static str, u64); 2] {
        [("log", Corrupt::Log), ("snapshot", Corrupt::Snapshot)]
            .map(|(name, kind)| (name, self.corruptions[kind as usize].load(Ordering::Relaxed)))
    }

    /// Records a turn that ends now.
    pub(crate) fn turned(&self, begun: Instant, inputs: usize) {
        self.turns.add_duration(begun.elapsed());
        self.turn_inputs.add(u64::try_from(inputs).unwrap_or(u64::MAX));
    }

    pub(crate) fn applied(&self, begun: Instant) {
        self.applies.add_duration(begun.elapsed());
    }

    /// Replaces the counts of dropped frames.
    pub(crate) fn dropped(&self, dropped: Dropped) {
        *lock(&self.dropped) = dropped;
    }

    /// Records a member's latest round trip. Callers may repeat one, so two in a row that took
    /// exactly the same time count once.
    pub fn round_trip(&self, node: u64, took: Duration) {
        let mut trips = lock(&self.round_trips);
        let fresh = || (Duration::MAX, Histogram::of(&MICROS));
        let (latest, histogram) = trips.entry(node).or_insert_with(fresh);
        if *latest != took {
            *latest = took;
            histogram.add_duration(took);
        }
    }

    /// Counts a proposal as pending until the result is [`answered`](Pending::answered), or is
    /// dropped: then the proposal has failed.
    pub(crate) fn proposal(&self, begun: Instant) -> Pending<'_> {
        self.proposals_pending.fetch_add(1, Ordering::Relaxed);
        Pending { measures: self, is_answered: false, begun }
    }

    /// How long proposals took until they were answered.
    pub(crate) fn answer_times(&self) -> Distribution {
        self.answers.read()
    }

    /// The same job, which also records how long it took.
    pub(crate) fn timed<R>(
        self: &Arc<Self>,
        histogram: fn(&Self) -> &Histogram,
        job: impl FnOnce() -> R + Send + 'static,
    ) -> Box<dyn FnOnce() -> R + Send> {
        let measures = Arc::clone(self);
        Box::new(move || {
            let begun = Instant::now();
            let done = job();
            histogram(&measures).add_duration(begun.elapsed());
            done
        })
    }

    pub(crate) const fn syncs(&self) -> &Histogram {
        &self.syncs
    }

    pub(crate) const fn snapshot_saves(&self) -> &Histogram {
        &self.snapshot_saves
    }

    /// A copy of all metrics.
    pub fn measured(&self) -> Measured {
        let Dropped { misdirected, stranger, impossible, outdated, full } = *lock(&self.dropped);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let trips = lock(&self.round_trips);
        Measured {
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
            refused: Presented::ALL
                .into_iter()
                .zip(self.refused.each_ref().map(count))
                .map(|(presented, count)| (presented.name(), count))
                .collect(),
            turns: self.turns.read(),
            turn_inputs: self.turn_inputs.read(),
            syncs: self.syncs.read(),
            applies: self.applies.read(),
            snapshot_saves: self.snapshot_saves.read(),
            round_trips: trips.iter().map(|(node, (_, trips))| (*node, trips.read())).collect(),
        }
    }
}

/// A proposal that is not answered yet.
pub(crate) struct Pending<'a> {
    measures: &'a Measures,
    is_answered: bool,
    begun: Instant,
}

impl Pending<'_> {
    /// The proposal was answered, and not with an error.
    pub(crate) fn answered<T>(mut self, answer: T) -> T {
        self.is_answered = true;
        self.measures.answers.add_duration(self.begun.elapsed());
        answer
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.measures.proposals_pending.fetch_sub(1, Ordering::Relaxed);
        if !self.is_answered {
            self.measures.proposals_failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A histogram that any thread can add to.
#[derive(Debug)]
pub(crate) struct Histogram {
    bounds: &'static [u64],
    counts: Vec<AtomicU64>,
    sum: AtomicU64,
}

impl Histogram {
    fn of(bounds: &'static [u64]) -> Self {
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

    fn read(&self) -> Distribution {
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
    fn a_value_counts_in_the_lowest_bucket_that_holds_it() {
        let histogram = Histogram::of(&COUNTS);
        for value in [0, 1, 2, 3, 4, 1024, 1025] {
            histogram.add(value);
        }
        let read = histogram.read();
        assert_eq!(read.bounds, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024]);
        assert_eq!(read.counts, [2, 1, 2, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
        assert_eq!(read.sum, 2059);
    }

    #[test]
    fn a_proposal_is_pending_until_it_is_answered_and_has_failed_if_nobody_waits() {
        let measures = Arc::new(Measures::default());
        let counts = || {
            let measured = measures.measured();
            (measured.proposals_pending, measured.proposals_failed)
        };
        let (one, other) = (measures.proposal(Instant::now()), measures.proposal(Instant::now()));
        assert_eq!(counts(), (2, 0));
        assert_eq!(one.answered(7), 7);
        assert_eq!(counts(), (1, 0));
        drop(other);
        assert_eq!(counts(), (0, 1));
    }

    #[test]
    fn a_ping_counts_once_however_often_it_is_looked_at() {
        let measures = Measures::default();
        for micros in [500, 500, 500, 700, 500] {
            measures.round_trip(2, Duration::from_micros(micros));
        }
        let measured = measures.measured();
        assert_eq!(measured.round_trips[&2].counts.iter().sum::<u64>(), 3);
        assert_eq!(measured.round_trips[&2].sum, 1700);
    }
}
