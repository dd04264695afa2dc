//! Chains for member 3, in a cluster where member 1 endorses 4 at index 10, and 4 endorses 5 at 20.

use super::*;
use crate::cluster::join_protocol::{Question, encode};
use crate::cluster::topology::Topology;
use holm_raft_core::{Incarnation, NodeId};
use holm_transport::QUESTION_BYTES_MAX;

fn pair(node: u8) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(node))
}

fn id(node: u8) -> MemberId {
    MemberId::new(NodeId(node.into()), Incarnation(7))
}

fn party(node: u8) -> Party {
    Party::new(id(node), pair(node).public())
}

/// A chain for member 3 with these endorsers, subjects and indexes.
fn chain(steps: &[(u8, u8, u64)]) -> Chain {
    steps.iter().fold(Chain::direct(party(3)), |chain, (endorser, subject, index)| {
        let at = (Epoch::FIRST, Index(*index));
        chain.extended(&pair(*endorser), party(*subject), at).expect("a valid key")
    })
}

/// Whether member 3 accepts `subject` if it knows these members, and the configuration at `index`.
fn accepts(chain: &Chain, subject: u8, known: &[u8], index: u64) -> bool {
    let is_known = |key| known.iter().any(|node| pair(*node).public() == key);
    chain.proves((id(3), &pair(3)), party(subject), (Epoch::FIRST, Index(index)), is_known)
}

#[test]
fn chain_with_any_known_endorser_proves_its_subject() {
    let chain = chain(&[(1, 4, 10), (4, 5, 20)]);
    assert!(accepts(&chain, 5, &[1, 2], 9));
    assert!(accepts(&chain, 5, &[1, 4], 15));
    assert!(accepts(&chain, 5, &[2, 4], 19));
    assert!(!accepts(&chain, 5, &[2], 9), "no endorser is known");
    assert!(!accepts(&chain, 6, &[1, 2], 9), "another member presents the chain");
}

#[test]
fn chain_of_a_member_whose_removal_is_known_proves_nothing() {
    // Member 4 was removed at index 15. It keeps its chain, and can extend it at any index.
    assert!(accepts(&chain(&[(1, 4, 10)]), 4, &[1, 2], 9));
    assert!(!accepts(&chain(&[(1, 4, 10)]), 4, &[1, 2], 15));
    assert!(!accepts(&chain(&[(1, 4, 10), (4, 9, 99)]), 9, &[1, 2], 15));
}

#[test]
fn chain_that_was_altered_or_forged_proves_nothing() {
    let alterations: [fn(&mut Endorsement); 4] = [
        |endorsement| endorsement.index += 1,
        |endorsement| endorsement.subject.incarnation += 1,
        |endorsement| endorsement.mac[0] ^= 1,
        |endorsement| endorsement.endorser = pair(2).public().0,
    ];
    for (number, alter) in alterations.into_iter().enumerate() {
        for position in 0..2 {
            let mut chain = chain(&[(1, 4, 10), (4, 5, 20)]);
            alter(&mut chain.endorsements[position]);
            assert!(!accepts(&chain, 5, &[1, 2], 9), "alteration {number} at {position}");
        }
    }
    assert!(!accepts(&chain(&[(1, 4, 10), (9, 9, 20)]), 9, &[1, 2], 9), "a gap");
}

#[test]
fn chain_for_another_recipient_or_epoch_proves_nothing() {
    let chain = chain(&[(1, 4, 10)]);
    let proves = |me, own, epoch| chain.proves((me, &own), party(4), (epoch, Index(9)), |_| true);
    assert!(proves(id(3), pair(3), Epoch::FIRST));
    assert!(!proves(id(2), pair(2), Epoch::FIRST));
    assert!(!proves(MemberId::new(NodeId(3), Incarnation(8)), pair(3), Epoch::FIRST));
    assert!(!proves(id(3), pair(3), Epoch(1 << 48)));
}

#[test]
fn chain_at_its_length_limit_drops_the_oldest_and_fits_a_question() {
    let steps: Vec<_> = (10..60).map(|node| (node, node + 1, u64::MAX)).collect();
    let mut chain = chain(&steps);
    assert!(accepts(&chain, 60, &[12], 9));
    assert!(!accepts(&chain, 60, &[11], 9));
    for endorsement in &mut chain.endorsements {
        (endorsement.subject.node, endorsement.subject.incarnation) = (u64::MAX, u64::MAX);
    }
    let info = MemberInfo {
        address: Some("a".repeat(Topology::ADDRESS_BYTES_MAX)),
        island: "i".repeat(Topology::ISLAND_BYTES_MAX),
        key: Some(pair(1).public()),
        ..MemberInfo::default()
    };
    let (info, most, chain) = (info.encode().into(), u64::MAX, Some(chain));
    let credential = Credential {
        incarnation: most,
        info,
        epoch: most,
        index: most,
        recipient: Some(most),
        chain,
    };
    assert!(encode(&Question::Credential(credential)).len() <= QUESTION_BYTES_MAX);
}
