//! Tests of [`replay`] on the directories of running members. The simulator compares the states.

use crate::storage::replay::RetainedLog;
use crate::store::Store;
use crate::testing::{Cluster, Counter, Medium, wait_until};
use crate::tests::shop::{new, old};
use crate::{
    Applied, Index, ProposeOptions, ReadOptions, Replay, ReplayError, RestoreError, StateMachine,
    replay, restore,
};
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow::{Break, Continue};
use std::path::{Path, PathBuf};

async fn start(members: u64) -> Cluster<Counter> {
    Cluster::on(Medium::Files, members).started().await
}

/// Returns the directory of member 1, once that proves `index` to be committed.
async fn directory<S: StateMachine>(cluster: &Cluster<S>, index: Index) -> PathBuf {
    let path = cluster.path(1, "log");
    wait_until(async || RetainedLog::open(&path).is_ok_and(|log| index <= *log.range().end()))
        .await;
    path
}

fn state_at<S: StateMachine>(
    path: &Path,
    state: S,
    index: Index,
) -> Result<Replay<S>, ReplayError> {
    replay(path, state, Some(index), |_| Continue(()))
}

fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[tokio::test(start_paused = true)]
async fn replay_shows_each_command_and_stops_within_an_entry() {
    let cluster = start(1).await;
    let keyed = || ProposeOptions { key: Some("key".into()), timeout: None };
    let first = cluster[1].propose_with(1, keyed()).await.unwrap().index;
    let batch = cluster[1].propose_batch([10, 100]).await.unwrap().index;
    let last = cluster[1].propose(1_000).await.unwrap().index;
    let path = directory(&cluster, last).await;
    cluster.stop([1]).await;
    let before = files(&path);

    let mut steps = Vec::new();
    let end = replay(&path, Counter(0), None, |step| {
        steps.push((step.index, step.offset, step.command, *step.reply, step.state.0));
        Continue(())
    });
    let expected = [
        (first, 0, 1, 1, 1),
        (batch, 0, 10, 11, 11),
        (batch, 1, 100, 111, 111),
        (last, 0, 1_000, 1_111, 1_111),
    ];
    assert_eq!((steps, end.unwrap().index()), (expected.to_vec(), last));

    let stopped = replay(&path, Counter(0), None, |step| {
        assert!(step.command <= 10, "no command is shown after a break");
        if step.command == 10 { Break(()) } else { Continue(()) }
    });
    let stopped = stopped.unwrap();
    assert_eq!((stopped.index(), stopped.state().0), (batch, 11));
    let copy = Replay::of_backup(&stopped.backup().unwrap(), Counter(0)).unwrap();
    assert_eq!(copy.state().0, 11);
    assert!(files(&path) == before, "a replay writes nothing");
}

#[tokio::test(start_paused = true)]
async fn rewound_backup_equals_that_of_member_and_restores() {
    let cluster = start(1).await;
    let keyed = || ProposeOptions { key: Some("key".into()), timeout: None };
    let first = cluster[1].propose_with(5, keyed()).await.unwrap();
    let taken = cluster[1].backup(ReadOptions::default()).await.unwrap();
    let last = cluster[1].propose(100).await.unwrap().index;

    let path = directory(&cluster, last).await;
    let rewound = state_at(&path, Counter(0), taken.index()).unwrap().backup().unwrap();
    assert_eq!(rewound.data(), taken.data());
    assert_eq!(rewound.header().meta().configuration, taken.header().meta().configuration);

    let restored = Cluster::<Counter>::new(1);
    let other = restore(&rewound, "other", &[(restored.config(1), restored.env(1))]).await;
    assert!(matches!(other, Err(RestoreError::Cluster { .. })), "{other:?}");
    restored.restore(&rewound).await.unwrap();
    let restored = restored.started().await;
    assert_eq!(restored[1].propose_with(5, keyed()).await.unwrap(), first);
    assert_eq!(restored[1].propose(1).await.unwrap().reply, 6);
}

