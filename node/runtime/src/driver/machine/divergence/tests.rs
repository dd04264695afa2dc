//! Tests of the `divergence` module.

use super::*;
use holm_state::stamp::Reliability;

/// The view of member 1 in a cluster of voters.
struct View(Divergence, BTreeSet<NodeId>);

/// Returns a tested stamp. States with the same tens differ only in order.
fn stamp(index: u64, state: u64) -> Stamp {
    let reliability = Some(Reliability::Exact);
    let digest = StateDigest {
        exact: state,
        unordered: state / 10,
        is_own_method: false,
        version: 0,
        reliability,
    };
    Stamp { index, digest, executable: 0, is_contradicted: false }
}

impl View {
    fn new(voters: u64) -> Self {
        Self(Divergence::default(), (1..=voters).map(NodeId).collect())
    }

    /// Adds a stamp, and returns whether the member is outvoted, if it reports a divergence.
    fn add(&mut self, node: u64, stamp: Stamp) -> Option<bool> {
        match node {
            1 => self.0.add_own(stamp, &self.1),
            _ => self.0.add_of_peer(NodeId(node), stamp, false, &self.1),
        }
        self.0.problem(NodeId(1), &self.1).map(|problem| problem.blocks_requests())
    }

    /// Adds the states of the members from 1 on.
    fn add_all(&mut self, index: u64, states: &[u64]) -> Option<bool> {
        let mut result = None;
        for (node, state) in (1..).zip(states) {
            result = self.add(node, stamp(index, *state));
        }
        result
    }
}

#[test]
fn only_a_majority_with_one_state_outvotes() {
    for (voters, states, expected) in [
        (3, &[10, 10, 10][..], None),
        (3, &[10, 10, 20], None),
        (3, &[10, 20, 20], Some(true)),
        (3, &[10, 20, 30], Some(false)),
        (3, &[10, 20], Some(false)),
        (3, &[10, 11, 11], Some(false)),
        (2, &[10, 20, 20], Some(false)),
        (4, &[10, 10, 20, 20], Some(false)),
        (5, &[10, 10, 20, 20, 20], Some(true)),
    ] {
        assert_eq!(View::new(voters).add_all(5, states), expected, "{voters} voters, {states:?}");
    }
}

#[test]
fn difference_waits_for_the_tests() {
    let untested = |state| {
        let stamp = stamp(5, state);
        Stamp { digest: StateDigest { reliability: None, ..stamp.digest }, ..stamp }
    };
    let mut view = View::new(3);
    view.add(2, stamp(5, 20));
    view.add(3, stamp(5, 20));
    assert_eq!((view.add(1, untested(10)), view.0.needs_test()), (None, true));
    assert_eq!(view.add(1, stamp(5, 10)), Some(true));

    assert_eq!((view.add_all(6, &[30, 30, 30]), view.0.needs_test()), (None, false));
}

#[test]
fn refusal_outlasts_a_link_and_keeps_its_text() {
    let mut view = View::new(3);
    view.add_all(5, &[10, 20, 20]);
    let first = view.0.problem(NodeId(1), &view.1).unwrap();
    assert!(
        first.to_string().contains("at entry 5, its state differs from that of members 2 and 3")
    );

    view.0.forget(NodeId(3));
    view.add_all(6, &[30, 40]);
    assert_eq!(view.0.problem(NodeId(1), &view.1), Some(first));
}

#[test]
fn contradicted_members_count_for_no_majority() {
    let contradicted = |index, state| Stamp { is_contradicted: true, ..stamp(index, state) };
    let mut view = View::new(3);
    view.add_all(5, &[10, 20]);
    assert_eq!(view.add(3, contradicted(5, 20)), Some(false));

    let mut view = View::new(3);
    assert_eq!(view.add(1, contradicted(5, 10)), Some(false));
    assert_eq!(view.add_all(6, &[20, 20]), Some(false));
    assert!(view.0.newest().unwrap().is_contradicted);
    assert_eq!(view.add(3, stamp(6, 20)), None, "a majority has confirmed the member");
}
