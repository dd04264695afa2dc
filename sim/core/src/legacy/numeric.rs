//! Parses the lines that all numeric schedules share. Those are the core simulator's of versions 2
//! and 3, and the node and courier simulators' of version 1. They have no words and no units, and
//! store some concepts as special numbers.

use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::step::{Naming, SourceLine, Step};
use crate::common::schedule::text::File;
use crate::common::schedule::value::{Notation, Value};
use crate::common::schedule::{MEMBER_KEYS, Site, TextError};
use crate::trace::keywords::{RENAMED, SPLIT_OFF};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The durations, in microseconds, that mark a fault as persistent.
const PERSISTENT_BY_ID: u64 = 1;
const PERSISTENT_BY_ROLE: u64 = 2;

/// Parses the words after `set`, given the bounds of each key. Returns the key and the value.
pub fn parse_setting(
    settings: &[(&'static str, RangeInclusive<u64>)],
    words: &[&str],
) -> Result<(&'static str, u64), String> {
    let [key, value] = words else {
        return Err("`set` takes a key and a value, as in `set members 3`".to_owned());
    };
    let number = parse_number(key, value)?;

    let Some((key, bounds)) = settings.iter().find(|(known, _)| known == key) else {
        let keys: Vec<_> = settings.iter().map(|(key, _)| *key).collect();
        return Err(format!("`{key}` is not a setting; expected one of {}", keys.join(", ")));
    };
    if !bounds.contains(&number) {
        let low = bounds.start();
        let high = bounds.end();
        return Err(format!("`{key}` is {number}; write a number from {low} to {high}"));
    }
    Ok((key, number))
}

/// Applies a numeric setting to the one that has replaced it.
pub fn apply_setting<S: AnySettings>(settings: &mut S, numeric_key: &str, number: u64) {
    let key = match numeric_key {
        "beyond" => "mode",
        "frozen_apart" => "variation",
        "legacy" => "without_checkpoints",
        "patience" => "recovery_timeout",
        "relays_hold" => "relays_reorder",
        "relays_repeat" => "relays_duplicate",
        "repeat_late" => "duplicate_delay",
        "repeats" => "duplicates",
        "sealed" => "encrypted",
        "turn" => "batch_window",
        key => key,
    };

    let notation = S::NOTATIONS.iter().find(|notation| notation.key == key);
    settings.set(key, decode_value(notation.expect("no setting was removed"), number));
}

/// The action of an `at` line.
pub struct NumericAction {
    keyword: &'static str,
    /// The keys with their values, in the order of the fields of today's action.
    pub fields: Vec<(&'static str, u64)>,
}

impl NumericAction {
    /// Parses a keyword and its `KEY=NUMBER` words, given the keys of each keyword.
    pub fn parse(
        actions: &[(&'static str, &[&'static str])],
        keyword: &str,
        words: &[&str],
    ) -> Result<Self, String> {
        let mut pairs = parse_pairs(words)?;
        let Some(&(keyword, keys)) = actions.iter().find(|(known, _)| *known == keyword) else {
            let keywords: Vec<_> = actions.iter().map(|(keyword, _)| *keyword).collect();
            let keywords = keywords.join(", ");
            return Err(format!("unknown action `{keyword}`; expected one of {keywords}"));
        };

        let mut fields = Vec::new();
        for &key in keys {
            fields.push((key, pairs.remove(key).ok_or_else(|| missing(key))?));
        }
        if let Some(key) = pairs.keys().next() {
            return Err(format!("`{keyword}` has no key `{key}`; remove it"));
        }
        Ok(Self { keyword, fields })
    }

    /// Converts the action to today's.
    pub fn decode<A: AnyAction>(&self) -> A {
        let split_off = if self.fields.contains(&("lasting", 0)) { SPLIT_OFF } else { &[] };
        let changed = split_off.iter().chain(RENAMED).find(|(_, older)| *older == self.keyword);
        let keyword = changed.map_or(self.keyword, |(current, _)| current);

        // A field that was added later defaults to its first word.
        let numbers = self.fields.iter().map(|(_, number)| *number).chain(std::iter::repeat(0));
        let fields = A::find_kind(keyword).expect("no action was removed").fields.iter();
        let mut values =
            fields.zip(numbers).map(|(field, number)| decode_value(&field.declared, number));
        A::build(keyword, |_| values.next().expect("each field has a value"))
    }
}

/// Returns the value for a number. If all values are words, an unknown number selects the last.
fn decode_value(notation: &Notation, number: u64) -> Value {
    let number_of = |position, word| match word {
        "witness" => Site::Witness.island(),
        "harbour" => 1,
        "plant" => 2,
        _ => position,
    };

    let mut words = (0..).zip(notation.words.iter().copied());
    let word = words.find(|&(position, word)| number_of(position, word) == number);
    match (word, notation.words.last()) {
        (Some((_, word)), _) => Value::Word(word),
        (None, Some(last)) if !notation.has_numbers => Value::Word(last),
        (None, _) => Value::Number(number),
    }
}

/// Returns the site for the number of an island.
pub const fn decode_site(island: u64) -> Site {
    if island == Site::Witness.island() { Site::Witness } else { Site::Data(island) }
}

/// Returns the step of an action, which is persistent if its duration says so.
pub fn decode_persistence<A: AnyAction>(action: A) -> Step<A> {
    let naming = match action.get("lasting").and_then(Value::number) {
        Some(PERSISTENT_BY_ID) => Naming::ById,
        Some(PERSISTENT_BY_ROLE) => Naming::ByRole,
        _ => return action.into(),
    };
    if action.kind().can_persist() { Step::persistent(action, naming) } else { action.into() }
}

/// Parses the time of an `at` line, which must not precede that of the `earlier` steps.
pub fn parse_time<A>(time: &str, earlier: &[(u64, Step<A>)]) -> Result<u64, String> {
    let time = parse_number("at", time)?;
    if earlier.last().is_some_and(|(previous, _)| *previous > time) {
        return Err(format!("`at` is {time}, before the line above; write the lines in order"));
    }
    Ok(time)
}

fn parse_number(key: &str, value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("`{key}` is `{value}`; write a whole number"))
}

/// Parses `KEY=NUMBER` words into a map, rejecting duplicate keys.
fn parse_pairs<'a>(words: &[&'a str]) -> Result<BTreeMap<&'a str, u64>, String> {
    let mut pairs = BTreeMap::new();
    for word in words {
        let Some((key, value)) = word.split_once('=') else {
            return Err(format!("`{word}` is not a key with a value; write KEY=NUMBER"));
        };
        if pairs.insert(key, parse_number(key, value)?).is_some() {
            return Err(format!("`{key}` appears twice; remove one"));
        }
    }
    Ok(pairs)
}

