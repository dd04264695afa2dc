//! Committed entries never change (paper §5.4, figure 3; TLA+ `LogInv`): all members agree on them,
//! and none drops one. Log time, which drives expiry, never decreases along them and advances only
//! while there is a leader.

use super::shadow::{Chain, Shadow};
use super::{Check, Violation, ensure};
use holm_raft_core::{Entry, Index, LogTime, Persist, Term};

/// The committed entries, by index.
#[derive(Debug, Default)]
pub struct Committed {
    /// For each index from 1, the chain up to it, and the term of the member that first knew it to
    /// be committed.
    known: Vec<(Chain, Term)>,
    /// The log time of the last one.
    time: LogTime,
}

impl Committed {
    const NAME: &str = "committed never changes";
    const TIME: &str = "log time counts what leaders have led";

    /// The highest committed index.
    #[must_use]
    pub fn last(&self) -> Index {
        Index(self.known.len() as u64)
    }

    /// The chain up to an index.
    #[must_use]
    pub fn chain(&self, index: Index) -> Option<Chain> {
        if index.0 == 0 {
            return Some(Chain::default());
        }
        self.at(index).map(|(chain, _)| chain)
    }

    fn at(&self, index: Index) -> Option<(Chain, Term)> {
        self.known.get(usize::try_from(index.0.checked_sub(1)?).ok()?).copied()
    }

    /// The last index that was committed before this term.
    #[must_use]
    pub fn last_before(&self, term: Term) -> Index {
        let before = self.known.iter().rposition(|(_, committed)| *committed < term);
        Index(before.map_or(0, |at| at as u64 + 1))
    }

    /// Records that a member of this term, with this log, knows the entries from the first to the
    /// last index to be committed.
    ///
    /// # Errors
    /// If another entry is committed at one of them.
    pub fn commits(&mut self, (from, to): (Index, Index), term: Term, log: &Shadow) -> Check {
        for index in (from.0..=to.0).map(Index) {
            let Some(chain) = log.known(index) else {
                if index < log.start.index {
                    continue;
                }
                let last = log.last();
                let says = format!("a member commits {index}, and its log ends with {last}");
                return Err(Violation { checker: Self::NAME, says });
            };
            match self.at(index) {
                Some((known, by)) => ensure((known == chain).into(), Self::NAME, || {
                    format!("entry {index}, committed in term {by}, is another in term {term}")
                })?,
                None if self.last().next() == index => {
                    self.known.push((chain, term));
                    self.passes(log.entry(index))?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Checks that log time is at most `millis`, the time available to leaders by their clocks.
    ///
    /// # Errors
    /// If it is ahead of that.
    pub fn counted(&self, millis: u64) -> Check {
        ensure((self.time.0 <= millis).into(), Self::TIME, || {
            format!("log time has come to {} ms within {millis} ms", self.time)
        })
    }

    /// Checks the log time of the next committed entry.
    fn passes(&mut self, entry: Option<&Entry>) -> Check {
        let Some(entry) = entry else { return Ok(()) };
        let (id, before) = (entry.id, std::mem::replace(&mut self.time, entry.time));
        ensure((entry.time >= before).into(), Self::TIME, || {
            format!("entry {id} is of {} ms, and the one before it of {before}", entry.time)
        })
    }

    /// Checks a write of a member with this log.
    ///
    /// # Errors
    /// If it drops a committed entry.
    pub fn writes(&self, persist: &Persist, log: &Shadow) -> Check {
        let Some(from) = persist.truncate else { return Ok(()) };
        let holds = log.chain(from).is_some() && log.chain(from) == self.chain(from);
        ensure((!holds).into(), Self::NAME, || {
            format!("entry {from} is committed, and a member that holds it drops it")
        })
    }
}
