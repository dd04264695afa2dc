//! Tests a snapshot save that runs concurrently with a transfer: interleaved at each disk
//! operation, and on another thread.

use super::{Operation, chunks, file_name, snapshot, with_hook};
use holm_wal::{Disk, Job, MemoryDisk, Snapshots};
use std::sync::{Arc, Barrier, Mutex, OnceLock, Weak, mpsc};
use std::thread;
use std::time::Duration;

/// A job, and the number of disk operations after which the job runs.
type Slot = Arc<Mutex<Option<(u32, Job)>>>;

fn disk_with_slot() -> (Arc<dyn Disk>, Slot) {
    let slot = Slot::default();
    let inner = Arc::clone(&slot);
    let disk = with_hook(Arc::new(MemoryDisk::new()), move |_: Operation| {
        let due = {
            let mut slot = inner.lock().expect("not poisoned");
            match slot.take() {
                Some((0, job)) => Some(job),
                Some((remaining, job)) => {
                    *slot = Some((remaining - 1, job));
                    None
                }
                None => None,
            }
        };
        if let Some(job) = due {
            job().expect("done in between");
        }
    });
    (disk, slot)
}

#[test]
fn newer_save_aborts_transfer_at_any_step() {
    let incoming = snapshot(7, 3000);
    for saved_index in [5, 7, 9] {
        let mut step = 0;
        loop {
            let (disk, slot) = disk_with_slot();
            let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
            let job = snapshots.save_job(&snapshot(saved_index, 300));
            *slot.lock().expect("not poisoned") = Some((step, job));
            for chunk in chunks(&incoming, 0, 800) {
                snapshots.store_job(vec![chunk])().expect("stored, or aborted");
            }
            if slot.lock().expect("not poisoned").take().is_some() {
                assert!(step > 10, "there are many steps");
                break;
            }
            let kept = if saved_index < 7 {
                assert_eq!(
                    (snapshots.transfer_progress(), snapshots.take_abort_reason()),
                    (Some((incoming.id(), Some(3000))), None)
                );
                snapshots.finish_job(incoming.meta.last)().expect("finished");
                vec![
                    file_name("snapshot", &snapshot(saved_index, 300)),
                    file_name("snapshot", &incoming),
                ]
            } else {
                assert_eq!(
                    snapshots.transfer_progress(),
                    Some((incoming.id(), None)),
                    "step {step}"
                );
                let reason = snapshots.take_abort_reason().expect("a reason");
                assert!(reason.contains(&format!("up to entry {saved_index} already")), "{reason}");
                vec![file_name("snapshot", &snapshot(saved_index, 300))]
            };
            assert_eq!(disk.list().expect("listed"), kept, "step {step}");
            step += 1;
        }
    }
}

#[test]
fn store_during_save_survives_if_newer() {
    let incoming = snapshot(7, 3000);
    for (saved_index, kept) in [(5, Some(3000)), (9, None)] {
        // The save has five steps: it creates, writes, syncs and renames the new file, and syncs
        // the directory. It must hold no lock during any step.
        for step in 0..5 {
            let (disk, slot) = disk_with_slot();
            let (snapshots, _, _) = Snapshots::open(disk).expect("opened");
            let job = snapshots.store_job(chunks(&incoming, 0, 800));
            *slot.lock().expect("not poisoned") = Some((step, job));
            snapshots.save_job(&snapshot(saved_index, 300))().expect("saved");
            assert_eq!(snapshots.transfer_progress(), Some((incoming.id(), kept)), "step {step}");
        }
    }
}

#[test]
fn catalog_is_unlocked_during_disk_io() {
    let observed = Arc::new(OnceLock::<Weak<Snapshots>>::new());
    let inner = Arc::clone(&observed);
    let disk = with_hook(Arc::new(MemoryDisk::new()), move |operation| {
        let Some(snapshots) = inner.get().and_then(Weak::upgrade) else { return };
        let (done, responses) = mpsc::channel();
        thread::spawn(move || done.send(snapshots.transfer_progress()));
        let response = responses.recv_timeout(Duration::from_secs(20));
        assert!(response.is_ok(), "the catalog is locked during {operation:?}");
    });
    let snapshots = Arc::new(Snapshots::open(disk.clone()).expect("opened").0);
    observed.set(Arc::downgrade(&snapshots)).expect("set once");
    let store = |index| snapshots.store_job(chunks(&snapshot(index, 300), 0, 200))();
    // Old snapshots are removed by a save and by a finished transfer.
    for index in [1, 2, 3] {
        snapshots.save_job(&snapshot(index, 300))().expect("saved");
    }
    store(4).expect("stored");
    snapshots.finish_job(snapshot(4, 300).meta.last)().expect("finished");
    // Outdated transfers are removed by a save and by a store.
    store(5).expect("stored");
    snapshots.save_job(&snapshot(7, 300))().expect("saved");
    store(6).expect("aborted");
    let kept = [4, 7].map(|index| file_name("snapshot", &snapshot(index, 300)));
    assert_eq!(disk.list().expect("listed"), kept);
}

#[test]
fn finish_after_abort_does_nothing() {
    let (incoming, disk) = (snapshot(7, 3000), Arc::new(MemoryDisk::new()));
    let (snapshots, _, _) = Snapshots::open(disk).expect("opened");
    snapshots.store_job(chunks(&incoming, 0, 800))().expect("stored");
    let finish = snapshots.finish_job(incoming.meta.last);
    snapshots.save_job(&snapshot(9, 300))().expect("saved");
    finish().expect("there is nothing to do");
    assert_eq!(
        (snapshots.take_received(), snapshots.transfer_progress()),
        (None, Some((incoming.id(), None)))
    );
}

#[test]
fn concurrent_saves_keep_newest_two() {
    for _ in 0..300 {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
        let barrier = Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                barrier.wait();
                for index in [2, 4, 6, 8] {
                    snapshots.save_job(&snapshot(index, 300))().expect("saved");
                }
            });
            barrier.wait();
            for index in [11, 13, 15] {
                let incoming = snapshot(index, 300);
                for chunk in chunks(&incoming, 0, 100) {
                    snapshots.store_job(vec![chunk])().expect("stored");
                }
                assert_eq!(snapshots.transfer_progress(), Some((incoming.id(), Some(300))));
                snapshots.finish_job(incoming.meta.last)().expect("finished");
                assert_eq!(snapshots.take_received(), Some(incoming));
            }
        });
        let (snapshots, newest, none) = Snapshots::open(disk.clone()).expect("opened");
        assert_eq!((newest, none), (Some(snapshot(15, 300)), None));
        // An older save that finished last may leave a file behind, which the next save removes.
        snapshots.save_job(&snapshot(16, 300))().expect("saved");
        let kept = [15, 16].map(|index| file_name("snapshot", &snapshot(index, 300)));
        assert_eq!(disk.list().expect("listed"), kept);
    }
}
