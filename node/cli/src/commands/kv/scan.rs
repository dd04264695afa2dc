//! Reads the pages of a listing, one ahead of their consumer, for a bounded number of rounds.

use super::listing::Changes;
use crate::commands::{Failure, StdoutWriter};
use std::panic::resume_unwind;

/// The number of rounds after which a reader is not expected to catch up with the writers.
const ROUNDS_MAX: u32 = 16;

/// Passes each page of a listing to `consume`, while the next one is being fetched. `fetch` gets
/// the cursor. Ends early if standard output has no reader.
pub(super) async fn scan<S: Send + 'static>(
    fetch: impl AsyncFn(Option<&str>) -> Result<Changes, Failure>,
    mut state: S,
    consume: fn(&mut S, Changes) -> Result<(), Failure>,
) -> Result<S, Failure> {
    let mut page = fetch(None).await?;
    while page.more && StdoutWriter::has_reader() {
        let cursor = page.since.clone();
        let (consumed, next) =
            tokio::join!(consume_in_background(state, page, consume), fetch(Some(&cursor)));
        state = consumed?;
        page = next?;
    }

    consume(&mut state, page)?;
    Ok(state)
}

/// Calls `consume` on another thread, where it may block without making a request time out.
pub(super) async fn consume_in_background<S: Send + 'static>(
    mut state: S,
    page: Changes,
    consume: impl FnOnce(&mut S, Changes) -> Result<(), Failure> + Send + 'static,
) -> Result<S, Failure> {
    let task = tokio::task::spawn_blocking(move || consume(&mut state, page).map(|()| state));
    task.await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

/// Counts a reader's rounds. The first round lists the keys, and each later round reads the changes
/// that were made during the previous one.
#[derive(Default)]
pub(super) struct Rounds {
    pub(super) count: u32,
    /// The store's revision at the start of the current round.
    revision: u64,
}

impl Rounds {
    /// Counts the round that `page` starts, if any. A round reads the changes that were made during
    /// the previous one, so too many rounds mean that the reader can't catch up, which is an error.
    pub(super) fn record(&mut self, page: &Changes) -> Result<(), Failure> {
        // A new round begins with a page that has only changes made since the current one began.
        if page.reset || page.keys.iter().all(|change| change.revision > self.revision) {
            *self = Self { count: self.count + 1, revision: page.revision };
        }

        if page.more && self.count > ROUNDS_MAX {
            return Err("the keys change faster than they can be read; use a narrower prefix or \
                        a closer member, or `holm backup`"
                .into());
        }
        Ok(())
    }
}
