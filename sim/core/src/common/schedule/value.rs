//! The values of settings and of the fields of actions, and their text: a word, or a decimal number
//! with a unit. No conversion rounds, so a printed value parses to itself.

use super::step::{Naming, format_members};
use std::ops::RangeInclusive;

/// The value of a field of any type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    Number(u64),
    Word(&'static str),
    /// Several numbers from 1 to 64, of which `n` is bit `n - 1`.
    Set(u64),
}

impl Value {
    pub const fn number(self) -> Option<u64> {
        match self {
            Self::Number(number) => Some(number),
            Self::Word(_) | Self::Set(_) => None,
        }
    }

    /// Returns the value for these distinct numbers, or `None` if a set can't hold one of them.
    pub fn set_of(numbers: &[u64]) -> Option<Self> {
        if let [number] = numbers {
            return Some(Self::Number(*number));
        }

        let bit = |number: &u64| 1_u64.checked_shl(number.checked_sub(1)?.try_into().ok()?);
        numbers.iter().try_fold(0, |bits, number| Some(bits | bit(number)?)).map(Self::Set)
    }

    /// Returns the number, or those of the set in ascending order.
    pub fn numbers(self) -> impl Iterator<Item = u64> {
        let bits = if let Self::Set(bits) = self { bits } else { 0 };
        let length = u64::BITS - bits.leading_zeros();
        let in_set = (0..length).filter(move |bit| bits >> bit & 1 == 1);
        self.number().into_iter().chain(in_set.map(|bit| u64::from(bit) + 1))
    }
}

/// A type that a field can have.
pub trait FieldType: Copy {
    /// The values that are words.
    const WORDS: &[&str] = &[];
    /// Whether some values are numbers.
    const HAS_NUMBERS: bool = true;
    /// Whether some values are sets.
    const HAS_SETS: bool = false;

    fn value(self) -> Value;

    /// The inverse of [`value`](Self::value). May panic for the value of another type.
    fn from_value(value: Value) -> Self;
}

impl FieldType for u64 {
    fn value(self) -> Value {
        Value::Number(self)
    }

    fn from_value(value: Value) -> Self {
        value.number().expect("the field is a number")
    }
}

impl FieldType for Option<u64> {
    const WORDS: &[&str] = &["none"];

    fn value(self) -> Value {
        self.map_or(Value::Word("none"), Value::Number)
    }

    fn from_value(value: Value) -> Self {
        value.number()
    }
}

/// Makes a type a [`FieldType`], given the word for each of its values.
#[doc(hidden)]
#[macro_export]
macro_rules! schedule_words {
    ($type:ty { $($word:literal => $value:expr),* $(,)? }) => {
        impl $crate::common::schedule::value::FieldType for $type {
            const WORDS: &[&str] = &[$($word),*];
            const HAS_NUMBERS: bool = false;

            fn value(self) -> $crate::common::schedule::value::Value {
                let position = [$($value),*].iter().position(|value| *value == self);
                let word = Self::WORDS[position.expect("each value has a word")];
                $crate::common::schedule::value::Value::Word(word)
            }

            fn from_value(value: $crate::common::schedule::value::Value) -> Self {
                match value {
                    $($crate::common::schedule::value::Value::Word($word) => $value,)*
                    _ => unreachable!("{value:?} has another type"),
                }
            }
        }
    };
}
pub use schedule_words as words;

words!(bool { "off" => false, "on" => true });

/// A type of words whose `Option` is a [`FieldType`] too.
pub trait OptionalWord: FieldType {
    /// `none`, followed by the type's own words.
    const WORDS_WITH_NONE: &[&str];
}

impl<T: OptionalWord> FieldType for Option<T> {
    const WORDS: &[&str] = T::WORDS_WITH_NONE;
    const HAS_NUMBERS: bool = false;

    fn value(self) -> Value {
        self.map_or(Value::Word("none"), T::value)
    }

    fn from_value(value: Value) -> Self {
        (value != Value::Word("none")).then(|| T::from_value(value))
    }
}

/// What the number in a field counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Plain,
    Micros,
    Millis,
    Millionths,
    Permille,
    Bytes,
    BytesPerSecond,
    BytesPerMilli,
}

