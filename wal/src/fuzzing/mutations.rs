//! Mutation tests: each injected bug must be detected by the crash histories, the bit flip check or
//! the salvage check. Without a mutation, all checks must pass.

use super::corruption;
use super::crash::{RunEnd, run_crash_history};
use crate::disk::sim::Lie;
use crate::mutation::{self, Mutation};
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};

/// The number of random histories, each with a crash at every operation, that are tried before a
/// mutation counts as undetected.
const HISTORIES: u64 = 400;
/// The length of the random input that encodes one history.
const HISTORY_BYTES: usize = 500;

/// The check that detected a mutation, or the number of times that the mutated code ran undetected.
enum Detection {
    Detected(String),
    Missed { reached: u64 },
}

/// Runs all checks with `mutation` (a deliberately injected bug) enabled, for up to `histories`
/// seeds, until a check fails. Each seed generates a history of log operations, which is crashed at
/// every disk operation in turn, and then a bit flip check and a salvage check.
fn detect(mutation: Option<Mutation>, histories: u64) -> Detection {
    let mut reached = 0;
    for seed in 0..histories {
        let data = super::random_bytes(seed, HISTORY_BYTES);
        let mut attempt = |run: &dyn Fn() -> Result<RunEnd, String>| {
            let (outcome, hits) = mutation::with(mutation, || catch_unwind(AssertUnwindSafe(run)));
            reached += hits;
            match outcome {
                Ok(result) => result,
                Err(panic) => {
                    let message = panic.downcast_ref::<String>().cloned();
                    let message =
                        message.or_else(|| panic.downcast_ref::<&str>().map(|m| (*m).into()));
                    Err(format!("panicked: {}", message.unwrap_or_default()))
                }
            }
        };

        for crash_point in 0.. {
            match attempt(&|| {
                run_crash_history(&data, crash_point, Lie::None).map(|outcome| outcome.first_run)
            }) {
                Ok(RunEnd::Crashed) => {}
                Ok(RunEnd::Completed) => break,
                Err(error) => {
                    return Detection::Detected(format!(
                        "history {seed}, crash point {crash_point}: {error}"
                    ));
                }
            }
        }

        if let Err(error) =
            attempt(&|| corruption::check_bit_flip(seed).map(|()| RunEnd::Completed))
        {
            return Detection::Detected(format!("bit flip {seed}: {error}"));
        }
        if let Err(error) = attempt(&|| corruption::check_salvage(seed).map(|()| RunEnd::Completed))
        {
            return Detection::Detected(format!("salvage {seed}: {error}"));
        }
    }
    Detection::Missed { reached }
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn every_mutation_is_detected() {
    // Suppress the panic messages of detected mutations, but only on this thread.
    let hook = take_hook();
    let quiet_thread = std::thread::current().id();
    set_hook(Box::new(move |info| {
        if std::thread::current().id() != quiet_thread {
            hook(info);
        }
    }));

    let control = detect(None, 60);
    let found: Vec<_> = Mutation::ALL
        .iter()
        .map(|mutation| (*mutation, detect(Some(*mutation), HISTORIES)))
        .collect();
    drop(take_hook());

    if let Detection::Detected(description) = control {
        panic!("without a mutation: {description}");
    }

    let mut missed = Vec::new();
    for (mutation, found) in found {
        match found {
            Detection::Detected(description) => println!("{mutation:?}: {description}"),
            Detection::Missed { reached } => missed.push((mutation, reached)),
        }
    }
    assert!(missed.is_empty(), "not found (and how often reached): {missed:?}");
}
