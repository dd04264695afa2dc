//! Tests that a start, a replay and a recovery apply the log only to the cluster's initial state.

use crate::messages::identity::{Contents, Identity};
use crate::storage::initial_state::{self, InitialState};
use crate::storage::member_files::MemberFiles;
use crate::storage::replay::RetainedLog;
use crate::storage::{identity, record_file};
use crate::store::{Command, Store};
use crate::testing::{Cluster, Counter, wait_for_status};
use crate::{Index, OpenError, Replay, ReplayError, StateMachine};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use holm_wal::Disk;
use std::sync::Arc;

/// The storage of a member that has been opened.
struct Storage {
    disk: Arc<dyn Disk>,
    me: MemberId,
}

impl Storage {
    fn of<S: StateMachine>(cluster: &Cluster<S>, id: u64) -> Self {
        let incarnation = Incarnation(cluster[id].status_now().incarnation.0);
        Self { disk: cluster.env(id).disk, me: MemberId::new(NodeId(id), incarnation) }
    }

    fn files(&self) -> MemberFiles {
        MemberFiles::load(&*self.disk, self.me).unwrap()
    }

    fn edit_record(&self, edit: impl FnOnce(&mut Identity)) {
        let mut record = self.files().identity.unwrap();
        edit(&mut record);
        identity::save(&*self.disk, self.me, &record).unwrap();
    }

    fn remove_copy(&self) {
        record_file::remove(&*self.disk, initial_state::FILE).unwrap();
    }

    fn rewind<S: StateMachine>(&self, state: S, index: Index) -> Result<Replay<S>, ReplayError> {
        Replay::rewind(RetainedLog::from_disk(&self.disk)?, state, index)
    }
}

/// A cluster that began with an empty store, and has stopped after one visit.
struct Visited {
    cluster: Cluster<Store>,
    storage: Storage,
    filled: Store,
    index: Index,
}

impl Visited {
    async fn new() -> Self {
        let cluster = Cluster::<Store>::start(2).await;
        let visit = Command::Add { name: "visits".into(), by: 1 };
        let index = cluster[1].propose(visit).await.unwrap().index;
        let filled = cluster[1].read(Store::clone).await.unwrap();
        cluster.stop([1, 2]).await;
        Self { storage: Storage::of(&cluster, 1), cluster, filled, index }
    }

    async fn assert_ignores_filled_store(self) {
        let replay = self.storage.rewind(self.filled.clone(), self.index).unwrap();
        assert_eq!(replay.state().counter("visits"), 1);

        let first = self.cluster.builder(1).open(self.filled.clone()).await.unwrap();
        let second = self.cluster.builder(2).open(self.filled).await.unwrap();
        for node in [&first, &second] {
            assert_eq!(node.read(|store| store.counter("visits")).await, Ok(1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn empty_store_survives_a_crash_at_the_first_entries() {
    let visited = Visited::new().await;
    visited.storage.edit_record(|record| {
        record.initial = None;
        record.is_established = false;
    });
    visited.assert_ignores_filled_store().await;
}

#[tokio::test(start_paused = true)]
async fn empty_store_of_an_earlier_release_is_known_by_its_hash() {
    let visited = Visited::new().await;
    visited.storage.remove_copy();
    visited.assert_ignores_filled_store().await;
}

#[tokio::test(start_paused = true)]
async fn recovery_from_empty_founder_among_filled_ones_is_refused() {
    let Visited { cluster, storage, .. } = Visited::new().await;
    storage.edit_record(|record| record.initial = Some(Contents::in_memory(7, 0)));

    let error = cluster.plan_recovery(1, &[1]).await.unwrap_err();
    assert!(error.to_string().contains("another initial state"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn replay_without_record_begins_at_a_snapshot_or_is_refused() {
    let mut cluster = Cluster::<Counter>::start_with(1, |it| it.snapshot_entries = 8).await;
    let storage = Storage::of(&cluster, 1);
    let forget = || {
        storage.remove_copy();
        storage.edit_record(|record| record.initial = None);
    };

    let first = cluster[1].propose(1).await.unwrap().index;
    cluster.stop([1]).await;
    forget();
    let error = storage.rewind(Counter(40), first).unwrap_err();
    assert!(error.to_string().contains("has not recorded"), "{error}");

    // A start adds the record.
    let node = cluster.open(1).await;
    for _ in 0..8 {
        let _ = node.propose(1).await.unwrap();
    }
    let snapshot = Index(wait_for_status(&node, |status| status.snapshot > 0).await.snapshot);
    cluster.stop([1]).await;
    assert_eq!(storage.rewind(Counter(40), first).unwrap().state().0, 1);

    forget();
    let error = storage.rewind(Counter(40), first).unwrap_err();
    assert!(matches!(error, ReplayError::OutOfRange { first, .. } if first == snapshot), "{error}");
}

#[tokio::test(start_paused = true)]
async fn undecodable_copy_is_refused_and_kept() {
    let cluster = Cluster::<Counter>::start(1).await;
    let _ = cluster[1].propose(1).await.unwrap();
    cluster.stop([1]).await;

    let storage = Storage::of(&cluster, 1);
    let copy = InitialState { snapshot: "other".into(), ..storage.files().initial_state.unwrap() };
    copy.save(&*storage.disk, storage.me).unwrap();

    let result = cluster.builder(1).open(Counter(40)).await;
    let Err(OpenError::State(reason)) = result else { panic!("{result:?}") };
    assert!(reason.contains("initial state can't be decoded"), "{reason}");
    assert_eq!(storage.files().initial_state.unwrap().snapshot, "other");
}

#[tokio::test(start_paused = true)]
async fn member_with_recorded_hash_needs_no_space_to_follow() {
    let mut cluster = Cluster::<Counter>::start(3).await;
    let [leader, follower, _] = cluster.leader_and_followers().await;
    cluster.stop([follower]).await;
    let _ = cluster[leader].propose(1).await.unwrap();

    let storage = Storage::of(&cluster, follower);
    storage.remove_copy();
    storage.edit_record(|record| record.is_established = false);
    cluster.disk(follower).set_capacity(0);

    assert_eq!(cluster.open(follower).await.read(|counter| counter.0).await, Ok(1));
    assert!(storage.files().initial_state.is_none(), "the disk is full");
}
