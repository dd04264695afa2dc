//! Tests of `holm::testing`, the test cluster for applications.

use crate::Error;
use crate::session::SessionOptions;
use crate::testing::Counter;
use crate::testing::public::Cluster;
use crate::tests::bank::Bank;
use crate::tests::expiry::Logins;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// Checks that a login of an hour expires on time and under the same leader, if `wait` lets the
/// time pass.
async fn check_hour_of_expiry(wait: impl AsyncFn(&Cluster<Logins>, Duration)) {
    let cluster = Cluster::start(3, Logins::default).await;
    let node = cluster.node(1);
    let (_, login_time) = node.propose(("ada".into(), HOUR)).await.unwrap().reply;
    let term = node.status_now().term;

    wait(&cluster, HOUR + MINUTE).await;

    let history = node.read_local(|logins| logins.history.clone()).await.unwrap().value;
    let [_, (_, expiry_time, _)] = &history[..] else { panic!("{history:?}") };
    assert_eq!((*expiry_time - login_time).as_secs(), HOUR.as_secs());

    let _ = node.propose(("bob".into(), HOUR)).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(node.status_now().term, term);
}

#[tokio::test(start_paused = true)]
async fn hour_of_advance_expires_on_time() {
    check_hour_of_expiry(async |cluster, duration| cluster.advance(duration).await).await;
}

#[tokio::test(start_paused = true)]
async fn hour_of_sleep_expires_on_time() {
    check_hour_of_expiry(async |_, duration| sleep(duration).await).await;
}

#[tokio::test(start_paused = true)]
async fn hour_of_sleep_after_kill_expires_only_due_logins() {
    let mut cluster = Cluster::start(3, Logins::default).await;
    let _ = cluster.node(1).propose(("ada".into(), HOUR - MINUTE)).await.unwrap();
    let _ = cluster.node(1).propose(("bob".into(), HOUR + MINUTE)).await.unwrap();

    cluster.kill(cluster.leader().await);
    sleep(HOUR).await;
    cluster.restart_all().await;

    for id in 1..=3 {
        let ends = cluster.node(id).read(|logins| logins.ends.clone()).await.unwrap();
        assert_eq!(Vec::from_iter(ends.into_keys()), ["bob"]);
    }
}

#[tokio::test(start_paused = true)]
async fn advance_fires_timers_and_keeps_renewed_claim() {
    let cluster = Cluster::start(3, Counter::default).await;
    let claim = cluster.node(1).claim("key", 30 * SECOND).await.unwrap();
    let timer = tokio::spawn(sleep(MINUTE));
    let start = Instant::now();

    tokio::select! {
        () = claim.keep_alive() => panic!("the claim was lost"),
        () = cluster.advance(3 * MINUTE) => {}
    }

    assert!(timer.is_finished());
    assert_eq!(start.elapsed().as_secs(), 180);
}

