//! The core's mutation test. With a mutation enabled, the golden scripts must fail, either by a
//! failed assertion or by a difference in their output. Many mutations must also be detected by the
//! random schedules. Without a mutation, both must pass. The test prints how each mutation was
//! detected.

use super::run_steps;
use super::tests::random_steps;
use crate::mutation::{self, Mutation};
use crate::testing::cluster::{run_script, script_paths};
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::prelude::v1::*;
use std::{format, println};

/// The maximum number of random schedules to try for one mutation.
const SCHEDULES_MAX: u64 = 3_000;

/// The mutations that no golden script detects. The simulator detects them (`holm-sim mutants`).
const NOT_DETECTED_BY_SCRIPTS: &[Mutation] = &[
    Mutation::DelayedResponseEndsCheck,
    Mutation::ReportedRollbackIgnored,
    Mutation::RollbackKeepsRole,
    Mutation::HeartbeatOnEveryTick,
    Mutation::HoldTimeTooShort,
    Mutation::InstallLeavesWritesInFlight,
    Mutation::CongestionIgnored,
    Mutation::JointLeftBeforeItIsCommitted,
    Mutation::LaterTruncationWins,
    Mutation::LeaseFromMeasuredTimeout,
    Mutation::LeaseIgnoresPromises,
    Mutation::LogTimeOfTheLeadersClock,
    Mutation::LostEntriesIgnoredInElections,
    Mutation::NewTermResetsTheTimer,
    Mutation::PriorityAffectsVote,
    Mutation::PromiseShortenedByRestart,
    Mutation::StuckLeaderStays,
    Mutation::SlowLeaderStays,
    Mutation::ElectionIgnoresDisks,
    Mutation::ElectionIgnoresSlowVoters,
    Mutation::PauseIgnoresPeerTimeouts,
    Mutation::HeartbeatDeadlineMissed,
    Mutation::ElectionDeadlineMissed,
    Mutation::PreVoteDoesNotWake,
    Mutation::RequestDoesNotWake,
    Mutation::LateHeartbeatStartsElection,
    Mutation::WakingLeaderChecksQuorumAtOnce,
    Mutation::StuckLeaderTrustsMatchIndexes,
    Mutation::SnapshotOfALaterConfiguration,
    Mutation::StaleAppendResetsTheTimer,
    Mutation::TimeoutIgnoresRoundTrips,
    Mutation::TransferActivatesWitness,
    Mutation::WithdrawalIgnored,
    Mutation::WitnessActiveEarly,
    Mutation::WitnessCommitsUnpaced,
    Mutation::PacedWithoutBacklog,
    Mutation::PacingMeasuresItself,
    Mutation::LargeEntryBlocksPacedWrites,
    Mutation::WitnessIgnoresStalls,
    // No script reverts a disk.
    Mutation::StoredHistoryIgnored,
    Mutation::StaleHistoryTrusted,
    Mutation::StoredAlarmIgnored,
    Mutation::VotesNotRemembered,
    Mutation::AcknowledgementsNotRemembered,
    Mutation::MatchIndexesIgnored,
    Mutation::OwnRollbackIgnored,
    Mutation::NewTermHidesRollback,
    Mutation::PeerRollbackIgnored,
    Mutation::ElectionSkipsReports,
    Mutation::PeerCommitsIgnored,
    Mutation::FollowerSkipsReports,
    Mutation::LeadershipsNotCompared,
    Mutation::TermBoundariesNotCompared,
];

/// The mutations that the random schedules must detect, each with the seed at which the search
/// starts. If a seed no longer fails, the test takes longer, and prints one that does.
const DETECTED_BY_SCHEDULES: &[(Mutation, u64)] = &[
    (Mutation::PreVoteCountsAsVote, 134),
    (Mutation::IndexComparedBeforeTerm, 145),
    (Mutation::TruncateWithoutConflict, 1255),
    (Mutation::AckBeforeDurable, 69),
    (Mutation::ReadBeforeOwnTermCommit, 11),
    (Mutation::LeaseKeptOnStepDown, 2149),
    (Mutation::SnapshotLosesConfiguration, 78),
    (Mutation::ChunkAcceptedAfterGap, 135),
    (Mutation::InstallBehindCommit, 46),
    (Mutation::SnapshotOfALaterConfiguration, 78),
    (Mutation::OnlyTheNewHalfVotes, 2436),
    (Mutation::ConfigurationOutlivesItsEntry, 13),
];

/// Runs `test` with a mutation enabled. Returns the first line of the error or panic, if any.
fn failure(
    mutation: Option<Mutation>,
    test: impl FnOnce() -> Result<(), String>,
) -> Option<String> {
    let (result, _) = mutation::with(mutation, || catch_unwind(AssertUnwindSafe(test)));
    let message = match result {
        Ok(result) => result.err()?,
        Err(panic) => match panic.downcast::<String>() {
            Ok(message) => *message,
            Err(panic) => panic.downcast_ref::<&str>().unwrap_or(&"panic").to_string(),
        },
    };
    Some(message.lines().next().unwrap_or_default().to_string())
}

/// Returns the first failure among the golden `scripts`, which are pairs of name and text.
fn script_failure(mutation: Option<Mutation>, scripts: &[(String, String)]) -> Option<String> {
    scripts.iter().find_map(|(name, script)| {
        let compare = || {
            let is_equal = run_script(script)? == *script;
            is_equal.then_some(()).ok_or_else(|| "the output differs".to_string())
        };
        Some(format!("{name}: {}", failure(mutation, compare)?))
    })
}

/// Returns the first failure among the random schedules of these seeds.
fn schedule_failure(
    mutation: Option<Mutation>,
    mut seeds: impl Iterator<Item = u64>,
) -> Option<String> {
    seeds.find_map(|seed| {
        let run = || {
            run_steps(seed, &random_steps(seed));
            Ok(())
        };
        Some(format!("random schedule {seed}: {}", failure(mutation, run)?))
    })
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn every_mutation_is_detected() {
    let read = |path: std::path::PathBuf| {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        (name, std::fs::read_to_string(path).unwrap())
    };
    let scripts: Vec<_> = script_paths().into_iter().map(read).collect();
    assert_eq!(script_failure(None, &scripts), None, "no mutation is enabled");
    let seeds = (0..1_000).chain(DETECTED_BY_SCHEDULES.iter().map(|(_, seed)| *seed));
    assert_eq!(schedule_failure(None, seeds), None, "no mutation is enabled");

    // Detected mutations panic on this thread. Silence those panics, but not those of other tests.
    let hook = take_hook();
    let quiet_thread = std::thread::current().id();
    set_hook(Box::new(move |info| {
        if std::thread::current().id() != quiet_thread {
            hook(info);
        }
    }));

    let mut missed = Vec::new();
    let mut report = |mutation: Mutation, method: &str, failure: Option<String>| match failure {
        Some(failure) => println!("{mutation:?}: {failure}"),
        None => missed.push(format!("{mutation:?} by {method}")),
    };
    for &mutation in Mutation::ALL {
        if !NOT_DETECTED_BY_SCRIPTS.contains(&mutation) {
            report(mutation, "the scripts", script_failure(Some(mutation), &scripts));
        }
    }
    for &(mutation, first) in DETECTED_BY_SCHEDULES {
        let seeds = (first..SCHEDULES_MAX).chain(0..first);
        report(mutation, "random schedules", schedule_failure(Some(mutation), seeds));
    }

    let _ = take_hook();
    assert!(missed.is_empty(), "not detected: {missed:#?}");
}
