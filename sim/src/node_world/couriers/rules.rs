//! The invariants of a side after each entry, and of both at the end.

use super::side::Side;
use crate::checkers::{Check, Violation};
use crate::node_world::backups::NEVER_REPEAT;
use crate::node_world::findings::happened;
use bytes::Bytes;
use holm::courier::{Courier, Outcome, Piece};
use holm::store::remote::{Answer, Request};
use holm::store::{Changed, Reply, Store, Versioned};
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
const OWN_ANSWER: &str = "an answer belongs to its request";
pub(super) const FORKS: &str = "a fork needs a reset";
const EXPECTS: &str = "an expect matches only its own history";
pub(super) const RETRIES: &str = "a retry gets its first answer";
pub(super) const NEWER_STAYS: &str = "a reset never retires the newer history";
pub(super) const ONE_WAY: &str = "one way";
pub(super) const SPOILED: &str = "spoiled bundles are refused by name";

/// Each side's name for the other.
pub(super) const OTHER: &str = "other";
/// A given key whose value counts its side's lives: each new origin or rollback begins one.
pub(super) const LIFE: &str = "out/life";
/// The value of every key that expires.
pub(super) const BRIEF: &str = "brief";
/// Key prefixes of requests that succeed, conflict and are forbidden, respectively.
pub(super) const SOUND: &str = "in/sound/";
pub(super) const STALE: &str = "in/stale/";
pub(super) const FORBIDDEN: &str = "forbidden/";
/// The key prefix of requests that expect the held revision of [`LIFE`], and write its held value.
pub(super) const EXPECTING: &str = "in/expecting/";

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
    /// Counts its lives, from 1.
    pub(super) life: u8,
    lives: BTreeMap<u8, Life>,
    /// The order of requests is checked for the revisions after this one.
    ordered_after: u64,
    pub(super) epoch: u64,
    /// The revision of the last full bundle requested in this life.
    pub(super) last_whole: u64,
    /// The keys of the requests that were open in this life, by number.
    pub(super) asked: BTreeMap<u64, String>,
    /// The keys that requests have written here in any life, with their revisions.
    effects: BTreeMap<String, BTreeSet<u64>>,
}

/// Where a life began.
#[derive(Clone, Copy)]
struct Life {
    /// The life and the revision of the state that it began with.
    parent: (u8, u64),
    /// The first life with the same origin.
    origin: u8,
}

/// How a life begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Beginning {
    NewOrigin,
    Rollback,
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

    /// The revision and the value of a key.
    pub(super) fn row(&self, key: &str) -> Option<(u64, Bytes)> {
        self.rows.get(key).cloned()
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

    /// Whether this side's keys `later` developed from `earlier`, or are the same.
    pub(super) fn leads_to(&self, earlier: &KeysAtRevision, later: &KeysAtRevision) -> bool {
        let life = earlier.life().unwrap_or(0);
        let mut point = (later.life().unwrap_or(0), later.revision);
        while point.0 > life {
            point = self.lives[&point.0].parent;
        }
        point.0 == life && earlier.revision <= point.1
    }

    pub(super) fn have_same_origin(&self, lives: [u8; 2]) -> bool {
        self.lives[&lives[0]].origin == self.lives[&lives[1]].origin
    }

    /// Continues from a state that may be an older one.
    pub(super) fn begin_life(&mut self, epoch: u64, store: Store, how: Beginning) -> Check {
        let (before, after) = (self.store.revision(), store.revision());
        let is_new_epoch = epoch != self.epoch && how != Beginning::Rollback;
        let says = || format!("revision {after} follows {before}");
        ensure(!is_new_epoch || after > before, NEVER_REPEAT, says)?;
        (self.life, self.epoch, self.last_whole) = (self.life + 1, epoch, 0);
        let parent = (store.get(LIFE).map_or(0, |it| it.value[0]), store.revision());
        let origin =
            if how == Beginning::Rollback { self.lives[&parent.0].origin } else { self.life };
        self.lives.insert(self.life, Life { parent, origin });
        (self.store, self.ordered_after) = (store.clone(), store.revision());
        self.asked.clear();
        self.advance(store)?;
        let contents = self.store.contents(OTHER, epoch).expect("just checked");
        for piece in contents.pieces(SystemTime::UNIX_EPOCH).expect("within the limits") {
            let Piece::Requests(open) = piece else { continue };
            for (number, (_, request)) in open {
                match request {
                    Request::Write(write) => drop(self.asked.insert(number, write.key)),
                    Request::Change(it) => {
                        self.asked.extend(it.put.into_keys().map(|it| (number, it)))
                    }
                    _ => unreachable!("no client makes it"),
                }
            }
        }
        Ok(())
    }

    /// Checks the next state.
    pub(super) fn advance(&mut self, store: Store) -> Check {
        ensure(store.couriers().get(OTHER).is_ok(), REPLICATED, || "the courier is gone".into())?;
        let wrong = KeysAtRevision::of(&store, None, |key, _| {
            key.starts_with(STALE) || key.starts_with(FORBIDDEN)
        });
        ensure(wrong.rows.is_empty(), AS_A_CLIENT, || format!("these were written: {wrong:?}"))?;
        self.check_answers_and_expects(&store)?;
        let generation = |store: &Store| store.couriers().get(OTHER).map(Courier::generation);
        if self.life > 1 && generation(&store) != generation(&self.store) {
            // Both sides went back: a request that this side has lost may be open again there.
            self.ordered_after = self.store.revision();
        }
        let mut latest_of_life = BTreeMap::new();
        for (key, (revision, _)) in
            &KeysAtRevision::of(&store, None, |key, _| key.starts_with(SOUND)).rows
        {
            let is_once = self.store.key(key).is_none_or(|before| before.revision == *revision);
            ensure(is_once, ONCE_IN_ORDER, || format!("{key} was written again"))?;
            if *revision > self.ordered_after {
                let life = key.split('/').nth(2).map(String::from);
                let is_in_order = latest_of_life.insert(life, *revision) < Some(*revision);
                ensure(is_in_order, ONCE_IN_ORDER, || format!("{key} came too early"))?;
            }
            self.effects.entry(key.clone()).or_default().insert(*revision);
        }
        self.store = store;
        Ok(())
    }

    fn check_answers_and_expects(&self, store: &Store) -> Check {
        let courier = store.couriers().get(OTHER).expect("just checked");
        for (number, key) in &self.asked {
            let Outcome::Answered(answer) = courier.outcome(*number) else { continue };
            let is_own = match &answer {
                Answer::Written { key: its, .. } | Answer::Forbidden { key: its } => its == key,
                Answer::Changed { .. } => key.starts_with(EXPECTING),
            };
            ensure(is_own, OWN_ANSWER, || format!("the request for {key} got {answer:?}"))?;
        }
        let is_new = |key: &str| key.starts_with(EXPECTING) && self.store.get(key).is_none();
        for (key, (_, seen)) in KeysAtRevision::of(store, None, |key, _| is_new(key)).rows {
            happened("expects that matched");
            let says = || format!("{key} expected the value {seen:?} in life {}", self.life);
            ensure(store.get(LIFE).is_some_and(|it| it.value == seen), EXPECTS, says)?;
        }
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
            Outcome::Answered(Answer::Changed { changed, .. }) => {
                let is_applied = matches!(changed, Changed::Applied { .. });
                there.life > 1 || is_applied == there.store.get(key).is_some()
            }
            Outcome::Forgotten => here.life > 1 || there.life > 1,
            _ => false,
        };
        ensure(is_right, AS_A_CLIENT, says)?;
    }
    Ok(())
}
