//! Lease reads among members with different election timeouts.

use crate::testing::{Cluster, Counter};
use crate::{Clock, Config, Consistency, Environment, Error, Node, ReadOptions, Start};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A clock that only the test advances.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn lease_ends_with_shortest_voter_timeout() {
    let clock = Arc::new(ManualClock(AtomicU64::new(1_000)));
    let mut cluster = Cluster::<Counter>::new(3);
    let config = Config { election_ticks: 6_000, start: Start::Bootstrap, ..cluster.config(1) };
    let env = Environment { clock: clock.clone(), ..cluster.env(1) };
    let leader = Node::open_with(config, env, Counter(0)).await.unwrap();
    cluster.open(2).await;
    cluster.open(3).await;
    let _ = leader.propose(7).await.unwrap();
    leader.transfer(Some(1)).await.unwrap();
    leader.read(|_| ()).await.unwrap();
    // Without a quorum, only the lease can serve a read.
    cluster.stop([2, 3]).await;

    clock.0.store(1_100, Ordering::SeqCst);
    assert_eq!(leader.read_lease(|counter| counter.0).await, Ok(7));
    // The voters' timeout of 150 ms has passed.
    clock.0.store(1_150, Ordering::SeqCst);
    let timeout = Some(Duration::from_millis(200));
    let options = ReadOptions { consistency: Consistency::Lease, timeout };
    let read = leader.read_with(options, |counter| counter.0).await;
    assert!(matches!(read, Err(Error::Unavailable { .. })), "{read:?}");
}
