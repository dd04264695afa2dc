//! [`Summary`]: what passing seeds have tested, and what they have not.

use crate::common::outcome::Outcome;
use std::collections::BTreeSet;
use std::fmt;

/// The names under which a run's coverage counts the parts that not every run has.
pub(super) struct EventName;

impl EventName {
    pub(super) const READS: &str = "reads served";
    pub(super) const SNAPSHOTS: &str = "snapshots taken";
    pub(super) const CAMPAIGNS: &str = "campaigns begun";
    pub(super) const RESTARTS: &str = "runs with restarts";
    pub(super) const IDLE: &str = "runs with an idle cluster";
    pub(super) const MINORITY: &str = "runs that lose a minority";
    pub(super) const SOLE_MEMBER: &str = "runs with one member";
    pub(super) const FIVE_MEMBERS: &str = "runs with at least five members";
}

/// Each event, and what is untested without it.
const PARTS: [(&str, &str); 8] = [
    (EventName::READS, "reads, because no member has finished one"),
    (EventName::SNAPSHOTS, "snapshots, because no member has taken one"),
    (EventName::CAMPAIGNS, "campaigns at a chosen time, because no member has begun one"),
    (EventName::RESTARTS, "restarts, because no seed has had one"),
    (EventName::IDLE, "an idle cluster, because no seed has had one"),
    (EventName::MINORITY, "progress without a minority, because no seed has lost one for good"),
    (EventName::SOLE_MEMBER, "a sole member, because none has started"),
    (EventName::FIVE_MEMBERS, "five members, because no seed has had so many"),
];

/// What some seeds have tested without a failure. `Display` also names what they could not test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of seeds.
    pub seeds: u64,
    /// The number of terms that had a leader.
    pub elections: u64,
    /// The number of committed commands.
    pub commits: u64,
    /// The number of reads that members have finished.
    pub reads: u64,
    /// The number of snapshots that members have taken.
    pub snapshots: u64,
    /// The number of snapshots that members have restored, from their disks or from each other.
    pub restores: u64,
    /// The number of campaigns that the schedules have started.
    pub campaigns: u64,
    /// The events of [`PARTS`] that have occurred.
    tested: BTreeSet<&'static str>,
}

impl Summary {
    /// Adds a run that has passed.
    #[doc(hidden)]
    pub fn add(&mut self, outcome: &Outcome) {
        let count = |name| outcome.coverage.others.get(name).copied().unwrap_or(0);
        self.seeds += 1;
        self.elections += outcome.elections;
        self.commits += outcome.commits;
        self.reads += count(EventName::READS);
        self.snapshots += count(EventName::SNAPSHOTS);
        self.restores += outcome.installed;
        self.campaigns += count(EventName::CAMPAIGNS);
        self.tested.extend(PARTS.iter().map(|(event, _)| *event).filter(|event| count(event) > 0));
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, elections, commits, reads, snapshots, restores, .. } = *self;
        write!(f, "{seeds} seeds pass, with {elections} elections, {commits} commands, ")?;
        write!(f, "{reads} reads, {snapshots} snapshots and {restores} restores")?;

        for (_, part) in PARTS.iter().filter(|(event, _)| !self.tested.contains(event)) {
            write!(f, "\nnot tested: {part}")?;
        }
        if snapshots > 0 && restores == 0 {
            write!(f, "\nnot tested: restoring a snapshot, which no member has done")?;
        }
        write!(f, "\nnever tested: membership changes, clock faults and corrupt disks")
    }
}
