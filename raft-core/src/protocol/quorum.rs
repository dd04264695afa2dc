//! Quorum arithmetic: the result of an election, and the highest index that a majority has reached.
//! A joint configuration needs a majority of the old voters and a majority of the new voters (paper
//! §6).

use crate::mutation::bug;
use crate::vocabulary::configuration::{Configuration, MemberRole};
use crate::vocabulary::types::{Index, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub use crate::compat::quorum::*;

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A majority of each half has granted its vote.
    Won,
    /// A majority is no longer possible in at least one half.
    Lost,
    /// The election is undecided.
    Open,
}

/// Returns the size of a majority of `voters`.
#[must_use]
pub fn majority(voters: usize) -> usize {
    bug!(QuorumOffByOne => return (voters / 2).max(1));
    voters / 2 + 1
}

/// Returns the state of an election. `votes` maps each member that has responded to whether the
/// member granted its vote.
#[must_use]
pub fn tally(configuration: &Configuration, votes: &BTreeMap<NodeId, bool>) -> Tally {
    let all_voters = || configuration.voters().map(|member| member.id.node);
    bug!(JointQuorumOverTheUnion => return tally_half(all_voters(), votes));
    bug!(OnlyTheNewHalfVotes => return tally_half(configuration.new_voters(), votes));
    // The halves are equal unless the configuration is joint.
    match (
        tally_half(configuration.new_voters(), votes),
        tally_half(configuration.old_voters(), votes),
    ) {
        (Tally::Won, Tally::Won) => Tally::Won,
        (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
        _ => Tally::Open,
    }
}

/// Returns the state of an election within one set of voters.
fn tally_half(voters: impl Iterator<Item = NodeId>, votes: &BTreeMap<NodeId, bool>) -> Tally {
    let (mut granted, mut refused, mut total) = (0, 0, 0);
    for voter in voters {
        total += 1;
        match votes.get(&voter) {
            Some(true) => granted += 1,
            Some(false) => refused += 1,
            None => {}
        }
    }
    let needed = majority(total);
    if total == 0 {
        Tally::Open
    } else if granted >= needed {
        Tally::Won
    } else if refused > total - needed {
        Tally::Lost
    } else {
        Tally::Open
    }
}

/// Returns the highest value that a majority of the old voters and a majority of the new voters
/// have both reached, or 0 without voters. The two sets differ only in a joint configuration.
/// `value_of` returns a voter's value, such as its match index.
pub fn majority_value(
    configuration: &Configuration,
    mut value_of: impl FnMut(NodeId) -> u64,
) -> u64 {
    // Collect `(value, is new voter, is old voter)` for each voter. This function runs on every
    // acknowledgement, so up to eight members are kept on the stack.
    let (mut inline, mut spilled) = ([(0, false, false); 8], Vec::new());
    let member_count = configuration.members.len();
    let voters = inline.get_mut(..member_count).unwrap_or_else(|| {
        spilled.resize(member_count, (0, false, false));
        &mut spilled
    });
    let (mut new_count, mut old_count) = (0, 0);
    for (voter, (node, (_, role))) in voters.iter_mut().zip(&configuration.members) {
        let (in_new, in_old) = halves(*role);
        if in_new || in_old {
            *voter = (value_of(*node), in_new, in_old);
            (new_count, old_count) =
                (new_count + usize::from(in_new), old_count + usize::from(in_old));
        }
    }
    voters.sort_unstable_by_key(|(value, ..)| *value);
    // Walk down from the highest value until both halves have a majority.
    let mut missing_votes = (majority(new_count), majority(old_count));
    for &(value, in_new, in_old) in voters.iter().rev() {
        missing_votes = (
            missing_votes.0.saturating_sub(in_new.into()),
            missing_votes.1.saturating_sub(in_old.into()),
        );
        if missing_votes == (0, 0) {
            return value;
        }
    }
    0
}

/// Returns whether a member counts among the new voters, and whether among the old voters.
fn halves(role: MemberRole) -> (bool, bool) {
    let (in_new, in_old) = (role.is_new_voter(), role.is_old_voter());
    bug!(JointQuorumOverTheUnion => return (in_new || in_old, in_new || in_old));
    (in_new, in_old)
}

/// Returns the highest index that a quorum holds durably.
pub fn committed(configuration: &Configuration, mut matched: impl FnMut(NodeId) -> Index) -> Index {
    Index(majority_value(configuration, |node| matched(node).0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vocabulary::configuration::{Member, MemberRole};
    use crate::vocabulary::types::{Incarnation, MemberId};
    use bytes::Bytes;

    fn member(node: u64) -> Member {
        Member { id: MemberId::new(NodeId(node), Incarnation(node)), info: Bytes::new() }
    }

    fn voters(count: u64) -> Configuration {
        Configuration::new((1..=count).map(member))
    }

    fn joint(old: &[u64], new: &[u64]) -> Configuration {
        let role = |node| match (old.contains(&node), new.contains(&node)) {
            (true, true) => MemberRole::Voter,
            (true, false) => MemberRole::Outgoing,
            (false, true) => MemberRole::Incoming,
            (false, false) => MemberRole::Learner,
        };
        Configuration::with_roles((1..=9).map(|node| (member(node), role(node))))
    }

    fn votes(granted: &[u64], refused: &[u64]) -> BTreeMap<NodeId, bool> {
        let grants = granted.iter().map(|node| (NodeId(*node), true));
        let refusals = refused.iter().map(|node| (NodeId(*node), false));
        grants.chain(refusals).collect()
    }

    #[test]
    fn majority_is_more_than_half() {
        let needed: Vec<_> = (1..=7).map(majority).collect();
        assert_eq!(needed, [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn quorum_index_is_lower_median() {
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
            let match_index = |node: NodeId| Index(matched[usize::try_from(node.0).unwrap() - 1]);
            assert_eq!(committed(&configuration, match_index), Index(expected), "{matched:?}");
        }
        assert_eq!(committed(&voters(0), |_| Index(9)), Index(0), "no voters, no commit");
    }

    #[test]
    fn tally_is_won_lost_or_open() {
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
    fn joint_quorum_needs_both_halves() {
        let configuration = joint(&[1, 2, 3], &[3, 4, 5]);
        // A majority of the union alone decides nothing.
        assert_eq!(tally(&configuration, &votes(&[1, 2, 3], &[])), Tally::Open);
        assert_eq!(tally(&configuration, &votes(&[1, 3, 4], &[])), Tally::Won);
        assert_eq!(tally(&configuration, &votes(&[1, 2, 3], &[4, 5])), Tally::Lost);
        assert_eq!(tally(&configuration, &votes(&[3, 4], &[])), Tally::Open);
        assert_eq!(tally(&configuration, &votes(&[3, 4], &[1, 2])), Tally::Lost);
        let match_index =
            |node: NodeId| Index([9, 9, 2, 1, 1][usize::try_from(node.0).unwrap() - 1]);
        assert_eq!(committed(&configuration, match_index), Index(1));
        let match_index =
            |node: NodeId| Index([9, 1, 8, 7, 1][usize::try_from(node.0).unwrap() - 1]);
        assert_eq!(committed(&configuration, match_index), Index(7));
    }

    #[test]
    fn learners_do_not_count() {
        let configuration = joint(&[1, 2, 3], &[1, 2, 3]);
        assert!(!configuration.is_joint());
        assert_eq!(tally(&configuration, &votes(&[1, 4, 5, 6], &[])), Tally::Open);
        assert_eq!(
            committed(&configuration, |node| Index(if node.0 > 3 { 9 } else { 2 })),
            Index(2)
        );
    }
}
