//! This build opens what embedded programs have stored with the releases' libraries.
//! `programs/main.rs` has written those files.

#[path = "programs/ledger.rs"]
mod ledger;

use super::{Release, V0_1_0, V0_1_2, V0_1_4, V0_1_6, fixture, releases};
use crate::support::{RUNTIME, WAIT_TIMEOUT, admit};
use holm::backup::Backup;
use holm::config::{KeyRing, Secret, Start, Storage};
use holm::env::Environment;
use holm::session::SessionOptions;
use holm::{Config, Durable, Node, Outbox, ProposeOptions, Since, StateMachine};
use ledger::Ledger;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// The parts of the recorded writes. A backup has only the first.
const PARTS: [&str; 3] = ["snapshot", "middle", "tail"];

/// The items of each part, named after the way in which they were proposed, with the first release
/// that has this way.
const ITEMS: [(&str, Release); 9] = [
    ("plain", V0_1_0),
    ("keyed", V0_1_0),
    ("client", V0_1_0),
    ("batch", V0_1_2),
    ("batch end", V0_1_2),
    ("client batch", V0_1_2),
    ("client batch end", V0_1_2),
    ("fingerprint", V0_1_4),
    ("batcher", V0_1_6),
];

/// The newest version of `programs/shop.rs`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Shop {
    items: Vec<String>,
    #[serde(with = "Since::<1>")]
    upgrades: Vec<u32>,
    #[serde(with = "Since::<2>")]
    outbox: Outbox<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    item: String,
    #[serde(with = "Since::<1>")]
    suffix: String,
    #[serde(with = "Since::<2>")]
    delivered: u64,
    #[serde(with = "Since::<3>")]
    is_urgent: bool,
}

