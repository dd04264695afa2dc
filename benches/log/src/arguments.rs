//! The command line, and the cases that it selects.

use crate::measure::Case;
use bytesize::ByteSize;
use clap::Parser;
use clap::builder::RangedU64ValueParser;
use holm_benches::Result;
use std::path::PathBuf;
use std::time::Duration;

/// A record starts with a marker and its number, by which it is found in the files.
const RECORD_BYTES_MIN: u64 = 16;
const BATCH_RECORDS_MAX: u64 = 1 << 20;
const WRITERS_MAX: u64 = 1024;
/// The limit for one batch of each writer, because a round must fit into memory and one segment.
const IN_FLIGHT_MAX: ByteSize = ByteSize::mib(80);

/// Measures durable appends to Holm's log, beside pwrite and a memory map.
///
/// --size, --batch and --writers take lists such as 1,8,64. Each combination is one case.
#[derive(Parser)]
#[command(allow_negative_numbers = true)]
pub(crate) struct Arguments {
    /// A directory on the disk to measure [default: `BENCH_DIR`, or target/bench]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// The bytes in a record
    #[arg(long, value_delimiter = ',', default_value = "128,1KiB,16KiB", value_parser = size)]
    size: Vec<usize>,
    /// The records that a writer appends before it waits for a sync
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    #[arg(value_parser = count(BATCH_RECORDS_MAX))]
    batch: Vec<usize>,
    /// The threads that append to one log, and share its syncs
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = count(WRITERS_MAX))]
    writers: Vec<usize>,
    /// The duration of each case, including the preparation of its files. At least five rounds run
    #[arg(long, default_value = "5", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Where to create the directory log-N with the results [default: target/bench]
    #[arg(long)]
    pub(crate) out: Option<PathBuf>,
}

impl Arguments {
    /// Returns all combinations of the lists, or an error if one is too large.
    pub(crate) fn cases(&self) -> Result<Vec<Case>> {
        let mut cases = Vec::new();
        for &writers in &self.writers {
            for &batch in &self.batch {
                for &size in &self.size {
                    cases.push(Case { writers, batch, size });
                }
            }
        }
        cases.sort();
        cases.dedup();

        for case in &cases {
            let in_flight = ByteSize(case.batch_bytes() as u64 * case.writers as u64);
            if in_flight > IN_FLIGHT_MAX {
                let problem = format!("{in_flight} in flight exceed the limit of {IN_FLIGHT_MAX}");
                return Err(format!("{case}: {problem}; lower --size, --batch or --writers").into());
            }
        }
        Ok(cases)
    }
}

fn count(max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max)
}

fn size(text: &str) -> std::result::Result<usize, String> {
    let size: ByteSize = text.parse().map_err(|_| "expected a size such as 128 or 4KiB")?;
    if size.as_u64() < RECORD_BYTES_MIN || size > IN_FLIGHT_MAX {
        return Err(format!("a record has from {RECORD_BYTES_MIN} bytes to {IN_FLIGHT_MAX}"));
    }
    usize::try_from(size.as_u64()).map_err(|error| error.to_string())
}

fn seconds(text: &str) -> std::result::Result<Duration, &'static str> {
    match text.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(duration)) if !duration.is_zero() => Ok(duration),
        _ => Err("expected a positive number of seconds"),
    }
}
