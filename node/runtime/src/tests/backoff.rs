//! Tests that joins and listeners retry with backoff, and the check that other retry loops share.

use crate::handle::join::{JoinError, JoinTicket, join};
use crate::storage::links::transport_config;
use crate::testing::{Cluster, Counter};
use crate::{BoxFuture, Environment, Listener, Network, Stream};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use holm_transport::Epoch;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Counts the attempts of a retry loop. As a network, it resolves no name, and counts the lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempts(Arc<AtomicU64>);

impl Attempts {
    pub(crate) fn record(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) async fn count_during(&self, duration: Duration) -> u64 {
        self.0.store(0, Ordering::Relaxed);
        sleep(duration).await;
        self.0.load(Ordering::Relaxed)
    }

    /// Asserts that the pauses start at `pause_min` now, grow by a quarter, and stay at a minute.
    /// The counts hold for a `pause_min` of 200 to 500 ms.
    pub(crate) async fn assert_backoff(&self, pause_min: Duration) {
        let at_first = self.count_during(pause_min * 9 / 2).await;
        assert!((4..=5).contains(&at_first), "{at_first} attempts in 4.5 of the shortest pauses");

        let growing = self.count_during(Duration::from_mins(4)).await;
        assert!((20..=26).contains(&growing), "{growing} attempts while the pauses grow");

        let capped = self.count_during(Duration::from_mins(10)).await;
        assert_eq!(capped, 10, "one attempt per minute");
    }
}

impl Network for Attempts {
    fn dial(&self, _: &str) -> BoxFuture<'_, Stream> {
        self.record();
        Box::pin(async { Err(ErrorKind::NotFound.into()) })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        self.record();
        Box::pin(async { Err(ErrorKind::NotFound.into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn join_backs_off_and_tries_until_its_deadline() {
    const PAUSE_MIN: Duration = Duration::from_millis(250);
    const TIMEOUT: Duration = Duration::from_mins(20);

    let cluster = Cluster::<Counter>::new(1);
    let attempts = Attempts::default();
    let env = Environment { network: Arc::new(attempts.clone()), ..cluster.env(1) };
    let mut config = cluster.config(1);
    let ticket: JoinTicket = "local/1/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9".parse().unwrap();
    let addresses = ["unknown.test:7600".to_owned()];

    let started_at = Instant::now();
    let joining = join(&mut config, &env, &ticket, &addresses, TIMEOUT);
    let ((), result) = tokio::join!(attempts.assert_backoff(PAUSE_MIN), joining);

    assert!(matches!(result, Err(JoinError::Unanswered { .. })), "{result:?}");
    let waited = started_at.elapsed();
    assert!((TIMEOUT - PAUSE_MIN..=TIMEOUT).contains(&waited), "it gave up after {waited:?}");
}

#[tokio::test(start_paused = true)]
async fn listener_backs_off_while_its_name_does_not_resolve() {
    let cluster = Cluster::<Counter>::new(1);
    let attempts = Attempts::default();
    let env = Environment { network: Arc::new(attempts.clone()), ..cluster.env(1) };
    let mut config = cluster.config(1);
    let me = MemberId::new(NodeId(1), Incarnation(1));
    let settings = transport_config(&mut config, &env, me, Epoch::UNASSIGNED, Vec::new()).await;
    let mut listener = settings.unwrap().listener.unwrap();

    tokio::select! {
        biased;
        () = attempts.assert_backoff(Duration::from_millis(500)) => {}
        _ = listener.accept() => panic!("the listener has stopped retrying"),
    }
}
