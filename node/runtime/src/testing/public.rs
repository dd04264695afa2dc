//! The part of the test cluster that applications use, as `holm::testing`.

use super::Medium;
use super::comparison::Comparison;
use super::host::{Host, default_seed};
use super::{Cluster as InnerCluster, TIMEOUT, key_ring, wait_for};
use crate::cluster::members::{Change, MemberRole, NewMember, Promotion, StorageKind};
use crate::config::Config;
use crate::config::activity::{Activity, IDLE_PAUSE_MAX, RECOVERY_TIME_MIN};
use crate::config::time::deadline_after;
use crate::driver::DriverRequest;
use crate::handle::{Node, NodeBuilder};
use crate::state::applier::AnyReplica;
use crate::state::replica::Replica;
use holm_state::StateMachine;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The time in which a leader must confirm its quorum, before the next member is tried.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(100);
/// The time between two jumps of the clock, in which the members exchange their messages.
const SETTLING_TIME: Duration = Duration::from_millis(20);

/// Creates the initial state of the member with the given id.
type StateFactory<S> = Box<dyn FnMut(&InnerCluster<S>, u64) -> S + Send + Sync>;

/// A cluster in one process, with simulated disks, a simulated network and tokio's paused clock.
///
/// The members have the ids 1, 2, 3 and so on, and are ordinary [`Node`]s with the default
/// timeouts. While no member has a request or a fault to handle, they skip most of their ticks, so
/// a long `tokio::time::sleep` is cheap.
///
/// Dropping the cluster deletes the members' directories. A member then runs until its last handle
/// is dropped.
///
/// # Panics
/// Every method that takes an id panics if the cluster has no such member.
///
/// Dropping the cluster panics if members of the same build have had different states in memory
/// after the same entry, unless the test has called [`Node::verify`]. It also panics if a snapshot
/// would not have restored such a state. [`allow_divergence`](ClusterBuilder::allow_divergence)
/// turns both checks off.
///
/// Both checks see the state only through `snapshot`, and ignore the order of its parts. If the
/// snapshot is a string of bytes, implement [`hash_state`](StateMachine::hash_state). A large state
/// is checked after only some of the entries, and in a short test also at the end.
pub struct Cluster<S: StateMachine> {
    inner: InnerCluster<S>,
    new_state: StateFactory<S>,
    activity: Option<Activity>,
    seed: u64,
    /// The state machine that each member runs, whatever the type of its handle in `inner`.
    builds: BTreeMap<u64, TypeId>,
    comparison: Comparison,
}

impl<S: StateMachine> Cluster<S> {
    /// Starts `members` members, and waits until they are connected, have a leader and serve
    /// requests. `new_state` returns the initial state, and is called at each start of each member.
    ///
    /// # Panics
    /// If `members` is 0, if tokio's clock is not paused, or if a member fails to start.
    pub async fn start(
        members: u64,
        mut new_state: impl FnMut() -> S + Send + Sync + 'static,
    ) -> Self {
        Self::builder(members).launch(Box::new(move |_, _| new_state())).await
    }

    /// Returns a builder for a cluster with other settings, or with databases.
    ///
    /// # Panics
    /// If `members` is 0.
    #[track_caller]
    pub fn builder(members: u64) -> ClusterBuilder<S> {
        assert!(members > 0, "a cluster needs at least one member");

        // Encryption is slow in a debug build, so links are insecure, and sessions need a secret.
        let inner = InnerCluster::new(members)
            .configure(|config| config.session_secrets = Some(key_ring()));
        ClusterBuilder {
            inner,
            seed: default_seed(),
            skips_idle_ticks: true,
            comparison: Comparison::default(),
        }
    }

    /// Returns a handle from the member's latest start. A handle does not survive a kill or a
    /// restart: its requests then fail with [`Error::Stopped`](crate::Error::Stopped).
    ///
    /// # Panics
    /// If the member runs [another build](Self::restart_as).
    #[must_use]
    #[track_caller]
    pub fn node(&self, id: u64) -> Node<S> {
        self.check_id(id);
        assert!(
            self.builds[&id] == TypeId::of::<S>(),
            "member {id} runs another build; use the handle from its start"
        );
        self.inner[id].clone()
    }

