//! Tests of rollbacks and divergences, on members whose disks can be copied and reverted.

use super::report::Kind;
use super::rollback::Position;
use super::{history, rollback};
use crate::testing::node::{Disk, Node};
use crate::testing::peers::{encode, poll};
use crate::testing::timed::id;
use crate::*;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::prelude::v1::*;
use std::vec;

/// A member's disk, and what its driver knows about the log.
#[derive(Clone)]
struct Storage {
    disk: Disk,
    committed: EntryId,
    lost: EntryId,
}

/// Three voters with immediate disks and messages.
#[derive(Default)]
struct Cluster {
    members: BTreeMap<u64, Node>,
    links: BTreeSet<(u64, u64)>,
    /// The reports of this member are lost.
    muted: u64,
}

impl Cluster {
    /// Returns a connected cluster that member 1 leads.
    fn new() -> Self {
        let mut cluster = Self::default();
        let members = [1, 2, 3].map(|node| Member { id: id(node), info: Bytes::new() });
        for node in 1..=3 {
            let mut member = Node::new(id(node), |me, boot| Config::new(me, boot, me.node.0));
            member.raft.step(Input::Form(Configuration::new(members.clone())));
            cluster.members.insert(node, member);
        }
        cluster.connect(&[(1, 2), (1, 3), (2, 3)]);
        assert!(cluster.campaign(1));
        cluster
    }

    fn raft(&mut self, node: u64) -> &mut Raft {
        &mut self.members.get_mut(&node).unwrap().raft
    }

    /// Replaces the links.
    fn connect(&mut self, pairs: &[(u64, u64)]) {
        let links: BTreeSet<_> = pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect();
        let old = std::mem::replace(&mut self.links, links.clone());
        old.difference(&links).for_each(|&(a, b)| self.raft(a).step(Input::Disconnected(id(b))));
        links.difference(&old).for_each(|&(a, b)| self.raft(a).step(Input::Connected(id(b))));
        self.settle();
    }

    fn settle(&mut self) {
        let mut busy = VecDeque::from([1, 2, 3]);
        while let Some(node) = busy.pop_front() {
            let member = self.members.get_mut(&node).unwrap();
            let mut messages = member.settle();
            for control in std::mem::take(&mut member.control) {
                if node != self.muted {
                    busy.push_back(control.to.node.0);
                    self.raft(control.to.node.0).step(control.into_input());
                }
            }
            messages.retain(|message| self.links.contains(&(node, message.to.node.0)));
            for message in messages {
                busy.push_back(message.to.node.0);
                self.raft(message.to.node.0).step(Input::Message(message));
            }
        }
    }

    /// Lets 500 ms pass, in which only `candidate` campaigns. Returns whether it leads.
    fn campaign(&mut self, candidate: u64) -> bool {
        for node in (0..50).flat_map(|_| 1..=3) {
            self.raft(node).step(Input::SetElectionTimeout {
                ticks: if node == candidate { 5 } else { u32::MAX },
            });
            self.raft(node).step(Input::Tick { now: 1 });
            self.settle();
        }
        self.raft(candidate).leader() == Some(id(candidate))
    }

    fn write(&mut self, leader: u64) {
        self.raft(leader).step(Input::Propose { number: RequestNumber(1), data: "x".into() });
        self.settle();
    }

    fn copy(&self, node: u64) -> Storage {
        let member = &self.members[&node];
        let committed = member.durable.id(member.raft.status_summary().committed).unwrap();
        Storage { disk: member.durable.clone(), committed, lost: EntryId::ZERO }
    }

    /// Restarts a disconnected member on this storage.
    fn start(&mut self, node: u64, storage: Storage) {
        let Storage { disk, committed, lost } = storage;
        let stored = Stored { committed: vec![committed], lost, ..disk.stored() };

        let member = self.members.get_mut(&node).unwrap();
        member.durable = disk;
        member.restart_from(stored);
    }

    fn rollbacks(&mut self, node: u64) -> Vec<u64> {
        self.raft(node).rollbacks().map(|(member, _)| member.node.0).collect()
    }
}

