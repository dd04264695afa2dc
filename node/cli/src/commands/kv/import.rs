//! `holm kv import`: validates a whole export, then writes its keys in batches, several at a time.

mod batches;
mod validation;
mod writer;

use crate::commands::courier::pluralize;
use crate::commands::fence::Fence;
use crate::commands::input::Input;
use crate::commands::{ClientArgs, Failure, print, window};
use batches::{Batch, Batches};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead, BufReader};
use std::path::Path;
use validation::{Survey, validate};
use writer::{Counts, Writer};

/// The size of a read from the file.
const BUFFER_BYTES: usize = 64 << 10;

/// The most that is read from the file before earlier batches are written.
const READ_AHEAD_BYTES_MAX: usize = 4 << 20;

/// What an import does to a key that the cluster has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Overwrite,
    Keep,
}

impl Existing {
    /// Returns how often a transaction names a key. The expected revision repeats it.
    const fn key_copies(self) -> usize {
        match self {
            Self::Overwrite => 1,
            Self::Keep => 2,
        }
    }
}

/// Imports the file at `path`, or standard input if `path` is `-`.
pub(super) async fn import(
    client_args: &ClientArgs,
    fence: &Fence,
    path: &Path,
    existing: Existing,
) -> Result<(), Failure> {
    let hint = "specify a readable file, or - for standard input";
    let Input { name, file } = Input::open(path).map_err(|problem| format!("{problem}; {hint}"))?;
    let (file, Survey { total, repeated }) = validate(file, existing)
        .map_err(|problem| format!("nothing was imported: {name}: {problem}"))?;

    let writer = Writer::new(client_args, fence, existing);
    let batches = Batches::new(BufReader::with_capacity(BUFFER_BYTES, file), existing, repeated);
    let Progress { done, counts, failure } = write_all(batches, &writer).await;

    if let Some(Failure { code, message }) = failure {
        let progress = format!("the first {done} of {total} records are known to be imported");
        let message =
            format!("the import has stopped, and can be repeated ({progress}): {message}");
        return Err(Failure { code, message });
    }

    let summary = match existing {
        Existing::Overwrite => pluralize(total, "record"),
        Existing::Keep => {
            let Counts { written, kept } = counts;
            format!("{}, and kept {kept} that existed", pluralize(written as u64, "key"))
        }
    };
    print(format!("imported {summary}\n").as_bytes())
}

/// Writes the batches until one fails.
async fn write_all(mut batches: Batches<impl BufRead>, writer: &Writer<'_>) -> Progress {
    let mut pipeline = Pipeline::new();
    loop {
        match batches.next(writer.batch_limits()) {
            Ok(Some(batch)) => pipeline.start(batch, |batch| writer.write(batch)).await,
            Ok(None) => return pipeline.finish().await,
            Err(problem) => {
                let mut progress = pipeline.finish().await;
                progress.failure.get_or_insert(problem.into());
                return progress;
            }
        }

        if pipeline.progress.failure.is_some() {
            return pipeline.finish().await;
        }
    }
}

#[derive(Default)]
struct Progress {
    /// The number of records up to which all batches are committed.
    done: u64,
    counts: Counts,
    /// The failure of the earliest batch.
    failure: Option<Failure>,
}

/// The batches that are being written. They commit in any order, so no two have a key in common.
struct Pipeline<F: Future> {
    writes: FuturesOrdered<F>,
    /// One element for each of `writes`.
    started: VecDeque<Started>,
    progress: Progress,
}

/// What is remembered of a [`Batch`] while it is being written.
struct Started {
    keys: BTreeSet<String>,
    bytes: usize,
    end: u64,
}

impl<F: Future<Output = Result<Counts, Failure>>> Pipeline<F> {
    fn new() -> Self {
        let progress = Progress::default();
        Self { writes: FuturesOrdered::new(), started: VecDeque::new(), progress }
    }

    /// Starts to write a batch as soon as that is safe, unless an earlier one has failed by then.
    async fn start(&mut self, batch: Batch, write: impl FnOnce(Batch) -> F) {
        let keys = batch.records.keys().cloned().collect();
        let next = Started { keys, bytes: batch.bytes, end: batch.end };

        // A later record of a key must replace the earlier one.
        let overlapping = self.started.iter().rposition(|it| !it.keys.is_disjoint(&next.keys));
        for _ in 0..overlapping.map_or(0, |position| position + 1) {
            self.finish_oldest().await;
        }

        while self.is_full() {
            self.finish_oldest().await;
        }
        if self.progress.failure.is_none() {
            self.writes.push_back(write(batch));
            self.started.push_back(next);
        }
    }

    /// Returns whether enough was read ahead to keep the largest window full.
    fn is_full(&self) -> bool {
        let bytes: usize = self.started.iter().map(|started| started.bytes).sum();
        self.started.len() >= 2 * window::REQUESTS_MAX || bytes >= READ_AHEAD_BYTES_MAX
    }

    async fn finish_oldest(&mut self) {
        let result = self.writes.next().await.expect("a batch is being written");
        let Started { end, .. } = self.started.pop_front().expect("one for each write");

        let Progress { done, counts, failure } = &mut self.progress;
        match result {
            _ if failure.is_some() => {}
            Ok(Counts { written, kept }) => {
                *done = end;
                counts.written += written;
                counts.kept += kept;
            }
            Err(error) => *failure = Some(error),
        }
    }

    /// Waits for all batches, so that the exit code can tell whether any has taken effect.
    async fn finish(mut self) -> Progress {
        while !self.started.is_empty() {
            self.finish_oldest().await;
        }
        self.progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::time::Duration;
    use tokio::time::sleep;

    /// Writes one batch for each key. Each is quicker than the one before, and `bad` fails. Returns
    /// the positions in the order of their commits.
    async fn commit_order(keys: &[&str]) -> (Vec<u64>, Progress) {
        let commits = RefCell::new(Vec::new());
        let write = async |batch: Batch| {
            sleep(Duration::from_secs(100 - batch.end)).await;
            if batch.records.contains_key("bad") {
                return Err("refused".into());
            }
            commits.borrow_mut().push(batch.end);
            Ok(Counts::default())
        };

        let mut pipeline = Pipeline::new();
        for (end, key) in (1..).zip(keys) {
            let batch = Batch { records: [((*key).to_owned(), None)].into(), bytes: 1, end };
            pipeline.start(batch, &write).await;
        }
        let progress = pipeline.finish().await;
        (commits.take(), progress)
    }

    #[tokio::test(start_paused = true)]
    async fn only_repeated_key_waits() {
        let (commits, progress) = commit_order(&["b", "a", "c", "a", "d"]).await;
        assert_eq!((commits, progress.done), (vec![3, 2, 1, 5, 4], 5));
    }

    #[tokio::test(start_paused = true)]
    async fn progress_ends_at_first_failure() {
        let (commits, progress) = commit_order(&["a", "bad", "c", "bad"]).await;
        assert_eq!((commits, progress.done), (vec![3, 1], 1));
        assert!(progress.failure.is_some());
    }
}
