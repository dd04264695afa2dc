//! The machines of the staged restore scenario, and the files that are staged on them.

use crate::common::random::Random;
use crate::node_sim::context::findings::trace_note;
use crate::node_sim::schedule::address;
use crate::node_sim::workloads::backups::{WallClock, restore_env, single_member_config};
use crate::node_sim::world::host::{Host, switch_off};
use crate::node_sim::world::machines::{Machine, Machines, ServiceError};
use holm_runtime::store::{Command, Store};
use holm_runtime::topology::Topology;
use holm_runtime::{
    Backup, Config, KeyPair, Node, ReadOptions, RestoreError, Security, Staged, Start, Status,
};
use holm_wal::SimDisk;
use std::error::Error;
use std::time::Duration;

pub(super) const COUNTER: &str = "sum";
const MEMBER_COUNTS: [u64; 5] = [1, 2, 3, 3, 3];
const MEMBERS_WITH_WITNESS: u64 = 3;

/// A running member, or the error with which it has refused to start.
type Process = Result<Node<Store>, String>;

/// The data from which a cluster is created.
pub(super) enum File {
    Backup(Box<Backup>),
    Import(Box<Store>),
}

impl File {
    /// Creates both kinds of file, with `value` in the counter.
    pub(super) async fn create(value: i64, seed: u64) -> Result<[Self; 2], Box<dyn Error>> {
        let config = Config { start: Start::Bootstrap, ..single_member_config() };
        let env = restore_env(seed, WallClock::from_random(0));
        let node = Node::open_with(config, env, Store::default()).await?;
        node.propose(Command::Add { name: COUNTER.into(), by: value }).await?;

        let backup = node.backup(ReadOptions::default()).await?;
        let store = node.read(Store::clone).await?;
        node.shutdown().await;
        Ok([Self::Backup(Box::new(backup)), Self::Import(Box::new(store))])
    }
}

pub(super) struct Cluster {
    machines: Machines<Process>,
    witness: Option<u64>,
}

impl Cluster {
    /// Creates one to three machines, of which one may be a witness.
    pub(super) fn new(random: &mut Random) -> Self {
        let count = random.pick(&MEMBER_COUNTS);
        let has_witness = count == MEMBERS_WITH_WITNESS && random.one_in(3);
        let witness = has_witness.then(|| random.between(1, count));

        let mut topology = Topology::from_addresses((1..=count).map(address));
        for member in &mut topology.members {
            member.key = has_witness.then(|| key_pair(member.id).public());
            if witness == Some(member.id) {
                *member = member.clone().witness();
            }
        }
        Self { machines: Machines::start(random.next(), &topology, String::new(), open), witness }
    }

    pub(super) fn members(&self) -> Vec<u64> {
        (1..=self.machines.count() as u64).collect()
    }

    pub(super) fn data_members(&self) -> Vec<u64> {
        self.members().into_iter().filter(|member| self.witness != Some(*member)).collect()
    }

    pub(super) fn host(&self, member: u64) -> &Host<Process> {
        self.machines.host(member)
    }

    pub(super) fn disk(&self, member: u64) -> SimDisk {
        self.host(member).state.disk()
    }

    pub(super) fn node(&self, member: u64) -> Option<Node<Store>> {
        self.host(member).state.handle()?.ok()
    }

    /// The member's status, which is empty while it is down.
    pub(super) fn status(&self, member: u64) -> Status {
        self.node(member).map(|node| node.status_now()).unwrap_or_default()
    }

    /// The reason why the member has stopped, or has refused to start.
    pub(super) fn error(&self, member: u64) -> Option<String> {
        self.host(member).state.handle()?.err().or_else(|| self.status(member).stopped)
    }

    /// Runs the staging command on a stopped machine.
    pub(super) async fn stage(&self, member: u64, file: &File) -> Result<Staged, RestoreError> {
        trace_note(|| format!("member {member} stages a file"));
        let machine = self.machines.stopped(member);
        let config = &configure(machine.config);
        let env = &machine.edges;

        match file {
            File::Backup(backup) => {
                holm_runtime::stage(backup, backup.cluster(), config, env).await
            }
            File::Import(store) => {
                holm_runtime::stage_import(Store::clone(store), 0, config, env).await
            }
        }
    }

    pub(super) async fn switch_off(&self) {
        switch_off(self.machines.hosts()).await;
    }
}

fn key_pair(member: u64) -> KeyPair {
    KeyPair::generate(&mut |bytes| bytes.fill(u8::try_from(member).expect("small value")))
}

async fn open(machine: Machine) -> Result<Process, ServiceError> {
    let builder = Node::builder(configure(machine.config)).environment(machine.edges);
    let opened = builder.form_if_new(true).open(Store::default()).await;
    Ok(opened.map_err(|error| error.to_string()))
}

fn configure(mut config: Config) -> Config {
    // A witness needs encrypted links.
    if config.topology.witness().is_some() {
        let ring = config.session_secrets.take().expect("each machine has the secret");
        config.security = Security::Sealed { pair: key_pair(config.node), ring };
    }

    // Long ticks and small files make the mostly idle cluster cheap to simulate.
    Config {
        start: Start::Join,
        tick: Duration::from_millis(50),
        election_ticks: 5,
        heartbeat_ticks: 2,
        segment_bytes: 8 << 10,
        command_bytes_max: 1 << 9,
        ..config
    }
}
