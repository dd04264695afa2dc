//! One of the two clusters, and what its clients and its operator do to it.

use super::FAULTS_END;
use super::image::Image;
use super::rules::{self, Beginning, Known, LIFE, OTHER, ensure};
use crate::check::Sweep;
use crate::checkers::{Check, Violation};
use crate::core_world::random::Random;
use crate::node_world::check::{Faults, Machine, Machines};
use crate::node_world::findings::{happened, note};
use holm::courier::{Done, Refusal, Step, Terms};
use holm::store::remote::{self, Request, Write};
use holm::store::{Change, Put, Store};
use holm::topology::Topology;
use holm::{Backup, Error, KeyPair, Node, ProposeOptions, ReadOptions, Recovery};
use std::cell::{Cell, RefCell, RefMut};
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Side {
    pub(super) name: &'static str,
    pub(super) machines: Machines<Node<Store>>,
    pub(super) key: KeyPair,
    pub(super) terms: Terms,
    known: RefCell<Known>,
    /// Whether it packs and takes bundles with checkpoints, or as version 0.1.1 does.
    pub(super) has_checks: bool,
    /// Whether both sides do, as a rollback requires.
    pub(super) can_roll_back: bool,
    /// Whether its bundles have the right time, or a random one.
    pub(super) has_clock: bool,
    /// With the latest request before it.
    backup: RefCell<Option<(Backup, Option<Accepted>)>>,
    pub(super) image: RefCell<Option<Image>>,
    /// The latest request in this life.
    pub(super) request: RefCell<Option<Accepted>>,
    /// The machines that no recovery has left out.
    members: RefCell<Vec<u64>>,
    /// Makes idempotency keys and the keys of requests unique.
    count: Cell<u64>,
}

/// A request with its idempotency key and its reply.
#[derive(Clone)]
pub(super) struct Accepted {
    key: String,
    request: Request,
    reply: Result<Done, Refusal>,
}

impl Side {
    /// A harbour of three members, and a plant of one or three.
    pub(super) fn both(seed: u64) -> [Self; 2] {
        let mut random = Random::new(seed, 201);
        let (one_way, snapshot_entries) = (random.one_in(5), random.pick(&[3, 20, 1_000]));
        let (old_side, has_clock) = (random.pick(&[0, 0, 0, 0, 0, 0, 1, 2]), !random.one_in(4));
        let key = |number: u8| KeyPair::of([number; 32].into());
        [("harbour", 1, 3), ("plant", 2, random.pick(&[1, 3]))].map(|(name, number, members)| {
            let mut sweep = Sweep::seeds(0..0);
            sweep.topology =
                Some(Topology::of((1..=members).map(crate::node_world::plan::address)));
            let service = move |mut machine: Machine| async move {
                machine.config.snapshot_entries = snapshot_entries;
                Ok(small(machine).open(Store::default()).await?)
            };
            let accepts = if one_way { Vec::new() } else { vec!["in/".into()] };
            Self {
                name,
                machines: Machines::start(random.next(), &sweep, service),
                key: key(number),
                terms: Terms {
                    key: key(3 - number).public(),
                    gives: vec!["out/".into()],
                    accepts,
                    one_way,
                },
                known: RefCell::default(),
                has_checks: old_side != number,
                can_roll_back: old_side == 0,
                has_clock: has_clock || old_side != 0,
                backup: RefCell::default(),
                image: RefCell::default(),
                request: RefCell::default(),
                members: RefCell::new((1..=members).collect()),
                count: Cell::default(),
            }
        })
    }

