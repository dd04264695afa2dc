//! Tests of what a member costs while the others refuse it.

use crate::config::security::Security;
use crate::testing::{Cluster, Counter, is_connected, key_ring};
use crate::{Config, Node};
use holm_transport::{KeyRing, Secret};
use std::time::Duration;
use tokio::time::sleep;

/// About two handshakes with each peer, for each of the dials and the three kinds of query.
const BYTES_PER_MINUTE_MAX: u64 = 8_000;

/// Restarts member 3 with a `mistake`, and checks its traffic after two minutes.
async fn run_refused(mistake: fn(&mut Config)) -> (Cluster<Counter>, Node<Counter>) {
    let cluster = Cluster::<Counter>::new(3).encrypted().started().await;
    let _ = cluster[3].propose(1).await.unwrap();
    cluster[3].shutdown().await;
    let refused = cluster.builder(3).configure(mistake).open(Counter::default()).await.unwrap();

    sleep(Duration::from_mins(2)).await;
    let before = cluster.network.received_bytes(3);
    sleep(Duration::from_mins(1)).await;
    let bytes = cluster.network.received_bytes(3) - before;
    assert!((1..BYTES_PER_MINUTE_MAX).contains(&bytes), "{bytes} bytes in a minute");

    // The refusal stays visible between two attempts.
    for _ in 0..60 {
        assert!(cluster[1].report().cause(3).is_some());
        sleep(Duration::from_secs(1)).await;
    }
    (cluster, refused)
}

#[tokio::test(start_paused = true)]
async fn member_with_other_secret_is_quiet_until_reload() {
    let (_cluster, refused) = run_refused(|config| {
        let Security::Sealed { ring, .. } = &mut config.security else { panic!("no secret") };
        *ring = KeyRing::from_secret(Secret::generate(&mut |bytes| bytes.fill(9)));
    })
    .await;

    refused.change_secrets(key_ring()).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let status = refused.status_now();
    assert!(is_connected(&status, 1) && is_connected(&status, 2), "{status:?}");
}
