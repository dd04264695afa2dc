//! Quorum arithmetic: the result of an election, and the highest index that a majority has reached.
//! A joint configuration needs a majority of the old voters and a majority of the new voters (paper
//! §6).

use crate::mutation::bug;
use crate::vocabulary::{Configuration, Index, MemberRole, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The number of members up to which [`majority_value`] does not allocate.
const INLINE_MEMBERS: usize = 8;

/// A member's value, and the halves of the configuration in which it counts.
#[derive(Clone, Copy, Default)]
struct VoterValue {
    value: u64,
    in_new: bool,
    in_old: bool,
}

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
    let new_half = tally_half(configuration.new_voters(), votes);
    let old_half = tally_half(configuration.old_voters(), votes);
    match (new_half, old_half) {
        (Tally::Won, Tally::Won) => Tally::Won,
        (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
        _ => Tally::Open,
    }
}

/// Returns the state of an election within one set of voters.
fn tally_half(voters: impl Iterator<Item = NodeId>, votes: &BTreeMap<NodeId, bool>) -> Tally {
    let mut granted = 0;
    let mut refused = 0;
    let mut total = 0;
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
    // This function runs on every acknowledgement, so a small cluster is kept on the stack.
    let mut inline = [VoterValue::default(); INLINE_MEMBERS];
    let mut spilled = Vec::new();
    let member_count = configuration.members.len();
    let voters = if member_count <= INLINE_MEMBERS {
        &mut inline[..member_count]
    } else {
        spilled.resize(member_count, VoterValue::default());
        &mut spilled[..]
    };

    // Collect the values, and the size of each half. A learner counts in neither.
    let mut new_count = 0;
    let mut old_count = 0;
    for (voter, (node, (_, role))) in voters.iter_mut().zip(&configuration.members) {
        let (in_new, in_old) = halves(*role);
        if in_new || in_old {
            *voter = VoterValue { value: value_of(*node), in_new, in_old };
            new_count += usize::from(in_new);
            old_count += usize::from(in_old);
        }
    }

    // Walk down from the highest value until both halves have a majority.
    voters.sort_unstable_by_key(|voter| voter.value);
    let mut new_missing = majority(new_count);
    let mut old_missing = majority(old_count);
    for voter in voters.iter().rev() {
        new_missing = new_missing.saturating_sub(voter.in_new.into());
        old_missing = old_missing.saturating_sub(voter.in_old.into());
        if new_missing == 0 && old_missing == 0 {
            return voter.value;
        }
    }
    0
}

/// Returns whether a member counts among the new voters, and whether among the old voters.
fn halves(role: MemberRole) -> (bool, bool) {
    let in_new = role.is_new_voter();
    let in_old = role.is_old_voter();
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
    use crate::vocabulary::{Incarnation, MemberId};
    use crate::vocabulary::{Member, MemberRole};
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