    /// Waits for a leader that a quorum confirms, and returns its id.
    ///
    /// # Panics
    /// If there is none within a minute of virtual time. The message has each member's state.
    pub async fn leader(&self) -> u64 {
        let leader = self.inner.find_leader(CONFIRMATION_TIMEOUT).await;
        leader.unwrap_or_else(|| {
            panic!("no leader within {TIMEOUT:?}; is a majority running and connected? {self:#?}")
        })
    }

    /// Cuts a member's power. Its connections close, its disk loses a random part of the data that
    /// was not synced, and [`Node::stopped`] returns on all of its handles. A database is dropped,
    /// and keeps its files.
    #[track_caller]
    pub fn kill(&self, id: u64) {
        self.check_id(id);

        // If the inbox is full, the shutdown that the inner cluster requests stops the member.
        let _ = self.inner[id].handle.requests.try_send(DriverRequest::Kill);

        self.inner.kill(id);
        self.inner.disk(id).power_cut();
        self.wake();
    }

    /// Starts a member again from its disk, after a graceful shutdown if it is running. Returns the
    /// new handle without waiting for a leader. If the future is dropped, the member may stay down.
    ///
    /// # Panics
    /// If the member fails to start.
    pub async fn restart(&mut self, id: u64) -> Node<S> {
        self.shut_down(id).await;
        self.open(id).await
    }

    /// Like [`restart`](Self::restart), but the member runs the build whose state `new_state`
    /// returns, given the member's directory. Keep the returned handle. `restart` goes back to the
    /// cluster's first build.
    ///
    /// # Panics
    /// If the member fails to start.
    pub async fn restart_as<T: StateMachine>(
        &mut self,
        id: u64,
        new_state: impl FnOnce(&Path) -> T,
    ) -> Node<T> {
        self.shut_down(id).await;
        let state = new_state(self.inner.machines[&id].directory());
        self.open_as(id, state).await
    }

    /// Starts a member with the next id and an empty disk, and waits until it is a voter. If the
    /// future is dropped, the member may stay outside the cluster.
    ///
    /// # Panics
    /// If that takes more than a minute of virtual time, or the member stops.
    pub async fn add_member(&mut self) -> Node<S> {
        let id = self.add_machine();
        let node = self.open(id).await;
        self.admit(id).await;
        node
    }

    /// Like [`add_member`](Self::add_member), for [another build](Self::restart_as).
    pub async fn add_member_as<T: StateMachine>(
        &mut self,
        new_state: impl FnOnce(&Path) -> T,
    ) -> Node<T> {
        let id = self.add_machine();
        let state = new_state(self.inner.machines[&id].directory());
        let node = self.open_as(id, state).await;
        self.admit(id).await;
        node
    }

    /// Shuts down all running members, and then [restarts](Self::restart) every member.
    pub async fn restart_all(&mut self) {
        self.inner.stop(self.inner.ids()).await;
        self.open_all().await;
    }

    /// Cuts the link between two members until [`heal`](Self::heal), and closes its connections.
    /// As in production, any member that still reaches both relays their messages.
    ///
    /// # Panics
    /// If the two ids are equal.
    #[track_caller]
    pub fn cut(&self, one: u64, other: u64) {
        self.check_id(one);
        self.check_id(other);
        assert!(one != other, "member {one} has no link to itself; `isolate` cuts all its links");

        self.inner.network.reset(one, other);
        self.wake();
    }

    /// [Cuts](Self::cut) all links of a member, which keeps running.
    #[track_caller]
    pub fn isolate(&self, id: u64) {
        self.check_id(id);
        for other in self.inner.ids() {
            if other != id {
                self.cut(id, other);
            }
        }
    }

    /// Restores all links. Killed members stay down.
    pub fn heal(&self) {
        self.inner.heal();
        self.wake();
    }

    /// Lets `duration` pass, with less work than `tokio::time::sleep`: while the cluster is idle,
    /// tokio's clock jumps by up to a minute at a time.
    ///
    /// The leader stays in office, and no jump passes an expiry of the replicated state. Your own
    /// tokio timers fire at the end of a jump, so they can be a minute late, and a loop around a
    /// short sleep runs less often. Use `tokio::time::sleep` if their timing matters.
    pub async fn advance(&self, duration: Duration) {
        let end = deadline_after(duration);

        // Every jump has ordinary time on both sides, so that it delays no request or response.
        while Instant::now() + SETTLING_TIME < end {
            sleep(SETTLING_TIME).await;

            let remaining = end.saturating_duration_since(Instant::now() + SETTLING_TIME);
            tokio::time::advance(self.longest_jump().min(remaining)).await;
        }
        sleep_until(end).await;
    }

