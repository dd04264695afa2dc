//! In-memory clusters of several consensus crates, behind the common interface `Cluster`. Each
//! cluster has three or five members on one thread. Each member has an input queue and a log, and
//! applies every command. Messages are not serialized.
#![forbid(unsafe_code)]

mod holm;
mod omni;
mod tikv;

/// A cluster with an elected leader.
pub trait Cluster {
    /// Proposes a command at the leader. The next [`Self::settle`] replicates it.
    fn propose(&mut self, command: Vec<u8>);
    /// Delivers messages until none are left.
    fn settle(&mut self);
    /// Advances all members by one tick, and delivers the resulting messages.
    fn tick(&mut self);
    /// The number of commands that all members have applied.
    fn applied(&self) -> u64;
}

/// A crate to measure.
pub struct Subject {
    /// The name and version of the crate.
    pub name: &'static str,
    /// Creates a cluster of this size, and waits for a leader.
    pub start: fn(u64) -> Box<dyn Cluster>,
}

/// The crates that are measured.
#[must_use]
pub fn subjects() -> [Subject; 3] {
    [
        Subject { name: "holm-raft-core", start: |members| Box::new(holm::Cluster::new(members)) },
        Subject { name: "raft 0.7", start: |members| Box::new(tikv::Cluster::new(members)) },
        Subject { name: "omnipaxos 0.2", start: |members| Box::new(omni::Cluster::new(members)) },
    ]
}

impl Cluster for holm::Cluster {
    fn propose(&mut self, command: Vec<u8>) {
        self.propose(command);
    }

    fn settle(&mut self) {
        self.settle();
    }

    fn tick(&mut self) {
        self.tick();
    }

    fn applied(&self) -> u64 {
        self.applied()
    }
}

/// Returns the first byte of a command. Summing these bytes forces the members to read each
/// command.
fn first_byte(command: &[u8]) -> u64 {
    u64::from(command.first().copied().unwrap_or(0))
}

/// Converts a member id, which starts at 1, into a position in the member list.
fn position(number: u64) -> usize {
    usize::try_from(number - 1).expect("few members")
}
