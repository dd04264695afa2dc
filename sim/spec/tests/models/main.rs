//! Bounded model checking of the specification, for pairs of features. `HOLM_EXHAUSTIVE=large`
//! selects larger bounds. `docs/internals/specification.md` lists the bounds and the reductions.

mod explore;

use explore::Evidence::{AtReverted, AtThird, Committed};
use explore::{Bounds, Budget};
use holm_spec::Guard;
use stateright::{Checker, Model};

/// Explores every state within the bounds, and returns the first violated invariant.
fn explore(bounds: Bounds) -> Option<&'static str> {
    let checker = bounds.checker().spawn_bfs().join();
    println!("{} states, depth {}", checker.unique_state_count(), checker.max_depth());
    let path = checker.discovery("invariants")?;
    let invariant = path.last_state().violation;
    path.into_actions().iter().for_each(|step| println!("  {step}"));
    invariant
}

fn assert_safe(small: Bounds, large: &[Bounds]) {
    let is_large = std::env::var_os("HOLM_EXHAUSTIVE").is_some();
    for bounds in if is_large { large.to_vec() } else { vec![small] } {
        assert_eq!(explore(bounds), None);
    }
}

const NONE: Budget = Budget { commands: 0, restarts: 0, corruptions: 0, rollbacks: 0 };
const THREE: Bounds = Bounds {
    members: 3,
    voters: &[0, 1, 2],
    change: None,
    witness: None,
    asynchronous: None,
    terms: 2,
    is_fine_grained: false,
    promise: 0,
    reverted: (&[0, 1, 2], &[AtReverted, AtThird, Committed]),
    budget: NONE,
    without: None,
};
const WRITES: Bounds =
    Bounds { asynchronous: Some(1), budget: Budget { restarts: 1, ..NONE }, ..THREE };
const WITNESS_REPAIR: Bounds =
    Bounds { witness: Some(2), budget: Budget { commands: 1, corruptions: 1, ..NONE }, ..THREE };
/// Member 3 replaces the first leader.
const JOINT: Bounds = Bounds { members: 4, change: Some(&[1, 2, 3]), ..THREE };
const JOINT_WITNESS: Bounds = Bounds { witness: Some(2), ..JOINT };
const JOINT_REPAIR: Bounds = Bounds { budget: Budget { corruptions: 1, ..NONE }, ..JOINT };
const LEASES: Bounds = Bounds {
    voters: &[0],
    change: Some(&[0, 1, 2]),
    promise: 1,
    budget: Budget { restarts: 1, ..NONE },
    ..THREE
};
const ROLLBACK: Bounds =
    Bounds { witness: Some(2), budget: Budget { rollbacks: 1, ..NONE }, ..THREE };

#[test]
fn asynchronous_writes_are_safe() {
    assert_safe(WRITES, &[Bounds { terms: 3, ..WRITES }]);
}

#[test]
fn witness_with_repair_is_safe() {
    let budget = Budget { corruptions: 2, ..NONE };
    let three_terms = Bounds { terms: 3, budget, ..WITNESS_REPAIR };
    let budget = Budget { commands: 1, ..budget };
    let fine_grained = Bounds { is_fine_grained: true, budget, ..WITNESS_REPAIR };
    assert_safe(WITNESS_REPAIR, &[three_terms, fine_grained]);
}

#[test]
fn joint_consensus_with_witness_is_safe() {
    assert_safe(
        JOINT_WITNESS,
        &[Bounds { budget: Budget { commands: 1, ..NONE }, ..JOINT_WITNESS }],
    );
}

#[test]
fn joint_consensus_with_repair_is_safe() {
    let budget = Budget { commands: 1, ..JOINT_REPAIR.budget };
    assert_safe(JOINT_REPAIR, &[Bounds { budget, ..JOINT_REPAIR }]);
}

#[test]
fn leases_with_restart_transfer_and_change_are_safe() {
    assert_safe(LEASES, &[Bounds { promise: 2, is_fine_grained: true, ..LEASES }]);
}

#[test]
fn rollback_with_witness_is_safe() {
    let budget = Budget { commands: 1, ..ROLLBACK.budget };
    assert_safe(Bounds { terms: 1, budget, ..ROLLBACK }, &[ROLLBACK]);
}

/// Declares a test for each guard: without the guard, the model violates the invariant.
macro_rules! counterexamples {
    ($($guard:ident: $bounds:expr => $invariant:expr,)*) => {
        #[expect(non_snake_case, reason = "each test has the name of its guard")]
        mod counterexample_without {
            use super::*;

            // A guard without a test does not compile.
            const _: fn(Guard) = |($(Guard::$guard)|*)| ();

            $(#[test]
            fn $guard() {
                let bounds = Bounds { without: Some(Guard::$guard), ..$bounds };
                assert_eq!(explore(bounds), Some($invariant));
            })*
        }
    };
}

const PROMISES: Bounds = Bounds { voters: THREE.voters, change: None, ..LEASES };
const REVERTED: Bounds = Bounds { witness: None, ..ROLLBACK };
const AT_THIRD: Bounds = Bounds { reverted: (&[1], &[AtThird]), ..ROLLBACK };
const SAFETY: &str = "election safety";
const COMPLETENESS: &str = "leader completeness";
const REDUNDANCY: &str = "with redundancy, every quorum can elect a leader";
const LEASE: &str = "no lease under a later leader";

counterexamples! {
    WitnessNeverCampaigns: WITNESS_REPAIR => "a leader has data",
    WitnessStandby: WITNESS_REPAIR => REDUNDANCY,
    WitnessCompletesQuorum: WITNESS_REPAIR => "a data voter is as up to date as the witness",
    RedundancyCoversWitness: WITNESS_REPAIR => REDUNDANCY,
    VoteCancelsAcknowledgements: WRITES => COMPLETENESS,
    LossIsRecorded: WITNESS_REPAIR => COMPLETENESS,
    VoteCoversLoss: WITNESS_REPAIR => COMPLETENESS,
    CampaignCoversLoss: WITNESS_REPAIR => COMPLETENESS,
    RepairCommitsVerified: WITNESS_REPAIR => "state machine safety",
    RepairCoversLoss: WITNESS_REPAIR => COMPLETENESS,
    PromiseIsKept: PROMISES => LEASE,
    PromiseIsRecorded: PROMISES => LEASE,
    RecordCoversPromises: PROMISES => LEASE,
    LeaseNeedsPromises: PROMISES => LEASE,
    LeaseOfCurrentVoters: Bounds { budget: NONE, ..LEASES } => LEASE,
    TransferEndsLease: PROMISES => LEASE,
    RollbackStopsMember: REVERTED => SAFETY,
    PeerIsChecked: Bounds { witness: None, ..AT_THIRD } => SAFETY,
    CampaignNeedsPreVotes: Bounds { terms: 1, reverted: (&[0], &[AtThird]), ..ROLLBACK } => SAFETY,
    ElectionAwaitsReports: REVERTED => SAFETY,
    FollowerAwaitsReports: REVERTED => COMPLETENESS,
    ElectionCoversPeerCommits:
        Bounds { reverted: (&[1], &[Committed]), ..REVERTED } => COMPLETENESS,
    PastTermsAreChecked:
        Bounds { witness: None, asynchronous: Some(0), ..AT_THIRD } => COMPLETENESS,
}
