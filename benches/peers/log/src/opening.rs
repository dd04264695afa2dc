//! Benchmarks opening, replaying and randomly reading a large log with a warm page cache, for each
//! log implementation whose reopening is benchmarked.

use crate::subjects::{Durability, Log, Opening, Result, SUBJECTS};
use crate::{Effort, clear};
use holm_benches::baseline::checksum_files;
use holm_benches::median;
use holm_benches::records::Records;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The size of a record, in bytes.
pub(crate) const RECORD_BYTES: u64 = 1 << 10;
/// The number of records in each read and write.
const BATCH: u64 = 64;
/// The number of batches (1 MiB) after which a log is synced while it is written.
const BATCHES_PER_SYNC: u64 = 16;
const MEBIBYTE: u64 = 1 << 20;
const GIGABYTE: f64 = 1e9;
/// The parameters of a linear congruential generator with a full period.
const LCG_MULTIPLIER: u64 = 1_664_525;
const LCG_INCREMENT: u64 = 1_013_904_223;
const LCG_MODULUS: u64 = 1 << 32;

/// One way to open a log, with the seconds that opening, replaying and random reads took in each
/// round.
struct Subject {
    opening: Opening,
    directory: PathBuf,
    open: Vec<f64>,
    replay: Vec<f64>,
    random: Vec<f64>,
}

/// Writes a large log with each subject (log implementation), then measures and prints the open
/// time, replay throughput and random read rate. The baseline reads and checksums the files of
/// Holm's log, which are in the subdirectory `0`.
pub(crate) fn measure(root: &Path, effort: Effort) -> Result<()> {
    clear(root)?;
    let count = effort.log_bytes / RECORD_BYTES;
    let mut subjects = write(root, count)?;

    let mut baseline = Vec::new();
    for _ in 0..effort.rounds {
        baseline.push(seconds(|| Ok(checksum_files(&root.join("0"))?))?);
        for subject in &mut subjects {
            round(subject, count, effort.random_reads)?;
        }
    }

    println!("\na log of {} MiB in records of 1 KiB, warm", effort.log_bytes / MEBIBYTE);
    println!("{:<22}{:>10}{:>16}{:>18}", "", "open, s", "replay, GB/s", "random reads/s");
    println!(
        "{:<22}{:>10.3}  (the files of holm-wal, read and summed)",
        "baseline",
        median(baseline)
    );

    #[expect(clippy::cast_precision_loss, reason = "figures for people")]
    let gigabytes = effort.log_bytes as f64 / GIGABYTE;
    #[expect(clippy::cast_precision_loss, reason = "figures for people")]
    let reads = effort.random_reads as f64;
    for Subject { opening: (name, _), open, replay, random, .. } in subjects {
        for (case, seconds) in [("open", &open), ("replay", &replay), ("random reads", &random)] {
            holm_benches::csv::record(case, name, "seconds", seconds);
        }

        let replay_rate = gigabytes / median(replay);
        let read_rate = reads / median(random);
        println!("{name:<22}{:>10.3}{replay_rate:>16.2}{read_rate:>18.0}", median(open));
    }
    Ok(())
}

/// Writes a log of `count` records with each subject (log implementation) that has a way to reopen
/// its log. Returns one entry, without measurements yet, for each such way.
fn write(root: &Path, count: u64) -> Result<Vec<Subject>> {
    let pool = Records::new(0, usize::try_from(BATCH)?, usize::try_from(RECORD_BYTES)?);
    let mut subjects = Vec::new();
    let reopenable = SUBJECTS.iter().filter(|subject| !subject.open.is_empty());
    for (position, subject) in reopenable.enumerate() {
        let directory = root.join(position.to_string());
        fs::create_dir_all(root)?;

        let mut log = (subject.create)(&directory, Durability::Buffered)?;
        for batch in 1..=count / BATCH {
            let is_last = batch == count / BATCH;
            let is_sync_due = batch % BATCHES_PER_SYNC == 0 || is_last;
            let durability = if is_sync_due { Durability::Durable } else { Durability::Buffered };
            log.prepare(&pool);
            log.append(&pool, durability)?;
        }
        drop(log);

        subjects.extend(subject.open.iter().map(|opening| Subject {
            opening: *opening,
            directory: directory.clone(),
            open: Vec::new(),
            replay: Vec::new(),
            random: Vec::new(),
        }));
    }
    Ok(subjects)
}

/// Opens the subject's log, replays it, and reads random records. Records the duration of each
/// step.
fn round(subject: &mut Subject, count: u64, random_reads: u64) -> Result<()> {
    let (name, open) = subject.opening;
    let mut opened = None;
    subject.open.push(seconds(|| {
        opened = Some(open(&subject.directory)?);
        Ok(())
    })?);
    let log = opened.ok_or("the log was not opened")?;

    subject.replay.push(seconds(|| {
        let mut next = 1;
        while next <= count {
            let read = read(&*log, next, BATCH.min(count + 1 - next))?;
            next += read;
        }
        Ok(())
    })?);

    let mut random = 0;
    subject.random.push(seconds(|| {
        for _ in 0..random_reads {
            // The output of a linear congruential generator is scaled to the range 1 to `count`.
            random = (random * LCG_MULTIPLIER + LCG_INCREMENT) % LCG_MODULUS;
            let record = random * count / LCG_MODULUS + 1;
            read(&*log, record, 1)?;
        }
        Ok(())
    })?);

    if log.read(count, 1)? as u64 != RECORD_BYTES {
        return Err(format!("{name}: the last record is incomplete").into());
    }
    Ok(())
}

/// Reads about `count` records, and returns the number of complete records that were read.
fn read(log: &dyn Log, first: u64, count: u64) -> Result<u64> {
    let records = log.read(first, count)? as u64 / RECORD_BYTES;
    if records == 0 { Err(format!("nothing at record {first}").into()) } else { Ok(records) }
}

/// Calls `run`, and returns its duration in seconds.
fn seconds<T>(run: impl FnOnce() -> Result<T>) -> Result<f64> {
    let start = Instant::now();
    run()?;
    Ok(start.elapsed().as_secs_f64())
}
