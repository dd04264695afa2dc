//! The scenario of separate clusters, which ends some runs. On three other machines, a cluster
//! grows beyond its founders' topology file. Then either the founders lose their disks, or a backup
//! is restored on each machine as a cluster of its own.
//!
//! Invariants:
//! - Wiped founders form no cluster while a survivor can dial one of them, or has done so.
//! - Members of separate clusters that are in contact describe all sides correctly.
//! - That report lasts as long as its cause, and no member reports a cluster without one.

use crate::common::random::Random;
use crate::node_sim::checkers::split_alarm::NAME as REPORTED;
use crate::node_sim::context::findings::{
    count_event, ensure, report, trace_note, until_violation,
};
use crate::node_sim::context::{configurations, limits, wait_until};
use crate::node_sim::schedule::{Quality, address, streams};
use crate::node_sim::world::host::{ProcessFault, switch_off};
use crate::node_sim::world::machines::{Machine, Machines, ServiceError};
use holm_raft_core::probe;
use holm_runtime::cluster::description::ClusterDescription;
use holm_runtime::handle::NodeInternals;
use holm_runtime::members::{Change, NewMember, Promotion, StorageKind};
use holm_runtime::store::{Command, Store};
use holm_runtime::topology::{Member, Topology};
use holm_runtime::{Config, KeyPair, Node, ReadOptions, Role, Security, Start};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

const ONE_CLUSTER: &str = "no cluster forms beside a known one";

const LAST_MEMBER: u64 = 3;
const MEMBERS: RangeInclusive<u64> = 1..=LAST_MEMBER;
/// The time for any step. It exceeds the 15 s after which a silent cluster is forgotten.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time in which a new member of an undisturbed cluster becomes a voter.
const PROMOTION_TIME: Duration = Duration::from_secs(3);
/// The founders are down for so long that the survivors' backoff reaches its maximum.
const DOWNTIME_MS: RangeInclusive<u64> = 5_000..=8_000;
/// One direction of a link with a round trip of 600 ms.
const SLOW_LINK: Quality = Quality { latency: 300_000, ..Quality::PLAIN };
/// The maximum age of another cluster's description.
const STALENESS_MS_MAX: u64 = 12_000;

/// Runs the scenario. The members of the run's own cluster must be switched off.
pub(crate) async fn check(seed: u64) {
    trace_note(|| "the scenario of separate clusters begins".to_owned());
    configurations::clear();
    probe::OBSERVER.set(None);
    limits::replace(&[]);

    let mut random = Random::new(seed, streams::SEPARATE_CLUSTERS);
    let setup = Setup { founders: random.pick(&[1, 1, 2]), is_encrypted: random.one_in(2) };
    let topology = Topology::from_addresses(MEMBERS.map(address));
    let service = move |machine| setup.open(machine);
    let machines = Machines::start(random.next(), &topology, String::new(), service);

    let mut scenario = Scenario { machines, setup, random };
    until_violation(async {
        match scenario.run().await {
            Ok(()) => count_event("separate clusters reported"),
            Err(error) => report!("liveness", "in the scenario of separate clusters: {error}"),
        }
    })
    .await;
    switch_off(scenario.machines.hosts()).await;
}

/// The settings of all machines.
#[derive(Clone, Copy)]
struct Setup {
    /// The number of founders. Their topology files list only them.
    founders: u64,
    is_encrypted: bool,
}

impl Setup {
    /// Starts a member like `holm serve --bootstrap-if-empty`.
    async fn open(self, machine: Machine) -> Result<Node<Store>, ServiceError> {
        let builder = Node::builder(self.configure(machine.config)).environment(machine.edges);
        Ok(builder.form_if_new(true).join_if_formed(true).open(Store::default()).await?)
    }

    fn configure(self, mut config: Config) -> Config {
        if config.node <= self.founders {
            config.topology.members.retain(|member| member.id <= self.founders);
        }

        if self.is_encrypted {
            let ring = config.session_secrets.take().expect("the machines have a secret");
            config.security = Security::Sealed { pair: key_pair(config.node), ring };
            for member in &mut config.topology.members {
                member.key = Some(key_pair(member.id).public());
            }
        }

        // Long ticks and small files make the mostly idle cluster cheap to simulate.
        Config {
            start: Start::Join,
            tick: Duration::from_millis(100),
            election_ticks: 5,
            heartbeat_ticks: 2,
            segment_bytes: 8 << 10,
            command_bytes_max: 1 << 9,
            ..config
        }
    }
}

