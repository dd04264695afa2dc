//! The black-box simulator passes a correct Raft that is not Holm's, and fails its mistakes.

use crate::mistake::{MISTAKE, Mistake};
use crate::raft::Textbook;
use holm_sim::Tracing;
use holm_sim::protocol::{self, Scope};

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
fn raft_that_is_safe_but_does_not_work_fails() {
    for (mistake, phrase) in [
        (Mistake::ElectionNeedsAll, "no new command in 30s without member"),
        (Mistake::CommitNeedsAll, "no new command in 30s without member"),
        (Mistake::ReadNeedsAll, "no read has been served in 30s without member"),
        (Mistake::LeadershipNeedsAll, "s without member"),
        (Mistake::OwnVoteNotCounted, "the voters are 1, led by no member"),
        (Mistake::NoHeartbeats, "leaders have been elected"),
        (Mistake::HeartbeatDoesNotCommit, "of its leader's"),
        (Mistake::DeposedLeaderClaimsToLead, "still claims to lead"),
    ] {
        MISTAKE.set(Some(mistake));
        let mut violations =
            (0..100).filter_map(|seed| protocol::generate::<Textbook>(seed).0.violation);
        let violation = violations.next().expect(phrase);
        assert!(violation.checker == "liveness" && violation.says.contains(phrase), "{violation}");
    }
}

#[test]
fn scope_leaves_out_restarts_and_says_so() {
    let scope = Scope::default().with_members(3);
    MISTAKE.set(Some(Mistake::VoteNotSaved));
    let failure = protocol::sweep_with::<Textbook>(0..40, scope).expect_err("a vote is lost");
    assert_eq!(failure.plan.settings.members, 3);

    let summary = protocol::sweep_with::<Textbook>(0..40, scope.without_restarts());
    let summary = summary.unwrap_or_else(|failure| panic!("{failure}")).to_string();
    for part in ["restarts", "a sole member", "five members"] {
        assert!(summary.contains(&format!("not tested: {part}")), "{summary}");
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