    /// Returns how far the clock may jump now.
    fn longest_jump(&self) -> Duration {
        let is_idle = |activity: &Activity| activity.idle_from() <= Instant::now();
        if !self.activity.as_ref().is_some_and(is_idle) {
            return Duration::ZERO;
        }

        let mut jump = IDLE_PAUSE_MAX;
        for node in self.inner.nodes() {
            let status = node.status_now();
            if status.leader == Some(node.id()) && status.stopped.is_none() {
                // Stopping halfway lets the holder of a lease renew it in time.
                jump = jump.min(Duration::from_millis(node.handle.system.ms_until_expiry() / 2));
            }
        }
        jump
    }

    async fn open_all(&mut self) {
        for id in self.inner.ids() {
            self.open(id).await;
        }
    }

    async fn open(&mut self, id: u64) -> Node<S> {
        let state = (self.new_state)(&self.inner, id);
        self.open_as(id, state).await
    }

    async fn open_as<T: StateMachine>(&mut self, id: u64, mut state: T) -> Node<T> {
        // Hashing a database would end its transaction early, which the test could notice.
        let observer = state.holm_database().is_none().then(|| self.comparison.observer(id));
        let make_replica = move |system| -> Box<dyn AnyReplica> {
            let mut replica = Replica::new(state, Arc::clone(&system));
            replica.observer = observer.map(|create| create(system));
            Box::new(replica)
        };

        let builder = (self.inner.builder_hook)(id, self.inner.builder(id));
        let opened = builder.options.for_build::<T>().open_boxed(Box::new(make_replica)).await;
        let handle = opened.unwrap_or_else(|error| panic!("member {id} failed to start: {error}"));

        self.builds.insert(id, TypeId::of::<T>());
        self.inner.nodes.insert(id, handle.clone().into_node());
        handle.into_node()
    }

    /// Also waits until a killed member has closed its database.
    async fn shut_down(&self, id: u64) {
        self.check_id(id);
        self.inner[id].shutdown().await;
    }

    fn add_machine(&mut self) -> u64 {
        let id = self.inner.machines.len() as u64 + 1;
        self.inner.add_machine(id, Medium::Simulated);

        let mut machine = Host::for_application(id, self.seed, self.activity.clone());
        machine.is_founder = false;
        self.inner.machines.insert(id, machine);
        id
    }

    /// Adds a running member to the configuration, and waits for its promotion.
    async fn admit(&mut self, id: u64) {
        let member = self.inner.member(id).clone();
        let node = &self.inner[id];
        let incarnation = node.status_now().incarnation;
        let new = NewMember { incarnation, member, storage: StorageKind::Disk };

        let leader = &self.inner[self.leader().await];
        let change = Change::Add { new, votes: Promotion::OnceCaughtUp };
        let added = leader.change_members(change, None).await;
        added.unwrap_or_else(|error| panic!("member {id} was not added: {error}"));

        wait_for(|| async {
            self.wake();
            assert_eq!(node.status_now().stopped, None, "member {id} has stopped");
            let members = node.members().await.map(|members| members.members).unwrap_or_default();
            members.iter().any(|member| member.node == id && member.standing == MemberRole::Voter)
        })
        .await;
    }

    /// Makes the members tick, so that they react to a change of the network.
    fn wake(&self) {
        if let Some(activity) = &self.activity {
            activity.extend(RECOVERY_TIME_MIN);
        }
    }

    #[track_caller]
    fn check_id(&self, id: u64) {
        let ids = self.inner.ids();
        assert!(ids.contains(&id), "the cluster has no member {id}; its members are {ids:?}");
    }
}

/// Shows each member's role, or the reason why it has stopped.
impl<S: StateMachine> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut members = f.debug_struct("Cluster");
        for node in self.inner.nodes() {
            let status = node.status_now();
            members.field(&node.id().to_string(), &status.stopped.unwrap_or(status.role));
        }
        members.finish()
    }
}

/// The settings of a test [`Cluster`]. Created by [`Cluster::builder`].
#[must_use = "the cluster starts only when `start` is called"]
pub struct ClusterBuilder<S: StateMachine> {
    inner: InnerCluster<S>,
    seed: u64,
    skips_idle_ticks: bool,
    comparison: Comparison,
}