/// Returns a disconnected cluster in which members 1 and 3 have committed a write, and member 3
/// has been reverted.
fn reverted() -> Cluster {
    let mut cluster = Cluster::new();
    let copy = cluster.copy(3);
    cluster.connect(&[(1, 3)]);
    cluster.write(1);
    cluster.connect(&[]);
    assert!(!cluster.campaign(1));
    cluster.start(3, copy);
    cluster
}

#[test]
fn rollback_is_detected_through_either_end_of_an_election() {
    for (informed, candidate) in [(2, 2), (2, 3), (3, 2), (3, 3)] {
        let mut cluster = reverted();
        // The copy's own loss does not explain the rollback.
        let last = cluster.raft(3).status_summary().last;
        cluster.start(3, Storage { lost: last, ..cluster.copy(3) });
        cluster.connect(&[(2, 3)]);
        cluster.connect(&[(2, 3), (1, informed)]);
        cluster.connect(&[(2, 3)]);
        assert!(!cluster.campaign(candidate), "{informed} {candidate}");
        assert_eq!(cluster.rollbacks(3), [3]);
        cluster.connect(&[(1, 2), (2, 3), (1, 3)]);
        assert!(cluster.campaign(1));
        assert_eq!(cluster.rollbacks(1), [3]);
    }
}

#[test]
fn new_connection_polls_established_peers() {
    let mut cluster = reverted();
    // Member 1 learns the bounds only after member 2 has connected.
    let bounds = std::mem::take(&mut cluster.raft(1).core.exchange.bounds);
    cluster.connect(&[(1, 2)]);
    cluster.raft(1).core.exchange.bounds = bounds;
    cluster.connect(&[(1, 2), (2, 3)]);
    assert_eq!(cluster.rollbacks(2), [3]);
}

#[test]
fn history_excludes_entries_beyond_the_end_of_their_term() {
    let entry = |term, index| EntryId::new(Term(term), Index(index));
    let history = history::History(
        [(Term(4), history::Leadership { id: Some(7), prev: entry(2, 5) })].into(),
    );
    let entries = [entry(2, 5), entry(2, 6), entry(3, 5), entry(4, 6), entry(4, 99)];
    assert_eq!(
        entries.map(|it| history.excludes(entry(4, 50), it)),
        [false, true, true, false, false]
    );
}

#[test]
fn election_waits_for_new_peer_until_timeout() {
    let mut cluster = reverted();
    cluster.muted = 1;
    cluster.connect(&[(2, 3), (1, 3)]);
    assert!(!cluster.campaign(2));
    assert_eq!(cluster.raft(3).status_summary().term, Term(2), "member 3 has not voted");
    cluster.campaign(2);
    assert!(cluster.campaign(2));
}

#[test]
fn silent_peer_that_keeps_connecting_does_not_block_elections() {
    let mut cluster = reverted();
    cluster.muted = 1;
    assert!((0..8).any(|_| {
        cluster.connect(&[(2, 3), (1, 2)]);
        cluster.raft(2).step(Input::Connected(id(1)));
        cluster.campaign(2)
    }));
}

#[test]
fn later_term_does_not_hide_rollback() {
    let mut cluster = reverted();
    cluster.connect(&[(1, 2)]);
    let matched = cluster.raft(1).status_summary().last.index;
    // Member 2 knows of the acknowledgement, but not of the commit.
    let progress = rollback::LogProgress { term: Term(2), last: matched };
    let bound = rollback::Position { progress, ..Default::default() };
    cluster.raft(2).core.exchange.bounds.insert(id(3), bound);
    cluster.raft(3).become_follower(Term(3), None);
    cluster.connect(&[(2, 3)]);
    assert_eq!((cluster.rollbacks(2), cluster.rollbacks(3)), (vec![3], vec![3]));
}

#[test]
fn restarted_member_follows_no_leader_while_it_awaits_a_peer() {
    let mut cluster = Cluster::new();
    cluster.connect(&[]);
    cluster.start(3, cluster.copy(3));
    cluster.muted = 2;
    cluster.connect(&[(1, 3), (2, 3)]);
    cluster.write(1);
    assert_eq!(cluster.raft(3).status_summary().last.index, Index(2));
}

