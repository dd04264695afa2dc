//! Tests of the `message` module.

use crate::testing::peers;
use crate::*;
use alloc::vec;
use bytes::Bytes;

fn member(node: u64, info: &[u8]) -> Member {
    let id = MemberId::new(NodeId(node), Incarnation(node));
    Member { id, info: Bytes::copy_from_slice(info) }
}

#[test]
fn snapshot_with_invalid_configuration_is_dropped() {
    let oversized_info = vec![0; Configuration::INFO_BYTES_MAX + 1];
    let voters = |count: u64| Configuration::new((1..=count).map(|node| member(node, b"")));
    let learners = [(member(1, b""), MemberRole::Learner)];
    let no_new_voters = [(member(1, b""), MemberRole::Outgoing)];
    for (configuration, dropped) in [
        (Configuration::with_roles(learners), 1),
        (Configuration::with_roles(no_new_voters), 1),
        (Configuration::new([member(1, &oversized_info)]), 1),
        (voters(256), 1),
        (voters(0), 1),
        (voters(255), 0),
    ] {
        let (me, from) = (member(1, b"").id, member(2, b"").id);
        let mut raft = Raft::start(Config::new(me, Boot(1), 1), Stored::default()).unwrap();
        let last = EntryId::new(Term(1), Index(9));
        let configuration_index = Index(1);
        let time = LogTime(0);
        let meta = SnapshotMeta { last, time, configuration, configuration_index };
        let data = Bytes::from_static(b"state");
        let chunk = Chunk { meta, length: 5, checksum: 0, offset: 0, data };
        let body = Body::Snapshot(chunk.into());
        peers::deliver(&mut raft, Message { from, to: me, term: Term(1), body });
        assert_eq!(raft.status().dropped.impossible, dropped);
    }
}