impl From<String> for Order {
    fn from(item: String) -> Self {
        Self { item, ..Self::default() }
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Login {
    user: String,
    #[serde(with = "Since::<1>")]
    is_admin: bool,
}

impl StateMachine for Shop {
    type Command = Order;
    type Reply = usize;
    type Snapshot = Self;

    const STATE_VERSION: u32 = 3;
    const STATE_NAME: &'static str = "shop";

    fn apply(&mut self, order: Order) -> usize {
        let item = order.item + &order.suffix;
        if self.upgrades.contains(&2) {
            self.outbox.acknowledge(order.delivered);
            self.outbox.push(item.clone());
        }

        self.items.push(item);
        self.items.len()
    }

    fn on_upgrade(&mut self, version: u32) {
        self.upgrades.push(version);
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

#[test]
fn released_state_in_memory_opens_with_all_data() {
    for release in releases() {
        RUNTIME.block_on(check_shop(release, load(release, "shop").path()));
    }
}

#[test]
fn released_database_opens_with_all_data() {
    for release in releases().filter(|release| *release >= V0_1_2) {
        RUNTIME.block_on(check_ledger(release, load(release, "ledger").path()));
    }
}

async fn check_shop(release: Release, directory: &Path) {
    let builder = Node::builder(config(&directory.join("data")).await);
    let node = builder.upgrade_automatically(false).open(Shop::default()).await.unwrap();
    let shop = node.read(Shop::clone).await.unwrap();
    let items = all_items(release);
    assert_eq!(shop.items, items);

    // Each release has left the cluster one version behind its build.
    let version = [V0_1_2, V0_1_4].iter().filter(|since| release >= **since).count();
    assert_eq!(shop.upgrades, [1, 2][..version]);

    // The last order has acknowledged two events.
    if release >= V0_1_4 {
        let events = shop.outbox.iter().map(|(position, item)| (position, item.clone()));
        let expected: Vec<_> = (1..).zip(items.clone()).collect();
        assert_eq!(events.filter(|(position, _)| *position > 2).collect::<Vec<_>>(), expected[2..]);
        assert_eq!(shop.outbox.pending(), items.len() - 2);
    }

    // Retries and credentials outlive an upgrade.
    node.raise_version(Shop::STATE_VERSION).await.unwrap();
    assert_eq!(node.read(|shop| shop.upgrades.clone()).await.unwrap(), [1, 2, 3]);
    check_retries(&node, release).await;
    for part in ["snapshot", "tail"] {
        check_credentials(&node, release, directory, part).await;
    }
    node.shutdown().await;

    let node = Node::open(restore(directory).await, Shop::default()).await.unwrap();
    let restored = node.read(|shop| shop.items.clone()).await.unwrap();
    assert_eq!(restored, items_of(release, PARTS[0]));
    node.shutdown().await;
}

async fn check_ledger(release: Release, directory: &Path) {
    let open = |name: &str| Durable::new(Ledger::open(directory.join(name)).unwrap());
    let items = |ledger: &Durable<Ledger>| ledger.tables.items.clone();

    // The receipts tell that only the tail must be applied again.
    let builder = Node::builder(config(&directory.join("data")).await);
    let node = builder.upgrade_automatically(false).open(open("ledger.json")).await.unwrap();
    assert_eq!(node.read(items).await.unwrap(), all_items(release));
    if release >= V0_1_4 {
        assert_eq!(node.version().await.unwrap(), 1, "the initial version");
    }
    check_retries(&node, release).await;
    node.shutdown().await;

    let node = Node::open(restore(directory).await, open("restored.json")).await.unwrap();
    assert_eq!(node.read(items).await.unwrap(), items_of(release, PARTS[0]));
    node.shutdown().await;
}

/// Checks that each command with an idempotency key gets its first reply, the number of its item.
async fn check_retries<S>(node: &Node<S>, release: Release)
where
    S: StateMachine<Command: From<String>, Reply = usize>,
{
    let items = all_items(release);
    for part in PARTS {
        let name = |way: &str| format!("{part} {way}");
        let item = |way: &str| S::Command::from(name(way));
        let key = |way: &str| ProposeOptions { key: Some(name(way).into()), timeout: None };
        let number = |way: &str| items.iter().position(|item| *item == name(way)).unwrap() + 1;

        let retry = node.propose_with(item("keyed"), key("keyed")).await;
        assert_eq!(retry.unwrap().reply, number("keyed"));

        if release >= V0_1_2 {
            let batch = [item("batch"), item("batch end")];
            let retry = node.propose_batch_with(batch, key("batch")).await;
            assert_eq!(retry.unwrap().reply, [number("batch"), number("batch end")]);
        }

        if release >= V0_1_4 {
            let node = node.with_fingerprint(part);
            let retry = node.propose_with(item("another command"), key("fingerprint")).await;
            assert_eq!(retry.unwrap().reply, number("fingerprint"));
        }
    }
}

/// Checks the valid session token, the revoked one and the unused ticket in the file named `part`.
async fn check_credentials(node: &Node<Shop>, release: Release, directory: &Path, part: &str) {
    let file = fs::read_to_string(directory.join(part)).unwrap();
    let [valid, revoked, ticket] = file.lines().collect::<Vec<_>>()[..] else { panic!("{file}") };

    let opener = node.sessions(SessionOptions::new("shop")).await.unwrap().opener();
    let login = Login { user: part.into(), is_admin: release >= V0_1_2 };
    assert_eq!(opener.open::<Login>(valid).await.unwrap().state, login);
    assert!(opener.open::<Login>(revoked).await.is_err(), "the revoked token of {part} opens");

    let payload = node.tickets("login").consume(ticket, b"consumer").await.unwrap();
    assert_eq!(payload, part.as_bytes());
}

fn items_of(release: Release, part: &str) -> Vec<String> {
    let ways = ITEMS.iter().filter(|(_, since)| release >= *since);
    ways.map(|(way, _)| format!("{part} {way}")).collect()
}

fn all_items(release: Release) -> Vec<String> {
    let mut items = PARTS.map(|part| items_of(release, part)).concat();
    items.push("last".into());
    items
}

/// Returns a copy of a program's files.
fn load(release: Release, program: &str) -> TempDir {
    admit();

    let directory = tempfile::tempdir().unwrap();
    fixture::unpack(&release.golden("programs").join(program), directory.path());
    directory
}

/// Returns the recorder's configuration, for the existing storage in `data`.
async fn config(data: &Path) -> Config {
    let secret = Secret::generate(&mut |bytes| bytes.fill(1));

    let mut config = Config::local_cluster(1).await.unwrap().remove(0);
    config.start = Start::Join;
    config.storage = Storage::Disk(data.into());
    config.session_secrets = Some(KeyRing::from_secret(secret));
    config.segment_bytes = 8 << 10;
    config.command_bytes_max = 1 << 10;
    config.request_timeout = WAIT_TIMEOUT;
    config
}

/// Restores a program's backup into a new storage, and returns the configuration for that.
async fn restore(directory: &Path) -> Config {
    let backup = Backup::read(fs::read(directory.join("backup")).unwrap().into()).unwrap();
    let data = directory.join("restored");
    let member = (config(&data).await, Environment::in_directory(&data).unwrap());
    holm::backup::restore(&backup, "local", &[member]).await.unwrap();
    config(&data).await
}