fn key_pair(member: u64) -> KeyPair {
    KeyPair::generate(&mut |bytes| Random::new(member, streams::SECRETS).fill(bytes))
}

struct Scenario {
    machines: Machines<Node<Store>>,
    setup: Setup,
    random: Random,
}

impl Scenario {
    async fn run(&mut self) -> Result<(), ServiceError> {
        self.grow().await?;
        self.expect_reports().await;

        if self.random.one_in(3) {
            self.restore_separately().await?;
        } else {
            self.wipe_founders().await;
            self.restart_during_partition().await;
            self.form_during_partition().await?;
        }
        self.expect_reports().await;

        let has_lapsed = wait_for(|| self.find_wrong_report().is_some()).await;
        ensure(!has_lapsed, REPORTED, || self.find_wrong_report().unwrap_or_default());

        trace_note(|| "the operator keeps only the last member".to_owned());
        for member in 1..LAST_MEMBER {
            self.machines.host(member).inject(ProcessFault::Kill);
        }
        self.expect_reports().await;
        Ok(())
    }

    /// Waits for the founders' cluster, adds the other members, and writes a key.
    async fn grow(&self) -> Result<(), ServiceError> {
        let founder = self.wait_for_leader(1).await?;
        for id in self.survivors() {
            let node = self.node(id).ok_or("a new member is not running")?;
            let island = founder.status_now().members[0].island.clone();
            let mut member = Member::new(id, island, Some(address(id)));
            member.key = self.setup.is_encrypted.then(|| key_pair(id).public());

            let incarnation = node.status_now().incarnation;
            let new = NewMember { incarnation, member, storage: StorageKind::Disk };
            founder
                .change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None)
                .await?;
            self.wait_for_leader(id).await?;
            sleep(PROMOTION_TIME).await;
        }

