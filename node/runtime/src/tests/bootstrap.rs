//! Members that use the options of `--bootstrap-if-empty` at every start form only one cluster.

use crate::members::Change;
use crate::testing::{Cluster, Counter, readmit, wait_for_status};
use crate::{Node, Role, Start, Stop};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Ample time for a formation.
const FORMATION_TIME: Duration = Duration::from_secs(10);

async fn start() -> Cluster<Counter> {
    let cluster = Cluster::<Counter>::new(3).encrypted();
    let cluster = cluster.with_options(|_, it| it.form_if_new(true).join_if_formed(true));
    let cluster = cluster.started().await;
    let _ = cluster[1].propose(7).await.unwrap();
    cluster
}

async fn restart_empty(cluster: &mut Cluster<Counter>, id: u64) {
    cluster.stop([id]).await;
    cluster.wipe(id);
    cluster.open(id).await;
}

#[tokio::test(start_paused = true)]
async fn wiped_member_waits_for_readmission() {
    let mut cluster = start().await;
    restart_empty(&mut cluster, 1).await;
    wait_for_status(&cluster[1], |status| status.role() == Role::Waiting).await;
    readmit(&cluster[2], 1).await;
    assert_eq!(cluster[1].read(|counter| counter.0).await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn wiped_majority_without_survivor_forms_nothing() {
    for (survivor, wiped) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        let mut cluster = start().await;
        cluster.isolate(survivor);
        cluster.stop(wiped).await;
        for id in wiped {
            restart_empty(&mut cluster, id).await;
        }
        // The survivor is first partitioned, and then down.
        sleep(FORMATION_TIME).await;
        cluster.stop([survivor]).await;
        cluster.heal();
        sleep(FORMATION_TIME).await;
        assert_eq!(wiped.map(|id| cluster[id].status_now().role()), [Role::Forming; 2]);
        cluster.open(survivor).await;
        for id in wiped {
            wait_for_status(&cluster[id], |status| status.role() == Role::Waiting).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stale_announcement_of_survivor_forms_nothing() {
    let mut cluster = start().await;
    cluster.stop(1..=3).await;
    // Member 3 runs for a while without its volume, and then stops to get it back.
    restart_empty(&mut cluster, 1).await;
    restart_empty(&mut cluster, 3).await;
    sleep(FORMATION_TIME).await;
    cluster.stop([3]).await;
    sleep(FORMATION_TIME).await;
    restart_empty(&mut cluster, 2).await;
    sleep(FORMATION_TIME).await;
    assert_eq!([1, 2].map(|id| cluster[id].status_now().role()), [Role::Forming; 2]);
}

/// Opens member 1 with a topology that lacks the others, as if they had joined later.
async fn open_sole_founder(cluster: &Cluster<Counter>, start: Start) -> Node<Counter> {
    let mut config = cluster.config(1);
    config.topology.members.retain(|member| member.id == 1);
    config.start = start;

    let builder = Node::builder(config).environment(cluster.env(1));
    builder.form_if_new(start == Start::Join).open(Counter::default()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn wiped_sole_founder_remembers_cluster_until_explicit_bootstrap() {
    let mut cluster = start().await;
    cluster.stop([1]).await;
    cluster.wipe(1);
    expect_refusal(open_sole_founder(&cluster, Start::Join).await).await;

    cluster.stop([2, 3]).await;
    expect_refusal(open_sole_founder(&cluster, Start::Join).await).await;

    let founder = open_sole_founder(&cluster, Start::Bootstrap).await;
    let _ = founder.propose(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wiped_sole_founder_hears_cluster_that_it_has_long_refused() {
    for name in ["local", "misspelt"] {
        let mut cluster = start().await;
        cluster.stop([1]).await;
        cluster.wipe(1);

        // Members that have joined later have a newer configuration than the founding one.
        cluster[2].change_members(Change::Demote { node: 1 }, None).await.unwrap();

        // A member that only waits to be added records no call.
        let mut config = cluster.config(1);
        config.cluster = name.into();
        config.topology.members.retain(|member| member.id == 1);
        let builder = Node::builder(config).environment(cluster.env(1));
        let waiting = builder.open(Counter::default()).await.unwrap();
        sleep(Duration::from_mins(3)).await;
        waiting.shutdown().await;

        cluster.wipe(1);
        expect_refusal(open_sole_founder(&cluster, Start::Join).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sole_founder_listens_outside_request_timeouts() {
    const SHORT: Duration = Duration::from_secs(1);
    let cluster = Cluster::<Counter>::new(1);
    let founder = open_sole_founder(&cluster, Start::Join).await.with_request_timeout(SHORT);
    let client = founder.client();

    let impatient = founder.with_request_timeout(SHORT);
    let (proposed, in_session, read) =
        tokio::join!(founder.propose(1), client.propose_within(SHORT, 1), impatient.read(|_| ()),);
    assert_eq!([proposed.err(), in_session.err(), read.err()], [None, None, None]);
}

async fn expect_refusal(node: Node<Counter>) {
    let stop = timeout(FORMATION_TIME, node.stopped()).await.expect("the member stops");
    assert!(matches!(stop, Stop::Refused(_)), "{stop}");
}