/// Parses `KEY=NUMBER` words that must have exactly the given keys, and returns the values in the
/// order of `keys`.
pub fn parse_values<const N: usize>(words: &[&str], keys: [&str; N]) -> Result<[u64; N], String> {
    let pairs = parse_pairs(words)?;
    if let Some(other) = pairs.keys().find(|key| !keys.contains(key)) {
        return Err(format!("unknown key `{other}`; expected one of {}", keys.join(", ")));
    }

    let mut values = [0; N];
    for (value, key) in values.iter_mut().zip(keys) {
        *value = *pairs.get(key).ok_or_else(|| missing(key))?;
    }
    Ok(values)
}

fn missing(key: &str) -> String {
    format!("`{key}` is missing; write `{key}=NUMBER`")
}

/// Checks that the members of all `at` lines exist. The validation of the converted plan would name
/// roles and keys that the file does not have.
pub fn check_members(file: &File<'_>, members: u64) -> Result<(), TextError> {
    file.parse_lines(|words| {
        let ["at", _, keyword, pairs @ ..] = words else { return Ok(()) };
        for (key, value) in parse_pairs(pairs)? {
            if MEMBER_KEYS.contains(&key) && !(1..=members).contains(&value) {
                return Err(format!("`{keyword}` has {key}={value}; members are 1 to {members}"));
            }
        }
        Ok(())
    })
}

/// Gives the steps their lines, which correspond one to one.
pub fn assign_lines<A>(file: &File<'_>, steps: &mut [(u64, Step<A>)]) {
    let lines = file.lines.iter().filter(|(_, words)| words[0].eq_ignore_ascii_case("at"));
    for ((_, step), (line, _)) in steps.iter_mut().zip(lines) {
        step.line = SourceLine(Some(*line));
    }
}
