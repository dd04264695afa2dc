//! Tests of recovery from a poison entry, which stops every member. The fix is a new build of the
//! program that handles the entry. A member that still runs the old build stops at the entry again,
//! so replicas cannot diverge.

use crate::testing::{Cluster, TIMEOUT};
use crate::tests::support::first_to_stop;
use crate::{Node, ProposeOptions, StateMachine, Stop};
use serde::{Deserialize, Deserializer, Serialize};

/// A sum in two builds. The second build handles division by zero, and no longer has the command
/// `Old`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sum<const BUILD: u32>(u64);

#[derive(Serialize, Deserialize)]
enum First {
    Add(u64),
    DivideBy(u64),
    Old(String),
}

#[derive(Serialize)]
enum Second {
    Add(u64),
    DivideBy(u64),
    /// Stands for any command that this build cannot decode.
    Unreadable,
}

impl<'de> Deserialize<'de> for Second {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        enum Known {
            Add(u64),
            DivideBy(u64),
        }
        Ok(match Known::deserialize(deserializer) {
            Ok(Known::Add(add)) => Self::Add(add),
            Ok(Known::DivideBy(by)) => Self::DivideBy(by),
            Err(_) => Self::Unreadable,
        })
    }
}

impl StateMachine for Sum<1> {
    type Command = First;
    type Reply = Option<u64>;
    type Snapshot = Self;

    fn apply(&mut self, command: First) -> Option<u64> {
        match command {
            First::Add(add) => self.0 += add,
            First::DivideBy(by) => self.0 /= by,
            First::Old(_) => {}
        }
        Some(self.0)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

impl StateMachine for Sum<2> {
    type Command = Second;
    type Reply = Option<u64>;
    type Snapshot = Self;

    fn apply(&mut self, command: Second) -> Option<u64> {
        match command {
            Second::Add(add) => self.0 += add,
            Second::DivideBy(by) => self.0 = self.0.checked_div(by)?,
            Second::Unreadable => return None,
        }
        Some(self.0)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

async fn open_new_build(cluster: &Cluster<Sum<1>>, id: u64) -> Node<Sum<2>> {
    cluster.builder(id).open(Sum(0)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn fixed_build_resumes_after_poison_entry() {
    let mut cluster = Cluster::<Sum<1>>::start(3).await;
    let _ = cluster[1].propose(First::Add(6)).await.unwrap();
    let caller = cluster[1].clone();
    let fatal = tokio::task::spawn(async move { caller.propose(First::DivideBy(0)).await });
    assert!(matches!(first_to_stop(&cluster).await, Stop::Fault(_)));
    cluster.stop(1..=3).await;
    fatal.await.unwrap().unwrap_err();

    // Two members run the new build, and one the old one.
    let old = cluster.open(3).await;
    let (first, second) = (open_new_build(&cluster, 1).await, open_new_build(&cluster, 2).await);
    // The old build may be the leader briefly. The key makes a retry safe.
    let options = ProposeOptions { key: Some("key".into()), timeout: None };
    let added = first.propose_with(Second::Add(1), options).await.unwrap();
    assert_eq!(added.reply, Some(7));
    let stop = tokio::time::timeout(TIMEOUT, old.stopped()).await;
    assert!(matches!(stop, Ok(Stop::Fault(_))), "it can't pass that entry");

    for node in &[first, second, open_new_build(&cluster, 3).await] {
        assert_eq!(node.read(Sum::clone).await.unwrap(), Sum(7));
    }
}

#[tokio::test(start_paused = true)]
async fn new_build_can_skip_undecodable_entry() {
    let cluster = Cluster::<Sum<1>>::start(1).await;
    let node = &cluster[1];
    let _ = node.propose(First::Add(6)).await.unwrap();
    let _ = node.propose(First::Old("gone".into())).await.unwrap();
    let _ = node.propose(First::Add(1)).await.unwrap();
    node.shutdown().await;
    let node = open_new_build(&cluster, 1).await;
    assert_eq!(node.propose(Second::Add(1)).await.unwrap().reply, Some(8));
    node.shutdown().await;
}