#[test]
fn paused_leader_of_first_history_diverges_alone() {
    let mut cluster = Cluster::new();
    let copies = [2, 3].map(|node| (node, cluster.copy(node)));
    for (from, to) in [(1, 2), (2, 1)] {
        cluster.raft(from).step(Input::Transfer { to: NodeId(to) });
        cluster.settle();
    }
    cluster.connect(&[]);
    let paused = cluster.raft(1).clone();
    copies.into_iter().for_each(|(node, copy)| cluster.start(node, copy));
    cluster.connect(&[(2, 3)]);
    assert!(cluster.campaign(2));
    *cluster.raft(1) = paused;
    cluster.connect(&[(1, 2), (1, 3), (2, 3)]);
    assert!(cluster.campaign(2));
    assert_eq!([1, 2, 3].map(|node| cluster.raft(node).has_diverged()), [true, false, false]);
}

#[test]
fn restarted_peer_protects_its_committed_entries() {
    let mut cluster = reverted();
    cluster.start(1, cluster.copy(1));
    cluster.connect(&[(2, 3), (1, 3)]);
    assert!(!cluster.campaign(2) && !cluster.campaign(3));
    assert!(cluster.campaign(1));
}

#[test]
fn forgotten_vote_is_rollback() {
    let mut cluster = Cluster::new();
    cluster.connect(&[]);
    let copy = cluster.copy(3);
    for (vote, expected) in [(None, &[3][..]), (Some(id(1)), &[]), (Some(id(2)), &[3])] {
        let mut storage = copy.clone();
        storage.disk.hard_state.vote = vote;
        cluster.start(3, storage);
        cluster.connect(&[(1, 3)]);
        assert_eq!(cluster.rollbacks(1), expected);
        cluster.connect(&[]);
    }
}

#[test]
fn peer_that_catches_up_is_ignored_until_later_term() {
    let mut cluster = reverted();
    let raft = cluster.raft(1);
    raft.step(Input::Connected(id(3)));
    for (term, last, is_ignored) in [(2, 2, true), (2, 3, true), (3, 3, false)] {
        (0..15).for_each(|now| raft.step(Input::Tick { now }));
        let (_, data) = poll(raft).control.pop().unwrap();
        let request = Report::decode(&data).unwrap().request;
        // Neither another incarnation's response nor a duplicate counts.
        for (sender, last) in [(4, 9), (3, last), (3, last)] {
            let (term, last, sender) = (Term(term), Index(last), Incarnation(sender));
            let (progress, entry) =
                (rollback::LogProgress { term, last }, EntryId::new(term, last));
            let position = Position { progress, voted: term, candidate: None, entry };
            let report =
                Report { kind: Kind::Response, sender, request, position, ..<_>::default() };
            raft.step(Input::Control { from: id(3), data: report.encode() });
        }
        assert_eq!(raft.rollbacks().count() == 1, is_ignored, "{last}@{term}");
    }
}

#[test]
fn second_history_is_noticed_with_equal_terms_and_after_compaction() {
    for (later_terms, is_commit_known) in [(0, true), (0, false), (20, true)] {
        let mut cluster = Cluster::new();
        let copies = [1, 2, 3].map(|node| cluster.copy(node));
        for links in [(1, 2), (2, 3)] {
            for node in [links.0, links.1] {
                cluster.connect(&[]);
                cluster.start(node, copies[usize::try_from(node - 1).unwrap()].clone());
            }
            cluster.connect(&[links]);
            assert!(cluster.campaign(2));
            cluster.write(2);
        }
        let mut survivor = cluster.copy(1);
        assert_eq!(survivor.disk.last(), cluster.raft(2).status_summary().last);
        for (from, to) in [(2, 3), (3, 2)].into_iter().cycle().take(later_terms) {
            cluster.raft(from).step(Input::Transfer { to: NodeId(to) });
            cluster.settle();
            assert!(cluster.raft(to).core.has_committed_in_term(), "no time has to pass");
        }
        let leader = cluster.members.get_mut(&2).unwrap();
        let last = leader.durable.entries.last().unwrap().clone();
        let compaction = leader.save_snapshot(&last, "state".into());
        leader.raft.step(compaction);
        survivor.committed = if is_commit_known { survivor.committed } else { EntryId::ZERO };
        cluster.start(1, survivor.clone());
        cluster.connect(&[(1, 2), (1, 3), (2, 3)]);
        cluster.write(2);
        assert!(cluster.campaign(2));
        assert_eq!([1, 2, 3].map(|node| cluster.raft(node).has_diverged()), [true, false, false]);
        assert_eq!(cluster.copy(1).disk.entries, survivor.disk.entries);

        cluster.connect(&[]);
        cluster.start(1, cluster.copy(1));
        assert!(cluster.raft(1).has_diverged(), "the divergence survives a restart");
    }
}

