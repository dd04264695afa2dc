//! Tests of the configurations in a log, and of the steps from one to the next.

use super::*;
use crate::types::{Incarnation, MemberId, NodeId};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

fn voters(count: u64) -> Configuration {
    let id = |node| MemberId::new(NodeId(node), Incarnation(node));
    Configuration::new((1..=count).map(|node| Member { id: id(node), info: Bytes::new() }))
}

/// A snapshot up to 9 with a configuration of 5, and three in the log: one from before.
fn restored() -> Membership {
    let snapshot = SnapshotMeta {
        last: EntryId::new(Term(1), Index(9)),
        configuration: voters(1),
        configuration_index: Index(5),
        ..SnapshotMeta::default()
    };
    let later = [5, 7, 12].map(|index| (Index(index), voters(index)));
    Membership::restore(&snapshot, later.into())
}

#[test]
fn a_configuration_in_the_snapshot_is_not_taken_from_the_log() {
    let membership = restored();
    membership.check(Index(12));
    assert_eq!(membership.at(Index(5)), &(Index(5), voters(1)));
    assert_eq!(membership.at(Index(11)).0, Index(7));
    assert_eq!(membership.latest(), &(Index(12), voters(12)));
}

#[test]
fn a_compaction_keeps_the_configuration_in_force_at_the_logs_start() {
    for (to, kept) in [(6, 3), (7, 2), (11, 2), (12, 1), (13, 1)] {
        let mut membership = restored();
        membership.compact(Index(to));
        assert_eq!(membership.configurations.len(), kept, "up to {to}");
        assert_eq!(membership.at(Index(to)), restored().at(Index(to)));
    }
}

#[test]
fn a_truncation_restores_the_configuration_before_it() {
    for (from, set_at) in [(13, 12), (12, 7), (8, 7), (7, 5), (1, 5)] {
        let mut membership = restored();
        membership.truncate(Index(from));
        assert_eq!(membership.latest().0, Index(set_at), "from {from} on");
    }
}

#[test]
#[should_panic(expected = "a configuration is an entry of the log")]
fn a_configuration_beyond_the_log_is_noticed() {
    restored().check(Index(11));
}

fn member(node: u64) -> Member {
    Member { id: MemberId::new(NodeId(node), Incarnation(node)), info: Bytes::new() }
}

fn another(node: u64) -> Member {
    Member { id: MemberId::new(NodeId(node), Incarnation(99)), info: Bytes::new() }
}

fn long(node: u64) -> Member {
    let info = alloc::vec![0; Configuration::INFO_BYTES_MAX + 1].into();
    Member { info, ..member(node) }
}

fn shown(configuration: &Configuration) -> String {
    let one = |(member, standing): &(Member, Standing)| {
        let letter = match standing {
            Standing::Voter => "",
            Standing::Incoming => "+",
            Standing::Outgoing => "-",
            Standing::Demoted => "v",
            Standing::Learner => "l",
            Standing::Joining => "j",
        };
        alloc::format!("{}{letter}", member.id.node)
    };
    configuration.members().map(one).collect::<Vec<_>>().join(" ")
}

fn three() -> Configuration {
    Configuration::new((1..=3).map(member))
}

#[test]
fn one_voter_at_a_time_needs_no_joint_configuration() {
    for (step, expected) in [
        (Step::Voter(member(4)), "1 2 3 4"),
        (Step::Learner(member(4)), "1 2 3 4l"),
        (Step::Joining(member(4)), "1 2 3 4j"),
        (Step::Remove(NodeId(1)), "2 3"),
        (Step::Learner(member(2)), "1 2l 3"),
        (Step::Learner(another(3)), "1 2 3l"),
    ] {
        let changed = three().change(&[step], Leave::Automatic).unwrap();
        assert_eq!((shown(&changed).as_str(), changed.is_joint()), (expected, false));
    }
}

#[test]
fn more_than_one_voter_goes_through_a_joint_configuration() {
    let steps = [Step::Voter(member(4)), Step::Remove(NodeId(1)), Step::Learner(member(2))];
    let joint = three().change(&steps, Leave::Asked).unwrap();
    assert_eq!(shown(&joint), "1- 2v 3 4+");
    assert_eq!(joint.old_voters().map(|n| n.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(joint.new_voters().map(|n| n.0).collect::<Vec<_>>(), [3, 4]);
    assert_eq!(joint.change(&[Step::Voter(member(5))], Leave::Asked), Err(ChangeError::Joint));
    assert_eq!(shown(&joint.left().unwrap()), "2l 3 4");
}

#[test]
fn a_change_that_could_not_work_is_refused() {
    let all = [1, 2, 3].map(|node| Step::Remove(NodeId(node)));
    for (steps, expected) in [
        (&all[..], ChangeError::NoVoters),
        (&[], ChangeError::Nothing),
        (&[Step::Voter(member(1))], ChangeError::Nothing),
        (&[Step::Remove(NodeId(9))], ChangeError::Nothing),
        (&[Step::Voter(another(3))], ChangeError::Replaced(NodeId(3))),
        (&[Step::Learner(long(4))], ChangeError::TooLong(NodeId(4))),
        (&[Step::Learner(another(3)), Step::Voter(member(4))], ChangeError::Replaced(NodeId(3))),
    ] {
        assert_eq!(three().change(steps, Leave::Automatic), Err(expected), "{steps:?}");
    }
    let most = Configuration::new((1..=255).map(member));
    let one_more = [Step::Learner(member(256))];
    assert_eq!(most.change(&one_more, Leave::Automatic), Err(ChangeError::TooMany));
    let one_less = Configuration::new((1..=254).map(member));
    assert!(one_less.change(&one_more, Leave::Automatic).is_ok());
    assert_eq!(three().left(), Err(ChangeError::NotJoint));
    assert!(ChangeError::Moved(Index(7)).to_string().contains("index 7"));
}
