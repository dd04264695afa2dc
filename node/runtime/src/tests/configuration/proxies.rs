//! Tests that each operation which dials other members uses the proxy of the `Config`.

use crate::handle::fetch_access_rules;
use crate::join::join;
use crate::storage::recover::{RecoverError, Recovery};
use crate::testing::{Cluster, Counter, Medium, TIMEOUT};
use holm_transport::Proxy;
use tokio::io::AsyncWriteExt;

const PROXY: &str = "proxy.test:3128";
/// The proxy's host in the test network.
const PROXY_HOST: u64 = 99;

/// Starts the members 1 and 2 on separate islands. Later configurations have the proxy.
async fn start() -> Cluster<Counter> {
    let cluster = Cluster::new(2).with_island("far", &[2]).started().await;
    cluster.configure(|config| config.proxy = Some(Proxy::new(PROXY).unwrap()))
}

async fn assert_dials_proxy(cluster: &Cluster<Counter>, operation: impl Future) {
    let mut proxy = cluster.network.attach(PROXY_HOST).listen(PROXY).await.unwrap();
    let is_dialed = tokio::select! {
        biased;
        connection = proxy.accept() => connection.is_ok(),
        _ = operation => false,
    };
    assert!(is_dialed, "the operation has ignored the proxy");
}

#[tokio::test(start_paused = true)]
async fn member_dials_through_proxy() {
    let cluster = start().await;
    cluster.stop([1, 2]).await;

    let run = async {
        let _node = cluster.builder::<Counter>(1).open(Counter::default()).await.unwrap();
        tokio::time::sleep(TIMEOUT).await;
    };
    assert_dials_proxy(&cluster, run).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_looks_for_quorum_through_proxy() {
    let cluster = start().await;
    cluster.stop([1, 2]).await;

    let plan = Recovery::plan(cluster.config(1), cluster.env(1), &[1], TIMEOUT);
    assert_dials_proxy(&cluster, plan).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_is_refused_unless_proxy_has_tried_the_voter() {
    let cluster = start().await;
    cluster.stop([1, 2]).await;
    let plan = || Recovery::plan(cluster.config(1), cluster.env(1), &[1], TIMEOUT);

    let without_proxy = plan().await.map(drop);
    assert!(matches!(without_proxy, Err(RecoverError::Proxy { node: 2, .. })), "{without_proxy:?}");

    let mut proxy = cluster.network.attach(PROXY_HOST).listen(PROXY).await.unwrap();
    for (status, is_refused) in
        [("407", true), ("403", true), ("501", true), ("", true), ("500", false), ("503", false)]
    {
        let respond = async {
            let mut streams = Vec::new();
            while let Ok(mut stream) = proxy.accept().await {
                let response = format!("HTTP/1.1 {status} No\r\n\r\n");
                if !status.is_empty() {
                    _ = stream.writer.write_all(response.as_bytes()).await;
                }
                streams.push(stream);
            }
        };

        let result = tokio::select! {
            biased;
            result = plan() => result.map(drop),
            () = respond => panic!("the proxy has stopped"),
        };
        match result {
            Err(RecoverError::Proxy { .. }) if is_refused => {}
            Ok(()) if !is_refused => {}
            other => panic!("status {status} gives {other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn joining_member_dials_through_proxy() {
    let mut cluster = start().await;
    let ticket = cluster[1].invite(Some(3), TIMEOUT).await.unwrap();
    cluster.add_machine(3, Medium::Simulated);

    let mut config = cluster.config(3);
    let env = cluster.env(3);
    let contacts = [cluster.address(2)];
    assert_dials_proxy(&cluster, join(&mut config, &env, &ticket, &contacts, TIMEOUT)).await;

    let fetch = fetch_access_rules(&mut config, &env, &ticket, &contacts, TIMEOUT);
    assert_dials_proxy(&cluster, fetch).await;
}
