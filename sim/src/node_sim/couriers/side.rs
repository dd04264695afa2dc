//! One of the two clusters in the courier simulation, with the operations that its clients and its
//! operator perform.

use super::bundles::random_key_pair;
use super::edits::HOUR_MS;
use super::rules::{COURIER_NAME, ClusterModel, HISTORY_KEY, HistoryCause, ensure};
use super::{messages, rules};
use crate::checkers::{Check, Violation, describe};
use crate::common::disk_image::copy_files;
use crate::common::random::Random;
use crate::node_sim::context::disturbances::SAMPLE_INTERVAL;
use crate::node_sim::context::findings::{count_event, trace_note};
use crate::node_sim::courier_schedule::Action;
use crate::node_sim::courier_schedule::{Cluster, Settings};
use crate::node_sim::schedule::{address, streams};
use crate::node_sim::workloads::backups::RISING_TERMS;
use crate::node_sim::workloads::clients::check_error_in;
use crate::node_sim::world::health;
use crate::node_sim::world::host::{CLUSTER_NAME, ProcessFault};
use crate::node_sim::world::machines::{Machine, Machines};
use bytes::Bytes;
use holm_runtime::courier::{CourierError, Policy, Step, StepReply};
use holm_runtime::handle::NodeInternals;
use holm_runtime::store::remote::{Request, Write};
use holm_runtime::store::{Change, Put, Store, remote};
use holm_runtime::topology::Topology;
use holm_runtime::{
    Backup, Error, KeyPair, Node, ProposeOptions, PublicKey, ReadOptions, Recovery,
};
use std::cell::{Cell, RefCell, RefMut};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(20);
/// The keys at both ends of the shared prefix and of the store, and just outside that prefix. With
/// them, the checker's [`HISTORY_KEY`] is not always the last shared key.
const EDGE_KEYS: [&str; 8] =
    ["\0", "out", "out/", "out/\0", "out/z", "out/\u{10FFFF}", "out0", "\u{10FFFF}"];

const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for each step of the recovery from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of ordinary keys that clients write under each prefix.
pub(super) const KEYS_PER_PREFIX: u64 = 6;

/// One of the two clusters, with the checkers' model of its state.
pub(super) struct Side {
    pub(super) name: &'static str,
    pub(super) machines: Machines<Node<Store>>,
    pub(super) key: RefCell<KeyPair>,
    /// The other cluster's current public key, which overrides the one in `policy`.
    pub(super) remote_key: Cell<PublicKey>,
    pub(super) policy: Policy,
    model: RefCell<ClusterModel>,
    /// Whether this cluster uses checkpoints in bundles.
    pub(super) has_checkpoints: bool,
    /// Whether both clusters use checkpoints, which a rollback requires.
    pub(super) can_roll_back: bool,
    /// Whether this cluster's bundles carry the correct time instead of a random one.
    pub(super) has_clock: bool,
    /// The latest backup, with the last request that was accepted before it.
    backup: RefCell<Option<(Backup, Option<AcceptedRequest>)>>,
    pub(super) image: RefCell<Option<DiskImage>>,
    /// The latest request in the current history.
    pub(super) request: RefCell<Option<AcceptedRequest>>,
    /// The machines that are still members, which excludes those dropped by a recovery.
    members: RefCell<Vec<u64>>,
    /// A counter that makes idempotency keys and request keys unique.
    count: Cell<u64>,
    /// The highest term at which this cluster was stopped, in any history.
    highest_term: Cell<u64>,
}

/// A request with its idempotency key and its reply.
#[derive(Clone)]
pub(super) struct AcceptedRequest {
    key: String,
    request: Request,
    reply: Result<StepReply, CourierError>,
}

