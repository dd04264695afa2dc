//! Tests of what makes an undo possible: the notes of entries, the length of the log, and the
//! rotation of backups.

use crate::cluster::members::Change;
use crate::config::time::PLAUSIBLE_FROM;
use crate::storage::replay::{EntrySummary, RetainedLog};
use crate::testing::{Cluster, Counter, Medium, wait_until};
use crate::{EntryNote, Error, Index, Node, ProposeOptions, replay};
use std::ops::ControlFlow::Continue;
use std::time::{Duration, SystemTime};

/// The protocol level of 0.1.6.
const WITHOUT_NOTES: u8 = 4;

/// Returns the entries in the log of member 1, once that proves `index` to be committed.
async fn summaries(cluster: &Cluster<Counter>, index: Index) -> Vec<EntrySummary> {
    let open = || RetainedLog::from_disk(&cluster.disk(1).duplicate().attach());
    wait_until(async || open().is_ok_and(|log| index <= *log.range().end())).await;

    let log = open().unwrap();
    log.entries(log.start(), index).map(|entry| EntrySummary::of(&entry.unwrap())).collect()
}

/// Writes through `node`, and returns the note of that entry.
async fn note_of_write(cluster: &Cluster<Counter>, node: &Node<Counter>) -> Option<EntryNote> {
    let index = node.propose(1).await.unwrap().index;
    summaries(cluster, index).await.pop().unwrap().note
}

#[tokio::test(start_paused = true)]
async fn replay_has_date_and_author_of_the_accepting_member() {
    let cluster = Cluster::<Counter>::on(Medium::Files, 2).started().await;
    let time = PLAUSIBLE_FROM + Duration::from_hours(24);
    cluster.clock(1).set_wall_time(Duration::ZERO);
    cluster.clock(2).set_wall_time(time);

    // The retry is recognized although its note differs.
    let keyed = || ProposeOptions::with_key("key");
    let first = cluster[2].with_author("alice").propose_with(1, keyed()).await.unwrap();
    assert_eq!(cluster[1].with_author("bob").propose_with(1, keyed()).await.unwrap(), first);
    let _ = cluster[1].propose(1).await.unwrap();
    cluster.stop([1]).await;

    let mut notes = Vec::new();
    let visit = |step: crate::ReplayStep<'_, Counter>| {
        notes.push(step.note.unwrap().clone());
        Continue(())
    };
    replay(cluster.path(1, "log"), Counter(0), None, visit).unwrap();

    let date = Some(SystemTime::UNIX_EPOCH + time);
    let by_alice = EntryNote { member: 2, date, author: Some("alice".into()) };
    assert_eq!(notes, [by_alice, EntryNote { member: 1, date: None, author: None }]);
}

#[tokio::test(start_paused = true)]
async fn author_has_a_limit() {
    let cluster = Cluster::<Counter>::start(1).await;
    let longest = "é".repeat(100);
    let note = note_of_write(&cluster, &cluster[1].with_author(&longest)).await;
    assert_eq!(note.unwrap().author.as_ref(), Some(&longest));

    let result = cluster[1].with_author(longest + "a").propose(1).await;
    assert_eq!(result, Err(Error::TooLarge { what: "author", bytes: 201, limit: 200 }));
}

#[tokio::test(start_paused = true)]
async fn notes_begin_once_all_are_upgraded_and_then_need_no_member() {
    let mut cluster = Cluster::<Counter>::new(3);
    let builder = cluster.builder(3).declare_protocol(WITHOUT_NOTES);
    let old = builder.open(Counter(0)).await.unwrap();
    cluster.open(1).await;
    cluster.open(2).await;

    // A follower writes a note for an upgraded leader, which alone knows all members.
    for leader in [3, 2, 1] {
        wait_until(async || cluster[1].transfer(Some(leader)).await.is_ok()).await;
        for node in [&cluster[1], &cluster[2]] {
            assert_eq!(note_of_write(&cluster, node).await, None, "member {leader} leads");
        }
    }

    // The others forget a learner's build when they restart.
    cluster[1].change_members(Change::Demote { node: 3 }, None).await.unwrap();
    old.shutdown().await;
    cluster.restart(1).await;
    cluster.restart(2).await;
    assert_eq!(note_of_write(&cluster, &cluster[1]).await, None);

    cluster.open(3).await;
    wait_until(async || note_of_write(&cluster, &cluster[1]).await.is_some()).await;

    cluster.stop([3]).await;
    for id in [1, 2] {
        cluster[id].read(|_| ()).await.unwrap();
        cluster[id].snapshot().await.unwrap();
        cluster.restart(id).await;
    }
    cluster[2].read(|_| ()).await.unwrap();
    assert!(note_of_write(&cluster, &cluster[1]).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn rotation_follows_writes_and_members_but_no_claim() {
    let cluster = Cluster::<Counter>::start(2).await;
    let directory = tempfile::tempdir().unwrap();
    let is_new = async || cluster[1].rotate_backups(&directory).await.unwrap().is_new;
    let _ = cluster[1].propose(1).await.unwrap();
    assert!(is_new().await);

    let claim = cluster[1].claim("job", Duration::from_secs(20)).await.unwrap();
    claim.renew().await.unwrap();
    assert!(!is_new().await);

    let index = cluster[1].propose(1).await.unwrap().index;
    assert!(is_new().await);
    cluster[1].change_members(Change::Demote { node: 2 }, None).await.unwrap();
    cluster[1].read(|_| ()).await.unwrap();
    assert!(is_new().await);

    // Renewals fill an idle cluster's log, so they have no note.
    let entries = summaries(&cluster, index).await;
    let has_note = |kind| entries.iter().find(|it| it.kind == kind).unwrap().note.is_some();
    assert_eq!([has_note("claim"), has_note("renew_claim")], [true, false]);
}

#[tokio::test(start_paused = true)]
async fn only_member_with_history_keeps_a_long_log() {
    let cluster = Cluster::<Counter>::new(3).with_witness(3).started().await;
    for _ in 0..51 {
        let mut writes = tokio::task::JoinSet::new();
        for node in std::iter::repeat_n(cluster[1].clone(), 1_000) {
            writes.spawn(async move { node.propose(1).await.unwrap().index });
        }
        writes.join_all().await;
    }
    wait_until(async || cluster[3].status_now().snapshot > 0).await;

    let first_index = |id| cluster[id].report().history.map(|history| history.first_index);
    assert_eq!(
        (cluster[1].status_now().snapshot, first_index(1), first_index(3)),
        (0, Some(1), None)
    );
}
