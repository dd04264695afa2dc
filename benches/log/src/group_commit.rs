//! Concurrent writers with group commit, which is the same for all subjects.
//!
//! Each writer queues one batch, and waits until it is durable. A waiting writer that finds no sync
//! in flight commits all queued batches together.

use holm_log_benches::subjects::Commit;
use std::ops::Range;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Instant;
use std::{io, thread};

const NO_PANIC: &str = "no writer panics while it holds the lock";

/// Appends `records` in batches of `batch` from `writers` threads. Returns when each commit began
/// and ended.
pub(crate) fn run(
    commit: &mut Commit<'_>,
    records: Range<usize>,
    batch: usize,
    writers: usize,
) -> io::Result<Vec<Range<Instant>>> {
    let state = State {
        commit: Some(commit),
        queued: records.start,
        durable: records.start,
        times: Vec::with_capacity(records.len() / batch),
        error: None,
    };
    let group = Group { state: Mutex::new(state), synced: Condvar::new(), batch, end: records.end };

    thread::scope(|scope| {
        // The lock holds the writers back until all of them exist.
        let mut state = group.lock();
        for _ in 0..writers {
            if let Err(error) = thread::Builder::new().spawn_scoped(scope, || group.write()) {
                state.error = Some(io::Error::other(format!("starting a writer: {error}")));
                break;
            }
        }
    });

    let state = group.state.into_inner().expect(NO_PANIC);
    state.error.map_or(Ok(state.times), Err)
}

struct Group<'a, 'b> {
    state: Mutex<State<'a, 'b>>,
    synced: Condvar,
    batch: usize,
    /// The number of records at which the writers stop.
    end: usize,
}

struct State<'a, 'b> {
    /// `None` while a sync is in flight.
    commit: Option<&'a mut Commit<'b>>,
    /// The number of records that have been queued, including the durable ones.
    queued: usize,
    durable: usize,
    times: Vec<Range<Instant>>,
    /// Stops all writers.
    error: Option<io::Error>,
}

impl<'a, 'b> Group<'a, 'b> {
    fn lock(&self) -> MutexGuard<'_, State<'a, 'b>> {
        self.state.lock().expect(NO_PANIC)
    }

    /// Runs one writer until the records run out.
    fn write(&self) {
        let mut state = self.lock();
        while state.queued < self.end && state.error.is_none() {
            state.queued += self.batch;
            let awaited = state.queued;

            while state.durable < awaited && state.error.is_none() {
                let Some(commit) = state.commit.take() else {
                    state = self.synced.wait(state).expect(NO_PANIC);
                    continue;
                };

                // Unlock, so that the other writers can queue the next group during the sync.
                let records = state.durable..state.queued;
                drop(state);
                let start = Instant::now();
                let result = commit(records.clone());
                let end = Instant::now();

                state = self.lock();
                state.commit = Some(commit);
                state.durable = records.end;
                state.times.push(start..end);
                state.error = result.err();
                self.synced.notify_all();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_commit_each_record_once_in_order() {
        let mut committed = Vec::new();
        let mut commit: Commit<'_> = Box::new(|records| {
            committed.extend(records);
            thread::yield_now();
            Ok(())
        });

        run(&mut commit, 3..300, 3, 4).unwrap();
        drop(commit);
        assert_eq!(committed, Vec::from_iter(3..300));
    }

    #[test]
    fn failed_commit_stops_all_writers() {
        let mut commit: Commit<'_> = Box::new(|_| Err(io::ErrorKind::StorageFull.into()));
        let error = run(&mut commit, 0..100, 1, 4).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
