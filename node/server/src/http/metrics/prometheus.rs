//! [`PrometheusWriter`]: an encoder for the Prometheus text format.

use holm_runtime::config::metrics::Distribution;
use std::fmt::{Display, Write};

/// Accumulates metrics in the Prometheus text format.
#[derive(Default)]
pub(super) struct PrometheusWriter {
    text: String,
    family: &'static str,
}

impl PrometheusWriter {
    /// Starts a metric family by writing its `HELP` and `TYPE` lines.
    pub(super) fn family(&mut self, name: &'static str, kind: &str, help: &str) {
        self.family = name;
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Adds a family with a single sample and no labels.
    pub(super) fn single(
        &mut self,
        name: &'static str,
        kind: &str,
        help: &str,
        value: impl Display,
    ) {
        self.family(name, kind, help);
        self.sample(&[], value);
    }

    /// Adds a sample to the current family.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.write_sample("", labels, value);
    }

    /// Adds a histogram of durations to the current family, converting microseconds to seconds.
    pub(super) fn duration_histogram(
        &mut self,
        labels: &[(&str, &str)],
        distribution: &Distribution,
    ) {
        self.histogram(labels, distribution, Decimal::seconds_from_micros);
    }

    /// Adds a histogram of unitless values to the current family.
    pub(super) fn value_histogram(&mut self, labels: &[(&str, &str)], distribution: &Distribution) {
        self.histogram(labels, distribution, |value| Decimal { value, digits: 0 });
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    /// Writes the cumulative `_bucket` samples, `_sum` and `_count` of a histogram. `scale`
    /// converts the bounds and the sum to the exported unit.
    fn histogram(
        &mut self,
        labels: &[(&str, &str)],
        distribution: &Distribution,
        scale: impl Fn(u64) -> Decimal,
    ) {
        let mut cumulative = 0;
        for (bucket, count) in distribution.counts.iter().enumerate() {
            cumulative += count;
            let bound = distribution
                .bounds
                .get(bucket)
                .map_or("+Inf".into(), |bound| scale(*bound).to_string());
            self.write_sample("_bucket", &[labels, &[("le", bound.as_str())]].concat(), cumulative);
        }

        self.write_sample("_sum", labels, scale(distribution.sum));
        self.write_sample("_count", labels, cumulative);
    }

    /// Writes one sample line of the current family, with `suffix` appended to the family name.
    fn write_sample(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let name = self.family;
        if labels.is_empty() {
            return self.line(format_args!("{name}{suffix} {value}"));
        }

        let labels: Vec<_> = labels
            .iter()
            .map(|(label, text)| format!("{label}=\"{}\"", escape_label(text)))
            .collect();
        self.line(format_args!("{name}{suffix}{{{}}} {value}", labels.join(",")));
    }

    fn line(&mut self, line: impl Display) {
        writeln!(self.text, "{line}").expect("writing to a String can't fail");
    }
}

/// A fixed-point number, `value` / 10^`digits`, displayed without trailing zeros.
pub(super) struct Decimal {
    value: u64,
    digits: u32,
}

impl Decimal {
    pub(super) const fn seconds_from_millis(millis: u64) -> Self {
        Self { value: millis, digits: 3 }
    }

    const fn seconds_from_micros(micros: u64) -> Self {
        Self { value: micros, digits: 6 }
    }
}

impl Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let divisor = 10_u64.pow(self.digits);
        let whole = self.value / divisor;
        let fraction = self.value % divisor;
        if fraction == 0 {
            return write!(f, "{whole}");
        }

        let width = usize::try_from(self.digits).unwrap_or(0);
        let fraction = format!("{fraction:0width$}");
        write!(f, "{whole}.{}", fraction.trim_end_matches('0'))
    }
}

fn escape_label(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
