//! Tests of builds whose types or `apply` differ from those that wrote the data.

use crate::storage::backup::{Backup, NAMED_VERSION};
use crate::testing::{Cluster, wait_until};
use crate::{Node, OpenError, ReadOptions, Replay, StateMachine, StateProblem, Stop};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::sleep;

/// Declares a build that sums its grants, with a fee and the given variants after `Grant`.
macro_rules! build {
    ($name:ident, fee $fee:literal, [$($first:ident)?], [$($last:ident)?], $accepted:expr) => {
        mod $name {
            use super::*;

            #[derive(Serialize, Deserialize)]
            pub(super) enum Command { $($first(u64),)? Grant(u64), $($last(u64))? }

            #[derive(Clone, Default, Serialize, Deserialize)]
            pub(super) struct Sum(pub(super) u64);

            impl StateMachine for Sum {
                type Command = Command;
                type Reply = ();
                type Snapshot = Self;
                const ACCEPTED_CHANGES: &[&str] = $accepted;

                #[allow(irrefutable_let_patterns, reason = "some builds have one variant")]
                fn apply(&mut self, command: Command) {
                    if let Command::Grant(amount) = command {
                        self.0 += amount - $fee;
                    }
                }
                fn snapshot(&self) -> Self {
                    self.clone()
                }
                fn restore(snapshot: Self) -> Self {
                    snapshot
                }
            }
        }
    };
}

build!(first, fee 0, [], [], &[]);
build!(inserted, fee 0, [Revoke], [], &[]);
build!(accepted, fee 0, [Revoke], [], &["85efbd08"]);
build!(with_ban, fee 0, [], [Ban], &[]);
build!(with_promote, fee 0, [], [Promote], &[]);
build!(with_fee, fee 1, [], [], &[]);

const EDIT: &str = "variant 0 of `Command` was `Grant` and is now `Revoke`";

async fn with_grant(members: u64) -> Cluster<first::Sum> {
    let cluster = Cluster::<first::Sum>::start(members).await;
    let _ = cluster[1].propose(first::Command::Grant(5)).await.unwrap();
    cluster
}

async fn open<S: StateMachine + Default>(
    cluster: &Cluster<first::Sum>,
    id: u64,
) -> Result<Node<S>, OpenError> {
    cluster.builder(id).open(S::default()).await
}

