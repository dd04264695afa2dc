//! `Sweep`: which seeds to run, and what is decided without them. `Checked`: the totals of a sweep.

use crate::core_world::Wishes;
use crate::core_world::{Coverage, Given, Outcome};
use crate::schedule::Class;
use holm::topology::{FileError, Topology};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The seeds to run, and how many at once. A seed decides everything that is not set here.
#[derive(Clone, Debug)]
pub struct Sweep {
    pub(crate) seeds: Range<u64>,
    pub(super) jobs: usize,
    pub(crate) wishes: Wishes,
    #[cfg(madsim)]
    pub(crate) topology: Option<Topology>,
}

impl Sweep {
    /// Runs these seeds, one after the other.
    #[must_use]
    pub const fn seeds(seeds: Range<u64>) -> Self {
        Self {
            seeds,
            jobs: 1,
            wishes: Wishes::NONE,
            #[cfg(madsim)]
            topology: None,
        }
    }

    /// Runs this many seeds at once, at least one.
    #[must_use]
    pub const fn jobs(mut self, jobs: usize) -> Self {
        self.jobs = jobs;
        self
    }

    /// Sets the number of members. By default the seed chooses 3 to 7.
    ///
    /// # Panics
    /// If there are not 3 to 64.
    #[must_use]
    pub fn members(mut self, members: u64) -> Self {
        let allowed = Given::MEMBERS;
        let is_allowed = usize::try_from(members).is_ok_and(|members| allowed.contains(&members));
        assert!(
            is_allowed,
            "{members} members; a run has {} to {}",
            allowed.start(),
            allowed.end()
        );
        self.wishes.members = Some(members);
        self
    }

    /// Runs the members of a [topology](holm::topology), with its islands and links.
    ///
    /// # Errors
    /// If the simulator does not support it: members must be numbered from 1, there must be 3 to 64
    /// of them, and either all or none must relay.
    pub fn topology(mut self, topology: &Topology) -> Result<Self, FileError> {
        self.wishes.topology = Some(Given::of(topology)?);
        #[cfg(madsim)]
        (self.topology = Some(topology.clone()));
        Ok(self)
    }

    /// Injects only these classes of faults. With none, members only come and go.
    #[must_use]
    pub fn faults(mut self, classes: &[Class]) -> Self {
        self.wishes.faults = Some(classes.to_vec());
        self
    }

    /// Sets how long faults last in simulated time: at least a second, by default 2 to 8. Then all
    /// members must recover.
    #[must_use]
    pub fn lasting(mut self, faults: Duration) -> Self {
        let micros = u64::try_from(faults.as_micros()).unwrap_or(u64::MAX);
        self.wishes.faults_end = Some(micros.clamp(1_000_000, 1_000_000_000_000));
        self
    }

    /// Sets how many entries a member applies between two snapshots, at least 1.
    #[must_use]
    pub fn snapshot_every(mut self, entries: u64) -> Self {
        self.wishes.snapshot_entries = Some(entries.clamp(1, 1_000_000));
        self
    }
}

/// Totals over the seeds of a sweep, all of which passed.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    /// The number of seeds.
    pub seeds: u64,
    /// Entries that were committed.
    pub entries: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// States that followers installed from a leader's snapshot.
    pub installed: u64,
    /// The faults that occurred, and other coverage.
    pub coverage: Coverage,
    pub(super) first_digest: u64,
}

impl Checked {
    pub(super) fn add(&mut self, is_first: bool, outcome: &Outcome) {
        self.seeds += 1;
        self.entries += outcome.commits;
        self.elections += outcome.elections;
        self.installed += outcome.installed;
        self.coverage += &outcome.coverage;
        if is_first {
            self.first_digest = outcome.digest;
        }
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, entries, elections, installed, coverage, .. } = self;
        let faults = coverage.faults();
        write!(
            f,
            "{seeds} seeds passed: {entries} entries, {elections} elections, {installed} states \
             from a leader's snapshot, {faults} faults"
        )
    }
}
