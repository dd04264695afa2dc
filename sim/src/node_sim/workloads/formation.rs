//! Checks the mark of a new cluster, in a separate cluster of one member.
//!
//! Invariant: the cluster forms with the mark, and not again once all of its disks are wiped.

use super::backups::Failure;
use crate::node_sim::context::findings::ensure;
use crate::node_sim::world::single_member::{
    WallClock, require_success, restore_env, single_member_config,
};
use holm_runtime::config::mark::MARK;
use holm_runtime::store::Store;
use holm_runtime::{Config, Environment, Node};
use holm_wal::SimDisk;
use std::time::Duration;
use tokio::time::sleep;

const NAME: &str = "a cluster forms only once";
/// Ample time for a formation without peers.
const FORMATION_TIME: Duration = Duration::from_millis(200);

/// Runs the check in a quarter of the seeds.
pub(super) async fn check(seed: u64) {
    if seed.is_multiple_of(4) {
        require_success(NAME, run(seed).await);
    }
}

async fn run(seed: u64) -> Result<(), Failure> {
    let disk = SimDisk::new(seed, SimDisk::inline_runner());
    disk.attach().create(MARK, 1)?;
    ensure(forms(&disk, seed).await?, NAME, || "a marked member forms no cluster".to_owned());

    // The member loses all files but the mark, if that is still there.
    let files = disk.attach();
    for name in files.list()?.iter().filter(|name| *name != MARK) {
        files.remove(name)?;
    }
    ensure(!forms(&disk, seed).await?, NAME, || "a wiped cluster has formed again".to_owned());
    Ok(())
}

/// Runs a member as if it were read from a directory, and returns whether it has a cluster.
async fn forms(disk: &SimDisk, seed: u64) -> Result<bool, Failure> {
    let config = Config { directory: Some("no-such-directory".into()), ..single_member_config() };
    let env = Environment { disk: disk.attach(), ..restore_env(seed, WallClock::from_random(0)) };
    let builder = Node::builder(config).environment(env).form_if_new(true);
    let node = builder.open(Store::default()).await?;

    sleep(FORMATION_TIME).await;
    let is_formed = node.status().borrow().formed;
    node.shutdown().await;
    Ok(is_formed)
}