#[test]
fn rollback_survives_restart() {
    let mut cluster = reverted();
    cluster.connect(&[(1, 3)]);
    cluster.connect(&[]);
    let evidence = cluster.raft(3).rollbacks().next().unwrap();

    cluster.start(3, cluster.copy(3));
    assert_eq!(cluster.raft(3).rollbacks().next(), Some(evidence));

    // Member 2 knows nothing of the lost entry.
    cluster.connect(&[(2, 3)]);
    assert!(!cluster.campaign(2) && !cluster.campaign(3));
}

#[test]
fn metadata_matches_golden_bytes() {
    let diverged = Metadata { promise_millis: 0x0102, has_diverged: true, ..Metadata::default() };
    let golden = b"\x01\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    assert_eq!(diverged.encode(), golden[..]);
    assert_eq!(Metadata::decode(golden), Some(diverged));

    let mut cluster = reverted();
    cluster.connect(&[(1, 3)]);
    let header = encode(&[1, 118, 0, 1]);
    let bound = encode(&[2, 3, 2, 1, 2, 3]);
    let position = encode(&[2, 2, 2, 1, 2, 2]);
    let history = encode(&[1, 2, 0, 1, 1]);
    let golden = [header, bound, position, history].concat();
    assert_eq!(cluster.copy(3).disk.metadata.unwrap(), golden);
    assert_eq!(Metadata::decode(&golden).unwrap().encode(), golden);
}

#[test]
fn malformed_metadata_is_rejected() {
    for (fields, fault) in [
        (&[1, 118, 0][..], "a truncated header"),
        (&[2, 118, 0, 0], "an unknown version"),
        (&[1, 118, 2, 0], "an invalid flag"),
        (&[1, 118, 0, 1], "a missing rollback"),
        (&[1, 118, 0, 0, 1, 2], "a truncated history"),
    ] {
        assert_eq!(Metadata::decode(&encode(fields)), None, "{fault}");
    }
}

#[test]
fn malformed_control_message_is_counted() {
    let mut cluster = Cluster::new();
    let raft = cluster.raft(2);
    assert_eq!(raft.status().dropped.impossible, 0);

    raft.step(Input::Control { from: id(1), data: "not a report".into() });
    assert_eq!(raft.status().dropped.impossible, 1);
    assert!(poll(raft).is_empty());
}

#[test]
fn simultaneous_connections_share_their_requests() {
    let mut cluster = Cluster::new();
    let raft = cluster.raft(1);
    raft.step(Input::Connected(id(2)));
    raft.step(Input::Connected(id(3)));

    let recipients: Vec<_> = poll(raft).control.into_iter().map(|(to, _)| to).collect();
    assert_eq!(recipients, [id(2), id(3)]);
}

#[test]
fn late_report_does_not_lower_a_peers_commit() {
    let mut cluster = Cluster::new();
    let raft = cluster.raft(2);
    let last = raft.status_summary().last;
    let newer = EntryId::new(last.term, last.index.next());

    for committed in [newer, last] {
        let report = Report { sender: id(3).incarnation, committed, ..Report::default() };
        raft.step(Input::Control { from: id(3), data: report.encode() });
    }
    assert_eq!(raft.core.last_committed_by_peers(), newer);
}