#[tokio::test(start_paused = true)]
async fn replay_upgrades_and_uses_stored_initial_state() {
    let cluster = Cluster::<Counter>::on(Medium::Files, 1);
    let initial = old::Shop([(7, old::Item { stock: 40 })].into());
    let node = cluster.builder(1).open(initial).await.unwrap();
    let Applied { index: before, reply } = node.propose(old::Command::Restock(7)).await.unwrap();
    assert_eq!(reply, 41);
    node.shutdown().await;

    let node = cluster.builder(1).open(<new::Shop>::default()).await.unwrap();
    wait_until(async || node.version().await.unwrap() == 1).await;
    let after = node.propose(new::Command::Restock(7)).await.unwrap().index;

    let path = directory(&cluster, after).await;
    let shop = state_at(&path, <new::Shop>::default(), after).unwrap();
    assert_eq!((shop.state().0[&7].stock, shop.state().0[&7].deliveries), (42, 1));
    assert_eq!(state_at(&path, old::Shop::default(), before).unwrap().state().0[&7].stock, 41);
    let mut pending = state_at(&path, <new::Shop>::default(), before).unwrap();
    assert_eq!(pending.state().0[&7].deliveries, 1);
    pending.upgrade().unwrap();
    assert_eq!(pending.state().0[&7].deliveries, 0, "`on_upgrade` resets the field");
    let too_old = state_at(&path, old::Shop::default(), after).unwrap_err().to_string();
    assert!(too_old.contains("supports only version 0"), "{too_old}");

    fs::remove_file(path.join("initial-state")).unwrap();
    let unknown = state_at(&path, <new::Shop>::default(), after).unwrap_err().to_string();
    assert!(unknown.contains("another initial state"), "{unknown}");
}

#[tokio::test(start_paused = true)]
async fn index_outside_history_is_refused_with_range() {
    let cluster = start(1).await;
    let old = cluster[1].propose(1).await.unwrap().index;
    let _ = cluster[1].propose(1).await.unwrap();
    cluster[1].snapshot().await.unwrap();
    let last = cluster[1].propose(1).await.unwrap().index;
    let path = directory(&cluster, last).await;

    let first = *RetainedLog::open(&path).unwrap().range().start();
    assert_eq!(state_at(&path, Counter(0), first).unwrap().state().0, 2);
    for (index, problem) in [(old, "too old"), (last.next(), "not known to be committed")] {
        let error = state_at(&path, Counter(0), index).unwrap_err().to_string();
        let expected = format!("{problem}; choose an index from {first} to {last}");
        assert!(error.contains(&expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_during_replay_is_reported() {
    let cluster = Cluster::<Counter>::on(Medium::Files, 1).configure(|config| {
        config.segment_bytes = 16 << 10;
        config.command_bytes_max = 4 << 10;
    });
    let cluster = cluster.started().await;
    let fill_segments = async || {
        for _ in 0..20 {
            let _ = cluster[1].propose_batch([1; 1_000]).await.unwrap();
        }
        cluster[1].propose(0).await.unwrap().index
    };
    let index = fill_segments().await;
    let log = RetainedLog::open(&directory(&cluster, index).await).unwrap();

    for _ in 0..3 {
        fill_segments().await;
        cluster[1].snapshot().await.unwrap();
    }
    let error = Replay::rewind(log, Counter(0), index).unwrap_err();
    assert!(matches!(error, ReplayError::Compacted { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn witness_other_program_and_corruption_are_refused() {
    let cluster = Cluster::<Counter>::on(Medium::Files, 3).with_witness(3).started().await;
    let _ = cluster[1].propose(1).await.unwrap();
    cluster[1].snapshot().await.unwrap();
    let index = cluster[1].propose(1).await.unwrap().index;
    let path = directory(&cluster, index).await;
    cluster.stop([1, 2, 3]).await;

    let witness = state_at(&cluster.path(3, "log"), Counter(0), index).unwrap_err().to_string();
    assert!(witness.contains("is the witness"), "{witness}");
    let other = state_at(&path, Store::default(), index).unwrap_err().to_string();
    assert!(other.contains("belongs to an unnamed state machine"), "{other}");

    fs::write(path.join("diverged"), "").unwrap();
    assert!(RetainedLog::open(&path).unwrap().warnings()[0].contains("may differ"));

    for (file, mut bytes) in files(&path) {
        if file.file_name().unwrap().to_string_lossy().starts_with("snapshot-") {
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(file, bytes).unwrap();
        }
    }
    let corrupt = state_at(&path, Counter(0), index).unwrap_err();
    assert!(
        matches!(corrupt, ReplayError::Log(holm_wal::Error::SnapshotDamaged { .. })),
        "{corrupt}"
    );
}