#[tokio::test(start_paused = true)]
async fn storage_backup_and_restore_refuse_edited_types() {
    let mut cluster = with_grant(1).await;
    let backup =
        Backup::read(cluster[1].backup(ReadOptions::default()).await.unwrap().file().clone());
    let backup = backup.unwrap();
    cluster.stop([1]).await;

    let replay = Replay::of_backup(&backup, inserted::Sum(0)).unwrap_err();
    let stored = open::<inserted::Sum>(&cluster, 1).await.unwrap_err();
    cluster.wipe(1);
    cluster.restore(&backup).await.unwrap();
    let restored = open::<inserted::Sum>(&cluster, 1).await.unwrap_err();
    for error in [replay.to_string(), stored.to_string(), restored.to_string()] {
        assert!(error.contains(EDIT), "{error}");
    }

    assert_eq!(cluster.open(1).await.read(|sum| sum.0).await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn backup_for_an_older_reader_has_no_types() {
    let cluster = with_grant(1).await;
    let stream = cluster[1].handle.stream_backup(ReadOptions::default(), NAMED_VERSION).await;
    assert!(stream.unwrap().chunks.recv().await.unwrap().starts_with(b"HOLMBACK\x01"));
}

#[tokio::test(start_paused = true)]
async fn new_member_with_edited_types_stops_unless_it_accepts_them() {
    let mut cluster = Cluster::<first::Sum>::start(3).await;
    cluster[3].read(|_| ()).await.unwrap();
    cluster.stop([3]).await;

    let node = open::<accepted::Sum>(&cluster, 3).await.unwrap();
    node.read(|_| ()).await.unwrap();
    node.shutdown().await;

    cluster.wipe(3);
    let node = cluster.builder(3).join_if_formed(true).open(inserted::Sum(0)).await.unwrap();
    assert!(matches!(node.stopped().await, Stop::Refused(reason) if reason.contains(EDIT)));
}

#[tokio::test(start_paused = true)]
async fn rollback_does_not_free_the_position_of_a_variant() {
    let mut cluster = with_grant(1).await;
    cluster.stop([1]).await;
    let node = open::<with_ban::Sum>(&cluster, 1).await.unwrap();
    node.read(|_| ()).await.unwrap();
    node.shutdown().await;

    for _ in 0..2 {
        cluster.open(1).await.read(|_| ()).await.unwrap();
        cluster.stop([1]).await;
    }
    let error = open::<with_promote::Sum>(&cluster, 1).await.unwrap_err().to_string();
    assert!(error.contains("was `Ban` and is now `Promote`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn edited_apply_is_refused_before_any_read_or_snapshot() {
    for is_killed in [false, true] {
        let mut cluster = with_grant(1).await;
        if is_killed {
            // The commit hint and the stamp are durable within this time.
            sleep(Duration::from_secs(1)).await;
            cluster.kill(1);
            cluster[1].stopped().await;
        } else {
            cluster.stop([1]).await;
        }

        let builder = cluster.builder(1).configure(|config| config.snapshot_entries = 1);
        let node = builder.open(with_fee::Sum(0)).await.unwrap();
        let mut watch = node.watch(|sum| Some(sum.0)).unwrap();
        let (watched, read) = tokio::join!(watch.next(), node.read_local(|sum| sum.0));
        assert_eq!((watched, read.ok()), (None, None));

        let stop = node.stopped().await;
        assert!(matches!(&stop, Stop::Refused(text) if text.contains("another state")), "{stop}");
        assert_eq!(cluster.open(1).await.read(|sum| sum.0).await, Ok(5));
        assert_eq!(cluster[1].state_problem(), None);
    }
}

/// Charges a fee, and has a version that the cluster would take at once.
#[derive(Default)]
struct Versioned(u64);

impl StateMachine for Versioned {
    type Command = first::Command;
    type Reply = ();
    type Snapshot = u64;
    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, first::Command::Grant(amount): first::Command) {
        self.0 += amount - 1;
    }
    fn snapshot(&self) -> u64 {
        self.0
    }
    fn restore(sum: u64) -> Self {
        Self(sum)
    }
}

#[tokio::test(start_paused = true)]
async fn refused_build_leaves_no_trace() {
    let mut cluster = with_grant(1).await;
    cluster.stop([1]).await;
    let record = |cluster: &Cluster<first::Sum>| {
        let file = holm_wal::Disk::open(&*cluster.disk(1).attach(), "state-machine").unwrap();
        file.copy(0, usize::try_from(file.len()).unwrap()).unwrap().to_vec()
    };
    let before = record(&cluster);

    let node = open::<Versioned>(&cluster, 1).await.unwrap();
    assert!(node.propose(first::Command::Grant(7)).await.is_err());
    assert!(matches!(node.stopped().await, Stop::Refused(_)));

    assert_eq!(record(&cluster), before);
    assert_eq!(cluster.open(1).await.read(|sum| sum.0).await, Ok(5));
}

#[tokio::test(start_paused = true)]
async fn faulty_build_can_be_rolled_back_once_it_has_diverged() {
    for members in [2, 3] {
        let mut cluster = Cluster::<first::Sum>::start(members).await;
        cluster[2].read(|_| ()).await.unwrap();
        cluster.stop([2]).await;

        let faulty = open::<with_fee::Sum>(&cluster, 2).await.unwrap();
        faulty.read(|_| ()).await.unwrap();
        let _ = cluster[1].propose(first::Command::Grant(5)).await.unwrap();
        wait_until(async || faulty.state_problem().is_some()).await;
        faulty.shutdown().await;

        assert_eq!(cluster.open(2).await.read(|sum| sum.0).await, Ok(5));
        assert_eq!(cluster[2].state_problem(), None);
    }
}

/// Multiplies each command by a factor that is not in the log.
#[derive(Default)]
struct Scaled {
    sum: u64,
    extra_factor: u64,
}

impl StateMachine for Scaled {
    type Command = Option<u64>;
    type Reply = ();
    type Snapshot = u64;

    fn apply(&mut self, amount: Option<u64>) {
        self.sum = amount.map_or(0, |amount| self.sum + amount * (1 + self.extra_factor));
    }
    fn snapshot(&self) -> u64 {
        self.sum
    }
    fn restore(sum: u64) -> Self {
        Self { sum, extra_factor: 0 }
    }
}

fn is_diverged(node: &Node<Scaled>, expected: bool) -> bool {
    let problem = node.state_problem();
    matches!(problem, Some(StateProblem::Diverged { is_outvoted, .. }) if is_outvoted == expected)
}

#[tokio::test(start_paused = true)]
async fn same_executable_reports_another_state_and_serves() {
    let cluster = Cluster::<Scaled>::start(1).await;
    let _ = cluster[1].propose(Some(5)).await.unwrap();
    cluster.stop([1]).await;

    let node = cluster.builder(1).open(Scaled { sum: 0, extra_factor: 1 }).await.unwrap();
    wait_until(async || is_diverged(&node, false)).await;
    assert_eq!(node.read(|state| state.sum).await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn outvoted_leader_transfers_and_refuses_until_it_agrees_again() {
    let cluster = Cluster::<Scaled>::start(3).await;
    cluster.stop([3]).await;
    let odd = cluster.builder(3).open(Scaled { sum: 0, extra_factor: 1 }).await.unwrap();
    odd.read(|_| ()).await.unwrap();
    cluster[1].transfer(Some(3)).await.unwrap();

    let _ = cluster[1].propose(Some(5)).await.unwrap();
    wait_until(async || is_diverged(&odd, true)).await;
    wait_until(async || odd.status_now().leader.is_some_and(|id| id != 3)).await;
    assert!(odd.read_local(|_| ()).await.is_err() && odd.propose(None).await.is_err());
    assert!(odd.backup(ReadOptions::default()).await.is_err());
    assert_eq!(odd.verify().await.unwrap().differing(), [3]);
    assert_eq!([1, 2].map(|id| cluster[id].state_problem()), [None, None]);

    let mut watch = odd.watch(|state| Some(state.sum)).unwrap();
    let (seen, _) = tokio::join!(watch.next(), async {
        let _ = cluster[1].propose(Some(1)).await.unwrap();
        let _ = cluster[1].propose(None).await.unwrap();
    });
    assert_eq!((seen, odd.state_problem()), (Some(0), None));
}
