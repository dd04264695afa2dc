//! Writes what an embedded program can store, with the library of a release. The script `record`
//! builds this program, and `../embedded.rs` checks its files. It uses the names of 0.1.0, which
//! all releases have.
//!
//! Each state machine gets the same writes in three parts: `snapshot` before its backup and its
//! snapshot, then `middle`, and `tail` after the last commit that the database keeps.
#![allow(deprecated, reason = "the oldest releases have no other names")]

#[cfg(feature = "v0_1_2")]
mod ledger;
mod shop;

use holm::session::SessionOptions;
use holm::{Config, KeyRing, Node, ProposeOptions, Secret, StateMachine, Storage};
use shop::{Login, Order, Shop};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let directory = PathBuf::from(std::env::args().nth(1).ok_or("name a directory")?);
    record_shop(&directory.join("shop")).await?;
    #[cfg(feature = "v0_1_2")]
    record_ledger(&directory.join("ledger")).await?;
    Ok(())
}

async fn config(directory: &Path) -> Result<Config> {
    fs::create_dir_all(directory)?;
    let mut config = Config::local_cluster(1).await?.remove(0);
    config.storage = Storage::Disk(directory.join("data"));
    config.session_secrets = Some(KeyRing::of(Secret::generate(&mut |bytes| bytes.fill(1))));
    config.snapshot_entries = 60;
    config.segment_bytes = 8 << 10;
    config.command_bytes_max = 1 << 10;
    Ok(config)
}

/// Appends items in each way that the release has. An item names its part and that way, and is also
/// the idempotency key.
async fn write<S: StateMachine<Command: From<String>>>(node: &Node<S>, part: &str) -> Result<()> {
    let item = |way: &str| S::Command::from(format!("{part} {way}"));
    let key =
        |way: &str| ProposeOptions { key: Some(format!("{part} {way}").into()), timeout: None };

    node.propose(item("plain")).await?;
    node.propose_with(item("keyed"), key("keyed")).await?;
    let client = node.client();
    client.propose(item("client")).await?;

    #[cfg(feature = "v0_1_2")]
    {
        node.propose_batch_with([item("batch"), item("batch end")], key("batch")).await?;
        client.propose_batch([item("client batch"), item("client batch end")]).await?;
    }

    #[cfg(feature = "v0_1_4")]
    node.with_fingerprint(part).propose_with(item("fingerprint"), key("fingerprint")).await?;

    #[cfg(feature = "v0_1_6")]
    node.batcher().propose(item("batcher")).await?;
    Ok(())
}

/// Stores a valid session token, a revoked one and an unused ticket, in the file named `part`.
async fn issue_credentials(node: &Node<Shop>, directory: &Path, part: &str) -> Result<()> {
    let login = Login {
        user: part.into(),
        #[cfg(feature = "v0_1_2")]
        is_admin: true,
    };

    let sessions = node.sessions(SessionOptions::new("shop")).await?;
    let valid = sessions.sealer().seal_for(b"ada", &login)?;
    let revoked = sessions.sealer().seal_for(part.as_bytes(), &login)?;
    node.revoke_sessions(part.as_bytes()).await?;

    let ticket = node.tickets("login").issue(Duration::from_secs(600), part.as_bytes()).await?;
    Ok(fs::write(directory.join(part), format!("{valid}\n{revoked}\n{}\n", *ticket.reveal()))?)
}

async fn record_shop(directory: &Path) -> Result<()> {
    let node = open_shop(config(directory).await?).await?;
    write(&node, "snapshot").await?;
    issue_credentials(&node, directory, "snapshot").await?;
    take_backup_and_snapshot(&node, directory).await?;

    write(&node, "middle").await?;
    write(&node, "tail").await?;
    issue_credentials(&node, directory, "tail").await?;
    node.propose(Order::last()).await?;
    node.shutdown().await;
    Ok(())
}

#[cfg(not(feature = "v0_1_2"))]
async fn open_shop(config: Config) -> Result<Node<Shop>> {
    Ok(Node::open(config, Shop::default()).await?)
}

/// Keeps the cluster one version behind the build, so that each command has a field that the
/// cluster lacks. Releases up to 0.1.4 encode that field nevertheless.
#[cfg(feature = "v0_1_2")]
async fn open_shop(config: Config) -> Result<Node<Shop>> {
    let node = Node::builder(config).upgrade_automatically(false).open(Shop::default()).await?;
    node.raise_version(Shop::STATE_VERSION - 1).await?;
    Ok(node)
}

#[cfg(feature = "v0_1_2")]
async fn record_ledger(directory: &Path) -> Result<()> {
    let file = directory.join("ledger.json");
    let config = config(directory).await?;
    let node = Node::open(config, holm::Durable::new(ledger::Ledger::open(file.clone())?)).await?;
    write(&node, "snapshot").await?;
    take_backup_and_snapshot(&node, directory).await?;
    write(&node, "middle").await?;

    // The database loses its last commits, as in a power cut, so that only the log has the tail.
    let path = file.clone();
    let synced = node.read(|_| fs::read(path)).await??;
    write(&node, "tail").await?;
    node.propose("last".into()).await?;
    node.shutdown().await;
    Ok(fs::write(file, synced)?)
}

async fn take_backup_and_snapshot<S: StateMachine>(node: &Node<S>, directory: &Path) -> Result<()> {
    let backup = node.backup(Default::default()).await?;
    fs::write(directory.join("backup"), backup.file())?;

    #[cfg(feature = "v0_1_2")]
    node.snapshot().await?;

    // Earlier releases take a snapshot only as the log grows. Revocations leave the items alone.
    while node.status().borrow().snapshot == 0 {
        node.revoke_sessions(b"filler").await?;
    }
    Ok(())
}