    pub(super) fn known(&self) -> RefMut<'_, Known> {
        self.known.borrow_mut()
    }

    /// Adds the courier, and lets the machines begin to fail.
    pub(super) async fn begin(&self, random: &mut Random) -> Check {
        self.add(random).await;
        self.begin_life(Beginning::NewOrigin).await?;
        let alone = [crate::Class::Process, crate::Class::Clock];
        let classes = (self.machines.count() == 1).then_some(&alone[..]);
        let faults = Faults::new(&self.machines, classes, FAULTS_END);
        madsim::task::spawn_local(faults.run(Random::new(random.next(), 0)));
        Ok(())
    }

    /// Asks any members, with one idempotency key, until one answers.
    async fn insist<T>(
        &self,
        ask: impl AsyncFn(Node<Store>, ProposeOptions) -> Result<T, Error>,
    ) -> T {
        let timeout = Duration::from_millis(300);
        let options = ProposeOptions { key: Some(self.unique().into()), timeout: Some(timeout) };
        loop {
            match ask(self.machines.any().await.waiting(timeout), options.clone()).await {
                Ok(answer) => return answer,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    /// A text that comes after all earlier ones.
    fn unique(&self) -> String {
        format!("{:06}", self.count.replace(self.count.get() + 1))
    }

    async fn read(&self) -> Store {
        self.insist(async |node, _| node.read(Store::clone).await).await
    }

    async fn propose(&self, step: remote::Step) -> Result<Done, Refusal> {
        self.insist(async |node, options| node.courier(&step, options).await).await.reply
    }

    /// Proposes a step, and checks the state after it.
    pub(super) async fn step(
        &self,
        step: remote::Step,
    ) -> Result<Result<Done, Refusal>, Violation> {
        let done = self.propose(step).await;
        let store = self.read().await;
        self.known().advance(store).map(|()| done)
    }

    async fn change(&self, change: Change) -> Check {
        self.insist(async |node, options| node.change(&change, options).await).await;
        let store = self.read().await;
        self.known().advance(store)
    }

    async fn add(&self, random: &mut Random) {
        let (name, terms, drawn) = (OTHER.into(), self.terms.clone(), random.next());
        self.propose(Step::Add { name, terms, drawn, replace: false }).await.expect("sound terms");
    }

    /// Writes and removes some of its own keys.
    pub(super) async fn write(&self, random: &mut Random) -> Check {
        let mut change = Change::default();
        for _ in 0..random.between(1, 3) {
            let key = format!("{}/{}", random.pick(&["out", "out", "own"]), random.below(6));
            let brief = Put { value: rules::BRIEF.into(), ttl_ms: Some(3_600_000) };
            let lasting = Put { value: self.unique().into(), ttl_ms: None };
            match random.below(6) {
                0 | 1 => drop(change.delete.insert(key)),
                2 => drop(change.put.insert(key, brief)),
                _ => drop(change.put.insert(key, lasting)),
            }
        }
        self.change(change).await
    }

    /// Asks the other side to write a new key, whose name says how it must answer.
    pub(super) async fn ask(&self, random: &mut Random) -> Check {
        let sound = (rules::SOUND, None);
        let kinds = [sound, sound, (rules::STALE, Some(1)), (rules::FORBIDDEN, None)];
        let seen = self.known().held().row(LIFE).filter(|_| self.can_roll_back && random.one_in(3));
        let (kind, expect) =
            if seen.is_some() { (rules::EXPECTING, None) } else { random.pick(&kinds) };
        let key = format!("{kind}{}/{}", self.known().life, self.unique());
        let request = match seen {
            Some((revision, value)) => Request::Change(Change {
                expect: [(LIFE.to_owned(), revision)].into(),
                put: [(key.clone(), Put { value, ttl_ms: None })].into(),
                ..Change::default()
            }),
            None => {
                let value = Some("".into());
                Request::Write(Write { key: key.clone(), value, ttl_ms: None, expect })
            }
        };
        let done = self.propose_request(&key, &request).await.expect("the key is new");
        self.request.replace(Some(Accepted { key: key.clone(), request, reply: done.clone() }));
        let store = self.read().await;
        self.known().advance(store)?;
        note(|| format!("{} asks for {key}: {done:?}", self.name));
        match done {
            Ok(Done::Requested(number)) => drop(self.known().asked.insert(number, key)),
            _ => happened("requests refused one way"),
        }
        ensure(done.is_err() == self.terms.one_way, rules::ONE_WAY, || format!("{done:?}"))
    }

    pub(super) async fn back_up(&self) {
        let backup = self.insist(async |node, _| node.backup(ReadOptions::default()).await).await;
        self.backup.replace(Some((backup, self.request.borrow().clone())));
    }

    /// Cuts the power of all members, and starts them again.
    pub(super) async fn power_cut(&self) {
        let members = self.stop().await;
        self.start(members);
    }

    /// Gives this side a new origin.
    pub(super) async fn disaster(&self, random: &mut Random) -> Check {
        let (backup, members) = (self.backup.borrow().clone(), self.members.borrow().len());
        let mut retried = None;
        let what = match (random.below(4), backup) {
            (0 | 1, Some((backup, request))) => {
                retried = request;
                self.restore(&backup).await;
                "restores"
            }
            (2, _) if members > 1 => {
                let survivor = random.pick(&self.stop().await);
                let Machine { config, edges, .. } = small(self.machines.stopped(survivor));
                let plan = Recovery::plan(config, edges, &[survivor], Duration::ZERO).await;
                plan.expect("the others are gone").carry_out().await.expect("a sound disk");
                self.start(vec![survivor]);
                "recoveries"
            }
            _ => {
                _ = self.propose(Step::Remove { name: OTHER.into(), force: true }).await;
                "couriers removed and added"
            }
        };
        happened(what);
        note(|| format!("{} has a new origin ({what})", self.name));
        // A survivor too may have no courier.
        self.add(random).await;
        self.begin_life(Beginning::NewOrigin).await?;
        self.retry(retried).await
    }

    /// Puts the latest copy of its disks back, if there is one.
    pub(super) async fn roll_back(&self) -> Check {
        let Some(image) = self.image.borrow().clone() else { return Ok(()) };
        self.put_back(&image).await;
        happened("rollbacks");
        note(|| format!("{} is rolled back", self.name));
        self.begin_life(Beginning::Rollback).await?;
        self.known().last_whole = image.last_whole;
        self.retry(image.request).await
    }

    /// Repeats a request that the restored state has accepted already.
    async fn retry(&self, accepted: Option<Accepted>) -> Check {
        let Some(Accepted { key, request, reply }) = accepted else { return Ok(()) };
        happened("requests retried after a restore");
        let again = self.propose_request(&key, &request).await;
        ensure(again == Some(reply), rules::RETRIES, || format!("the retry got {again:?}"))
    }

    /// `None` if the idempotency key is refused.
    async fn propose_request(&self, key: &str, request: &Request) -> Option<Result<Done, Refusal>> {
        let (name, epoch, request) = (OTHER.into(), self.known().epoch, request.clone());
        let (step, key) = (Step::Request { name, epoch, request }, Some(key.to_owned().into()));
        self.insist(async |node, options| {
            match node.courier(&step, ProposeOptions { key: key.clone(), ..options }).await {
                Err(Error::KeyReused) => Ok(None),
                other => other.map(|applied| Some(applied.reply)),
            }
        })
        .await
    }

    async fn restore(&self, backup: &Backup) {
        self.stop().await;
        let all: Vec<u64> = (1..=self.machines.count() as u64).collect();
        let emptied = |id: &u64| {
            let Machine { config, edges, .. } = small(self.machines.stopped(*id));
            for name in edges.disk.list().expect("a sound disk") {
                edges.disk.remove(&name).expect("a sound disk");
            }
            (config, edges)
        };
        let members: Vec<_> = all.iter().map(emptied).collect();
        holm::restore(backup, "simulated", &members).await.expect("the disks are empty");
        self.start(all);
    }

    pub(super) async fn stop(&self) -> Vec<u64> {
        let members = self.members.take();
        for &id in &members {
            while !self.machines.occupy(id) {
                sleep(PAUSE).await;
            }
            self.machines.power_cut(id);
        }
        sleep(PAUSE).await;
        members
    }

    pub(super) fn start(&self, members: Vec<u64>) {
        for &id in &members {
            // This ends what a recovery or restore has left open.
            self.machines.power_cut(id);
            self.machines.start_again(id);
            self.machines.release(id);
        }
        self.members.replace(members);
    }

    /// Notes the new life in a given key, so that held keys tell which one they are from.
    async fn begin_life(&self, how: Beginning) -> Check {
        let (epoch, store) =
            (self.insist(async |node, _| node.epoch().await).await, self.read().await);
        self.known().begin_life(epoch, store, how)?;
        self.request.take();
        self.write_life().await
    }

    pub(super) async fn write_life(&self) -> Check {
        let life = self.known().life;
        let put = [(LIFE.to_owned(), Put { value: vec![life].into(), ttl_ms: None })].into();
        self.change(Change { put, ..Change::default() }).await
    }
}

/// Small segments are simulated faster.
fn small(mut machine: Machine) -> Machine {
    (machine.config.segment_bytes, machine.config.command_bytes_max) = (32 << 10, 8 << 10);
    machine
}