#[test]
fn reverted_member_reports_all_that_it_is_known_to_have_lost() {
    let mut cluster = Cluster::new();
    let raft = cluster.raft(3);
    let bound = |term| rollback::Position { voted: Term(term), ..rollback::Position::default() };
    raft.check_own_position(bound(8));
    raft.check_own_position(bound(9));

    raft.step(Input::Connected(id(2)));
    let (_, data) = poll(raft).control.remove(0);
    assert_eq!(Report::decode(&data).unwrap().bounds[&id(3)].voted, Term(9));
}

#[test]
fn replaced_incarnations_do_not_crowd_out_other_bounds() {
    let mut cluster = Cluster::new();
    let core = &mut cluster.raft(1).core;
    core.record_vote(id(5), Term(1), id(1));
    for number in 2..20 {
        let progress = rollback::LogProgress { term: Term(number), last: Index(number) };
        let bound = rollback::Position { progress, voted: Term(number), ..Default::default() };
        core.raise_bound(MemberId::new(NodeId(4), Incarnation(number)), bound);
    }

    assert!(core.bounds_for(id(2), None).contains_key(&id(5)));

    // A new incarnation that is still behind looks replaced, except to a member that it votes with.
    let behind = MemberId::new(NodeId(4), Incarnation(2));
    let request = Report { bounds: [(behind, Default::default())].into(), ..Report::default() };
    assert!(!core.bounds_for(id(2), None).contains_key(&behind));
    assert!(core.bounds_for(id(2), Some(&request)).contains_key(&behind));
}

#[test]
fn lost_record_is_inferred_from_the_log() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    let known = cluster.raft(2).core.exchange.history.clone();
    let last = cluster.raft(2).status_summary().last;

    let stored = Stored { metadata: Metadata::default(), ..cluster.copy(2).disk.stored() };
    let mut raft = Raft::start(Config::new(id(2), Boot(9), 1), stored).unwrap();
    let encoded = poll(&mut raft).metadata.unwrap().history;
    assert_eq!(encoded[..8], [0; 8], "version 0.1.3 reads no record");

    // In this history, term 1 ended with the first entry.
    let inferred = history::History::decode(&encoded).unwrap();
    assert!(inferred.excludes(last, EntryId::new(Term(1), Index(2))));
    assert!(!inferred.differs(last.term, &known, last.term));
    assert!(!known.clone().extend(inferred.chain(last.term)));

    // The record of another leadership of that term gives way.
    let other = history::Leadership { id: Some(7), prev: EntryId::ZERO };
    assert!(history::History([(last.term, other)].into()).extend(inferred.chain(last.term)));
}

#[test]
fn read_index_of_unverified_leader_keeps_the_election_timer() {
    let mut cluster = Cluster::new();
    let raft = cluster.raft(2);
    raft.core.exchange.connections.get_mut(&id(1)).unwrap().verified_term = Term(0);
    raft.core.elapsed_ticks = 7;

    let body = Body::ReadAt { boot: Boot(1), number: RequestNumber(1), index: Some(Index(2)) };
    raft.step(Input::Message(Message { from: id(1), to: id(2), term: raft.core.term, body }));
    assert_eq!(raft.core.elapsed_ticks, 7);
}

#[test]
fn stored_history_keeps_only_what_fits_the_log() {
    // The log has entry 1 of term 1, and the committed entries 2 and 3 of term 2.
    let mut cluster = Cluster::new();
    cluster.write(1);
    let last = cluster.raft(1).status_summary().last;

    let known_terms = |records: &[u64]| {
        let mut stored = Stored { committed: vec![last], ..cluster.copy(1).disk.stored() };
        stored.metadata.history = encode(records);
        let raft = Raft::start(Config::new(id(1), Boot(9), 1), stored).unwrap();
        (1..=3).filter(|term| probe::View(&raft).knows_leadership(Term(*term))).collect::<Vec<_>>()
    };

    assert_eq!(known_terms(&[2, 2, 7, 1, 1, 3, 8, 2, 3]), [2], "the log lacks term 3");
    assert!(known_terms(&[2, 2, 7, 1, 1, 3, 8, 2, 2]).is_empty(), "term 3 replaces a commit");
    assert!(known_terms(&[2, 1, 7, 0, 0, 2, 8, 1, 2]).is_empty(), "term 2 begins elsewhere");
}
