//! The mutation table: runs seeds with each known bug switched on, and prints which checker catches
//! it, and after how many seeds. The core world covers bugs of the core and the log, the node world
//! those of the transport and the node. Without a bug all seeds must pass. A bug whose code no seed
//! reaches is *unreached*, and counts as not caught.

mod bugs;

use super::one::quiet;
use super::{Ended, World};
use bugs::KnownBug;
use holm_sim::core_world::search::Search;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

/// The distance between the first seeds of two searches.
const APART: u64 = 1_000_000;
/// How many bugs are searched for in parallel.
const THREADS: usize = 2;

/// The result of several searches for one bug.
struct Found {
    /// The number of seeds that each search needed; shorter than the number of searches if one
    /// failed.
    seeds: Vec<u64>,
    /// How often each checker caught it.
    checkers: BTreeMap<&'static str, u64>,
    reached: u64,
    /// The first schedule's event count before and after shrinking.
    events: Option<(usize, usize)>,
}

fn hunt(bug: KnownBug, way: Way, (seeds, starts): (u64, u64), shrinks: bool) -> Found {
    let mut found =
        Found { seeds: Vec::new(), checkers: BTreeMap::new(), reached: 0, events: None };
    for start in 0..starts {
        let mut search = (way == Way::Guided).then(|| Search::new(start * APART));
        let caught = (0..seeds).find_map(|nth| {
            let (checker, reached) = match &mut search {
                Some(search) => bug.run_next(search),
                None => bug.run(start * APART + nth),
            };
            found.reached += reached;
            checker.map(|checker| (nth + 1, checker))
        });
        let Some((nth, checker)) = caught else { break };
        if shrinks && start == 0 && way == Way::Seeds {
            found.events = bug.shrink(nth - 1);
        }
        found.seeds.push(nth);
        *found.checkers.entry(checker).or_default() += 1;
    }
    found.seeds.sort_unstable();
    found
}

/// How runs are chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// One seed after the other.
    Seeds,
    /// By a guided search.
    Guided,
}

/// Which bugs to search for in a world.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hunt {
    /// Those that the world is meant for.
    Own,
    /// All that can occur in it.
    All,
}

pub(super) fn table(
    (world, hunted): (World, Hunt),
    way: Way,
    (seeds, starts): (u64, u64),
    only: &str,
    shrinks: bool,
) -> Ended {
    quiet();
    let all = bugs::all(world, hunted)?.into_iter();
    let bugs: Vec<KnownBug> =
        all.filter(|bug| bug.name().0.to_lowercase().contains(&only.to_lowercase())).collect();
    let (next, (done, hunts)) = (AtomicUsize::new(0), mpsc::channel());
    let mut all_caught = true;
    let [events, line] =
        if shrinks { [" events: shrunk from | to |", "---:|---:|"] } else { [""; 2] };
    println!("| bug | of | caught by (of {starts} starts) | seeds: median | most |{events}");
    println!("|---|---|---|---:|---:|{line}");
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            let (done, next, bugs) = (done.clone(), &next, &bugs);
            scope.spawn(move || {
                while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let starts = if bug.is_none() { 1 } else { starts };
                    if done.send((*bug, hunt(*bug, way, (seeds, starts), shrinks))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(done);
        for (bug, found) in hunts {
            let (name, of) = bug.name();
            let row = if bug.is_none() && found.seeds.is_empty() {
                format!("nothing in {seeds} seeds | - | -")
            } else {
                row(&found, starts, seeds)
            };
            all_caught &= bug.is_none() == found.seeds.is_empty()
                && (bug.is_none() || found.seeds.len() as u64 == starts);
            let events = match found.events {
                Some((before, left)) => format!(" {before} | {left} |"),
                None if shrinks => " - | - |".to_owned(),
                None => String::new(),
            };
            println!("| {name} | {of} | {row} |{events}");
        }
    });
    if all_caught {
        return Ok(ExitCode::SUCCESS);
    }
    Err(format!(
        "a bug was not caught within {seeds} seeds, or a seed failed without any bug switched on"
    ))
}

fn row(found: &Found, starts: u64, seeds: u64) -> String {
    let checkers: Vec<String> =
        found.checkers.iter().map(|(name, count)| format!("{name} {count}")).collect();
    let caught = found.seeds.len() as u64;
    let says = if caught == 0 && found.reached == 0 {
        format!("unreached in {seeds} seeds")
    } else if caught < starts {
        format!("{}; not in {seeds} seeds from another start", checkers.join(", "))
    } else {
        checkers.join(", ")
    };
    let median = found.seeds.get(found.seeds.len() / 2).map_or("-".to_owned(), u64::to_string);
    let most = found.seeds.last().map_or("-".to_owned(), u64::to_string);
    format!("{says} | {median} | {most}")
}