        founder
            .propose(Command::Put { key: "key".into(), value: "value".into(), expect: None })
            .await?;
        for node in self.nodes() {
            node.read(|_| ()).await?;
        }
        Ok(())
    }

    /// Restarts the founders with empty disks. The survivors can dial only the last of them.
    async fn wipe_founders(&mut self) {
        trace_note(|| "the founders lose their disks".to_owned());
        let net = self.machines.net();
        let reachable = self.setup.founders;
        let fault = self.random.pick(&[ProcessFault::Kill, ProcessFault::PowerCut]);
        for founder in self.founders() {
            self.wipe(founder, fault);
        }

        // Dials are rarest if nothing responds, and handshakes are longest on a slow link.
        for survivor in self.survivors() {
            if fault == ProcessFault::Kill {
                net.set_quality(survivor, reachable, SLOW_LINK);
                net.set_quality(reachable, survivor, SLOW_LINK);
            }
            for founder in 1..reachable {
                net.cut_link(survivor, founder);
            }
        }

        sleep(Duration::from_millis(self.random.in_range(DOWNTIME_MS))).await;
        for founder in self.founders() {
            self.machines.host(founder).restart();
        }

        self.expect_no_formation().await;

        let role = self.node(reachable).map(|node| node.status_now().role());
        ensure(role == Some(Role::Waiting), ONE_CLUSTER, || "the founder does not wait".to_owned());
        self.check_reports();
    }

    /// Restarts the wiped founders while no survivor can dial them.
    async fn restart_during_partition(&self) {
        trace_note(|| "the founders restart during a partition".to_owned());
        let net = self.machines.net();
        for survivor in self.survivors() {
            net.cut_link(survivor, self.setup.founders);
        }
        for founder in self.founders() {
            self.machines.host(founder).inject(ProcessFault::Kill);
            self.machines.host(founder).restart();
        }

        self.expect_no_formation().await;
    }

    async fn expect_no_formation(&self) {
        let is_formed = |member| self.node(member).is_some_and(|node| node.status_now().formed);
        let has_formed = wait_for(|| self.founders().any(is_formed)).await;
        ensure(!has_formed, ONE_CLUSTER, || "the wiped founders have formed a cluster".to_owned());
    }

    /// Wipes the founders again, so that they can't know of the cluster, and then heals all links.
    async fn form_during_partition(&self) -> Result<(), ServiceError> {
        trace_note(|| "the founders lose their disks during the partition".to_owned());
        for founder in self.founders() {
            self.wipe(founder, ProcessFault::Kill);
            self.machines.host(founder).restart();
        }
        self.wait_for_leader(1).await?;

        let net = self.machines.net();
        for survivor in self.survivors() {
            for founder in self.founders() {
                net.heal_link(survivor, founder);
            }
        }
        Ok(())
    }

    /// Restores one backup on each machine, as a cluster of that machine alone.
    async fn restore_separately(&self) -> Result<(), ServiceError> {
        trace_note(|| "each machine restores the backup by itself".to_owned());
        let backup = self.wait_for_leader(1).await?.backup(ReadOptions::default()).await?;
        for member in MEMBERS {
            self.wipe(member, ProcessFault::Kill);
        }

        for member in MEMBERS {
            let machine = self.machines.stopped(member);
            let storage = (self.setup.configure(machine.config), machine.edges);
            holm_runtime::restore(&backup, backup.cluster(), &[storage]).await?;
            self.machines.host(member).restart();
            self.wait_for_leader(member).await?;
        }
        Ok(())
    }

    /// Checks that all reports become correct in time.
    async fn expect_reports(&self) {
        wait_for(|| self.find_wrong_report().is_none()).await;
        self.check_reports();
    }

    fn check_reports(&self) {
        if let Some(message) = self.find_wrong_report() {
            report!(REPORTED, "{message}");
        }
    }

    /// Describes a member of a cluster that does not report exactly the running clusters.
    fn find_wrong_report(&self) -> Option<String> {
        let formed: Vec<_> =
            self.nodes().filter(|node| node.handle().system().history().is_some()).collect();
        let histories: BTreeSet<_> =
            formed.iter().map(|node| node.handle().system().history()).collect();

        formed.iter().find_map(|node| {
            let clusters = node.handle().status_with_causes().clusters;
            let is_described = |other| clusters.iter().any(|cluster| describes(cluster, other));
            let is_correct = clusters.len() == histories.len()
                && describes(&clusters[0], node)
                && formed.iter().all(is_described);

            if is_correct {
                return None;
            }

            let count = histories.len();
            let reported: Vec<String> = clusters.iter().map(ToString::to_string).collect();
            let reported = reported.join("; ");
            Some(format!("{count} clusters run, but member {} reports: {reported}", node.id()))
        })
    }

    async fn wait_for_leader(&self, member: u64) -> Result<Node<Store>, ServiceError> {
        let with_leader = || self.node(member).filter(|node| node.status_now().leader.is_some());
        wait_for(|| with_leader().is_some()).await;
        with_leader().ok_or_else(|| format!("member {member} has no leader").into())
    }

    fn wipe(&self, member: u64, fault: ProcessFault) {
        self.machines.host(member).inject(fault);
        self.machines.host(member).state.replace_disk();
    }

    fn founders(&self) -> RangeInclusive<u64> {
        1..=self.setup.founders
    }

    fn survivors(&self) -> RangeInclusive<u64> {
        self.setup.founders + 1..=LAST_MEMBER
    }

    fn node(&self, member: u64) -> Option<Node<Store>> {
        self.machines.host(member).state.handle()
    }

    fn nodes(&self) -> impl Iterator<Item = Node<Store>> {
        MEMBERS.filter_map(|member| self.node(member))
    }
}

/// Returns whether `cluster` has the id, members, age and last write of the cluster of `node`.
fn describes(cluster: &ClusterDescription, node: &Node<Store>) -> bool {
    let id = node.handle().system().history().map(|history| format!("{history:016x}"));
    let members: BTreeSet<u64> = node.status_now().members.iter().map(|peer| peer.node).collect();
    let age_ms = node.handle().system().now().0;
    // Only the original cluster has grown, and only that one has had a write.
    let has_write = members.len() == MEMBERS.count();

    cluster.id == id
        && cluster.members == members
        && cluster.age_ms.is_some_and(|reported| reported.abs_diff(age_ms) <= STALENESS_MS_MAX)
        && cluster.since_write_ms.is_some() == has_write
}

/// Returns whether `condition` comes to hold in time.
async fn wait_for(condition: impl FnMut() -> bool) -> bool {
    wait_until(TIMEOUT, POLL_INTERVAL, condition).await
}
