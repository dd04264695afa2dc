//! The cluster of the rolling upgrade scenario: three voters, and in some runs a learner.

use crate::common::random::Random;
use crate::node_sim::checkers::features;
use crate::node_sim::context::builds::{self, Build, Declared, Release};
use crate::node_sim::context::findings::{ensure, report, trace_note};
use crate::node_sim::context::{RunState, wait_until};
use crate::node_sim::schedule::address;
use crate::node_sim::world::any_node::{AnyNode, with_node};
use crate::node_sim::world::database::Files;
use crate::node_sim::world::host::{ProcessFault, switch_off};
use crate::node_sim::world::machines::{Machine, Machines, ServiceError};
use holm_runtime::members::Change;
use holm_runtime::store::Store;
use holm_runtime::topology::Topology;
use holm_runtime::{Config, Node, NodeBuilder, Start, StateMachine};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "mixed builds make progress";

const VOTERS: u64 = 3;
pub(super) const LEARNER: u64 = VOTERS + 1;

const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which connected members exchange and save their confirmations, and in which the
/// leader considers an automatic upgrade.
const SETTLE_TIME: Duration = Duration::from_millis(1_200);

pub(super) struct Cluster {
    pub(super) program: Program,
    pub(super) absent: BTreeMap<u64, Absence>,
    machines: Machines<AnyNode>,
}

/// The state machine of all members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Store,
    Registers { upgrades_automatically: bool },
}

/// The state in which a member has stopped.
pub(super) struct Absence {
    pub(super) build: Build,
    /// The oldest build that can read the member's storage.
    pub(super) required: Build,
}

/// The databases, which outlive the members' processes.
#[derive(Default)]
struct Databases(BTreeMap<u64, Files>);

impl RunState for Databases {}

impl Program {
    /// Returns the oldest build of this program that can apply the log.
    fn oldest_build(self) -> Build {
        match self {
            Self::Store => features::required(),
            Self::Registers { .. } => features::required().union(Build::with_state_version(0)),
        }
    }

    /// Returns a random build that can apply the log.
    pub(super) fn draw_build(self, random: &mut Random) -> Build {
        if random.one_in(2) { Build::CURRENT } else { self.oldest_build().or_newer(random) }
    }
}

impl Cluster {
    /// Starts the members with random builds.
    pub(super) fn new(random: &mut Random) -> Self {
        let program = if random.one_in(3) {
            Program::Registers { upgrades_automatically: random.one_in(2) }
        } else {
            features::expect_store();
            Program::Store
        };

        let members = 1..=random.pick(&[VOTERS, LEARNER]);
        for member in members.clone() {
            builds::declare(member, program.draw_build(random));
        }

        let topology = Topology::from_addresses(members.map(address));
        let service = move |machine| open(machine, program);
        let machines = Machines::start(random.next(), &topology, String::new(), service);
        Self { program, absent: BTreeMap::new(), machines }
    }

    /// Waits until the cluster is formed, and demotes the learner.
    pub(super) async fn form(&self) {
        self.catch_up().await;

        let demotion = Change::Demote { node: LEARNER };
        if let Some(node) = self.node(LEARNER)
            && let Err(error) = with_node!(node, node => node.change_members(demotion, None).await)
        {
            report!(NAME, "member {LEARNER} can't be demoted: {error}");
        }
    }

    pub(super) fn members(&self) -> Vec<u64> {
        (1..=self.machines.count() as u64).collect()
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.members().into_iter().filter(|member| !self.absent.contains_key(member)).collect()
    }

    pub(super) fn absent_voter(&self) -> Option<u64> {
        self.absent.keys().copied().find(|member| *member != LEARNER)
    }