impl Unit {
    /// Returns the suffixes of a number, each with its multiple of this unit, in ascending order.
    const fn suffixes(self) -> &'static [(&'static str, u64)] {
        match self {
            Self::Plain => &[("", 1)],
            Self::Micros => &[("us", 1), ("ms", 1_000), ("s", 1_000_000)],
            Self::Millis => &[("ms", 1), ("s", 1_000)],
            Self::Millionths => &[("%", 10_000)],
            Self::Permille => &[("%", 10)],
            Self::Bytes => &[("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)],
            Self::BytesPerSecond => &[("B/s", 1), ("kB/s", 1_000), ("MB/s", 1_000_000)],
            Self::BytesPerMilli => &[("kB/s", 1), ("MB/s", 1_000)],
        }
    }

    /// Formats a number with the largest suffix that fits. Sizes get no fraction.
    pub fn format(self, number: u64) -> String {
        let fits = |scale| number >= scale && (self != Self::Bytes || number.is_multiple_of(scale));
        let suffixes = self.suffixes();
        let (suffix, scale) =
            *suffixes.iter().rfind(|(_, scale)| fits(*scale)).unwrap_or(&suffixes[0]);

        let whole = number / scale;
        if number.is_multiple_of(scale) {
            return format!("{whole}{suffix}");
        }

        let fraction = format!("{:01$}", number % scale, scale.ilog10() as usize);
        format!("{whole}.{}{suffix}", fraction.trim_end_matches('0'))
    }

    /// Parses a number with a suffix. Returns `None` unless it is a whole number of this unit.
    fn parse(self, text: &str) -> Option<u64> {
        // `1.000` may mean a thousand, and `Mb/s` or `MBps` may mean bytes or bits.
        if self == Self::Plain {
            return text.parse().ok();
        }
        if text.ends_with("b/s") || text.ends_with("Bps") {
            return None;
        }

        let suffix = text.trim_start_matches(|symbol| matches!(symbol, '0'..='9' | '.'));
        let decimal = text.strip_suffix(suffix)?;
        let suffix = suffix.replace(['µ', 'μ'], "u");
        let (scale, scale_divisor) = self.scale_of(&suffix)?;

        let (whole, fraction) = decimal.split_once('.').unwrap_or((decimal, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor =
            10_u128.checked_pow(fraction.len().try_into().ok()?)?.checked_mul(scale_divisor)?;
        let scaled = digits.checked_mul(scale.into())?;
        u64::try_from(scaled / divisor).ok().filter(|_| scaled.is_multiple_of(divisor))
    }

    /// Returns the multiple of this unit that a suffix stands for, as a fraction.
    fn scale_of(self, suffix: &str) -> Option<(u64, u128)> {
        const BITS_PER_BYTE: u128 = 8;
        /// The suffixes that are only read, each as a fraction of another one.
        const OTHERS: [(&str, &str, u64, u128); 14] = [
            ("sec", "s", 1, 1),
            ("m", "s", 60, 1),
            ("min", "s", 60, 1),
            ("h", "s", 3_600, 1),
            ("kB", "B", 1_000, 1),
            ("MB", "B", 1_000_000, 1),
            ("GB", "B", 1_000_000_000, 1),
            ("GB/s", "MB/s", 1_000, 1),
            ("kbit/s", "kB/s", 1, BITS_PER_BYTE),
            ("kbps", "kB/s", 1, BITS_PER_BYTE),
            ("Mbit/s", "MB/s", 1, BITS_PER_BYTE),
            ("Mbps", "MB/s", 1, BITS_PER_BYTE),
            ("Gbit/s", "MB/s", 1_000, BITS_PER_BYTE),
            ("Gbps", "MB/s", 1_000, BITS_PER_BYTE),
        ];

        let other = OTHERS.into_iter().find(|(known, ..)| known.eq_ignore_ascii_case(suffix));
        let (_, base, factor, divisor) = other.unwrap_or((suffix, suffix, 1, 1));
        let (_, scale) =
            self.suffixes().iter().find(|(known, _)| known.eq_ignore_ascii_case(base))?;
        Some((scale * factor, divisor))
    }

    /// Describes the accepted texts, for an error.
    fn expectation(self) -> String {
        if self == Self::Plain {
            return "a whole number".to_owned();
        }

        let suffixes: Vec<_> = self.suffixes().iter().map(|(suffix, _)| *suffix).collect();
        format!("a multiple of {}, with its unit ({})", self.format(1), suffixes.join(", "))
    }
}

/// How a field is written in a schedule, and which values it accepts.
#[derive(Clone, Copy)]
pub struct Notation {
    pub key: &'static str,
    pub unit: Unit,
    pub words: &'static [&'static str],
    pub has_numbers: bool,
    pub has_sets: bool,
    min: u64,
    max: u64,
}

impl Notation {
    /// Returns the notation of a field of the type `T`, without a unit or bounds.
    pub const fn of<T: FieldType>(key: &'static str) -> Self {
        Self {
            key,
            unit: Unit::Plain,
            words: T::WORDS,
            has_numbers: T::HAS_NUMBERS,
            has_sets: T::HAS_SETS,
            min: 0,
            max: u64::MAX,
        }
    }

    pub const fn number(key: &'static str, unit: Unit) -> Self {
        Self::of::<u64>(key).written(key, unit)
    }

    pub const fn written(self, key: &'static str, unit: Unit) -> Self {
        Self { key, unit, ..self }
    }

    pub const fn within(self, bounds: RangeInclusive<u64>) -> Self {
        Self { min: *bounds.start(), max: *bounds.end(), ..self }
    }

    pub fn format(&self, value: Value) -> String {
        match value {
            Value::Number(number) => self.unit.format(number),
            Value::Word(word) => word.to_owned(),
            Value::Set(_) => format_members(value.numbers(), Naming::ById),
        }
    }

    pub fn has_word(&self, text: &str) -> bool {
        self.words.iter().any(|word| word.eq_ignore_ascii_case(text))
    }

    /// Formats ` KEY=VALUE`, with the space that separates it from the previous word.
    pub fn pair(&self, value: impl FieldType) -> String {
        format!(" {}={}", self.key, self.format(value.value()))
    }

    pub fn parse(&self, text: &str) -> Result<Value, String> {
        if let Some(word) = self.words.iter().find(|word| word.eq_ignore_ascii_case(text)) {
            return Ok(Value::Word(word));
        }

        let Some(number) = self.unit.parse(text).filter(|_| self.has_numbers) else {
            return Err(format!("`{}` is `{text}`; write {}", self.key, self.expectation()));
        };
        self.check_bounds(number)?;
        Ok(Value::Number(number))
    }

    /// Returns the lowest and the highest number that the field accepts.
    pub const fn bounds(&self) -> RangeInclusive<u64> {
        self.min..=self.max
    }

    pub fn check_bounds(&self, number: u64) -> Result<(), String> {
        if (self.min..=self.max).contains(&number) {
            return Ok(());
        }

        let [number, min, max] = [number, self.min, self.max].map(|value| self.unit.format(value));
        Err(format!("`{}` is {number}; write a number from {min} to {max}", self.key))
    }

    /// Describes the accepted texts, for an error.
    pub fn expectation(&self) -> String {
        let mut choices: Vec<_> = self.words.iter().map(|word| format!("`{word}`")).collect();
        if self.has_numbers {
            choices.push(self.unit.expectation());
        }
        choices.join(" or ")
    }
}

#[cfg(test)]
mod tests {
    use super::Unit::*;

    #[test]
    fn quantities_round_trip() {
        for (unit, number, text) in [
            (Micros, 1_500_000, "1.5s"),
            (Micros, 1_001, "1.001ms"),
            (Micros, u64::MAX, "18446744073709.551615s"),
            (Millis, 0, "0ms"),
            (Millionths, 20_000, "2%"),
            (Millionths, 1, "0.0001%"),
            (Permille, 1_105, "110.5%"),
            (Bytes, 16_384, "16KiB"),
            (Bytes, 4_608, "4608B"),
            (BytesPerSecond, 12_500_000, "12.5MB/s"),
            (BytesPerMilli, 16, "16kB/s"),
        ] {
            assert_eq!(unit.format(number), text);
            assert_eq!(unit.parse(text), Some(number));
        }
    }

    #[test]
    fn other_suffixes_are_read() {
        assert_eq!(Micros.parse("6min"), Some(360_000_000));
        assert_eq!(Millis.parse("1.5h"), Some(5_400_000));
        assert_eq!(Bytes.parse("2kB"), Some(2_000));
        assert_eq!(BytesPerMilli.parse("256kbit/s"), Some(32));
        assert_eq!(BytesPerMilli.parse("1kbit/s"), None);
    }

    #[test]
    fn inexact_or_ambiguous_quantities_are_refused() {
        for text in ["5", "s", "1,5s", "1.2.3s", "-1s", "0.5us", "18446744073710s"] {
            assert_eq!(Micros.parse(text), None, "{text}");
        }
        assert_eq!(BytesPerSecond.parse("8Mb/s"), None);
        assert_eq!(Plain.parse("1.000"), None);
    }
}
