//! Defines a simulator's settings, with their `set` lines, from one list.

use super::value::{Notation, Value};

/// Access by key to the settings of any simulator.
pub trait AnySettings: Default {
    const NOTATIONS: &[Notation];
    /// The doc comment of each setting, in the order of the notations.
    const DESCRIPTIONS: &[&str];

    /// Panics if there is no such setting, as does [`set`](Self::set).
    fn get(&self, key: &str) -> Value;

    fn set(&mut self, key: &str, value: Value);

    /// Gives a setting its first word, such as `off`, or else 0.
    fn disable(&mut self, key: &str) {
        let notation = Self::NOTATIONS.iter().find(|notation| notation.key == key);
        let word = notation.and_then(|notation| notation.words.first().copied());
        self.set(key, word.map_or(Value::Number(0), Value::Word));
    }

    /// Formats a `set` line for each setting that differs from `defaults`.
    fn text(&self, defaults: &Self) -> String {
        let mut text = String::new();
        for notation in Self::NOTATIONS {
            let value = self.get(notation.key);
            if value != defaults.get(notation.key) {
                text += &format!("set {} {}\n", notation.key, notation.format(value));
            }
        }
        text
    }

    /// Applies one line, given the words after `set`.
    fn parse_line(&mut self, words: &[&str]) -> Result<(), String> {
        let [key, text] = words else {
            return Err("`set` takes a key and a value without spaces, as in `set seed 3`".into());
        };

        let has_key = |notation: &&Notation| notation.key.eq_ignore_ascii_case(key);
        let Some(notation) = Self::NOTATIONS.iter().find(has_key) else {
            let keys: Vec<_> = Self::NOTATIONS.iter().map(|notation| notation.key).collect();
            return Err(format!("`{key}` is not a setting; expected one of {}", keys.join(", ")));
        };

        self.set(notation.key, notation.parse(text)?);
        Ok(())
    }
}

/// Defines `Settings` from lines of the form `key: Type = DEFAULT;`. The line of a number continues
/// with `, Unit in BOUNDS`. Files omit defaults, so a changed default needs a new format version.
/// `holm-sim settings` prints the doc comments, so write them for the author of a schedule.
#[doc(hidden)]
#[macro_export]
macro_rules! schedule_settings {
    ($(
        $(#[doc = $doc:literal])*
        $key:ident: $type:ty = $default:expr $(, $unit:ident in $bounds:expr)?;
    )*) => {
        /// The settings of a run. The declaration of each number names its unit.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($(#[doc = $doc])* pub $key: $type,)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($key: $default),* }
            }
        }

        const _: () = {
            use $crate::common::schedule::value::{FieldType, Notation, Unit, Value};

            impl $crate::common::schedule::settings::AnySettings for Settings {
                const NOTATIONS: &[Notation] = &[$(
                    Notation::of::<$type>(stringify!($key))
                        $(.written(stringify!($key), Unit::$unit).within($bounds))?
                ),*];
                const DESCRIPTIONS: &[&str] = &[$(concat!($($doc, "\n"),*)),*];

                fn get(&self, key: &str) -> Value {
                    match key {
                        $(stringify!($key) => self.$key.value(),)*
                        _ => unreachable!("`{key}` is not a setting"),
                    }
                }

                fn set(&mut self, key: &str, value: Value) {
                    match key {
                        $(stringify!($key) => self.$key = FieldType::from_value(value),)*
                        _ => unreachable!("`{key}` is not a setting"),
                    }
                }
            }
        };
    };
}
pub use schedule_settings as settings;