    pub(super) fn node(&self, member: u64) -> Option<AnyNode> {
        self.machines.handle(usize::try_from(member).ok()?)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = AnyNode> {
        self.members().into_iter().filter_map(|member| self.node(member))
    }

    pub(super) fn stop(&mut self, member: u64, fault: ProcessFault) {
        trace_note(|| format!("member {member} stops"));
        self.machines.host(member).inject(fault);
        let absence = Absence { build: builds::of(member), required: self.program.oldest_build() };
        self.absent.insert(member, absence);

        // An offline learner need not confirm a feature.
        if member == LEARNER {
            Declared::with(|Declared(builds)| builds.remove(&member));
        }
    }

    pub(super) fn start(&mut self, member: u64, build: Build) {
        self.absent.remove(&member);
        builds::declare(member, build);
        self.machines.host(member).restart();
    }

    /// Deletes a stopped member's database, if the build of a running member can supply a copy.
    pub(super) fn lose_database(&self, member: u64) {
        if self.running().into_iter().any(|other| builds::of(other).release >= Release::V0_1_3) {
            database(member).wipe();
        }
    }

    /// Compacts the logs, so that only snapshots show which features are in use.
    pub(super) async fn compact_logs(&self) {
        for node in self.nodes() {
            if let Err(error) = with_node!(node, node => node.snapshot().await) {
                report!(NAME, "a snapshot fails: {error}");
            }
        }
        self.catch_up().await;
    }

    /// Waits until the running members know each other's builds, and which members are down.
    pub(super) async fn settle(&self) {
        self.catch_up().await;
        self.wait_for_true_routes().await;
        sleep(SETTLE_TIME).await;
    }

    /// Waits until the running members are connected, and have noticed which members are down.
    pub(super) async fn wait_for_true_routes(&self) {
        let is_connected = wait_for(|| self.nodes().all(|node| self.has_true_routes(&node))).await;
        ensure(is_connected, NAME, || "the running members do not all connect".to_owned());
    }

    fn has_true_routes(&self, node: &AnyNode) -> bool {
        let status = node.status().borrow().clone();
        status.members.iter().filter(|peer| peer.node != status.node).all(|peer| {
            let route = peer.route();
            if self.absent.contains_key(&peer.node) {
                !route.is_connected()
            } else {
                route.is_direct()
            }
        })
    }

    /// Waits until each running member has served a linearizable read.
    pub(super) async fn catch_up(&self) {
        let deadline = Instant::now() + TIMEOUT;
        for member in self.running() {
            while !self.serves_read(member).await {
                if Instant::now() > deadline {
                    return report!(NAME, "member {member} serves no read within {TIMEOUT:?}");
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn serves_read(&self, member: u64) -> bool {
        let Some(node) = self.node(member) else { return false };
        with_node!(node, node => node.read(|_| ()).await).is_ok()
    }

    pub(super) async fn switch_off(&self) {
        switch_off(self.machines.hosts()).await;
    }
}

/// Returns whether `condition` comes to hold in time.
pub(super) async fn wait_for(condition: impl FnMut() -> bool) -> bool {
    wait_until(TIMEOUT, POLL_INTERVAL, condition).await
}

fn database(member: u64) -> Files {
    Databases::with(|Databases(databases)| databases.entry(member).or_default().clone())
}

async fn open(machine: Machine, program: Program) -> Result<AnyNode, ServiceError> {
    match program {
        Program::Store => Ok(AnyNode::Store(builder(machine).open(Store::default()).await?)),
        Program::Registers { upgrades_automatically } => {
            let state = database(machine.id).open();
            let builder = builder(machine).upgrade_automatically(upgrades_automatically);
            Ok(AnyNode::Registers(builder.open(state).await?))
        }
    }
}

fn builder<S: StateMachine>(machine: Machine) -> NodeBuilder<S> {
    // Long ticks and small files make the mostly idle cluster cheap to simulate.
    let config = Config {
        start: Start::Join,
        tick: Duration::from_millis(100),
        election_ticks: 5,
        heartbeat_ticks: 2,
        segment_bytes: 8 << 10,
        command_bytes_max: 1 << 9,
        ..machine.config
    };

    let builder = Node::builder(config).form_if_new(true).environment(machine.edges);
    builds::configure(builder, machine.id)
}
