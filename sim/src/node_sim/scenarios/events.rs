//! The events scenario, which ends some runs. On separate machines, a service publishes events
//! through a small outbox while its leaders fail. A subscriber moves between the members, and the
//! delivery handler is slow and unreliable. Then a restore undoes the newest events.
//!
//! [`history`] has the invariants.

mod history;
mod service;

use crate::common::random::Random;
use crate::node_sim::context::findings::{count_event, report, trace_note, until_violation};
use crate::node_sim::context::{RunState, limits, wait_until};
use crate::node_sim::schedule::{address, streams};
use crate::node_sim::world::host::{ProcessFault, switch_off};
use crate::node_sim::world::machines::Machines;
use history::{AT_LEAST_ONCE, History, IN_ORDER};
use holm_raft_core::probe;
use holm_runtime::topology::Topology;
use holm_runtime::{Backup, Node, ReadOptions};
use service::{Command, Feed, Policy};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const MEMBERS: u64 = 3;
const CAPACITIES: [usize; 3] = [2, 8, 64];
const FAULTS: usize = 6;
/// The durations of faults, and of the calm between them.
const FAULT_MS: [u64; 3] = [100, 700, 1_200];
/// The pauses of the publisher and the subscriber.
const PAUSES_MS: [u64; 4] = [1, 10, 50, 200];
/// The number of calls of `next` after which the subscriber moves to another member.
const CALLS_PER_SUBSCRIPTION: usize = 4;

const TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the scenario. The members of the run's own cluster must be switched off.
pub(crate) async fn check(seed: u64) {
    trace_note(|| "a separate cluster begins to publish events".to_owned());
    probe::OBSERVER.set(None);
    limits::replace(&[]);

    let mut random = Random::new(seed, streams::EVENTS);
    let policy = Policy { capacity: random.pick(&CAPACITIES), rejects_when_full: random.one_in(2) };
    let topology = Topology::from_addresses((1..=MEMBERS).map(address));
    let start = move |machine| service::start(machine, policy);

    let scenario = Scenario {
        machines: Machines::start(random.next(), &topology, String::new(), start),
        policy,
        random: RefCell::new(random),
        position: Cell::new(0),
    };
    until_violation(scenario.run()).await;
    switch_off(scenario.machines.hosts()).await;
}

struct Scenario {
    machines: Machines<Node<Feed>>,
    policy: Policy,
    random: RefCell<Random>,
    /// The position that the subscriber has reached.
    position: Cell<u64>,
}

impl Scenario {
    async fn run(&self) {
        self.wait_for_formation().await;
        tokio::select! {
            biased;
            () = self.inject_faults() => {}
            () = self.keep_publishing() => {}
            () = self.keep_subscribing() => {}
        }

        // The consumers see an event that the backup lacks.
        let Some(backup) = self.back_up().await else { return };
        self.settle().await;
        self.publish().await;
        self.settle().await;

        self.restore(&backup).await;
        self.settle().await;
        self.publish().await;
        self.settle().await;
        count_event("outboxes restored");
    }

    async fn wait_for_formation(&self) {
        let has_leader = |id| {
            let node = self.machines.host(id).state.handle();
            node.is_some_and(|node| node.status_now().leader.is_some())
        };
        if !wait_until(TIMEOUT, POLL_INTERVAL, || (1..=MEMBERS).all(has_leader)).await {
            report!("liveness", "the cluster with the outbox does not form");
        }
    }

    /// Disrupts one member after another, mostly the leader.
    async fn inject_faults(&self) {
        use ProcessFault::{Kill, Pause, PowerCut};

        for _ in 0..FAULTS {
            sleep(self.pick_duration(&FAULT_MS)).await;
            let node = self.machines.any().await;
            let leader = node.status_now().leader.unwrap_or(node.id());
            let member = self.pick(&[leader, leader, node.id()]);
            let duration = self.pick_duration(&FAULT_MS);

            if self.random.borrow_mut().one_in(2) {
                self.machines.cut_off(member, &self.machines.others(member), duration).await;
            } else if self.machines.host(member).try_reserve() {
                let fault = self.pick(&[Pause, PowerCut, Kill]);
                self.machines.disrupt_reserved(member, duration, fault).await;
            }
        }
    }

