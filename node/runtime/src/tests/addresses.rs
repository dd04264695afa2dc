//! Tests of members whose host names resolve late, or whose addresses all change at once.

use crate::testing::{Cluster, Counter, wait_for_status};
use crate::{BoxFuture, Environment, Listener, Network, RecoverError, Stream};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A network on which no host name resolves until the flag is set.
#[derive(Debug)]
struct LateDns(Arc<AtomicBool>, Arc<dyn Network>);

impl LateDns {
    fn resolve(&self, address: &str) -> std::io::Result<String> {
        let resolves = self.0.load(Ordering::Relaxed);
        if resolves { Ok(address.to_owned()) } else { Err(ErrorKind::NotFound.into()) }
    }
}

impl Network for LateDns {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        let resolved = self.resolve(address);
        Box::pin(async move { self.1.dial(&resolved?).await })
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        let resolved = self.resolve(address);
        Box::pin(async move { self.1.listen(&resolved?).await })
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_forms_after_late_dns() {
    let (cluster, resolves) = (Cluster::<Counter>::new(3), Arc::<AtomicBool>::default());
    let mut members = Vec::new();
    for id in 1..=3 {
        let network = Arc::new(LateDns(resolves.clone(), cluster.network.attach(id)));
        let builder = cluster.builder(id).environment(Environment { network, ..cluster.env(id) });
        members.push(builder.open(Counter(0)).await.expect("it waits"));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(members.iter().all(|node| !node.status().borrow().formed));
    resolves.store(true, Ordering::Relaxed);
    assert_eq!(members[0].propose(1).await.unwrap().reply, 1);
    for node in &members {
        wait_for_status(node, |status| status.members.len() == 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn moved_members_reconnect_via_topology() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(5).await.unwrap();
    cluster.stop(1..=3).await;
    (1..=3).for_each(|id| cluster.member(id).address = Some(format!("moved-{id}.test:7600")));
    cluster.open(2).await;
    cluster.open(3).await;
    assert_eq!(cluster[2].propose(1).await.unwrap().reply, 6);
    let refused = cluster.plan_recovery(1, &[1]).await.expect_err("the others have a quorum");
    assert!(matches!(refused, RecoverError::Quorum { .. }), "{refused}");
}
