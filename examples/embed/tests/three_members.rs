//! Runs three ledger members in one process, with logs on disk. The test transfers money through
//! all members, waits for snapshots, restarts the members, and checks that no command was lost or
//! applied twice.
#![cfg(not(madsim))]

use embed::{Command, Ledger, Reply};
use holm::config::{Listen, Start, Storage};
use holm::topology::Topology;
use holm::{Config, Node, Stop};
use std::path::Path;

const ACCOUNTS: u64 = 10;
const DEPOSIT: u64 = 1_000;
const TRANSFERS: u64 = 200;

/// Configures a member to store its data in a subdirectory of `directory`.
fn configured(mut config: Config, directory: &Path) -> Config {
    config.storage = Storage::Disk(directory.join(format!("member-{}", config.node)));
    // A low threshold, so that the few commands of this test trigger snapshots.
    config.snapshot_entries = 40;
    config
}

async fn open(configs: impl IntoIterator<Item = Config>) -> Vec<Node<Ledger>> {
    let mut nodes = Vec::new();
    for config in configs {
        nodes.push(Node::open(config, Ledger::default()).await.expect("opened"));
    }
    nodes
}

/// Returns the configurations for restarting all members at their previous addresses.
fn restart_configs(topology: &Topology, directory: &Path) -> Vec<Config> {
    let config = |member: &holm::topology::Member| {
        let security = holm::config::Security::Insecure;
        let config = Config::new("local", member.id, topology.clone(), security);
        let listen = member.address.clone().map(Listen::Address);
        configured(Config { listen, start: Start::Join, ..config }, directory)
    };
    topology.members.iter().map(config).collect()
}

fn account(number: u64) -> String {
    format!("account-{}", number % ACCOUNTS)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balances_survive_full_restart() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let configs = Config::local_cluster(3).await.expect("free ports");
    let topology = configs[0].topology.clone();
    let nodes = open(configs.into_iter().map(|config| configured(config, directory.path()))).await;

    // One client per member. A client retries its commands automatically and exactly once.
    let clients: Vec<_> = nodes.iter().map(Node::client).collect();
    for number in 0..ACCOUNTS {
        let deposit = Command::Deposit { account: account(number), cents: DEPOSIT };
        let done = clients[0].propose(deposit).await.expect("deposited");
        assert_eq!(done.reply, Reply::Done { balance: DEPOSIT });
    }
    for (number, client) in (0..TRANSFERS).zip(clients.iter().cycle()) {
        let (from, to) = (account(number), account(number * 7 + 3));
        let transfer = Command::Transfer { from, to, cents: number };
        let reply = client.propose(transfer).await.expect("answered").reply;
        assert!(matches!(reply, Reply::Done { .. } | Reply::NotEnough { .. }), "{reply:?}");
    }
    let missing = Command::Transfer { from: "unknown".into(), to: account(1), cents: 1 };
    let refused = nodes[1].propose(missing).await.expect("a rejection is a reply");
    assert_eq!(refused.reply, Reply::NoSuchAccount);

    // A linearizable read on any member sees all acknowledged commands.
    let before = nodes[2].read(Ledger::clone).await.expect("read");
    assert_eq!(before.total(), u128::from(ACCOUNTS * DEPOSIT));
    for node in &nodes {
        let mut status = node.status();
        let taken = status.wait_for(|status| status.snapshot >= 160).await;
        taken.expect("the member takes snapshots");
    }
    drop(clients);
    for node in nodes {
        assert_eq!(node.shutdown().await, Stop::Shutdown);
    }

    let nodes = open(restart_configs(&topology, directory.path())).await;
    for node in &nodes {
        assert_eq!(node.read(Ledger::clone).await.expect("read"), before);
    }
    let deposit = Command::Deposit { account: account(0), cents: 1 };
    let _ = nodes[0]
        .client()
        .propose(deposit)
        .await
        .expect("the cluster accepts commands after the restart");
}
