//! Findings in the crate `omnipaxos` 0.2.4.

use omnipaxos::messages::Message;
use omnipaxos::storage::{Entry, Snapshot, Storage};
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use serde::{Deserialize, Serialize};

const MEMBERS: [u64; 3] = [1, 2, 3];
/// Enough time for many elections and retransmissions.
const SETTLING_TICKS: u32 = 1_000;

#[derive(Clone, Debug)]
struct Command<const SNAPSHOTS: bool>(u8);

impl<const SNAPSHOTS: bool> Entry for Command<SNAPSHOTS> {
    type Snapshot = History;
}

/// A snapshot that keeps all its commands.
#[derive(Clone, Debug, Deserialize, Serialize)]
struct History(Vec<u8>);

impl<const SNAPSHOTS: bool> Snapshot<Command<SNAPSHOTS>> for History {
    fn create(entries: &[Command<SNAPSHOTS>]) -> Self {
        Self(entries.iter().map(|command| command.0).collect())
    }

    fn merge(&mut self, delta: Self) {
        self.0.extend(delta.0);
    }

    fn use_snapshots() -> bool {
        SNAPSHOTS
    }
}

type Node<const SNAPSHOTS: bool> = OmniPaxos<Command<SNAPSHOTS>, MemoryStorage<Command<SNAPSHOTS>>>;

/// Three nodes on ordered links, which lose messages only while a member is isolated.
struct Cluster<const SNAPSHOTS: bool> {
    nodes: [Node<SNAPSHOTS>; 3],
    isolated: Option<u64>,
}

fn start<const SNAPSHOTS: bool>(
    pid: u64,
    storage: MemoryStorage<Command<SNAPSHOTS>>,
) -> Node<SNAPSHOTS> {
    let cluster =
        ClusterConfig { configuration_id: 1, nodes: MEMBERS.into(), flexible_quorum: None };
    let server = ServerConfig {
        pid,
        election_tick_timeout: 10,
        resend_message_tick_timeout: 10,
        ..ServerConfig::default()
    };
    cluster.build_for_server(server, storage).unwrap()
}

impl<const SNAPSHOTS: bool> Cluster<SNAPSHOTS> {
    fn new() -> Self {
        Self { nodes: MEMBERS.map(|pid| start(pid, MemoryStorage::default())), isolated: None }
    }

    fn node(&mut self, pid: u64) -> &mut Node<SNAPSHOTS> {
        self.nodes.iter_mut().find(|node| node.get_pid() == pid).unwrap()
    }

    /// Delivers messages until none are left.
    fn deliver(&mut self) {
        loop {
            let mut messages: Vec<Message<Command<SNAPSHOTS>>> = Vec::new();
            for node in &mut self.nodes {
                let mut outgoing = Vec::new();
                node.take_outgoing_messages(&mut outgoing);
                messages.extend(outgoing);
            }
            if messages.is_empty() {
                return;
            }

            for message in messages {
                let receiver = message.get_receiver();
                if ![Some(message.get_sender()), Some(receiver)].contains(&self.isolated) {
                    self.node(receiver).handle_incoming(message);
                }
            }
        }
    }

    fn settle(&mut self) {
        for _ in 0..SETTLING_TICKS {
            self.nodes.iter_mut().for_each(Node::tick);
            self.deliver();
        }
    }

    fn elect(&mut self, pid: u64) {
        self.node(pid).try_become_leader();
        self.deliver();
    }

    fn append(&mut self, pid: u64, command: u8) {
        self.node(pid).append(Command(command)).unwrap();
        self.deliver();
    }

    /// Ends the isolation, and reports that at both ends of each link.
    fn reconnect(&mut self) {
        let isolated = self.isolated.take().unwrap();
        for peer in MEMBERS.into_iter().filter(|peer| *peer != isolated) {
            self.node(isolated).reconnected(peer);
            self.node(peer).reconnected(isolated);
        }
        self.deliver();
    }

    /// Returns a member's decided commands, including those in its snapshot.
    fn decided(&mut self, pid: u64) -> Vec<u8> {
        let mut commands = Vec::new();
        for entry in self.node(pid).read_decided_suffix(0).unwrap_or_default() {
            match entry {
                LogEntry::Decided(command) => commands.push(command.0),
                LogEntry::Snapshotted(entry) => commands.extend(entry.snapshot.0),
                other => panic!("{other:?} is not decided"),
            }
        }
        commands
    }
}

/// The follower merges the leader's delta into a snapshot of its own log up to the leader's
/// decided index, not up to its own. `MemoryStorage` returns no entries for that range.
#[test]
fn follower_that_catches_up_by_delta_snapshot_loses_decided_command() {
    let mut cluster = Cluster::<true>::new();
    cluster.elect(1);
    cluster.append(1, 10);
    assert_eq!(cluster.decided(3), [10]);

    cluster.isolated = Some(3);
    cluster.append(1, 20);
    cluster.reconnect();

    assert_eq!(cluster.decided(1), [10, 20]);
    assert_eq!(cluster.decided(3), [20]);
}

/// The same range includes the follower's undecided entries, if it has enough of them.
#[test]
fn deposed_leader_that_catches_up_by_delta_snapshot_decides_lost_command() {
    let mut cluster = Cluster::<true>::new();
    cluster.elect(1);
    cluster.append(1, 10);

    cluster.isolated = Some(1);
    cluster.append(1, 99);
    cluster.elect(2);
    cluster.append(2, 20);
    cluster.reconnect();

    assert_eq!(cluster.decided(2), [10, 20]);
    assert_eq!(cluster.decided(1), [10, 99, 20]);
}

/// Restarts the isolated member 3 with a promise, and returns the commands that it then decides.
fn decided_after_restart(cluster: &mut Cluster<false>) -> Vec<u8> {
    let mut storage = MemoryStorage::default();
    storage.set_promise(cluster.node(3).get_promise()).unwrap();
    *cluster.node(3) = start(3, storage);
    cluster.reconnect();
    cluster.settle();

    cluster.append(1, 10);
    cluster.settle();
    assert_eq!(cluster.decided(1), [10]);
    cluster.decided(3)
}

/// A restart keeps the promise, but not the ballot with which the member would compete again.
#[test]
fn candidate_that_restarts_before_anyone_hears_it_never_rejoins() {
    let isolate_follower = || {
        let mut cluster = Cluster::<false>::new();
        cluster.settle();
        cluster.elect(1);
        cluster.settle();
        cluster.isolated = Some(3);
        cluster
    };
    assert_eq!(decided_after_restart(&mut isolate_follower()), [10]);

    let mut cluster = isolate_follower();
    cluster.elect(3);
    assert_eq!(decided_after_restart(&mut cluster), [0; 0]);
}
