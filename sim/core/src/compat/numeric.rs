//! Defines the released actions, settings and plans, all of whose values are numbers, and parses
//! the lines of the schedule versions that hold them.

use crate::common::schedule::text::File;
use crate::common::schedule::{MEMBER_KEYS, TextError};
use std::collections::BTreeMap;

/// Defines a simulator's action enum and its text form from a list of classes, keywords, variant
/// names and keys.
#[doc(hidden)]
#[macro_export]
macro_rules! numeric_actions {
    (
        $(#![$attribute:meta])*
        $($(#[$doc:meta])* $class:ident $word:literal $name:ident { $($field:ident),* })*
    ) => {
        /// A scheduled fault, operator action or client request. Members are numbered from 1; times
        /// and durations are in simulated microseconds.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "the fields' names are the keys of the schedule's text")]
        $(#[$attribute])*
        pub enum Action {
            $($(#[$doc])* $name { $($field: u64),* },)*
        }

        impl $crate::compat::encodings::NumericAction for Action {
            fn parts(&self) -> (&'static str, Vec<(&'static str, u64)>) {
                (self.keyword(), self.fields())
            }

            fn from_parts(keyword: &str, number: impl Fn(&str) -> Option<u64>) -> Option<Self> {
                Self::build(keyword, |key| number(key).ok_or(()))?.ok()
            }
        }

        impl Action {
            /// The keywords of all actions, each with its class and keys.
            pub const KEYWORDS: &[(&str, $crate::Class, &[&str])] =
                &[$(($word, $crate::Class::$class, &[$(stringify!($field)),*]),)*];

            /// Returns the keyword that names this action in a schedule.
            #[must_use]
            pub const fn keyword(&self) -> &'static str {
                match self { $(Self::$name { .. } => $word,)* }
            }

            /// Returns the class of this action.
            #[must_use]
            pub const fn class(&self) -> $crate::Class {
                match self { $(Self::$name { .. } => $crate::Class::$class,)* }
            }

            /// Returns the keys of this action with their values.
            #[must_use]
            pub fn fields(&self) -> Vec<(&'static str, u64)> {
                match self { $(Self::$name { $($field),* } => {
                    vec![$((stringify!($field), *$field)),*]
                })* }
            }

            /// Builds the action with the given keyword, calling `value` for each of its keys.
            /// Returns `None` if the keyword is unknown.
            ///
            /// # Errors
            /// Passes on the first error that `value` returns.
            pub fn build<E>(
                keyword: &str,
                mut value: impl FnMut(&'static str) -> Result<u64, E>,
            ) -> Option<Result<Self, E>> {
                match keyword {
                    $($word => {
                        #[allow(unused_mut, reason = "some have no fields")]
                        let mut built = || {
                            Ok(Self::$name { $($field: value(stringify!($field))?),* })
                        };
                        Some(built())
                    })*
                    _ => None,
                }
            }

            /// Returns whether this action is a fault.
            #[must_use]
            pub const fn is_fault(&self) -> bool {
                self.class().is_fault()
            }

            /// Returns the duration in microseconds, or `None` for an instantaneous action.
            #[must_use]
            pub fn duration(&self) -> Option<u64> {
                self.field("lasting")
            }

            /// Returns the value of a key, or `None` if this action has no such key.
            #[must_use]
            pub fn field(&self, key: &str) -> Option<u64> {
                let fields = self.fields();
                fields.iter().find(|(name, _)| *name == key).map(|(_, value)| *value)
            }

            /// Returns a copy of this action in which `key` has the given value.
            #[must_use]
            pub fn with(&self, key: &str, value: u64) -> Self {
                let fields = self.fields();
                let find = |name| fields.iter().find(|(key, _)| *key == name);
                let built = Self::build(self.keyword(), |name| {
                    let old_value = find(name).map_or(0, |(_, value)| *value);
                    Ok::<_, std::convert::Infallible>(if name == key { value } else { old_value })
                });

                match built {
                    Some(Ok(built)) => built,
                    _ => unreachable!("the keyword is known"),
                }
            }

            /// Returns a copy with a shorter duration, unless that would make the fault persistent.
            pub(crate) fn shortened(&self, micros: u64) -> Self {
                let is_reserved = $crate::compat::encodings::persistent_naming(micros).is_some();
                if is_reserved { self.clone() } else { self.with("lasting", micros) }
            }

            /// Returns whether this action involves a member whose number is above `member`.
            #[must_use]
            pub fn involves_member_above(&self, member: u64) -> bool {
                let members = $crate::common::schedule::MEMBER_KEYS;
                self.fields().iter().any(|(key, value)| members.contains(key) && *value > member)
            }

            /// Formats the action as it appears in a schedule, after the time.
            pub(crate) fn text(&self) -> String {
                let fields = self.fields().into_iter();
                let fields: String = fields.map(|(key, value)| format!(" {key}={value}")).collect();
                format!("{}{fields}", self.keyword())
            }

            /// Parses an action from its keyword and its `KEY=NUMBER` words.
            pub(crate) fn parse(keyword: &str, rest: &[&str]) -> Result<Self, String> {
                let mut pairs = $crate::compat::numeric::parse_pairs(rest)?;
                let built = Self::build(keyword, |key| {
                    let missing = || format!("`{key}` is missing; write `{key}=NUMBER`");
                    pairs.remove(key).ok_or_else(missing)
                });
                let Some(action) = built else {
                    let words: Vec<&str> = Self::KEYWORDS.iter().map(|(word, ..)| *word).collect();
                    let words = words.join(", ");
                    return Err(format!("unknown action `{keyword}`; expected one of {words}"));
                };

                let action = action?;
                match pairs.keys().next() {
                    Some(key) => Err(format!("`{keyword}` has no key `{key}`; remove it")),
                    None => Ok(action),
                }
            }
        }
    };
}
pub use numeric_actions as actions;

/// Defines a simulator's numeric settings and their text form from a list of keys, defaults and
/// bounds.
#[doc(hidden)]
#[macro_export]
macro_rules! numeric_settings {
    (
        $(#![$attribute:meta])*
        $($(#[$doc:meta])* $key:ident = $default:literal in $low:literal ..= $high:expr;)*
    ) => {
        /// The numeric settings of a run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        $(#[$attribute])*
        pub struct Settings {
            $($(#[$doc])* pub $key: u64,)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($key: $default),* }
            }
        }

        impl $crate::compat::encodings::NumericSettings for Settings {
            const KEYS: &[&str] = &[$(stringify!($key)),*];

            fn number(&mut self, key: &str) -> &mut u64 {
                self.value(key).expect("the key is listed")
            }
        }

        impl Settings {
            /// Returns each setting's key, value and allowed range.
            #[must_use]
            pub fn all(&self) -> Vec<(&'static str, u64, std::ops::RangeInclusive<u64>)> {
                vec![$((stringify!($key), self.$key, $low..=$high)),*]
            }

            /// Returns a mutable reference to the setting with this key, if there is one.
            pub fn value(&mut self, key: &str) -> Option<&mut u64> {
                match key { $(stringify!($key) => Some(&mut self.$key),)* _ => None }
            }

            /// Formats the settings as the `set` lines of a schedule.
            pub(crate) fn text(&self) -> String {
                let all = self.all().into_iter();
                all.map(|(key, value, _)| format!("set {key} {value}\n")).collect()
            }

            /// Applies one `set` line, given the words after `set`.
            pub(crate) fn set(&mut self, rest: &[&str]) -> Result<(), String> {
                let [key, value] = rest else {
                    let as_in = "as in `set members 3`";
                    return Err(format!("`set` takes a key and a value, {as_in}"));
                };
                let number = $crate::compat::numeric::parse_number(key, value)?;

                let all = self.all();
                let Some((_, _, allowed)) = all.iter().find(|(name, ..)| name == key) else {
                    let keys = all.iter().map(|(key, ..)| *key).collect::<Vec<_>>().join(", ");
                    return Err(format!("`{key}` is not a setting; expected one of {keys}"));
                };
                if !allowed.contains(&number) {
                    let low = allowed.start();
                    let high = allowed.end();
                    let bounds = format!("write a number from {low} to {high}");
                    return Err(format!("`{key}` is {number}; {bounds}"));
                }

                if let Some(value) = self.value(key) {
                    *value = number;
                }
                Ok(())
            }
        }
    };
}
pub use numeric_settings as settings;

/// Defines the methods that the released plans of the core and node simulators have in common. Each
/// goes through `$current`, the simulator's current plan, whose files have the format `$format`.
#[doc(hidden)]
#[macro_export]
macro_rules! numeric_plan_methods {
    ($current:ty, $format:ident) => {
        /// Generates the plan for `seed`, without the steps and settings that this type can't
        /// express.
        #[must_use]
        pub fn generate(seed: u64, mode: $crate::Mode) -> Self {
            Self::encode(&<$current>::generate(seed, mode))
        }

        /// Like [`generate`](Self::generate), but the plan has a witness for every seed.
        #[must_use]
        pub fn generate_with_witness(seed: u64, mode: $crate::Mode) -> Self {
            Self::encode(&<$current>::generate_with_witness(seed, mode))
        }

        /// Parses and validates a schedule file. A file of the latest version needs `exact off`.
        ///
        /// # Errors
        /// If the text is invalid, or has a step or a setting that this type can't express. The
        /// error names the first invalid line and its key, and suggests a fix.
        pub fn parse(text: &str) -> Result<Self, $crate::TextError> {
            let file = $format.read(text)?;
            if file.version < $format.worded_version {
                return Self::parse_old(&file);
            }

            let plan = <$current>::parse(text)?;
            Self::encode_exactly(&plan).map_err(|problem| file.locate(problem))
        }

        /// Summarizes the plan in one line, by its numbers of members, faults and operations.
        #[must_use]
        pub fn summary(&self) -> String {
            self.decode().summary()
        }

        /// Returns the member that is the witness whenever it is in the configuration.
        #[must_use]
        pub fn witness(&self) -> Option<u64> {
            self.decode().witness()
        }
    };
}
pub use numeric_plan_methods as plan_methods;

/// Defines the methods of `Schedule` that all released plans have in common. `$actions` is the
/// field with the scheduled actions.
#[doc(hidden)]
#[macro_export]
macro_rules! numeric_schedule_methods {
    ($actions:ident) => {
        fn happenings(&mut self) -> &mut Vec<(u64, Action)> {
            &mut self.$actions
        }

        fn value(&mut self, key: &str) -> Option<&mut u64> {
            self.settings.value(key)
        }

        fn lasting(action: &Action) -> Option<u64> {
            action.duration()
        }

        fn shortened(action: &Action, duration: u64) -> Action {
            action.shortened(duration)
        }
    };
}
pub use numeric_schedule_methods as schedule_methods;

/// Parses the time of an `at` line and appends the action. Fails if the time precedes that of the
/// previous action.
pub fn push_action<H>(
    actions: &mut Vec<(u64, H)>,
    time: &str,
    parse_action: impl FnOnce() -> Result<H, String>,
) -> Result<(), String> {
    let time = parse_number("at", time)?;
    if let Some((previous_time, _)) = actions.last()
        && *previous_time > time
    {
        return Err(format!("`at` is {time}, before the line above; write the lines in order"));
    }

    actions.push((time, parse_action()?));
    Ok(())
}

pub fn parse_number(key: &str, value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("`{key}` is `{value}`; write a whole number"))
}

/// Parses `KEY=NUMBER` words into a map, rejecting duplicate keys.
pub fn parse_pairs<'a>(words: &[&'a str]) -> Result<BTreeMap<&'a str, u64>, String> {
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
        let parsed = pairs.get(key);
        *value = *parsed.ok_or_else(|| format!("`{key}` is missing; write `{key}=NUMBER`"))?;
    }
    Ok(values)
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
