//! The libraries that have an adapter, and a sweep that counts their failures.

use crate::noraft::NoRaft;
use crate::omni::Omni;
use crate::raft_io::RaftIo;
use crate::tikv::TikvRaft;
use holm_sim::protocol::{self, Holm, Protocol, Summary};
use holm_sim::{Outcome, TextError, Tracing};
use std::collections::BTreeMap;

pub(crate) static LIBRARIES: [Library; 7] = [
    Library::of::<Holm>("holm"),
    Library::of::<TikvRaft>("raft"),
    Library::of::<Omni>("omnipaxos"),
    Library::of::<Omni<true>>("omnipaxos-snapshots"),
    Library::of::<NoRaft>("noraft"),
    Library::of::<RaftIo>("raft-io"),
    Library::of::<RaftIo<true>>("raft-io-commit-index"),
];

/// An adapter, under its name on the command line.
pub(crate) struct Library {
    name: &'static str,
    /// Runs so many seeds, and prints the result.
    pub(crate) check: fn(u64),
    /// Runs the text of a schedule.
    pub(crate) run: fn(&str, Tracing) -> Result<Outcome, TextError>,
}

impl Library {
    const fn of<P: Protocol>(name: &'static str) -> Self {
        Self { name, check: check::<P>, run: protocol::run::<P> }
    }

    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        LIBRARIES.iter().find(|library| library.name == name).ok_or_else(|| {
            let names: Vec<_> = LIBRARIES.iter().map(|library| library.name).collect();
            format!("there is no library `{name}`; choose from {}", names.join(", "))
        })
    }
}

/// Prints what the passing seeds have tested. Unlike [`protocol::sweep`], continues after a
/// failure, so that one bug hides no other, and prints a shrunk schedule for each checker.
fn check<P: Protocol>(seeds: u64) {
    let mut summary = Summary::default();
    let mut failing_seeds = BTreeMap::<_, Vec<_>>::new();
    for seed in 0..seeds {
        let (outcome, _) = protocol::generate::<P>(seed);
        match &outcome.violation {
            Some(violation) => failing_seeds.entry(violation.checker).or_default().push(seed),
            None => summary.add(&outcome),
        }
    }

    println!("{}: {summary}", P::NAME);
    for (checker, seeds) in failing_seeds {
        let first = seeds[0];
        let failure = protocol::sweep::<P>(first..first + 1).expect_err("a seed repeats its run");
        println!("{} seeds violate {checker}, first {failure}", seeds.len());
    }
    println!();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that a file in `schedules` causes a violation that contains `expected`.
    fn assert_violation(library: &str, file: &str, expected: &str) {
        let path = format!("{}/schedules/{file}.txt", env!("CARGO_MANIFEST_DIR"));
        let schedule = std::fs::read_to_string(path).unwrap();
        let outcome = (Library::find(library).unwrap().run)(&schedule, Tracing::Off).unwrap();

        let violation = outcome.violation.expect("the schedule fails").to_string();
        assert!(violation.contains(expected), "{file}: {violation}");
    }

    #[test]
    fn schedules_of_raft_io_repeat_their_findings() {
        assert_violation("raft-io", "raft-io-stale-read", "linearizability");
        assert_violation("raft-io-commit-index", "raft-io-commit-index", "index decreases");
    }

    #[test]
    fn schedules_of_omnipaxos_repeat_their_findings() {
        assert_violation("omnipaxos-snapshots", "omnipaxos-snapshot", "a snapshot of");
        assert_violation("omnipaxos", "omnipaxos-stuck-member", "liveness");
    }

    #[test]
    fn sweep_without_hints_finds_stale_read_of_raft_io() {
        let failure = protocol::sweep::<RaftIo>(0..1_000).expect_err("a seed fails");
        assert_eq!(failure.violation.checker, "linearizability");
    }

    #[test]
    fn raft_and_noraft_pass_with_all_parts_tested() {
        for result in [protocol::sweep::<TikvRaft>(0..300), protocol::sweep::<NoRaft>(0..300)] {
            let summary = result.unwrap_or_else(|failure| panic!("{failure}"));
            assert!(!summary.to_string().contains("not tested"), "{summary}");
        }
    }
}
