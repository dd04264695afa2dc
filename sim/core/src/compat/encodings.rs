//! Converts between the simulators' plans and the released ones, which old schedule files hold.
//!
//! The released `Plan`, `Settings` and `Action` have only numbers, and store each later concept as
//! a special value of a field. This file has the rules that all simulators share.

mod core_sim;

use super::reports::{RENAMED, SPLIT_OFF, is_split_off, reported_keyword};
use crate::common::schedule::Site;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::step::{Naming, Step};
use crate::common::schedule::text::{Item, Problem};
use crate::common::schedule::value::{Notation, Value};

/// The durations, in microseconds, that mark a fault as persistent.
const PERSISTENT_BY_ID: u64 = 1;
const PERSISTENT_BY_ROLE: u64 = 2;

/// A released `Action`.
pub trait NumericAction: Sized {
    /// Returns the keyword, and the keys with their values.
    fn parts(&self) -> (&'static str, Vec<(&'static str, u64)>);

    /// Returns `None` if the keyword is unknown, or a key has no number.
    fn from_parts(keyword: &str, number: impl Fn(&str) -> Option<u64>) -> Option<Self>;
}

/// A released `Settings`.
pub trait NumericSettings: Clone + Default {
    const KEYS: &[&str];

    fn number(&mut self, key: &str) -> &mut u64;
}

/// Returns the number for a value. That of most words is their position.
fn encode_value(notation: &Notation, value: Value) -> u64 {
    match value {
        Value::Number(number) => number,
        // A set has no released form.
        Value::Set(_) => 0,
        Value::Word("witness") => Site::Witness.island(),
        Value::Word("harbour") => 1,
        Value::Word("plant") => 2,
        Value::Word(word) => {
            notation.words.iter().take_while(|other| **other != word).count() as u64
        }
    }
}

/// The inverse of [`encode_value`]. If all values are words, an unknown number selects the last.
fn decode_value(notation: &Notation, number: u64) -> Value {
    let mut words = notation.words.iter().map(|word| Value::Word(word));
    let last = words.clone().next_back().filter(|_| !notation.has_numbers);
    words
        .find(|word| encode_value(notation, *word) == number)
        .or(last)
        .unwrap_or(Value::Number(number))
}

pub const fn decode_site(island: u64) -> Site {
    if island == Site::Witness.island() { Site::Witness } else { Site::Data(island) }
}

/// Returns the setting that has replaced a released one.
fn successor<S: AnySettings>(released_key: &str) -> &'static Notation {
    let key = match released_key {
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
    S::NOTATIONS.iter().find(|notation| notation.key == key).expect("no setting was removed")
}

pub fn encode_settings<S: AnySettings, R: NumericSettings>(settings: &S) -> R {
    let mut released = R::default();
    for key in R::KEYS {
        let notation = successor::<S>(key);
        *released.number(key) = encode_value(notation, settings.get(notation.key));
    }
    released
}

pub fn decode_settings<S: AnySettings, R: NumericSettings>(released: &R) -> S {
    // A look-up by key needs mutable access.
    let mut released = released.clone();

    let mut settings = S::default();
    for key in R::KEYS {
        let notation = successor::<S>(key);
        settings.set(notation.key, decode_value(notation, *released.number(key)));
    }
    settings
}

/// Returns `None` if the action has no released form.
pub fn encode_action<R: NumericAction>(action: &impl AnyAction) -> Option<R> {
    let keyword = action.kind().keyword;
    R::from_parts(reported_keyword(keyword), |key| {
        match action.values().find(|(field, _)| field.name == key) {
            Some((field, value)) => Some(encode_value(&field.declared, value)),
            None => is_split_off(keyword).then_some(0),
        }
    })
}

pub fn decode_action<A: AnyAction>(released: &impl NumericAction) -> A {
    let (keyword, numbers) = released.parts();
    let split_off = if numbers.contains(&("lasting", 0)) { SPLIT_OFF } else { &[] };
    let changed = split_off.iter().chain(RENAMED).find(|(_, released)| *released == keyword);
    let keyword = changed.map_or(keyword, |(current, _)| current);

    // Both forms have their fields in the same order. A later field defaults to its first word.
    let kind = A::find_kind(keyword).expect("no action was removed");
    let numbers = numbers.into_iter().map(|(_, number)| number).chain(std::iter::repeat(0));
    let fields = kind.fields.iter().zip(numbers);
    let mut values = fields.map(|(field, number)| decode_value(&field.declared, number));
    A::build(keyword, |_| values.next().expect("each field has a value"))
}

/// Returns how a persistent fault names members, if `micros` marks a fault as persistent.
pub const fn persistent_naming(micros: u64) -> Option<Naming> {
    match micros {
        PERSISTENT_BY_ID => Some(Naming::ById),
        PERSISTENT_BY_ROLE => Some(Naming::ByRole),
        _ => None,
    }
}

/// Stores a step's persistence and naming in its duration. Returns `None` for a transient step with
/// roles.
pub fn encode_persistence<A: AnyAction>(step: &Step<A>) -> Option<A> {
    let mut action = step.action.clone();
    match (step.is_persistent, step.naming) {
        (true, Naming::ById) => action.set("lasting", Value::Number(PERSISTENT_BY_ID)),
        (true, Naming::ByRole) => action.set("lasting", Value::Number(PERSISTENT_BY_ROLE)),
        (false, Naming::ById) => {}
        (false, Naming::ByRole) => return None,
    }
    Some(action)
}

pub fn decode_persistence<A: AnyAction>(action: A) -> Step<A> {
    match action.get("lasting").and_then(Value::number).and_then(persistent_naming) {
        Some(naming) if action.kind().can_persist() => Step::persistent(action, naming),
        _ => action.into(),
    }
}

/// Fails at the first setting that encoding and decoding have changed.
pub fn check_settings<S: AnySettings>(original: &S, decoded: &S) -> Result<(), Problem> {
    for notation in S::NOTATIONS {
        let key = notation.key;
        if original.get(key) != decoded.get(key) {
            // This setting is usually a default, which the file does not show.
            if key == "exact" {
                return Err(Item::Setting(key).problem(
                    "the type `Plan` needs the line `set exact off`; add that, or run the text \
                     with `holm-sim replay` or `holm_sim::protocol::run`",
                ));
            }

            let line = format!("set {key} {}", notation.format(original.get(key)));
            return Err(inexpressible(Item::Setting(key), &line));
        }
    }
    Ok(())
}

/// Fails at the first step that encoding and decoding have changed or dropped.
pub fn check_steps<A: AnyAction>(
    original: &[(u64, Step<A>)],
    decoded: &[(u64, Step<A>)],
) -> Result<(), Problem> {
    for (index, timed @ (_, step)) in original.iter().enumerate() {
        if decoded.get(index) != Some(timed) {
            return Err(inexpressible(step.item(index), &step.text()));
        }
    }
    Ok(())
}

pub(super) fn inexpressible(item: Item, line: &str) -> Problem {
    item.problem(format!(
        "the type `Plan` can't express `{line}` in this schedule; change that, or run the file \
         with `holm-sim replay`"
    ))
}
