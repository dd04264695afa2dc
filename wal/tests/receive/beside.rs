//! A save may run during a transfer: at each of its steps, and on another thread.

use crate::watched::{Operation, watched};
use crate::{file_name, pieces, snapshot};
use holm_wal::{Disk, Job, MemoryDisk, Snapshots};
use std::sync::{Arc, Barrier, Mutex, OnceLock, Weak, mpsc};
use std::thread;
use std::time::Duration;

/// A job to run after this many operations of the disk.
type Slot = Arc<Mutex<Option<(u32, Job)>>>;

fn disk_with_slot() -> (Arc<dyn Disk>, Slot) {
    let slot = Slot::default();
    let inner = Arc::clone(&slot);
    let disk = watched(Arc::new(MemoryDisk::new()), move |_: Operation| {
        let due = {
            let mut slot = inner.lock().expect("nobody panicked");
            match slot.take() {
                Some((0, job)) => Some(job),
                Some((left, job)) => {
                    *slot = Some((left - 1, job));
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
fn a_save_at_any_step_of_a_transfer_leaves_it_alone_or_ends_it_if_it_is_newer() {
    let arriving = snapshot(7, 3000);
    for other in [5, 7, 9] {
        let mut step = 0;
        loop {
            let (disk, slot) = disk_with_slot();
            let (snapshots, _, _) = Snapshots::open(disk.clone()).expect("opened");
            let job = snapshots.save_job(&snapshot(other, 300));
            *slot.lock().expect("nobody panicked") = Some((step, job));
            for piece in pieces(&arriving, 0, 800) {
                snapshots.store_job(vec![piece])().expect("stored, or given up");
            }
            if slot.lock().expect("nobody panicked").take().is_some() {
                assert!(step > 10, "there are many steps");
                break;
            }
            let kept = if other < 7 {
                assert_eq!(
                    (snapshots.stored(), snapshots.refused()),
                    (Some((arriving.id(), Some(3000))), None)
                );
                snapshots.finish_job(arriving.meta.last)().expect("finished");
                vec![file_name("snapshot", &snapshot(other, 300)), file_name("snapshot", &arriving)]
            } else {
                assert_eq!(snapshots.stored(), Some((arriving.id(), None)), "step {step}");
                let why = snapshots.refused().expect("a reason");
                assert!(why.contains(&format!("up to entry {other} already")), "{why}");
                vec![file_name("snapshot", &snapshot(other, 300))]
            };
            assert_eq!(disk.list().expect("listed"), kept, "step {step}");
            step += 1;
        }
    }
}

#[test]
fn pieces_that_are_stored_while_a_save_writes_are_kept_unless_it_is_newer() {
    let arriving = snapshot(7, 3000);
    for (other, kept) in [(5, Some(3000)), (9, None)] {
        // The save removes an old file, creates, writes, syncs and renames the new one, and syncs
        // the directory. It must hold no lock in any of these steps.
        for step in 0..6 {
            let (disk, slot) = disk_with_slot();
            let (snapshots, _, _) = Snapshots::open(disk).expect("opened");
            let job = snapshots.store_job(pieces(&arriving, 0, 800));
            *slot.lock().expect("nobody panicked") = Some((step, job));
            snapshots.save_job(&snapshot(other, 300))().expect("saved");
            assert_eq!(snapshots.stored(), Some((arriving.id(), kept)), "step {step}");
        }
    }
}

#[test]
fn catalog_during_any_disk_operation_is_not_locked() {
    let observed = Arc::new(OnceLock::<Weak<Snapshots>>::new());
    let inner = Arc::clone(&observed);
    let disk = watched(Arc::new(MemoryDisk::new()), move |operation| {
        let Some(snapshots) = inner.get().and_then(Weak::upgrade) else { return };
        let (done, answered) = mpsc::channel();
        thread::spawn(move || done.send(snapshots.stored()));
        let answer = answered.recv_timeout(Duration::from_secs(20));
        assert!(answer.is_ok(), "the catalog is locked during {operation:?}");
    });
    let snapshots = Arc::new(Snapshots::open(disk.clone()).expect("opened").0);
    observed.set(Arc::downgrade(&snapshots)).expect("set once");
    let store = |index| snapshots.store_job(pieces(&snapshot(index, 300), 0, 200))();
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
fn a_transfer_that_a_save_gives_up_before_it_is_finished_stays_given_up() {
    let (arriving, disk) = (snapshot(7, 3000), Arc::new(MemoryDisk::new()));
    let (snapshots, _, _) = Snapshots::open(disk).expect("opened");
    snapshots.store_job(pieces(&arriving, 0, 800))().expect("stored");
    let finish = snapshots.finish_job(arriving.meta.last);
    snapshots.save_job(&snapshot(9, 300))().expect("saved");
    finish().expect("there is nothing to do");
    assert_eq!((snapshots.received(), snapshots.stored()), (None, Some((arriving.id(), None))));
}

#[test]
fn saves_and_transfers_on_two_threads_end_with_the_newest_two_of_both() {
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
                let arriving = snapshot(index, 300);
                for piece in pieces(&arriving, 0, 100) {
                    snapshots.store_job(vec![piece])().expect("stored");
                }
                assert_eq!(snapshots.stored(), Some((arriving.id(), Some(300))));
                snapshots.finish_job(arriving.meta.last)().expect("finished");
                assert_eq!(snapshots.received(), Some(arriving));
            }
        });
        let (snapshots, newest, none) = Snapshots::open(disk.clone()).expect("opened");
        assert_eq!((newest, none), (Some(snapshot(15, 300)), None));
        // An older save that ended last may leave a file, which the next save removes.
        snapshots.save_job(&snapshot(16, 300))().expect("saved");
        let kept = [15, 16].map(|index| file_name("snapshot", &snapshot(index, 300)));
        assert_eq!(disk.list().expect("listed"), kept);
    }
}
