//! Tests of state that expires in log time. All members expire the state at the same entry, without
//! a wall clock and without further commands.

use crate::testing::{Cluster, Medium, wait_for_status, wait_until};
use crate::{Index, Map, Node, OpenError, Position, Since, StateMachine, StateProblem};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The users who are logged in, and the expiry of each login.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Logins {
    now: Duration,
    index: u64,
    pub(crate) ends: BTreeMap<String, Duration>,
    /// The index and log time of each login and each expiry.
    pub(crate) history: Vec<(u64, Duration, String)>,
}

impl StateMachine for Logins {
    type Command = (String, Duration);
    type Reply = (u64, Duration);
    type Snapshot = Self;

    fn apply(&mut self, (user, ttl): (String, Duration)) -> (u64, Duration) {
        self.history.push((self.index, self.now, format!("{user} comes")));
        self.ends.insert(user, self.now + ttl);
        (self.index, self.now)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    fn advance(&mut self, to: Position) {
        (self.now, self.index) = (to.time, to.index.0);
        for (user, _) in self.ends.extract_if(.., |_, end| *end <= to.time) {
            self.history.push((to.index.0, to.time, format!("{user} goes")));
        }
    }

    fn due(&self) -> Option<Duration> {
        self.ends.values().min().copied()
    }
}

/// Waits until all logins on this member have expired, and returns the member's state.
async fn until_empty(node: &Node<Logins>) -> Logins {
    let is_empty = |state: &Logins| state.ends.is_empty() && !state.history.is_empty();
    wait_until(async || node.read_local(is_empty).await.unwrap().value).await;
    node.read_local(Logins::clone).await.unwrap().value
}

#[tokio::test(start_paused = true)]
async fn idle_members_expire_at_same_entry() {
    let cluster = Cluster::<Logins>::start(3).await;
    let ttl = Duration::from_millis(300);
    let first = cluster[1].propose(("ada".into(), ttl)).await.unwrap();
    assert_eq!(first.reply.0, first.index.0, "`apply` knew its index");
    let states = [until_empty(&cluster[1]).await, until_empty(&cluster[2]).await];
    assert_eq!(states[0].history, states[1].history);
    let [(_, login_time, _), (expiry_index, expiry_time, _)] = &states[0].history[..] else {
        panic!("{states:?}")
    };
    assert!(*expiry_index > first.index.0 && *expiry_time >= *login_time + ttl, "{states:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_without_expiry_appends_nothing() {
    let node = Cluster::<Logins>::start(1).await.take(1);
    let _ = node.propose(("ada".into(), Duration::from_millis(300))).await.unwrap();
    until_empty(&node).await;
    let applied = async || node.read_local(|_| ()).await.unwrap().index;

    // Clock entries are at most a minute apart.
    let before = applied().await;
    tokio::time::sleep(Duration::from_secs(70)).await;
    assert_eq!(applied().await, before);
}

#[tokio::test(start_paused = true)]
async fn replay_repeats_indexes_and_log_times() {
    let mut cluster = Cluster::<Logins>::on(Medium::Files, 1);
    // The restarts first replay the log, then restore a snapshot.
    let mut before = None;
    for snapshot_entries in [1_000, 1_000, 3, 3] {
        cluster = cluster.configure(move |config| config.snapshot_entries = snapshot_entries);
        let node = &cluster.open(1).await;
        let state = node.read(Logins::clone).await.unwrap();
        if let Some(before) = before {
            assert_eq!(state.history, before);
        }
        for user in ["ada", "bob", "eve", "joe"] {
            let applied = node.propose((user.into(), Duration::from_secs(3600))).await.unwrap();
            let (index, time) = applied.reply;
            assert_eq!(Index(index), applied.index);
            assert!(time >= state.now, "log time goes back");
        }
        if snapshot_entries == 3 {
            wait_for_status(node, |status| status.snapshot > 0).await;
        }
        before = Some(node.read(|logins| logins.history.clone()).await.unwrap());
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn ttl_accumulates_across_idle_restarts() {
    let mut cluster = Cluster::<Logins>::new(1);
    // Three terms of 20 s. Each term is shorter than the TTL and than the longest interval between
    // clock entries.
    for (term, logins) in [(1, 1), (2, 1), (3, 0)] {
        let node = cluster.open(1).await;
        if term == 1 {
            let _ = node.propose(("ada".into(), Duration::from_secs(59))).await.unwrap();
        }
        let before = node.read(|state| state.now).await.unwrap();
        cluster.advance_clocks(Duration::from_secs(20));
        let advanced = move |state: &Logins| {
            (state.now >= before + Duration::from_secs(20)).then_some(state.ends.len())
        };
        let mut advanced_watch = node.watch(advanced).unwrap();
        let remaining_logins =
            tokio::time::timeout(Duration::from_secs(15), advanced_watch.next()).await;
        assert_eq!(remaining_logins.expect("the idle leader records log time"), Some(logins));
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failover_keeps_idle_time_but_not_the_outage() {
    let wait = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
    let cluster = Cluster::<Logins>::start(3).await;
    let [leader, first, second] = cluster.leader_and_followers().await;
    let logins = async || cluster[first].read(|state| state.ends.len()).await.unwrap();

    // By now the leader's clock entries are a minute apart.
    wait(60).await;
    let _ = cluster[leader].propose(("ada".into(), Duration::from_secs(50))).await.unwrap();
    wait(40).await;

    cluster.kill(leader);
    cluster.isolate(second);
    wait(30).await;
    cluster.heal();
    cluster.leader().await;

    wait(9).await;
    assert_eq!(logins().await, 1);
    wait(2).await;
    assert_eq!(logins().await, 0);
}

#[tokio::test(start_paused = true)]
async fn clean_stop_loses_no_log_time() {
    const IDLE: Duration = Duration::from_secs(30);

    let mut cluster = Cluster::<Logins>::start(3).await;
    let _ = cluster[1].propose(("ada".into(), 100 * IDLE)).await.unwrap();

    // The leader stops first, second, last, and together with its followers.
    for position in [Some(0), Some(1), Some(2), None] {
        // By then, clock entries are a minute apart.
        tokio::time::sleep(4 * IDLE).await;
        let mut ids = cluster.leader_and_followers::<3>().await;
        let (_, before) = cluster[1].propose(("bob".into(), IDLE * 2)).await.unwrap().reply;
        tokio::time::sleep(IDLE).await;

        if let Some(position) = position {
            ids.swap(0, position);
            cluster.stop(ids).await;
        } else {
            tokio::join!(cluster[1].shutdown(), cluster[2].shutdown(), cluster[3].shutdown());
        }

        // Any two members must have the time.
        let leader = ids[position.unwrap_or(0)];
        for id in ids.into_iter().filter(|id| *id != leader) {
            cluster.open(id).await;
        }
        let after = cluster[cluster.leader().await].read(|state| state.now).await.unwrap();
        assert!(after >= before + IDLE, "{position:?}: only {:?} have passed", after - before);
        cluster.open(leader).await;
    }
}

/// Expires nothing, and always reports the time of the latest entry as due.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stuck(Option<Duration>);

impl StateMachine for Stuck {
    /// Whether something is due.
    type Command = bool;
    type Reply = ();
    type Snapshot = Self;

    fn apply(&mut self, is_due: bool) {
        self.0 = is_due.then_some(Duration::ZERO);
    }

    fn advance(&mut self, to: Position) {
        self.0 = self.0.and(Some(to.time));
    }

    fn due(&self) -> Option<Duration> {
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
async fn item_that_stays_due_is_reported_and_costs_few_entries() {
    let node = Cluster::<Stuck>::start(1).await.take(1);
    let first = node.propose(true).await.unwrap().index;

    tokio::time::sleep(Duration::from_mins(10)).await;
    let entries = node.status_now().last - first.0;
    assert!((10..40).contains(&entries), "{entries} entries");
    assert_eq!(node.state_problem(), Some(StateProblem::Overdue));

    let _ = node.propose(false).await.unwrap();
    wait_until(async || node.state_problem().is_none()).await;
}

/// Forwards `advance` to its part, but not `due`.
#[derive(Default)]
struct WithoutDue(Stuck);

impl StateMachine for WithoutDue {
    type Command = ();
    type Reply = ();
    type Snapshot = Stuck;

    fn apply(&mut self, (): ()) {}

    fn advance(&mut self, to: Position) {
        self.0.advance(to);
    }

    fn snapshot(&self) -> Stuck {
        self.0.clone()
    }

    fn restore(snapshot: Stuck) -> Self {
        Self(snapshot)
    }
}

#[tokio::test(start_paused = true)]
async fn advance_without_due_is_refused() {
    let builder = Cluster::<Stuck>::new(1).builder(1);
    let error = builder.open(WithoutDue::default()).await.err().unwrap();
    assert!(matches!(&error, OpenError::State(why) if why.contains("but not `due`")), "{error}");
}

/// Its `due` overlooks the map, and its new field is set by `advance` before the field's version.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Holds {
    seats: Map<u8, ()>,
    #[serde(with = "Since::<1>")]
    now: Duration,
}

impl StateMachine for Holds {
    /// The seat, which is held for as many minutes.
    type Command = u8;
    type Reply = ();
    type Snapshot = Self;

    const STATE_VERSION: u32 = 1;

    fn apply(&mut self, seat: u8) {
        self.seats.insert_until(seat, (), self.now + Duration::from_mins(seat.into()));
    }

    fn advance(&mut self, to: Position) {
        self.now = to.time;
        self.seats.expire(to.time);
    }

    fn due(&self) -> Option<Duration> {
        self.seats.due().min(None)
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

#[tokio::test(start_paused = true)]
async fn map_expires_although_due_overlooks_it() {
    let cluster = Cluster::<Holds>::new(1);
    let cluster = cluster.with_options(|_, builder| builder.upgrade_automatically(false));
    let mut cluster = cluster.started().await;
    let seats = async |node: &Node<Holds>| node.read(|holds| holds.seats.len()).await;

    let _ = cluster[1].propose_batch([1, 2, 4]).await.unwrap();
    tokio::time::sleep(Duration::from_mins(3)).await;
    assert_eq!(seats(&cluster[1]).await, Ok(1));

    // The snapshot loses nothing, because `advance` sets the field again before the upgrade.
    cluster[1].snapshot().await.unwrap();
    let node = cluster.restart(1).await;
    tokio::time::sleep(Duration::from_mins(2)).await;
    assert_eq!(seats(&node).await, Ok(0));
}