impl Side {
    /// Creates both clusters. Each shares its keys under `out/`, and accepts the other's requests
    /// for keys under `in/` unless the courier is one-way.
    pub(super) fn create_pair(settings: &Settings) -> [Self; 2] {
        let mut random = Random::new(settings.seed, streams::COURIER_CLUSTERS);
        let Settings { snapshot_entries, wrong_clocks, .. } = *settings;
        let one_way = settings.one_way;
        let key = |number: u8| KeyPair::from_private_key([number; 32].into());

        [("harbour", Cluster::Harbour), ("plant", Cluster::Plant)].map(|(name, cluster)| {
            let number = cluster as u8;
            let members = settings.members(cluster);
            let topology = Topology::from_addresses((1..=members).map(address));
            let service = move |mut machine: Machine| async move {
                machine.config.snapshot_entries = snapshot_entries;
                Ok(with_small_segments(machine).open(Store::default()).await?)
            };

            let other_number = if number == 1 { 2 } else { 1 };
            let remote_key = key(other_number).public();
            let accepts = if one_way { Vec::new() } else { vec!["in/".into()] };
            Self {
                name,
                machines: Machines::start(random.next(), &topology, format!(" of {name}"), service),
                key: RefCell::new(key(number)),
                remote_key: Cell::new(remote_key),
                policy: Policy { key: remote_key, gives: vec!["out/".into()], accepts, one_way },
                model: RefCell::default(),
                has_checkpoints: settings.has_checkpoints(cluster),
                can_roll_back: settings.can_roll_back(),
                has_clock: !wrong_clocks || !settings.can_roll_back(),
                backup: RefCell::default(),
                image: RefCell::default(),
                request: RefCell::default(),
                members: RefCell::new((1..=members).collect()),
                count: Cell::default(),
                highest_term: Cell::default(),
            }
        })
    }

