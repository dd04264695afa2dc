//! Tests of `propose_batch`. The node simulator covers faults.

use crate::store::{Command, Store};
use crate::testing::{Cluster, Counter};
use crate::{Error, ProposeOptions};

#[tokio::test(start_paused = true)]
async fn batch_is_one_entry_with_ordered_replies() {
    let cluster = Cluster::<Counter>::start(3).await;
    let options = || ProposeOptions { key: Some("batch".into()), timeout: None };
    cluster[1].read(|_| ()).await.unwrap();
    let first = cluster[1].propose_batch_with([1, 20, 300], options()).await.unwrap();
    assert_eq!(first.reply, [1, 21, 321]);
    assert_eq!(cluster[2].propose_batch_with([1, 20, 300], options()).await, Ok(first.clone()));
    assert_eq!(cluster[3].propose_batch_with([1, 20], options()).await, Err(Error::KeyReused));
    let client = cluster[3].client();
    let second = client.propose_batch([4_000, 50_000]).await.unwrap();
    assert_eq!((second.reply, second.index > first.index), (vec![4_321, 54_321], true));
    assert_eq!(client.propose_batch([]).await.unwrap().reply, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn first_batch_works_while_voter_is_down() {
    let cluster = Cluster::<Counter>::start(3).await;
    cluster[3].shutdown().await;
    assert_eq!(cluster[1].client().propose_batch([7]).await.unwrap().reply, [7]);
}

#[tokio::test(start_paused = true)]
async fn batch_above_a_limit_has_no_effect() {
    let builder = Cluster::<Store>::new(1).builder(1);
    let node = builder.store_bytes_max(1_000).open(Store::default()).await.unwrap();
    let put =
        |key: u32| Command::Put { key: key.to_string(), value: vec![1; 300].into(), expect: None };
    let endless = node.propose_batch((0..).map(put)).await;
    assert!(matches!(endless, Err(Error::TooLarge { what: "a batch", .. })), "{endless:?}");
    let three = node.propose_batch((0..3).map(put)).await;
    assert!(matches!(three, Err(Error::StoreFull { bytes: 0, growth: 1_050, .. })), "{three:?}");
    let _ = node.propose_batch((0..2).map(put)).await.unwrap();
    assert_eq!(node.read(Store::revision).await, Ok(2));
}