impl<S: StateMachine> ClusterBuilder<S> {
    /// Adjusts each member's configuration at each start, after all earlier adjustments.
    /// [`Config::node`] is the member's id. [`Config::storage`] has no effect.
    pub fn configure(self, adjust: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        Self { inner: self.inner.configure(adjust), ..self }
    }

    /// Adjusts each member's [`NodeBuilder`] at each start, after all earlier adjustments. `adjust`
    /// also gets the member's id, and must not replace the environment.
    pub fn node_options(
        mut self,
        adjust: impl Fn(u64, NodeBuilder<S>) -> NodeBuilder<S> + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.inner.builder_hook;
        self.inner.builder_hook = Box::new(move |id, builder| adjust(id, earlier(id, builder)));
        self
    }

    /// Seeds the election timeouts, [`Node::random`], and the data that a kill loses. Default: the
    /// environment variable `TEST_SEED`, or else 0.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Makes idle members run every tick and send every ping, as in production. Long waits are then
    /// slow, and [`Cluster::advance`] does not jump. Use this method to test Holm's own long
    /// delays, such as the ten minutes for which a manual transfer overrides priorities.
    ///
    /// Without it, each request resumes the ticks for 60 ms, and each fault for 1.5 s.
    pub fn tick_while_idle(self) -> Self {
        Self { skips_idle_ticks: false, ..self }
    }

    /// Compares neither the members' states nor their snapshots. Use this method if they differ on
    /// purpose, or if the test counts the calls of `snapshot`, `restore` or `hash_state`.
    pub fn allow_divergence(self) -> Self {
        self.comparison.disable();
        self
    }

    /// Like [`Cluster::start`], but `new_state` gets the member's id and a temporary directory for
    /// its database. The directory survives the member's kills and restarts.
    ///
    /// # Panics
    /// If tokio's clock is not paused, or if a member fails to start.
    pub async fn start(
        self,
        mut new_state: impl FnMut(u64, &Path) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        self.launch(Box::new(move |inner, id| new_state(id, inner.machines[&id].directory()))).await
    }

    async fn launch(mut self, new_state: StateFactory<S>) -> Cluster<S> {
        assert!(
            is_clock_paused(),
            "a test cluster needs tokio's paused clock; use `#[tokio::test(start_paused = true)]`"
        );

        let activity = self.skips_idle_ticks.then(Activity::default);
        for (id, machine) in &mut self.inner.machines {
            *machine = Host::for_application(*id, self.seed, activity.clone());
        }

        let mut cluster = Cluster {
            inner: self.inner,
            new_state,
            activity,
            seed: self.seed,
            builds: BTreeMap::new(),
            comparison: self.comparison,
        };
        cluster.open_all().await;
        cluster.inner.wait_until_ready().await;

        // A member that is cut off before it has the initial state version serves no local reads.
        for node in cluster.inner.nodes() {
            let awaits_version = &node.handle.system.awaits_initial_version;
            wait_for(|| async { !awaits_version.load(Ordering::Relaxed) }).await;
        }
        cluster
    }
}

impl<S: StateMachine> fmt::Debug for ClusterBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBuilder")
            .field("members", &self.inner.ids())
            .field("seed", &self.seed)
            .finish_non_exhaustive()
    }
}

/// Whether tokio's clock stands still while the system's clock advances.
fn is_clock_paused() -> bool {
    let virtual_start = Instant::now();
    let real_start = std::time::Instant::now();
    while real_start.elapsed().is_zero() {
        std::hint::spin_loop();
    }
    virtual_start.elapsed().is_zero()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Counter;

    /// Counts the packets in `duration`, once the cluster is idle.
    async fn idle_packets(builder: ClusterBuilder<Counter>, duration: Duration) -> u64 {
        let cluster = builder.start(|_, _| Counter::default()).await;
        sleep(2 * RECOVERY_TIME_MIN).await;

        let before = cluster.inner.network.packets();
        sleep(duration).await;
        cluster.inner.network.packets() - before
    }

    #[tokio::test(start_paused = true)]
    async fn idle_hour_sends_less_than_a_minute_of_ticks() {
        let skipping = idle_packets(Cluster::builder(3), Duration::from_secs(3600)).await;
        let ticking =
            idle_packets(Cluster::builder(3).tick_while_idle(), Duration::from_secs(60)).await;
        assert!(skipping < ticking, "{skipping} and {ticking} packets");
    }
}
