//! Bounded model checking of the real core. The test explores every order of deliveries, losses,
//! duplications, syncs, snapshot chunks, timeouts, crashes and a reverted disk for two or three
//! members, one of which may be a witness. It checks the properties of the paper's figure 3, and
//! liveness, in each state.
//!
//! The bounds here take seconds for each model. Larger ones take minutes, and gigabytes:
//! `cargo xtask exhaustive`.

mod cluster;
mod fingerprint;
mod liveness;
mod member;
mod safety;

use cluster::{Bounds, Exploration, Reports, Stale, Start};
use holm_raft_core::{HardState, Term};
use member::PreVotes;
use stateright::{Checker, DiscoveryClassification, HasDiscoveries, Model};

/// More steps than this suggest that equivalent states get different fingerprints.
const STEPS_MAX: usize = 200_000_000;

/// Selects the default bounds, or the large bounds if `HOLM_EXHAUSTIVE=large`.
fn bounds(ordinary: Bounds, large: Bounds) -> Bounds {
    match std::env::var("HOLM_EXHAUSTIVE").as_deref() {
        // With real reports, the large bounds would not fit into memory.
        Ok("large") if large.reports == Reports::Immediate => {
            Bounds { reports: Reports::Mocked, ..large }
        }
        Ok("large") => large,
        Ok(other) => panic!("HOLM_EXHAUSTIVE={other} is unknown; leave it out, or set it to large"),
        Err(_) => ordinary,
    }
}

fn explore(name: &str, start: Start, bounds: Bounds) {
    let (steps, continuations) = Default::default();
    // Threads contend for the caches. They help only with the large bounds, whose tests run alone.
    let threads = if std::env::var_os("HOLM_EXHAUSTIVE").is_some() { 2 } else { 1 };
    let checker = Exploration { start, bounds: bounds.clone(), steps, continuations }
        .checker()
        .threads(threads)
        .target_state_count(STEPS_MAX)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!(
        "{name}: {} states, {} steps between them ({} of the cores), at most {} one after another; \
         {bounds:?}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.model().steps.count(),
        checker.max_depth(),
    );
    for (property, path) in checker.discoveries() {
        let classification = checker.discovery_classification(property);
        if matches!(classification, DiscoveryClassification::Counterexample) {
            println!("{property} does not hold after these steps:");
            for (cluster, action) in path.into_vec() {
                for member in &cluster.members {
                    println!("      {}", member.status);
                }
                if let Some(action) = action {
                    println!("  {}", cluster.describe(action));
                }
            }
        }
    }
    assert!(
        checker.state_count() < STEPS_MAX,
        "state explosion: must the fingerprint ignore a new field?"
    );
    checker.assert_properties();
}

/// Returns the minimal bounds, without proposals, crashes or heartbeats, which each test extends.
fn minimal_bounds(members: usize) -> Bounds {
    Bounds {
        term: 3,
        proposals: 0,
        crashes: 0,
        heartbeats: 0,
        waits: 0,
        writes: 1,
        pre_votes: PreVotes::Assumed,
        stale: Stale::Lost,
        candidates: (0..members).collect(),
        cut: None,
        reports: Reports::Immediate,
        reverted: None,
    }
}

/// Like `minimal_bounds`, for explorations that have too many states with real reports.
fn mocked_reports(members: usize) -> Bounds {
    Bounds { reports: Reports::Mocked, ..minimal_bounds(members) }
}

