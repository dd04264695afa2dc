//! Majorities: whether a vote is decided, and which index a majority has reached. A joint
//! configuration needs a majority of the old voters and one of the new (paper §6).

use crate::configuration::Configuration;
use crate::mutation::bug;
use crate::types::{Index, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// How an election stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A majority granted it, in each half.
    Won,
    /// In one half a majority can't be reached any more.
    Lost,
    /// Neither yet.
    Open,
}

/// How many of `voters` make a majority.
#[must_use]
pub fn majority(voters: usize) -> usize {
    bug!(QuorumOffByOne => return (voters / 2).max(1));
    voters / 2 + 1
}

/// How the election stands, given the answers so far (granted or not).
#[must_use]
pub fn tally(configuration: &Configuration, votes: &BTreeMap<NodeId, bool>) -> Tally {
    bug!(JointQuorumOverTheUnion => return count(configuration.voters().map(|m| m.id.node), votes));
    bug!(OnlyTheNewHalfVotes => return count(configuration.new_voters(), votes));
    // The halves are equal unless the configuration is joint.
    match (count(configuration.new_voters(), votes), count(configuration.old_voters(), votes)) {
        (Tally::Won, Tally::Won) => Tally::Won,
        (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
        _ => Tally::Open,
    }
}

fn count(voters: impl Iterator<Item = NodeId>, votes: &BTreeMap<NodeId, bool>) -> Tally {
    let (mut granted, mut refused, mut all) = (0, 0, 0);
    for voter in voters {
        all += 1;
        match votes.get(&voter) {
            Some(true) => granted += 1,
            Some(false) => refused += 1,
            None => {}
        }
    }
    let needed = majority(all);
    if all == 0 {
        Tally::Open
    } else if granted >= needed {
        Tally::Won
    } else if refused > all - needed {
        Tally::Lost
    } else {
        Tally::Open
    }
}

/// The highest number that a majority of each half has reached; 0 without voters.
pub fn reached(configuration: &Configuration, mut reached_by: impl FnMut(NodeId) -> u64) -> u64 {
    // This runs on every acknowledgement. Most clusters fit here without an allocation.
    let (mut few, mut many) = ([(0, false, false); 8], Vec::new());
    let count = configuration.members.len();
    let voters = few.get_mut(..count).unwrap_or_else(|| {
        many.resize(count, (0, false, false));
        &mut many
    });
    let (mut new, mut old) = (0, 0);
    for (voter, (node, (_, standing))) in voters.iter_mut().zip(&configuration.members) {
        let (mut in_new, mut in_old) = (standing.votes(), standing.voted());
        bug!(JointQuorumOverTheUnion => (in_new, in_old) = (in_new || in_old, in_new || in_old));
        if in_new || in_old {
            *voter = (reached_by(*node), in_new, in_old);
            (new, old) = (new + usize::from(in_new), old + usize::from(in_old));
        }
    }
    voters.sort_unstable_by_key(|(reached, ..)| *reached);
    // From the highest number down, until neither half lacks a voter for its majority.
    let mut lacks = (majority(new), majority(old));
    for &(reached, in_new, in_old) in voters.iter().rev() {
        lacks = (lacks.0.saturating_sub(in_new.into()), lacks.1.saturating_sub(in_old.into()));
        if lacks == (0, 0) {
            return reached;
        }
    }
    0
}

/// The highest index that a majority of the voters holds durably.
pub fn committed(configuration: &Configuration, mut matched: impl FnMut(NodeId) -> Index) -> Index {
    Index(reached(configuration, |node| matched(node).0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{Member, Standing};
    use crate::types::{Incarnation, MemberId};
    use bytes::Bytes;

    fn member(node: u64) -> Member {
        Member { id: MemberId::new(NodeId(node), Incarnation(node)), info: Bytes::new() }
    }

    fn voters(count: u64) -> Configuration {
        Configuration::new((1..=count).map(member))
    }

    fn joint(old: &[u64], new: &[u64]) -> Configuration {
        let standing = |node| match (old.contains(&node), new.contains(&node)) {
            (true, true) => Standing::Voter,
            (true, false) => Standing::Outgoing,
            (false, true) => Standing::Incoming,
            (false, false) => Standing::Learner,
        };
        Configuration::with_standings((1..=9).map(|node| (member(node), standing(node))))
    }

    fn votes(granted: &[u64], refused: &[u64]) -> BTreeMap<NodeId, bool> {
        let yes = granted.iter().map(|node| (NodeId(*node), true));
        let no = refused.iter().map(|node| (NodeId(*node), false));
        yes.chain(no).collect()
    }

    #[test]
    fn a_majority_is_more_than_half() {
        let needed: Vec<_> = (1..=7).map(majority).collect();
        assert_eq!(needed, [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn a_majority_has_reached_the_lower_median() {
        for (matched, expected) in [
            (&[7][..], 7),
            (&[7, 3][..], 3),
            (&[7, 3, 5][..], 5),
            (&[9, 8, 2, 1][..], 2),
            (&[9, 8, 4, 2, 1][..], 4),
            (&[9, 8, 7, 6, 5, 4, 3, 2][..], 5),
            (&[9, 8, 7, 6, 5, 4, 3, 2, 1][..], 5),
            (&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10][..], 5),
        ] {
            let configuration = voters(matched.len() as u64);
            let at = |node: NodeId| Index(matched[usize::try_from(node.0).unwrap() - 1]);
            assert_eq!(committed(&configuration, at), Index(expected), "{matched:?}");
        }
        assert_eq!(committed(&voters(0), |_| Index(9)), Index(0), "nobody commits nothing");
    }

    #[test]
    fn a_vote_is_won_lost_or_open() {
        for (count, granted, refused, expected) in [
            (3, &[1, 2][..], &[][..], Tally::Won),
            (3, &[1], &[2], Tally::Open),
            (3, &[1], &[2, 3], Tally::Lost),
            (4, &[1, 2], &[3], Tally::Open),
            (4, &[1, 2], &[3, 4], Tally::Lost),
            (3, &[1, 7, 8], &[], Tally::Open),
            (0, &[1], &[], Tally::Open),
        ] {
            assert_eq!(tally(&voters(count), &votes(granted, refused)), expected);
        }
    }

    #[test]
    fn a_joint_configuration_needs_a_majority_of_each_half() {
        let configuration = joint(&[1, 2, 3], &[3, 4, 5]);
        // A majority of the union alone decides nothing.
        assert_eq!(tally(&configuration, &votes(&[1, 2, 3], &[])), Tally::Open);
        assert_eq!(tally(&configuration, &votes(&[1, 3, 4], &[])), Tally::Won);
        assert_eq!(tally(&configuration, &votes(&[1, 2, 3], &[4, 5])), Tally::Lost);
        assert_eq!(tally(&configuration, &votes(&[3, 4], &[])), Tally::Open);
        assert_eq!(tally(&configuration, &votes(&[3, 4], &[1, 2])), Tally::Lost);
        let at = |node: NodeId| Index([9, 9, 2, 1, 1][usize::try_from(node.0).unwrap() - 1]);
        assert_eq!(committed(&configuration, at), Index(1));
        let at = |node: NodeId| Index([9, 1, 8, 7, 1][usize::try_from(node.0).unwrap() - 1]);
        assert_eq!(committed(&configuration, at), Index(7));
    }

    #[test]
    fn a_learner_counts_for_nothing() {
        let configuration = joint(&[1, 2, 3], &[1, 2, 3]);
        assert!(!configuration.is_joint());
        assert_eq!(tally(&configuration, &votes(&[1, 4, 5, 6], &[])), Tally::Open);
        assert_eq!(
            committed(&configuration, |node| Index(if node.0 > 3 { 9 } else { 2 })),
            Index(2)
        );
    }
}
