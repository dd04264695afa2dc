//! `search`: a guided search for failing schedules in the core's world.

use super::Ended;
use super::one::quiet;
use holm_sim::core_world::search::Search;
use holm_sim::core_world::{self, Tracing};
use indicatif::{ProgressBar, ProgressStyle};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How far apart the first seeds of two jobs are.
const APART: u64 = 1_000_000_000;

pub(super) fn search(seed: u64, runs: u64, jobs: usize, out: &Path) -> Ended {
    quiet();
    let bar = ProgressBar::new(runs);
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} runs, {per_sec}, {eta}");
    bar.set_style(style.map_err(|error| error.to_string())?);
    let (next, failed, found) = (AtomicU64::new(0), AtomicBool::new(false), Mutex::new(None));
    std::thread::scope(|scope| {
        for job in 0..jobs.max(1) as u64 {
            let (bar, next, failed, found) = (&bar, &next, &failed, &found);
            scope.spawn(move || {
                let mut search = Search::new(seed + job * APART);
                while next.fetch_add(1, Ordering::Relaxed) < runs && !failed.load(Ordering::Relaxed)
                {
                    let (plan, outcome) = search.step();
                    bar.inc(1);
                    if outcome.violation.is_some() {
                        failed.store(true, Ordering::Relaxed);
                        found.lock().expect("nobody panicked").get_or_insert((plan, outcome));
                    }
                }
            });
        }
    });
    bar.finish_and_clear();
    let Some((plan, outcome)) = found.into_inner().expect("nobody panicked") else {
        println!("{runs} runs: nothing is broken");
        return Ok(ExitCode::SUCCESS);
    };
    let written = std::fs::write(out, plan.text());
    written.map_err(|error| format!("writing {} failed: {error}; name a file", out.display()))?;
    // The failure must reproduce outside the search.
    let again = core_world::replay(plan, Tracing::Off).violation;
    debug_assert_eq!(again, outcome.violation);
    let violation = outcome.violation.map(|violation| violation.to_string()).unwrap_or_default();
    println!("BROKEN: {violation}\n{}: its schedule; `shrink` reduces it", out.display());
    Ok(ExitCode::FAILURE)
}
