//! Parses the durations and sizes of all flags and settings.

use bytesize::ByteSize;
use serde::de::{Deserializer, Error, Visitor};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// The longest lifetime of a key or a ticket.
pub const TTL_MAX: Duration = Duration::from_secs(400 * 86_400);
/// The highest value of a `--timeout` flag.
const TIMEOUT_MAX: Duration = Duration::from_hours(1);
/// The most digits in a duration with a unit. `humantime` panics on a sum of exactly 2^64 seconds,
/// which takes more digits to write.
const DIGITS_MAX: usize = 16;

const DURATION_EXPECTED: &str = "expected a duration, such as 500ms, 10s, 5m, 2h or 7d";

/// Parses a duration within `range`, such as `500ms`, `1.5s`, `1h 30m` or `7 days`. A bare number
/// means seconds.
pub fn parse_duration(text: &str, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    let duration = parse_with_default_unit(text, "s")?;
    if range.contains(&duration) {
        return Ok(duration);
    }

    let min = format_limit(*range.start());
    let max = format_limit(*range.end());
    Err(format!("expected a duration from {min} to {max}"))
}

/// Formats a limit. Long ones are written in days, which are more exact than months and years.
fn format_limit(limit: Duration) -> String {
    let ms = limit.as_millis();
    let mut units = [("d", 86_400_000), ("h", 3_600_000), ("s", 1_000)].into_iter();
    let (name, unit_ms) = units.find(|(_, unit)| ms.is_multiple_of(*unit)).unwrap_or(("ms", 1));
    format!("{}{name}", ms / unit_ms)
}

/// Parses the value of a `--timeout` flag.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    parse_duration(text, MILLISECOND..=TIMEOUT_MAX)
}

/// Parses a setting in milliseconds: a bare number, or a duration with a unit.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    count_units(text, MILLISECOND, "ms")
}

/// Parses a setting in seconds: a bare number, or a duration with a unit.
pub fn parse_s(text: &str) -> Result<u64, String> {
    count_units(text, SECOND, "seconds")
}

/// Parses a duration as a whole number of `unit`, which is called `name`.
fn count_units(text: &str, unit: Duration, name: &str) -> Result<u64, String> {
    // A bare number may have any number of digits.
    if let Ok(count) = trim(text).parse() {
        return Ok(count);
    }

    let duration = parse_with_default_unit(text, name)?;
    if !duration.as_nanos().is_multiple_of(unit.as_nanos()) {
        return Err(format!("expected a whole number of {name}"));
    }
    u64::try_from(duration.as_nanos() / unit.as_nanos()).map_err(|_| "too long".to_owned())
}

/// Parses a sum of durations, such as `1h 30m`. A bare number gets `default_unit`.
fn parse_with_default_unit(text: &str, default_unit: &str) -> Result<Duration, String> {
    let text = trim(text);
    // Case is ignored, except where it matters: other programs read `1M` as a month.
    if text.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous; write m for minutes, or d for days".to_owned());
    }

    // `humantime` ignores spaces within a number, and would read `1 30m` as `130m`.
    let mut numbers = text.split(char::is_alphabetic);
    if numbers.any(|number| number.trim().contains(char::is_whitespace)) {
        return Err("a number has no unit; write one for each number, such as 1h 30m".to_owned());
    }
    if text.matches(char::is_numeric).count() > DIGITS_MAX {
        return Err(DURATION_EXPECTED.to_owned());
    }

    let unit = if text.contains(char::is_alphabetic) { "" } else { default_unit };
    let text = text.to_lowercase() + unit;
    humantime::parse_duration(&text).map_err(|_| DURATION_EXPECTED.to_owned())
}

/// Parses a size in bytes, such as `5000000`, `20MB` or `1.5 GiB`. Units without an `i` are powers
/// of 1,000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    // A bare fraction has lost its unit. Only some versions of `bytesize` refuse it.
    let text = trim(text);
    let is_bare_fraction = text.contains('.') && !text.contains(char::is_alphabetic);

    match text.parse() {
        Ok(ByteSize(bytes)) if !is_bare_fraction => Ok(bytes),
        _ => Err("expected a size, such as 5000000, 20MB or 4MiB".to_owned()),
    }
}

/// Like [`parse_size`], for a size in memory.
pub(crate) fn parse_buffer_size(text: &str) -> Result<usize, String> {
    usize::try_from(parse_size(text)?).map_err(|_| "too large".to_owned())
}

/// Removes surrounding whitespace and leading plus signs.
fn trim(text: &str) -> &str {
    text.trim().trim_start_matches('+').trim_start()
}

/// Defines a function for `#[serde(deserialize_with)]` for each parser. In a configuration file,
/// the value is then a number, or a string with a unit.
macro_rules! deserializers {
    ($($name:ident: $parse:ident -> $type:ty;)*) => {$(
        pub(super) fn $name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<$type>, D::Error> {
            from.deserialize_any(Quantity($parse)).map(Some)
        }
    )*};
}

deserializers! {
    deserialize_ms: parse_ms -> u64;
    deserialize_s: parse_s -> u64;
    deserialize_size: parse_size -> u64;
    deserialize_buffer_size: parse_buffer_size -> usize;
}

/// Reads a number or a string with a parser of this module.
struct Quantity<T>(fn(&str) -> Result<T, String>);

impl<T> Visitor<'_> for Quantity<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number, or a string with a unit")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        self.0(text).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_accepts_common_spellings() {
        for text in ["90", "+90", "90s", " 90 S\n", "1m30s", "1m 30s", "1.5min", "90000ms", "90.0"]
        {
            assert_eq!(parse_timeout(text), Ok(Duration::from_secs(90)), "{text}");
        }
        assert_eq!((parse_ms("150"), parse_ms("2s"), parse_s("2H")), (Ok(150), Ok(2000), Ok(7200)));
    }

    #[test]
    fn invalid_duration_names_its_cause() {
        for (text, cause) in [
            ("0", "from 1ms to 1h"),
            ("61m", "from 1ms to 1h"),
            ("1M", "ambiguous"),
            ("", "such as"),
            ("-1s", "such as"),
            ("1,5s", "such as"),
            ("18446744073709551615s 1000ms", "such as"),
            ("1m30", "such as"),
            ("1 30m", "has no unit"),
            ("1h 1 .5m", "has no unit"),
            ("99999999999999999999d", "such as"),
        ] {
            let error = parse_timeout(text).expect_err(text);
            assert!(error.contains(cause), "{text}: {error}");
        }
        assert_eq!(parse_s("1500ms"), Err("expected a whole number of seconds".to_owned()));
        let error = parse_duration("2y", SECOND..=TTL_MAX);
        assert_eq!(error, Err("expected a duration from 1s to 400d".to_owned()));
    }

    #[test]
    fn unusual_values_keep_released_meaning() {
        assert_eq!((parse_size("++1"), parse_s("+ 5s")), (Ok(1), Ok(5)));
        assert_eq!((parse_size("1M"), parse_size("1m")), (Ok(1_000_000), Ok(1_000_000)));
        assert_eq!((parse_ms("1MS"), parse_ms("1 Min")), (Ok(1), Ok(60_000)));
        assert_eq!(parse_ms(&u64::MAX.to_string()), Ok(u64::MAX));
    }

    #[test]
    fn size_accepts_decimal_and_binary_units() {
        for text in ["1572864", "1536KiB", "1.5 mib", " 1572.864kB\n", "1572864b"] {
            assert_eq!(parse_size(text), Ok(1_572_864), "{text}");
        }
        for text in ["", "-1", "1,5MB", "MB", "1.5", "1ib", "1k 1k", "5 seconds"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
