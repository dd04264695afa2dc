//! Threads that append to one log, for the benchmarks of group commit.

use std::ops::Range;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

/// The times of one run.
pub struct Timing {
    /// From the start of the first append to the end of the last.
    pub elapsed: Duration,
    /// The duration of each append.
    pub latencies: Vec<Duration>,
}

/// Calls `append` once for each of `batches`, from `writers` threads. Its arguments are the
/// numbers of the writer and of the batch.
///
/// # Errors
/// If an append fails, or a thread can't be started.
///
/// # Panics
/// If `batches` is empty, or an append panics.
pub fn run(
    writers: usize,
    batches: Range<usize>,
    append: impl Fn(usize, usize) -> io::Result<()> + Sync,
) -> io::Result<Timing> {
    let next = AtomicUsize::new(batches.start);
    let gate = RwLock::new(());
    let write = |writer| {
        drop(gate.read());

        let mut times = Vec::new();
        while let batch = next.fetch_add(1, Ordering::Relaxed)
            && batch < batches.end
        {
            let start = Instant::now();
            append(writer, batch)?;
            times.push(start..Instant::now());
        }
        io::Result::Ok(times)
    };

    let times = thread::scope(|scope| {
        // The gate holds the writers back until all of them exist.
        let closed = gate.write();
        let spawn = |writer| thread::Builder::new().spawn_scoped(scope, move || write(writer));
        let threads: io::Result<Vec<_>> = (0..writers).map(spawn).collect();
        drop(closed);

        let threads =
            threads.map_err(|error| io::Error::other(format!("starting a writer: {error}")))?;
        let results = threads.into_iter().map(|thread| thread.join().expect("no writer panics"));
        results.collect::<io::Result<Vec<_>>>()
    })?;

    let times = times.concat();
    let start = times.iter().map(|time| time.start).min().expect("there is a batch");
    let end = times.iter().map(|time| time.end).max().expect("there is a batch");
    let latencies = times.iter().map(|time| time.end - time.start).collect();
    Ok(Timing { elapsed: end - start, latencies })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn writers_append_each_batch_once() {
        let appended = Mutex::new(Vec::new());
        let append = |_, batch| {
            appended.lock().unwrap().push(batch);
            Ok(())
        };
        assert_eq!(run(4, 3..300, append).unwrap().latencies.len(), 297);

        let mut appended = appended.into_inner().unwrap();
        appended.sort_unstable();
        assert_eq!(appended, Vec::from_iter(3..300));
    }

    #[test]
    fn failed_append_fails_the_run() {
        let result = run(4, 0..100, |_, _| Err(io::ErrorKind::StorageFull.into()));
        assert_eq!(result.err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    }
}