#[test]
fn two_members_are_safe() {
    let ordinary = Bounds { proposals: 1, crashes: 1, heartbeats: 1, ..mocked_reports(2) };
    let large = Bounds { term: 4, writes: 2, stale: Stale::Delivered, ..ordinary.clone() };
    explore("two members", Start::Formed(2), bounds(ordinary, large));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn two_members_with_pre_votes_are_safe() {
    let with_pre_votes = Bounds { pre_votes: PreVotes::Exchanged, ..minimal_bounds(2) };
    explore("two members, pre-votes and reports", Start::Formed(2), with_pre_votes.clone());

    let ordinary = Bounds { crashes: 1, reports: Reports::Mocked, ..with_pre_votes };
    let large = Bounds { proposals: 1, writes: 2, stale: Stale::Delivered, ..ordinary.clone() };
    explore("two members, pre-votes asked", Start::Formed(2), bounds(ordinary, large));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn three_members_are_safe() {
    let ordinary = mocked_reports(3);
    let large = Bounds { stale: Stale::Delivered, proposals: 1, ..ordinary.clone() };
    explore("three members", Start::Formed(3), bounds(ordinary, large));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn three_members_with_crash_are_safe() {
    let ordinary = Bounds { crashes: 1, candidates: vec![0, 1], ..mocked_reports(3) };
    let large = Bounds { candidates: vec![0, 1, 2], ..ordinary.clone() };
    explore("three members, a crash", Start::Formed(3), bounds(ordinary, large));
}

#[test]
fn two_members_and_witness_are_safe() {
    let ordinary = Bounds { candidates: vec![0, 1], ..mocked_reports(3) };
    let large = Bounds { waits: 1, ..ordinary.clone() };
    explore("two members and a witness", Start::WithWitness, bounds(ordinary, large));
}

fn one_election() -> Bounds {
    Bounds { term: 2, candidates: vec![0], ..minimal_bounds(3) }
}

#[test]
fn witness_changing_modes_is_safe() {
    let ordinary = Bounds { waits: 1, ..one_election() };
    let large = Bounds { proposals: 1, ..ordinary.clone() };
    explore("a witness, time passing", Start::WithWitness, bounds(ordinary, large));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn witness_with_crash_is_safe() {
    let ordinary = Bounds { crashes: 1, ..one_election() };
    let large = Bounds { waits: 1, ..ordinary.clone() };
    explore("a witness, a crash", Start::WithWitness, bounds(ordinary, large));
}

/// Starts from figure 8 (b): member 1 led term 2 and member 3 led term 3, and neither replicated
/// its entry. Two elections later, the older entry may be on a majority and still be overwritten.
#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn three_members_in_figure_8_are_safe() {
    let hard_state = HardState { term: Term(3), vote: None };
    let logs = [vec![2], vec![], vec![3]];
    let start = Start::Logs(logs.into_iter().map(|terms| (hard_state, terms)).collect());
    // Member 2 has no entry that the others lack, so it only votes.
    let ordinary = Bounds { term: 5, candidates: vec![0, 2], ..mocked_reports(3) };
    let large = Bounds { candidates: vec![0, 1, 2], ..ordinary.clone() };
    explore("three members, figure 8", start, bounds(ordinary, large));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn snapshot_transfer_survives_leader_change() {
    let ordinary = Bounds { candidates: vec![0, 1], cut: Some((0, 1)), ..minimal_bounds(3) };
    let large = Bounds { crashes: 1, writes: 0, ..ordinary.clone() };
    explore("snapshots", Start::Snapshots { chunks: 3 }, bounds(ordinary, large));
}

/// Member 3 may lose a command that only the leader also holds, and then member 2 campaigns.
fn reverted_follower(reports: Reports) -> Bounds {
    Bounds {
        proposals: 1,
        candidates: vec![1],
        cut: Some((0, 1)),
        reports,
        reverted: Some(2),
        ..minimal_bounds(3)
    }
}

#[test]
fn reverted_follower_loses_no_commit() {
    let ordinary = reverted_follower(Reports::Delayed);
    let large = Bounds { candidates: vec![2], ..ordinary.clone() };
    explore("a reverted follower", Start::Led, bounds(ordinary, large));
}

#[test]
#[should_panic(expected = "leader completeness")]
fn reverted_follower_without_evidence_loses_commit() {
    explore("a reverted follower, no evidence", Start::Led, reverted_follower(Reports::Mocked));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn crash_causes_no_false_alarm() {
    let three =
        Bounds { term: 2, crashes: 1, reverted: None, ..reverted_follower(Reports::Delayed) };
    explore("reports, a crash", Start::Led, three);
    let two = Bounds { proposals: 1, crashes: 1, reports: Reports::Delayed, ..minimal_bounds(2) };
    explore("reports, two members, a crash", Start::Formed(2), two);
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn reverted_voter_elects_no_second_leader() {
    let bounds = Bounds {
        term: 2,
        cut: None,
        proposals: 0,
        candidates: vec![0, 1],
        ..reverted_follower(Reports::Delayed)
    };
    explore("a reverted voter", Start::Formed(3), bounds);
}