    pub(super) fn model(&self) -> RefMut<'_, ClusterModel> {
        self.model.borrow_mut()
    }

    /// Samples the cluster's health, until the future is dropped.
    pub(super) async fn monitor(&self) -> Infallible {
        let net = self.machines.net();
        net.disturbances().set_recovery_timeout(RECOVERY_TIMEOUT);

        loop {
            let hosts: Vec<_> =
                self.members.borrow().iter().map(|id| self.machines.host(*id)).collect();
            health::sample(net, &hosts, |node| node.handle().status());
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Returns the highest commit index among the running members.
    pub(super) fn commit_index(&self) -> u64 {
        let nodes = (1..=self.machines.count()).filter_map(|id| self.machines.handle(id));
        nodes.map(|node| node.status_now().commit).max().unwrap_or(0)
    }

    /// Returns the highest term among the running members.
    fn term(&self) -> u64 {
        let nodes = (1..=self.machines.count()).filter_map(|id| self.machines.handle(id));
        nodes.map(|node| node.status_now().term).max().unwrap_or(0)
    }

    /// Checks that a restored or recovered cluster has a higher term than all earlier histories.
    fn check_term(&self) -> Check {
        let before = self.highest_term.get();
        let after = self.term();
        ensure(after > before, RISING_TERMS, || {
            format!("{} continues in term {after}, after term {before}", self.name)
        })
    }

    /// Returns what the cluster lacks for an action, which then has no effect.
    pub(super) fn find_obstacle(&self, action: &Action) -> Option<&'static str> {
        match action {
            Action::Restore { .. } if self.backup.borrow().is_none() => {
                Some("there is no backup; write `back-up` first")
            }
            Action::RollBack { .. } | Action::RollBackRequest { .. }
                if self.image.borrow().is_none() =>
            {
                Some("there is no copy; write `copy-disks` first")
            }
            Action::Recover { .. } if self.members.borrow().len() == 1 => {
                Some("the cluster has only one member")
            }
            _ => None,
        }
    }

    /// Names the cluster and its voters, for a violation.
    pub(super) fn describe(&self) -> String {
        format!("{} (voters: {})", self.name, describe::list(self.members.borrow().iter()))
    }

    /// Adds the courier, and starts a history with a new origin in the model.
    pub(super) async fn set_up(&self, random: &mut Random) -> Check {
        self.add_courier(random).await;
        self.start_history(HistoryCause::NewOrigin).await
    }

    /// Retries `request` at random members under one idempotency key until it succeeds.
    pub(super) async fn retry_until_ok<T>(
        &self,
        request: impl AsyncFn(Node<Store>, ProposeOptions) -> Result<T, Error>,
    ) -> T {
        let options = ProposeOptions {
            key: Some(self.unique_suffix().into()),
            timeout: Some(REQUEST_TIMEOUT),
        };

        loop {
            let node = self.machines.any().await.with_request_timeout(REQUEST_TIMEOUT);
            let member = node.id();
            match request(node, options.clone()).await {
                Ok(response) => return response,
                Err(error) => {
                    check_error_in(&self.machines.net().disturbances(), 0, member, &error)
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns a new string that sorts after all earlier ones.
    fn unique_suffix(&self) -> String {
        format!("{:06}", self.count.replace(self.count.get() + 1))
    }

    pub(super) async fn read(&self) -> Store {
        self.retry_until_ok(async |node, _| node.read(Store::clone).await).await
    }

    /// Checks the current state against the model, which then adopts it.
    pub(super) async fn check_state(&self) -> Check {
        let store = self.read().await;
        self.model().advance(store)
    }

    async fn propose(&self, step: remote::Step) -> Result<StepReply, CourierError> {
        self.retry_until_ok(async |node, options| node.courier(&step, None, options).await)
            .await
            .reply
    }

    /// Proposes a courier command, such as the import of a chunk, and checks the resulting state
    /// against the model. The outer error is a violated invariant; the inner result is the
    /// command's reply.
    pub(super) async fn step(
        &self,
        step: remote::Step,
    ) -> Result<Result<StepReply, CourierError>, Violation> {
        let reply = self.propose(step).await;
        self.check_state().await.map(|()| reply)
    }

    /// Applies a key-value change, and checks the resulting state against the model.
    async fn change(&self, change: Change) -> Check {
        let _ = self
            .retry_until_ok(async |node, options| node.change_keys(&change, options).await)
            .await;
        self.check_state().await
    }

    /// Adds the courier to the other cluster, with that cluster's current public key.
    async fn add_courier(&self, random: &mut Random) {
        let terms = Policy { key: self.remote_key.get(), ..self.policy.clone() };
        let name = COURIER_NAME.into();
        let drawn = random.next();

        // A restored courier may have a former key of the other cluster, so replace it.
        self.propose(Step::Add { name, terms, drawn, replace: true })
            .await
            .expect("the terms are valid");
    }

    pub(super) fn public_key(&self) -> PublicKey {
        self.key.borrow().public()
    }

    /// Gives this cluster a new key pair, and tells the cluster `other`.
    pub(super) async fn replace_key(&self, other: &Self, random: &mut Random) -> Check {
        count_event("keys replaced");
        trace_note(|| format!("{} gets a new key", self.name));

        self.key.replace(random_key_pair(random));
        other.remote_key.set(self.public_key());
        other.update_remote_key().await
    }

    /// Gives the courier the other cluster's current public key if it has an older one, and checks
    /// that nothing else changes.
    async fn update_remote_key(&self) -> Check {
        let key = self.remote_key.get();
        let old_key = self.model().courier().policy().key;
        if key == old_key {
            return Ok(());
        }

        let before = self.model().courier_state();
        let reply = self.step(Step::ReplaceKey { name: COURIER_NAME.into(), key }).await?;

        let mut model = self.model();
        // Until the next full export, every bundle is full.
        model.last_full_revision = 0;
        model.replaced_keys.push(old_key);

        let after = model.courier_state();
        let policy = model.courier().policy();
        let is_kept = after == before && *policy == Policy { key, ..self.policy.clone() };
        ensure(is_kept, rules::KEY_REPLACEMENT, || {
            let part = if before.replica != after.replica {
                "replica"
            } else if before.generation != after.generation {
                "generation"
            } else if before.outcomes != after.outcomes {
                "requests"
            } else {
                "policy"
            };
            let reply = messages::step(&reply);
            format!(
                "the replacement of the key {reply}, but leaves {} with the wrong {part}",
                self.name
            )
        })
    }

    /// Writes or deletes up to three random keys, both shared with the other cluster (`out/`) and
    /// private (`own/`). Some writes have a TTL of an hour, which excludes their keys from sharing.
    pub(super) async fn write(&self, random: &mut Random) -> Check {
        let mut change = Change::default();
        for _ in 0..random.between(1, 3) {
            let key = if random.one_in(3) {
                random.pick(&EDGE_KEYS).to_owned()
            } else {
                format!("{}/{}", random.pick(&["out", "out", "own"]), random.below(KEYS_PER_PREFIX))
            };

            let expiring = Put { value: rules::EXPIRING_VALUE.into(), ttl_ms: Some(HOUR_MS) };
            let permanent = Put { value: self.unique_suffix().into(), ttl_ms: None };
            match random.below(6) {
                0 | 1 => {
                    change.delete.insert(key);
                }
                2 => {
                    change.put.insert(key, expiring);
                }
                _ => {
                    change.put.insert(key, permanent);
                }
            }
        }

        self.change(change).await
    }

    /// Draws a request that writes a new key in the other cluster. Returns the key and the request.
    fn random_request(&self, random: &mut Random) -> (String, Request) {
        let valid = (rules::VALID_PREFIX, None);
        // The second value is the key's expected revision. The key is new, so expecting 1
        // conflicts.
        let kinds = [valid, valid, (rules::STALE_PREFIX, Some(1)), (rules::FORBIDDEN_PREFIX, None)];

        // Some requests are conditional: they apply only if the other cluster's `HISTORY_KEY` still
        // has the revision that this cluster imported. A rollback there must make them fail.
        let condition = self
            .model()
            .replica_keys()
            .row(HISTORY_KEY)
            .filter(|_| self.can_roll_back && random.one_in(3));
        let (kind, expect) = if condition.is_some() {
            (rules::CONDITIONAL_PREFIX, None)
        } else {
            random.pick(&kinds)
        };

        let key = format!("{kind}{}/{}", self.model().history, self.unique_suffix());
        let request = match condition {
            Some((revision, value)) => Request::Change(Change {
                expect: [(HISTORY_KEY.to_owned(), revision)].into(),
                put: [(key.clone(), Put { value, ttl_ms: None })].into(),
                ..Change::default()
            }),
            None => {
                let value = Some("".into());
                Request::Write(Write { key: key.clone(), value, ttl_ms: None, expect })
            }
        };
        (key, request)
    }

    /// Queues a request for the other cluster to write a new key. The key's prefix encodes the
    /// expected response.
    pub(super) async fn queue_request(&self, random: &mut Random) -> Check {
        let (key, request) = self.random_request(random);
        let reply = self.propose_request(&key, &request).await.expect("the key is new");
        let accepted = AcceptedRequest { key: key.clone(), request, reply: reply.clone() };
        self.request.replace(Some(accepted));
        self.check_state().await?;

        let message =
            format!("the request of {} for `{key}` {}", self.name, messages::step(&reply));
        trace_note(|| message.clone());
        match reply {
            Ok(StepReply::Requested(number)) => {
                self.model().requests.insert(number, key);
            }
            _ => count_event("requests refused one way"),
        }

        // A request must be refused if and only if data flows only one way between the clusters.
        ensure(reply.is_err() == self.policy.one_way, rules::ONE_WAY, || {
            let kind = if self.policy.one_way { "one-way" } else { "two-way" };
            format!("{message}, although the courier is {kind}")
        })
    }

    /// Takes a backup, and stores it with the latest request to the other cluster, which is retried
    /// after a restore.
    pub(super) async fn back_up(&self) {
        let backup =
            self.retry_until_ok(async |node, _| node.backup(ReadOptions::default()).await).await;
        self.backup.replace(Some((backup, self.request.borrow().clone())));
    }

    /// Cuts the power of all members, and restarts them.
    pub(super) async fn power_cut(&self) {
        let members = self.stop().await;
        self.start(members);
    }

    /// Restores the latest backup, if there is one, and retries the last request from before the
    /// backup.
    pub(super) async fn restore_backup(&self, random: &mut Random) -> Check {
        let Some((backup, request)) = self.backup.borrow().clone() else { return Ok(()) };
        self.restore(&backup).await;
        count_event("restores");

        // The courier may be missing after a restore or a recovery, so always add it.
        self.set_up(random).await?;
        self.check_term()?;
        self.retry(request).await
    }

    /// Recovers the cluster from the member `survivor`, unless the cluster has only one member.
    pub(super) async fn recover(&self, survivor: u64, random: &mut Random) -> Check {
        if self.members.borrow().len() == 1 {
            return Ok(());
        }

        self.stop().await;
        let Machine { config, edges: env, .. } =
            with_small_segments(self.machines.stopped(survivor));
        // Keep only the survivor, and spend no time looking for a quorum.
        let plan = Recovery::plan(config, env, &[survivor], Duration::ZERO).await;
        let plan = plan.expect("the other members are stopped");
        plan.execute().await.expect("the disk has no faults");

        self.start(vec![survivor]);
        count_event("recoveries");
        self.set_up(random).await?;
        self.check_term()
    }

    /// Removes the courier and adds it again, which gives the cluster a new origin.
    pub(super) async fn re_add_courier(&self, random: &mut Random) -> Check {
        _ = self.propose(Step::Remove { name: COURIER_NAME.into(), force: true }).await;
        count_event("couriers removed and added");
        self.set_up(random).await
    }

    /// Rolls the cluster back to its latest disk image, if there is one. Then resets the model to
    /// that image, and retries the last request from before the image, which must get its original
    /// reply.
    pub(super) async fn roll_back(&self) -> Check {
        let Some(image) = self.image.borrow().clone() else { return Ok(()) };
        self.restore_image(&image).await;
        count_event("rollbacks");
        trace_note(|| format!("{} is rolled back", self.name));

        self.start_history(HistoryCause::Rollback).await?;
        self.model().last_full_revision = image.last_full_revision;
        self.update_remote_key().await?;
        self.retry(image.request).await
    }

    /// Retries a request that the restored state has already accepted, and checks that it gets its
    /// original reply.
    async fn retry(&self, accepted: Option<AcceptedRequest>) -> Check {
        let Some(AcceptedRequest { key, request, reply }) = accepted else { return Ok(()) };
        count_event("requests retried after a restore");
        let retry_reply = self.propose_request(&key, &request).await;

        ensure(retry_reply.as_ref() == Some(&reply), rules::RETRIES, || {
            let first = messages::step(&reply);
            let retry = retry_reply.as_ref().map(messages::step);
            let retry = describe::or_else(retry, "is rejected for a reused idempotency key");
            format!("the request for `{key}` {first}, but its retry {retry}")
        })
    }

    /// Proposes to queue `request` for the other cluster, under the idempotency key `key`, and
    /// retries until a member responds. Returns `None` if the key is rejected as reused.
    async fn propose_request(
        &self,
        key: &str,
        request: &Request,
    ) -> Option<Result<StepReply, CourierError>> {
        let name = COURIER_NAME.into();
        let epoch = self.model().epoch;
        let request = request.clone();
        let step = Step::Request { name, epoch, request };
        let key = Some(key.to_owned().into());

        self.retry_until_ok(async |node, options| {
            match node.courier(&step, None, ProposeOptions { key: key.clone(), ..options }).await {
                Err(Error::KeyReused) => Ok(None),
                other => other.map(|applied| Some(applied.reply)),
            }
        })
        .await
    }

    /// Stops the cluster, erases all disks, restores the backup onto them, and restarts all
    /// machines.
    async fn restore(&self, backup: &Backup) {
        self.stop().await;
        let all: Vec<u64> = (1..=self.machines.count() as u64).collect();

        let erase_disk = |id: &u64| {
            let Machine { config, edges: env, .. } =
                with_small_segments(self.machines.stopped(*id));
            for name in env.disk.list().expect("the disk has no faults") {
                env.disk.remove(&name).expect("the disk has no faults");
            }
            (config, env)
        };
        let members: Vec<_> = all.iter().map(erase_disk).collect();

        holm_runtime::restore(backup, CLUSTER_NAME, &members).await.expect("the disks are empty");
        self.start(all);
    }

    /// Reserves all members against other faults and cuts their power. Returns their ids.
    pub(super) async fn stop(&self) -> Vec<u64> {
        self.highest_term.set(self.highest_term.get().max(self.term()));

        let members = self.members.borrow().clone();
        for &id in &members {
            while !self.machines.host(id).try_reserve() {
                sleep(PAUSE).await;
            }
            self.machines.host(id).inject(ProcessFault::PowerCut);
        }
        sleep(PAUSE).await;
        members
    }

    /// Restarts the given machines, which become the cluster's members, and releases them for other
    /// faults.
    pub(super) fn start(&self, members: Vec<u64>) {
        for &id in &members {
            // The power cut closes any files that a recovery or restore has left open.
            self.machines.host(id).inject(ProcessFault::PowerCut);
            self.machines.host(id).restart();
            self.machines.host(id).release();
        }
        self.members.replace(members);
    }

    /// Starts a new history in the model, as needed at setup and after a restore, recovery or
    /// rollback. Writes the history's number to a shared key, so that the other cluster's replica
    /// shows which history it comes from.
    async fn start_history(&self, cause: HistoryCause) -> Check {
        let epoch = self.retry_until_ok(async |node, _| node.epoch().await).await;
        let store = self.read().await;
        self.model().start_history(epoch, store, cause)?;
        // Forget the latest request, which belongs to the previous history.
        self.request.take();
        self.write_history_key().await
    }

    /// Writes the number of the current history to the shared history key.
    pub(super) async fn write_history_key(&self) -> Check {
        let history = self.model().history;
        let put =
            [(HISTORY_KEY.to_owned(), Put { value: vec![history].into(), ttl_ms: None })].into();
        self.change(Change { put, ..Change::default() }).await
    }
}

/// Reduces a machine's segment and command sizes, because small segments simulate faster.
fn with_small_segments(mut machine: Machine) -> Machine {
    machine.config.segment_bytes = 32 << 10;
    machine.config.command_bytes_max = 8 << 10;
    machine
}

/// A copy of all disks of a cluster, with the parts of the model that a rollback restores.
#[derive(Clone)]
pub(super) struct DiskImage {
    /// Each member's id, with the names and contents of its files.
    disks: Vec<(u64, Vec<(String, Bytes)>)>,
    pub(super) last_full_revision: u64,
    pub(super) request: Option<AcceptedRequest>,
}

impl Side {
    /// Stops all members, copies their disks, and restarts them.
    pub(super) async fn take_image(&self) -> Check {
        let members = self.stop().await;

        let files = |id: &u64| {
            let files = copy_files(&self.machines.host(*id).state.disk());
            (*id, files.expect("the disk has no faults"))
        };
        let disks = members.iter().map(files).collect();
        let request = self.request.borrow().clone();
        let last_full_revision = self.model().last_full_revision;
        self.image.replace(Some(DiskImage { disks, last_full_revision, request }));
        self.start(members);

        // Write the history key right after the image. A rollback to the image also writes this key
        // first, which gives it the same revision with a different value. Conditional requests must
        // tell the two writes apart.
        self.write_history_key().await
    }

    /// Stops all members, replaces the contents of their disks by an image, and restarts them.
    pub(super) async fn restore_image(&self, image: &DiskImage) {
        self.stop().await;

        for (id, files) in &image.disks {
            let disk = self.machines.stopped(*id).edges.disk;
            for name in disk.list().expect("the disk has no faults") {
                disk.remove(&name).expect("the disk has no faults");
            }

            for (name, bytes) in files {
                let file = disk.create(name, bytes.len() as u64).expect("the disk has no faults");
                file.write(0, &[bytes]).and_then(|()| file.sync()).expect("the disk has no faults");
            }
            disk.sync_directory().expect("the disk has no faults");
        }

        self.start(image.disks.iter().map(|(id, _)| *id).collect());
    }
}
