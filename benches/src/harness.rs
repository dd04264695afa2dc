//! `Harness` runs the in-process benchmarks under criterion, which provides the command line,
//! filters, saved baselines and confidence intervals.
//!
//! Criterion measures one function after another, and the speed of a shared machine changes in
//! between. Each iteration therefore runs all subjects of a case in turn. Criterion gets the result
//! of the first subject, and a table after its output compares all of them.

use crate::{Result, Summary, csv};
use criterion::measurement::{Measurement, ValueFormatter, WallTime};
use criterion::{Criterion, SamplingMode, Throughput};
use std::time::Duration;

const NANOS_PER_SECOND: f64 = 1e9;

/// A name, and a function that runs one round and returns its rate per second.
pub type Subject<'a> = (&'a str, &'a dyn Fn() -> Result<f64>);

/// The cases of one benchmark program.
pub struct Harness {
    name: &'static str,
    criterion: Criterion<Seconds>,
    has_results: bool,
}

impl Harness {
    /// Reads criterion's command line, and exits if it is invalid or asks for help.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        let criterion = Criterion::default()
            .with_measurement(Seconds)
            .sample_size(15)
            .nresamples(10_000)
            .warm_up_time(Duration::from_millis(100))
            .measurement_time(Duration::from_secs(3))
            .configure_from_args();
        Self { name, criterion, has_results: false }
    }

    /// Measures the subjects of one case in interleaved rounds. Returns their median rates, or
    /// `None` if the command line does not select the case.
    ///
    /// # Errors
    /// If the CSV file can't be created.
    ///
    /// # Panics
    /// If a round fails.
    pub fn compare<const N: usize>(
        &mut self,
        case: &str,
        unit: &str,
        subjects: [Subject<'_>; N],
    ) -> Result<Option<[f64; N]>> {
        let mut rates = [const { Vec::new() }; N];
        let mut round = |_| {
            for ((name, run), rates) in subjects.iter().zip(&mut rates) {
                rates.push(run().unwrap_or_else(|error| panic!("{name}: {error}")));
            }
            // Criterion expects a time, and gets that of the first subject.
            1.0 / rates[0].last().expect("a round has run")
        };

        let mut group = self.criterion.benchmark_group(self.name);
        group.sampling_mode(SamplingMode::Flat).throughput(Throughput::Elements(1));
        group.bench_function(case, |bencher| {
            bencher.iter_custom(|rounds| (0..rounds).map(&mut round).sum());
        });
        group.finish();

        let Some(first) = Summary::of(rates[0].clone()) else { return Ok(None) };
        if !self.has_results {
            self.has_results = true;
            csv::create(self.name)?;
        }

        println!("{unit} in {} rounds: median, interquartile range, ratio", rates[0].len());
        let (first_name, _) = subjects[0];
        let mut medians = [0.0; N];
        for (position, (name, _)) in subjects.into_iter().enumerate() {
            csv::record(case, name, unit, &rates[position]);

            // A ratio within one round cancels slow changes in the machine's speed.
            if position > 0 {
                let pairs = rates[0].iter().zip(&rates[position]);
                let ratios: Vec<_> = pairs.map(|(first, rate)| first / rate).collect();
                csv::record(case, name, "ratio", &ratios);
            }

            let summary = Summary::of(rates[position].clone()).expect("all subjects have run");
            let ratio = first.median / summary.median;
            println!("  {name:<32}{summary}  {first_name} is {ratio:.2} of this");
            medians[position] = summary.median;
        }
        Ok(Some(medians))
    }

    /// Checks that `cargo bench` has measured something.
    ///
    /// # Errors
    /// If the filter on the command line has selected no case.
    pub fn finish(self) -> Result<()> {
        let has_flag = |flag: &str| std::env::args_os().any(|argument| argument == flag);
        if !self.has_results && has_flag("--bench") && !has_flag("--list") {
            return Err(format!("the filter matches no case of {}; try --list", self.name).into());
        }
        Ok(())
    }
}

/// A time that the subjects measure themselves. A `Duration` would round it to nanoseconds.
struct Seconds;

impl Measurement for Seconds {
    type Intermediate = ();
    type Value = f64;

    fn start(&self) {}

    fn end(&self, (): ()) -> f64 {
        unreachable!("only `iter_custom` is used")
    }

    fn add(&self, one: &f64, other: &f64) -> f64 {
        one + other
    }

    fn zero(&self) -> f64 {
        0.0
    }

    fn to_f64(&self, seconds: &f64) -> f64 {
        seconds * NANOS_PER_SECOND
    }

    fn formatter(&self) -> &dyn ValueFormatter {
        WallTime.formatter()
    }
}
