//! Formats durations for messages.

use std::time::Duration;

/// Formats whole seconds in at most two units, such as `3h 20m`.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    let exact = humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string();
    exact.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_duration_has_at_most_two_units() {
        let texts = [999, 1_500, 12_015_000].map(|ms| format_duration(Duration::from_millis(ms)));
        assert_eq!(texts, ["0s", "1s", "3h 20m"]);
    }
}
