//! The invariants of a side after each entry, and of both at the end.

use super::side::Side;
use crate::checkers::{Check, Violation};
use bytes::Bytes;
use holm::courier::{Courier, Outcome, Piece};
use holm::store::remote::{Answer, Request};
use holm::store::{Reply, Store, Versioned};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::time::SystemTime;

const REPLICATED: &str = "couriers are replicated";
pub(super) const ONLY_GIVEN: &str = "only given keys cross";
pub(super) const MADE_UP_FOR: &str = "lost bundles are made up for";
pub(super) const HELD_AS_GIVEN: &str = "held keys are the giver's";
const ONCE_IN_ORDER: &str = "requests once and in order";
const AS_A_CLIENT: &str = "requests are judged there";
pub(super) const NEVER_BACK: &str = "held keys never go back";
pub(super) const ORIGINS: &str = "a new origin needs a reset";
pub(super) const ONE_WAY: &str = "one way";
pub(super) const SPOILED: &str = "spoiled bundles are refused by name";

/// Each side's name for the other.
pub(super) const OTHER: &str = "other";
/// A given key whose value counts its side's origins.
pub(super) const LIFE: &str = "out/life";
/// The value of every key that expires.
pub(super) const BRIEF: &str = "brief";
/// Key prefixes of requests that succeed, conflict and are forbidden, respectively.
pub(super) const SOUND: &str = "in/sound/";
pub(super) const STALE: &str = "in/stale/";
pub(super) const FORBIDDEN: &str = "forbidden/";

/// Keys with their revisions and values, at a revision of their store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeysAtRevision {
    pub(super) revision: u64,
    rows: BTreeMap<String, (u64, Bytes)>,
}

/// The checkers' model of a side.
#[derive(Default)]
pub(super) struct Known {
    /// Its state after the latest entry.
    pub(super) store: Store,
    /// Counts its origins, from 1.
    pub(super) life: u8,
    pub(super) epoch: u64,
    /// The revision of the last full bundle requested in this life.
    pub(super) last_whole: u64,
    /// The keys of the requests that were open in this life, by number.
    pub(super) asked: BTreeMap<u64, String>,
    /// The keys that requests have written here in any life, with their revisions.
    effects: BTreeMap<String, BTreeSet<u64>>,
}

pub(super) fn ensure(holds: bool, checker: &'static str, says: impl FnOnce() -> String) -> Check {
    if holds { Ok(()) } else { Err(Violation { checker, says: says() }) }
}

pub(super) fn is_given(key: &str, value: Option<&Versioned>) -> bool {
    key.starts_with("out/") && value.is_none_or(|it| it.value != BRIEF)
}

impl KeysAtRevision {
    fn of(store: &Store, of: Option<&str>, is: impl Fn(&str, Option<&Versioned>) -> bool) -> Self {
        let table = store.keys_of(of).expect("checked after each entry");
        let rows = table.rows(Unbounded).filter(|(key, _, value)| is(key, Some(value)));
        let rows = rows.map(|(key, at, it)| (key.to_owned(), (at, it.value.clone())));
        Self { revision: table.revision(), rows: rows.collect() }
    }

    /// The life of their giver.
    pub(super) fn life(&self) -> Option<u8> {
        self.rows.get(LIFE).map(|(_, value)| value[0])
    }
}

impl Known {
    pub(super) fn given(&self) -> KeysAtRevision {
        KeysAtRevision::of(&self.store, None, is_given)
    }

    pub(super) fn held(&self) -> KeysAtRevision {
        KeysAtRevision::of(&self.store, Some(OTHER), |_, _| true)
    }

    pub(super) fn courier(&self) -> &Courier<Versioned, Request, Answer> {
        self.store.couriers().get(OTHER).expect("checked after each entry")
    }

    /// Goes on from a state that may be an older one, and returns the number of the new life.
    pub(super) fn begin_life(&mut self, epoch: u64, store: Store) -> Result<u8, Violation> {
        (self.life, self.epoch, self.last_whole) = (self.life + 1, epoch, 0);
        self.store = store.clone();
        self.advance(store)?;
        self.asked.clear();
        let contents = self.store.contents(OTHER, epoch).expect("just checked");
        for piece in contents.pieces(SystemTime::UNIX_EPOCH).expect("within the limits") {
            let Piece::Requests(open) = piece else { continue };
            for (number, (_, request)) in open {
                let Request::Write(write) = request else { continue };
                self.asked.insert(number, write.key);
            }
        }
        Ok(self.life)
    }

    /// Checks the next state.
    pub(super) fn advance(&mut self, store: Store) -> Check {
        ensure(store.couriers().get(OTHER).is_ok(), REPLICATED, || "the courier is gone".into())?;
        let wrong = KeysAtRevision::of(&store, None, |key, _| {
            key.starts_with(STALE) || key.starts_with(FORBIDDEN)
        });
        ensure(wrong.rows.is_empty(), AS_A_CLIENT, || format!("these were written: {wrong:?}"))?;
        let mut latest_of_life = BTreeMap::new();
        for (key, (revision, _)) in
            &KeysAtRevision::of(&store, None, |key, _| key.starts_with(SOUND)).rows
        {
            let is_once = self.store.key(key).is_none_or(|before| before.revision == *revision);
            ensure(is_once, ONCE_IN_ORDER, || format!("{key} was written again"))?;
            let earlier = latest_of_life.insert(key.split('/').nth(2).map(String::from), *revision);
            ensure(earlier < Some(*revision), ONCE_IN_ORDER, || format!("{key} came too early"))?;
            self.effects.entry(key.clone()).or_default().insert(*revision);
        }
        self.store = store;
        Ok(())
    }
}

/// Checks at the end that `side` has the keys `other` shares, and an answer to each request.
pub(super) fn settled(side: &Side, other: &Side) -> Check {
    let (here, there) = (side.known(), other.known());
    let (held, given) = (here.held().rows, there.given().rows);
    ensure(held == given, HELD_AS_GIVEN, || {
        format!("{} holds {held:?}, not {given:?}", side.name)
    })?;
    for (number, key) in &here.asked {
        let (outcome, effects) = (here.courier().outcome(*number), there.effects.get(key));
        let says = || format!("request {number} of {}, for {key}, is {outcome:?}", side.name);
        ensure(outcome != Outcome::Open, MADE_UP_FOR, says)?;
        ensure(effects.is_some() == key.starts_with(SOUND), ONCE_IN_ORDER, says)?;
        let is_right = match &outcome {
            Outcome::Answered(Answer::Written { key: its, reply, .. }) if its == key => match reply
            {
                Reply::Put { revision } => effects.is_some_and(|all| all.contains(revision)),
                other => key.starts_with(STALE) && *other == Reply::Conflict { revision: 0 },
            },
            Outcome::Answered(Answer::Forbidden { key: its }) => {
                its == key && key.starts_with(FORBIDDEN)
            }
            Outcome::Forgotten => here.life > 1 || there.life > 1,
            _ => false,
        };
        ensure(is_right, AS_A_CLIENT, says)?;
    }
    Ok(())
}