#[tokio::test(start_paused = true)]
async fn kill_stops_clones_and_keeps_acknowledged_commands() {
    let mut cluster = Cluster::start(3, || Counter(10)).await;
    let node = cluster.node(cluster.leader().await);
    let _ = node.propose(1).await.unwrap();

    for id in 1..=3 {
        cluster.kill(id);
    }
    assert!(matches!(node.read_local(|_| ()).await, Err(Error::Stopped { .. })));

    cluster.restart_all().await;
    assert!(matches!(node.propose(1).await, Err(Error::Stopped { .. })));
    assert_eq!(cluster.node(1).read(|counter| counter.0).await.unwrap(), 11);
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_reacts_to_cuts_and_heals() {
    let cluster = Cluster::start(3, Counter::default).await;
    let old_leader = cluster.leader().await;
    let follower = cluster.node(old_leader % 3 + 1);

    // The third member relays.
    cluster.cut(old_leader, follower.id());
    sleep(10 * MINUTE).await;
    let _ = follower.propose(1).await.unwrap();

    sleep(10 * MINUTE).await;
    cluster.isolate(old_leader);
    sleep(2 * SECOND).await;
    assert!(follower.status_now().leader.is_some_and(|leader| leader != old_leader));
    let _ = follower.propose(1).await.unwrap();

    sleep(10 * MINUTE).await;
    cluster.heal();
    assert_eq!(cluster.node(old_leader).read(|counter| counter.0).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn killed_member_reopens_its_database() {
    let mut starts = 0;
    let mut cluster = Cluster::builder(3)
        .start(move |id, directory| {
            let path = directory.join(format!("bank-{id}"));
            starts += 1;
            assert_eq!(path.exists(), starts > 3);
            Bank::open(&path, None, Arc::new(|_| Ok(()))).unwrap()
        })
        .await;
    let _ = cluster.node(2).propose((1, 5)).await.unwrap();

    cluster.kill(2);
    let node = cluster.restart(2).await;
    assert_eq!(node.read(|bank| bank.balance(1)).await.unwrap(), 5);
}

#[tokio::test(start_paused = true)]
async fn settings_apply_after_restart() {
    let mut cluster = Cluster::builder(3)
        .configure(|config| config.request_timeout = MINUTE)
        .node_options(|id, builder| builder.priority(if id == 3 { 100 } else { 50 }))
        .node_options(|_, builder| builder.build_name("shop"))
        .start(|_, _| Counter::default())
        .await;

    cluster.kill(3);
    cluster.restart(1).await;
    cluster.restart(2).await;
    cluster.leader().await;
    assert_eq!(cluster.restart(3).await.handle.request_timeout(), MINUTE);

    cluster.advance(MINUTE).await;
    assert_eq!(cluster.leader().await, 3);
}

#[tokio::test(start_paused = true)]
async fn seed_determines_entropy() {
    let incarnation = async |seed| {
        let cluster = Cluster::builder(1).seed(seed).start(|_, _| Counter::default()).await;
        cluster.node(1).status_now().incarnation
    };

    assert_eq!(incarnation(1).await, incarnation(1).await);
    assert_ne!(incarnation(1).await, incarnation(2).await);
}

#[tokio::test]
#[should_panic(expected = "start_paused = true")]
async fn running_clock_panics() {
    Cluster::start(1, Counter::default).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "no member 0; its members are [1]")]
async fn unknown_id_panics() {
    Cluster::start(1, Counter::default).await.isolate(0);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "killed by the test")]
async fn missing_leader_panics_with_cause() {
    let cluster = Cluster::start(1, Counter::default).await;
    cluster.kill(1);
    cluster.leader().await;
}

/// Has another value on each member.
struct Dice(u64);

impl crate::StateMachine for Dice {
    type Command = ();
    type Reply = ();
    type Snapshot = u64;

    fn apply(&mut self, (): ()) {
        static THROWS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        self.0 = THROWS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(value: u64) -> Self {
        Self(value)
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "the state of member 2 after entry 3 differs")]
async fn random_apply_is_noticed() {
    let mut cluster = Cluster::start(1, || Dice(0)).await;
    let _ = cluster.node(1).propose(()).await.unwrap();
    cluster.add_member().await;
}

#[tokio::test(start_paused = true)]
async fn expected_divergence_does_not_panic() {
    let verified = Cluster::start(2, || Dice(0)).await;
    let _ = verified.node(1).propose(()).await.unwrap();
    assert_eq!(verified.node(1).verify().await.unwrap().differing(), [1, 2]);

    let allowed = Cluster::builder(2).allow_divergence().start(|_, _| Dice(0)).await;
    let _ = allowed.node(1).propose(()).await.unwrap();
    assert_ne!(allowed.node(1).read(|it| it.0).await, allowed.node(2).read(|it| it.0).await);
}

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Limits {
    soft: u8,
    #[serde(with = "crate::Since::<1>")]
    hard: u8,
    padding: String,
}

/// Its `restore` forgets one limit, and its version lacks the other.
impl crate::StateMachine for Limits {
    type Command = (u8, u8);
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, (soft, hard): (u8, u8)) {
        *self = Self { soft, hard, padding: "x".repeat(100_000) };
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        Self { soft: 0, ..snapshot }
    }
}

/// Sets the limits with the last command. Neither a verification nor the size of the state must
/// prevent the check of that snapshot.
async fn set_limits(soft: u8, hard: u8) {
    let cluster = Cluster::start(1, Limits::default).await;
    assert!(cluster.node(1).verify().await.unwrap().all_match());
    for _ in 0..4 {
        let _ = cluster.node(1).propose((0, 0)).await.unwrap();
    }
    let _ = cluster.node(1).propose((soft, hard)).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "changes `Limits::soft`; make it undo `snapshot`")]
async fn incomplete_restore_panics() {
    set_limits(1, 0).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "would lose `Limits::hard`")]
async fn field_above_state_version_panics() {
    set_limits(0, 1).await;
}

#[tokio::test(start_paused = true)]
async fn every_call_can_be_spawned() {
    let test = tokio::spawn(async {
        Cluster::builder(1).start(|_, _| Counter::default()).await;
        let mut cluster = Cluster::start(1, Counter::default).await;
        cluster.add_member().await;
        cluster.add_member_as(|_| Counter::default()).await;
        cluster.restart(1).await;
        cluster.restart_as(2, |_| Counter::default()).await;
        cluster.restart_all().await;
        cluster.advance(SECOND).await;
        cluster.node(cluster.leader().await).members().await.unwrap().members.len()
    });
    assert_eq!(test.await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn idle_member_saves_a_refused_token_before_a_kill() {
    let mut cluster = Cluster::start(3, Counter::default).await;
    let options = || SessionOptions { life: 80 * SECOND, ..SessionOptions::new("app") };
    let sessions = cluster.node(1).sessions(options()).await.unwrap();
    let token = sessions.sealer().seal(&()).unwrap();

    // The token expires between two clock entries, so the log alone would revive it.
    sleep(81 * SECOND).await;
    assert!(sessions.opener().open_local::<()>(&token).is_err());
    sleep(2 * SECOND).await;

    cluster.kill(1);
    cluster.isolate(1);
    let sessions = cluster.restart(1).await.sessions(options()).await.unwrap();
    assert!(sessions.opener().open_local::<()>(&token).is_err());
}
