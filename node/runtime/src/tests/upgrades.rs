//! Tests of versions of the state: rolling upgrades, builds that are too old, and left-over bytes.

use crate::join::{JoinError, join_as};
use crate::members::Change;
use crate::testing::{Cluster, Counter, Medium, TIMEOUT, wait_for_links, wait_until};
use crate::tests::shop::{new, old};
use crate::{Error, Node, OpenError, StateMachine, Stop};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;
use std::time::Duration;

const TOO_OLD: &str = "the cluster's state has version 1, but this build supports only version 0";

async fn open<S: StateMachine + Default>(cluster: &Cluster<Counter>, node: u64) -> Node<S> {
    cluster.builder(node).open(S::default()).await.unwrap()
}

async fn holdback(node: &Node<new::Shop>, position: usize) -> String {
    node.versions().await.unwrap().members.remove(position).holds_back.unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn version_rises_after_last_member_upgrades() {
    let cluster = Cluster::new(3);
    let (first, second) =
        (open::<new::Shop>(&cluster, 1).await, open::<new::Shop>(&cluster, 2).await);
    let third = open::<old::Shop>(&cluster, 3).await;
    for item in (0..20).chain([7]) {
        let _ = third.propose(old::Command::Restock(item)).await.unwrap();
    }
    wait_for_links(&first).await;
    let refused = first.client().propose(new::Command::CountDeliveries(7)).await.unwrap_err();
    assert!(
        matches!(refused, Error::NotUpgraded { needed: 1, version: 0, node: 3, .. }),
        "{refused}"
    );
    assert!(first.verify().await.unwrap().all_match(), "hash maps in two builds");
    let members = third.versions().await.unwrap().members;
    let versions = members.iter().map(|it| (it.supported_state_version, it.holds_back.is_some()));
    assert!(versions.eq([(Some(1), false), (Some(1), false), (Some(0), true)]), "{members:?}");

    // Only the third member restarts from a snapshot, which lacks the new field.
    third.snapshot().await.unwrap();
    third.shutdown().await;
    wait_until(async || holdback(&first, 2).await.contains("not connected")).await;
    let third = open::<new::Shop>(&cluster, 3).await;
    wait_until(async || second.version().await.unwrap() > 0).await;
    let _ = first.propose(new::Command::Restock(7)).await.unwrap();
    for node in [&first, &second, &third] {
        assert_eq!(node.propose(new::Command::CountDeliveries(7)).await.unwrap().reply, 1);
    }

    third.shutdown().await;
    let stop = open::<old::Shop>(&cluster, 3).await.stopped().await;
    assert!(matches!(&stop, Stop::Refused(why) if why.contains(TOO_OLD)), "{stop}");
    first.snapshot().await.unwrap();
    first.shutdown().await;
    let error = cluster.builder(1).open(old::Shop::default()).await.err().unwrap();
    assert!(matches!(&error, OpenError::State(why) if why.contains(TOO_OLD)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn manual_upgrade_waits_for_raise_version() {
    let cluster = Cluster::new(2);
    let first = open::<new::Shop>(&cluster, 1).await;
    let second = cluster.builder(2).upgrade_automatically(false);
    let second: Node<new::Shop> = second.open(new::Shop::default()).await.unwrap();
    let refused = first.propose(new::Command::CountDeliveries(7)).await.unwrap_err();
    assert!(matches!(refused, Error::NotUpgraded { node: 2, .. }), "{refused}");
    let refused = first.raise_version(2).await.unwrap_err();
    assert!(matches!(refused, Error::NotUpgraded { needed: 2, .. }), "{refused}");
    assert!(holdback(&first, 1).await.contains("does not upgrade automatically"));
    first.raise_version(1).await.unwrap();
    assert_eq!(holdback(&first, 1).await, "");
    assert_eq!(second.propose(new::Command::CountDeliveries(7)).await.unwrap().reply, 0);
}

#[tokio::test(start_paused = true)]
async fn old_build_cannot_join() {
    let mut cluster = Cluster::new(1);
    let first = open::<new::Shop>(&cluster, 1).await;
    let _ = first.propose(new::Command::CountDeliveries(7)).await.unwrap();
    let ticket = first.invite(Some(2), Duration::from_secs(600)).await.unwrap();
    cluster.add_machine(2, Medium::Simulated);
    let (mut config, env, addresses) = (cluster.config(2), cluster.env(2), [cluster.address(1)]);
    config.topology.members.remove(0);
    let error = join_as::<old::Shop>(&mut config, &env, &ticket, &addresses, TIMEOUT).await;
    assert!(
        matches!(&error, Err(JoinError::Refused { why }) if why.contains(TOO_OLD)),
        "{error:?}"
    );

    // A caller that does not state its version is admitted, but stops before it has any entry.
    crate::join::join(&mut config, &env, &ticket, &addresses, TIMEOUT).await.unwrap();
    let second = Node::open_with(config, env, old::Shop::default()).await.unwrap();
    assert!(second.stopped().await.to_string().contains(TOO_OLD));
    assert_eq!(second.status_now().last, 0);
    first.change_members(Change::Remove { node: 2 }, None).await.unwrap();
}

/// Counts its commands, which are of the type `C`. The state ends with a value of the type `E`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tally<C, E, const VERSION: u32>(u64, E, PhantomData<C>);

impl<C, E, const VERSION: u32> StateMachine for Tally<C, E, VERSION>
where
    C: Clone + Default + Serialize + DeserializeOwned + Send + 'static,
    E: Clone + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = C;
    type Reply = ();
    type Snapshot = Self;

    const STATE_VERSION: u32 = VERSION;

    fn required_version(_: &C) -> u32 {
        VERSION
    }

    fn replace_undecodable(encoded: &[u8]) -> Option<C> {
        encoded.starts_with(&[99]).then(C::default)
    }

    fn apply(&mut self, _: C) {
        self.0 += 1;
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

/// Applies two commands with a snapshot between them, and reads the state with
/// a build that decodes less.
async fn read_with_fewer_fields<E, const VERSION: u32>(last: (u8, u8)) -> Result<u64, String>
where
    E: Clone + Default + Serialize + DeserializeOwned + Send + 'static,
{
    let cluster = Cluster::new(1);
    let node = open::<Tally<(u8, u8), E, VERSION>>(&cluster, 1).await;
    let _ = node.propose((0, 0)).await.unwrap();
    node.snapshot().await.unwrap();
    let _ = node.propose(last).await.unwrap();
    node.shutdown().await;

    // The data of 0.1.6 has no types and no stamp.
    for file in ["state-machine", "committed"] {
        holm_wal::Disk::remove(&*cluster.disk(1).attach(), file).unwrap();
    }
    let node = cluster.builder(1).open(Tally::<u8, (), VERSION>::default()).await;
    let node = node.map_err(|error| error.to_string())?;
    match node.read(|tally| tally.0).await {
        Ok(count) => Ok(count),
        Err(_) => Err(node.stopped().await.to_string()),
    }
}

#[tokio::test(start_paused = true)]
async fn leftover_bytes_stop_only_versioned_state() {
    assert_eq!(read_with_fewer_fields::<u8, 0>((1, 2)).await, Ok(2));
    let error = read_with_fewer_fields::<u8, 1>((1, 2)).await.unwrap_err();
    assert!(error.contains("snapshot can't be decoded (1 bytes are left over"), "{error}");
    let error = read_with_fewer_fields::<(), 1>((1, 2)).await.unwrap_err();
    assert!(error.contains("the command at index") && error.contains("left over"), "{error}");
    assert_eq!(read_with_fewer_fields::<(), 1>((99, 2)).await, Ok(2), "the command is replaced");
}

/// A counter that differs from `Counter` only in its behaviour.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Doubling(i64);

impl StateMachine for Doubling {
    type Command = i64;
    type Reply = i64;
    type Snapshot = Self;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 += 2 * add;
        self.0
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

#[tokio::test(start_paused = true)]
async fn verify_names_member_that_applies_differently() {
    let cluster = Cluster::new(3);
    let (first, _second) = (open::<Counter>(&cluster, 1).await, open::<Counter>(&cluster, 2).await);
    let _third = open::<Doubling>(&cluster, 3).await;
    wait_for_links(&first).await;
    assert!(first.verify().await.unwrap().all_match());
    let index = first.propose(5).await.unwrap().index;
    let verification = first.verify().await.unwrap();
    assert!(verification.index > index.0);
    assert_eq!(verification.differing(), [3]);
}
