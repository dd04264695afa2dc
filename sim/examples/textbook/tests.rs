//! The black-box simulator passes a correct Raft that is not Holm's, and fails its mistakes.

use crate::mistake::{MISTAKE, Mistake};
use crate::raft::Textbook;
use holm_sim::{Tracing, protocol};

#[test]
fn correct_raft_passes_with_all_parts_tested() {
    let summary = protocol::sweep::<Textbook>(0..100).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(!summary.to_string().contains("not tested"), "{summary}");
}

#[test]
fn mistakes_give_short_schedules_that_only_they_fail() {
    for (mistake, checker) in [
        (Mistake::VoteNotSaved, "election safety"),
        (Mistake::NoLogCheck, "agreement"),
        (Mistake::ReadWithoutQuorum, "linearizability"),
        (Mistake::OldSnapshotInstalled, "snapshots"),
    ] {
        MISTAKE.set(Some(mistake));
        let failure = protocol::check::<Textbook>(0..1_000).expect_err(checker);
        assert_eq!(failure.violation.checker, checker, "{failure}");
        assert!(failure.plan.steps.len() <= 20, "{failure}");

        let replay = || protocol::run::<Textbook>(&failure.schedule(), Tracing::Kept).unwrap();
        assert_eq!(replay().violation.as_ref(), Some(&failure.violation));
        MISTAKE.set(None);
        assert_eq!(replay().violation, None, "{failure}");
    }
}

#[test]
fn schedule_of_a_seed_repeats_its_run() {
    for seed in 0..20 {
        let (generated, plan) = protocol::generate::<Textbook>(seed);
        let replayed = protocol::run::<Textbook>(&plan.text(), Tracing::Off).unwrap();
        assert_eq!(
            (replayed.elections, replayed.commits, replayed.installed),
            (generated.elections, generated.commits, generated.installed),
            "seed {seed}"
        );
    }
}

#[test]
fn lesson_on_figure_8_catches_its_mistake() {
    let lesson = include_str!("../../lessons/figure-8.schedule");
    let replay = || protocol::run::<Textbook>(lesson, Tracing::Off).unwrap().violation;
    assert_eq!(replay(), None);

    MISTAKE.set(Some(Mistake::OldEntryCommitted));
    assert_eq!(replay().map(|violation| violation.checker), Some("agreement"));
}
