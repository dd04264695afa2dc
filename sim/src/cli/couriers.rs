//! `holm-sim couriers`: runs seeds of two clusters and a courier, and counts what happened.

use super::Ended;
use super::one::{print, quiet};
use holm_sim::Tracing;
use holm_sim::node_world::couriers;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;

/// A sweep of at least this many seeds fails if something that is expected never happened.
const SEEDS_FOR_COVERAGE: u64 = 20;

pub(super) fn sweep(seeds: Range<u64>) -> Ended {
    quiet();
    let (count, mut totals) = (seeds.end - seeds.start, BTreeMap::<String, u64>::new());
    for seed in seeds {
        let outcome = couriers::run(seed, Tracing::Kept);
        if count == 1 || outcome.violation.is_some() {
            print(&outcome.trace.text())?;
        }
        if let Some(violation) = outcome.violation {
            return Err(format!("seed {seed}: {violation}"));
        }
        for (what, times) in outcome.coverage.others {
            *totals.entry(what).or_default() += times;
        }
    }
    totals.iter().try_for_each(|(what, times)| print(&format!("{times:>9}  {what}\n")))?;
    let missed: Vec<_> =
        couriers::EXPECTED.iter().filter(|it| !totals.contains_key(**it)).collect();
    if count >= SEEDS_FOR_COVERAGE && !missed.is_empty() {
        return Err(format!("these seeds have shown too little: no {missed:?}"));
    }
    print(&format!("{count} seeds; 0 failing\n"))?;
    Ok(ExitCode::SUCCESS)
}
