//! Findings in the crate `raft-io` 1.0.0.

use raft_io::{Action, Event, Message, RaftConfig, RaftNode};
use std::collections::VecDeque;

const MEMBERS: [u64; 3] = [1, 2, 3];
const ELECTION_TICKS_MAX: u32 = 1_000;

/// Three nodes, whose messages arrive in order unless a test takes them out.
struct Cluster {
    nodes: [RaftNode; 3],
    in_flight: VecDeque<(u64, u64, Message)>,
    isolated: Option<u64>,
    /// All actions other than sends, each with its member.
    actions: Vec<(u64, Action)>,
}

fn config(id: u64) -> RaftConfig {
    RaftConfig::new(id, MEMBERS.into_iter().filter(|peer| *peer != id)).with_seed(id)
}

impl Cluster {
    fn new() -> Self {
        let nodes = MEMBERS.map(|id| RaftNode::new(config(id)));
        Self { nodes, in_flight: VecDeque::new(), isolated: None, actions: Vec::new() }
    }

    fn node(&mut self, id: u64) -> &mut RaftNode {
        self.nodes.iter_mut().find(|node| node.id() == id).unwrap()
    }

    fn step(&mut self, id: u64, event: Event) {
        for action in self.node(id).step(event).unwrap() {
            match action {
                Action::Send { to, message } => self.in_flight.push_back((id, to, message)),
                other => self.actions.push((id, other)),
            }
        }
    }

    /// Passes an event to a node, and delivers messages until none are left.
    fn run(&mut self, id: u64, event: Event) {
        self.step(id, event);
        while let Some((from, to, message)) = self.in_flight.pop_front() {
            if self.isolated != Some(from) && self.isolated != Some(to) {
                self.step(to, Event::Message(message));
            }
        }
    }

    /// Returns the next heartbeat of the leader, member 1, to a follower. The others are lost.
    fn next_append(&mut self, follower: u64) -> Message {
        while self.in_flight.is_empty() {
            self.step(1, Event::Tick);
        }
        let (_, _, append) = self.in_flight.drain(..).find(|(_, to, _)| *to == follower).unwrap();
        append
    }

    fn restart(&mut self, id: u64) {
        let node = self.node(id);
        *node = RaftNode::with_log(config(id), node.log().clone());
    }

    /// Lets time pass until `id` leads. The campaigns of the others are lost.
    fn elect(&mut self, id: u64) {
        for _ in 0..ELECTION_TICKS_MAX {
            for other in self.nodes.iter_mut().filter(|node| node.id() != id) {
                other.step(Event::Tick).unwrap();
            }

            self.run(id, Event::Tick);
            if self.node(id).is_leader() {
                return;
            }
        }
        panic!("member {id} is not elected");
    }
}

#[derive(PartialEq)]
enum OldProbe {
    Arrives,
    IsLost,
}

/// Returns whether a deposed leader serves a read that misses a committed command.
fn serves_stale_read(old_probe: OldProbe) -> bool {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.step(1, Event::Read { id: 1 });
    let (_, receiver, probe) = cluster.in_flight.pop_front().unwrap();
    cluster.in_flight.clear();

    // The new process counts its rounds from 0 again. A follower answers the old probe with the
    // new term, which confirms round 1 before it has begun.
    cluster.restart(1);
    cluster.elect(1);
    if old_probe == OldProbe::Arrives {
        cluster.run(receiver, Event::Message(probe));
    }

    cluster.isolated = Some(1);
    cluster.elect(2);
    cluster.run(2, Event::Propose(b"new".to_vec()));
    assert_eq!(cluster.node(2).commit_index(), 1);

    cluster.run(1, Event::Read { id: 2 });
    cluster.actions.contains(&(1, Action::ReadReady { id: 2, index: 0 }))
}

#[test]
fn read_after_probe_of_earlier_process_is_stale() {
    assert!(serves_stale_read(OldProbe::Arrives));
    assert!(!serves_stale_read(OldProbe::IsLost));
}

/// A follower takes the smaller of the leader's commit index and the index that an append covers,
/// even if its own commit index is higher.
#[test]
fn append_from_before_snapshot_decreases_commit_index() {
    let mut cluster = Cluster::new();
    cluster.isolated = Some(3);
    cluster.elect(1);

    // Member 3 gets the appends, but its responses are lost, so each begins at index 1 again.
    let replicate = |cluster: &mut Cluster| {
        cluster.run(1, Event::Propose(b"command".to_vec()));
        let append = cluster.next_append(3);
        cluster.run(3, Event::Message(append));
        cluster.node(3).commit_index()
    };
    assert_eq!(replicate(&mut cluster), 1);
    assert_eq!(replicate(&mut cluster), 2);

    cluster.run(3, Event::Snapshot { index: 1, data: Vec::new() });
    assert_eq!(replicate(&mut cluster), 1);
}
