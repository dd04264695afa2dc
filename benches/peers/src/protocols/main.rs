//! Runs Holm's core and other crates in Holm's simulator: an experiment, by default the partial
//! partitions, or seeds with faults, or a schedule.
#![forbid(unsafe_code)]

mod libraries;
mod noraft;
mod omni;
mod raft_io;
mod tikv;

use holm_sim::Tracing;
use holm_sim::experiment::{Experiment, Subject};
use holm_sim::protocol::Holm;
use libraries::{LIBRARIES, Library};
use omni::Omni;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use tikv::TikvRaft;

const PARTITIONS: &str = include_str!("../../../../sim/experiments/partial-partitions.toml");
const USAGE: &str = "\
usage: protocols OUTPUT_DIRECTORY [EXPERIMENT.toml]
       protocols --check SEEDS [LIBRARY...]
       protocols --replay LIBRARY SCHEDULE";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--check", seeds, names @ ..] => check(seeds, names),
        ["--replay", name, file] => replay(name, file),
        [out, file @ ..] if file.len() < 2 && !out.starts_with('-') => compare(out, file.first()),
        _ => Err(USAGE.into()),
    };

    if let Err(error) = result {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs a number of seeds on the named libraries, or on all.
fn check(seeds: &str, names: &[&str]) -> Result<(), Box<dyn Error>> {
    let seeds: u64 = seeds.parse().map_err(|_| USAGE)?;
    let mut libraries =
        names.iter().map(|name| Library::find(name)).collect::<Result<Vec<_>, _>>()?;
    if libraries.is_empty() {
        libraries.extend(&LIBRARIES);
    }

    for library in libraries {
        (library.check)(seeds);
    }
    Ok(())
}

/// Runs a schedule on a library, and prints the trace. A violation is an error.
fn replay(name: &str, file: &str) -> Result<(), Box<dyn Error>> {
    let library = Library::find(name)?;
    let schedule = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    let outcome = (library.run)(&schedule, Tracing::Kept)?;

    print!("{}", outcome.trace.text());
    match outcome.violation {
        Some(violation) => Err(violation.to_string().into()),
        None => Ok(()),
    }
}

/// Runs an experiment with all three protocols, and writes its report and two charts to `out`.
fn compare(out: &str, file: Option<&&str>) -> Result<(), Box<dyn Error>> {
    let mut experiment = match file {
        Some(file) => Experiment::read(Path::new(file))?,
        None => Experiment::parse(PARTITIONS)?,
    };
    if let Ok(commit) = std::env::var("HOLM_BUILD_COMMIT") {
        experiment = experiment.with_commit(&commit);
    }

    let subjects = [Subject::of::<Holm>(), Subject::of::<TikvRaft>(), Subject::of::<Omni>()];
    let report = experiment.run(&subjects)?;

    let out = Path::new(out);
    report.write(out)?;
    for (metric, file) in [("longest pause", "longest-pause.svg"), ("failover", "failover.svg")] {
        if let Some(plot) = report.plot(metric) {
            std::fs::write(out.join(file), plot)?;
        }
    }
    println!("{report}\nwrote {}", out.join("report.html").display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_sim::protocol;

    #[test]
    fn raft_crate_passes_and_repeats() {
        let commits = protocol::check::<TikvRaft>(0..30).unwrap_or_else(|it| panic!("{it}"));
        assert!(commits > 1_000, "{commits}");
        assert_eq!(protocol::check::<TikvRaft>(0..30).ok(), Some(commits));
    }

    #[test]
    fn acknowledging_before_the_sync_is_caught() {
        let failure = protocol::check::<TikvRaft<false>>(0..1_000).expect_err("a seed fails");
        println!("seed {}: {}; {}", failure.seed, failure.violation, failure.plan.summary());
        assert_eq!(protocol::replay::<TikvRaft>(&failure.plan).err(), None, "the cause is the bug");
    }

    #[test]
    fn only_omnipaxos_survives_constrained_election() {
        let experiment = Experiment::parse(PARTITIONS).unwrap().with_seeds_max(3);
        let report = experiment.run(&[Subject::of::<TikvRaft>(), Subject::of::<Omni>()]).unwrap();
        let stuck = report.summary("failover").filter(|row| row.unrecovered > 0);
        let stuck: Vec<_> = stuck.map(|row| row.series).collect();
        assert_eq!(stuck, ["constrained election, relay = false: raft 0.7"]);
    }
}
