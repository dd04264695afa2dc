//! Tests of `Node::watch` and `Node::change_keys`.

use crate::store::{Change, Changed, Put, Store};
use crate::testing::{Cluster, Counter};
use crate::{Error, ProposeOptions};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn slow_watcher_skips_to_latest_state() {
    let cluster = Cluster::<Counter>::start(3).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&calls);
    let select = move |counter: &Counter| {
        counted.fetch_add(1, Ordering::Relaxed);
        (counter.0 >= 3).then_some(counter.0)
    };
    let mut sums = cluster[2].watch(select).unwrap();
    let writing = async {
        for _ in 0..3 {
            let _ = cluster[1].propose(1).await.unwrap();
        }
    };
    assert_eq!(tokio::join!(sums.next(), writing).0, Some(3));
    let before = calls.load(Ordering::Relaxed);
    for _ in 0..20 {
        let _ = cluster[2].propose(1).await.unwrap();
    }
    assert_eq!(calls.load(Ordering::Relaxed), before, "no result was requested");
    assert_eq!(sums.next().await, Some(23));
    assert_eq!(calls.load(Ordering::Relaxed), before + 1);
}

#[tokio::test(start_paused = true)]
async fn cancelled_next_loses_no_result() {
    let cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(1).await.unwrap();
    let mut seen = 0;
    let select = move |counter: &Counter| {
        (std::mem::replace(&mut seen, counter.0) != counter.0).then_some(counter.0)
    };
    let mut sums = cluster[1].watch(select).unwrap();
    assert_eq!(sums.next().await, Some(1));
    let abandoned = tokio::time::timeout(Duration::ZERO, sums.next()).await;
    assert!(abandoned.is_err());
    let _ = cluster[1].propose(1).await.unwrap();
    assert_eq!(sums.next().await, Some(2), "the closure would not find it again");
}

#[tokio::test(start_paused = true)]
async fn watch_ends_when_member_stops() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let _ = cluster[1].propose(1).await.unwrap();
    let last = cluster.take(3);
    let mut never = last.watch(|_: &Counter| None::<()>).unwrap();
    let dropping = async { drop(last) };
    assert_eq!(tokio::join!(never.next(), dropping).0, None);
    assert_eq!(never.next().await, None);
    let mut never = cluster[1].watch(|_: &Counter| None::<()>).unwrap();
    cluster[1].shutdown().await;
    assert_eq!(never.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn watch_limit_is_256() {
    let cluster = Cluster::<Counter>::start(3).await;
    let stream = || cluster[1].watch(|counter: &Counter| Some(counter.0));
    let mut streams: Vec<_> = (0..256).map(|_| stream().unwrap()).collect();
    assert_eq!(stream().err(), Some(Error::Busy { limit: "watches_max" }));
    streams.pop();
    assert_eq!(stream().unwrap().next().await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn raised_watch_limit_serves_every_stream() {
    const WATCHES_MAX: usize = 5_000;
    let builder = Cluster::<Counter>::new(1).builder(1).form_at_once_if_new();
    let node = builder.watches_max(WATCHES_MAX).open(Counter::default()).await.unwrap();
    let watch = || node.watch(|counter: &Counter| (counter.0 > 0).then_some(counter.0));

    let mut waiting = Vec::new();
    for _ in 0..WATCHES_MAX {
        let mut stream = watch().unwrap();

        // Polling without yielding leaves the stream's request in the member's inbox.
        tokio::select! {
            biased;
            _ = tokio::task::unconstrained(stream.next()) => panic!("nothing has changed"),
            () = std::future::ready(()) => {}
        }
        waiting.push(stream);
    }
    assert_eq!(watch().err(), Some(Error::Busy { limit: "watches_max" }));

    let _ = node.propose(7).await.unwrap();
    for mut stream in waiting {
        assert_eq!(stream.next().await, Some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn multi_key_change_is_atomic_and_idempotent() {
    let cluster = Cluster::<Store>::start(3).await;
    cluster[1].members().await.unwrap();
    let put = |value: &'static str| Put { value: value.into(), ttl_ms: None };
    let put = [("a".into(), put("one")), ("b".into(), put("two"))].into();
    let change = Change { expect: [("a".into(), 0)].into(), put, ..Change::default() };
    let options = || ProposeOptions { key: Some("once".into()), timeout: None };
    let first = cluster[2].change_keys(&change, options()).await.unwrap();
    assert_eq!(first.reply, Changed::Applied { revision: 1 });
    let again = cluster[3].change_keys(&change, options()).await.unwrap();
    assert_eq!(again, first);
    let refused = cluster[3].change_keys(&change, ProposeOptions::default()).await.unwrap();
    assert_eq!(refused.reply, Changed::Conflict { revisions: [("a".into(), 1)].into() });
    // After the first change, later changes no longer need a response from every member.
    cluster[1].shutdown().await;
    let change = Change { delete: ["a".into()].into(), ..Change::default() };
    let removed = cluster[2].change_keys(&change, ProposeOptions::default()).await.unwrap();
    assert_eq!(removed.reply, Changed::Applied { revision: 2 });
    assert_eq!(cluster[3].read(|store| store.key("a").cloned()).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn polled_watches_wait_for_room_in_the_inbox() {
    let cluster = Cluster::<Counter>::start_with(1, |config| config.inbox_requests_max = 4).await;
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let mut watches = Vec::new();
    for _ in 0..10 {
        let mut watch = cluster[1].watch(|counter| Some(counter.0)).unwrap();
        assert!(watch.poll_next(&mut context).is_pending());
        watches.push(watch);
    }

    for mut watch in watches {
        assert_eq!(watch.next().await, Some(0));
    }
}