    async fn keep_publishing(&self) {
        loop {
            self.publish().await;
            sleep(self.pick_duration(&PAUSES_MS)).await;
        }
    }

    /// Proposes an event. The result is irrelevant, because `apply` records what takes effect.
    async fn publish(&self) {
        let value = self.random.borrow_mut().next();
        let node = self.machines.any().await;
        let _ = timeout(REQUEST_TIMEOUT, node.propose(Command::Publish(value))).await;
    }

    async fn keep_subscribing(&self) {
        loop {
            self.subscribe().await;
        }
    }

    /// Resumes on a random member, and checks a few items. Calls that take long are cancelled.
    async fn subscribe(&self) {
        sleep(self.pick_duration(&PAUSES_MS)).await;
        let node = self.machines.any().await;
        let mut events = match node.subscribe(|feed| &feed.outbox, self.position.get()) {
            Ok(events) => events,
            Err(error) => return report!(IN_ORDER, "a subscription is refused: {error}"),
        };

        for _ in 0..CALLS_PER_SUBSCRIPTION {
            let patience = self.pick_duration(&PAUSES_MS);
            let Ok(Some(item)) = timeout(patience, events.next()).await else { continue };

            let after = self.position.get();
            match item {
                Ok(event) => {
                    History::with(|history| history.check_event(after, &event));
                    self.position.set(event.position);
                }
                Err(gap) => {
                    History::with(|history| history.check_gap(after, gap, self.policy.capacity));
                    self.position.set(gap.resumes_after);
                }
            }
        }
    }

    /// Waits until both consumers have reached the newest event.
    async fn settle(&self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let node = self.machines.any().await;
            if let Ok(outbox) = node.read(|feed| feed.outbox.clone()).await
                && outbox.pending() == 0
            {
                History::with(|history| history.check_delivered(outbox.last_position()));
                break;
            }
            if Instant::now() > deadline {
                return report!(AT_LEAST_ONCE, "events remain pending after the faults have ended");
            }
            sleep(POLL_INTERVAL).await;
        }

        let deadline = Instant::now() + TIMEOUT;
        while self.position.get() != History::with(|history| history.last_position()) {
            if Instant::now() > deadline {
                return report!(IN_ORDER, "the subscriber stays at {}", self.position.get());
            }
            self.subscribe().await;
        }
    }

    async fn back_up(&self) -> Option<Backup> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(backup) = self.machines.any().await.backup(ReadOptions::default()).await {
                return Some(backup);
            }
            sleep(POLL_INTERVAL).await;
        }

        report!("liveness", "the cluster with the outbox can't be backed up");
        None
    }

    async fn restore(&self, backup: &Backup) {
        trace_note(|| "the cluster with the outbox is restored".to_owned());
        switch_off(self.machines.hosts()).await;

        for member in 1..=MEMBERS {
            self.machines.host(member).state.replace_disk();
            let machine = self.machines.stopped(member);
            let config = service::configure(machine.config);
            let staging = holm_runtime::stage(backup, backup.cluster(), &config, &machine.edges);
            if let Err(error) = staging.await {
                report!("liveness", "member {member} can't stage the backup: {error}");
            }
        }

        for host in self.machines.hosts() {
            host.restart();
        }
        self.wait_for_formation().await;
    }

    fn pick<T: Copy>(&self, items: &[T]) -> T {
        self.random.borrow_mut().pick(items)
    }

    fn pick_duration(&self, millis: &[u64]) -> Duration {
        Duration::from_millis(self.pick(millis))
    }
}
