//! The time to open and read a log: opening with full checksum verification, opening by footers,
//! sequential replay, and random reads. The baselines only checksum the same bytes. All are
//! measured with a warm page cache, and two also with a cold one. Reports medians of several
//! rounds.
//!
//! `cargo bench -p holm-benches --bench wal_open [-- DIRECTORY [MIB]]`: by default 1 GiB of data in
//! records of 1 KiB.
#![forbid(unsafe_code)]

use bytes::Bytes;
use holm_benches::baseline::checksum_files;
use holm_benches::{Result, median};
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

const ROUNDS: usize = 5;
const RECORD_BYTES: u64 = 1 << 10;
const RANDOM_READS: u64 = 200_000;
/// The size of a record, including its header and the entry's fields.
const ENCODED_RECORD_BYTES: usize = (1 << 10) + 40;
/// The maximum size of one read during replay, in bytes.
const REPLAYED_BYTES: u64 = 1 << 20;

/// Writes a large log, and prints the times to open, replay and randomly read it, beside their
/// baselines. The optional arguments are the directory and the log's size in MiB.
fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with('-'));
    let root = arguments.next().map_or_else(|| env!("CARGO_TARGET_TMPDIR").into(), PathBuf::from);
    let mib: u64 = arguments.next().map_or(Ok(1024), |mib| mib.parse())?;
    let path = root.join("wal_open");
    if path.exists() {
        fs::remove_dir_all(&path)?;
    }
    let records = (mib << 20) / RECORD_BYTES;
    write(&path, records)?;
    let cold = cold_rounds(&path)?;
    let warm = warm_rounds(&path, records)?;
    println!("a log of {records} records of 1 KiB, medians of {ROUNDS} rounds\n");
    println!("                                    cold      warm");
    let cold = |field: fn(&Cold) -> f64| {
        cold.as_ref().map_or_else(|| "-".to_owned(), |cold| format!("{:.3}", field(cold)))
    };
    let (cold_baseline, cold_open) = (cold(|cold| cold.baseline), cold(|cold| cold.open));
    println!("baseline: read and checksum    {cold_baseline:>9} {:>9.3} s", warm.files);
    println!("open, every checksum checked   {cold_open:>9} {:>9.3} s", warm.open);
    println!("open by footers                {:>9} {:>9.3} s", "-", warm.footers);
    println!("baseline: sequential checksums {:>9} {:>9.3} s", "-", warm.in_order);
    println!("replay                         {:>9} {:>9.3} s", "-", warm.replay);
    let reads = f64::from(u32::try_from(RANDOM_READS)?);
    println!(
        "baseline: random checksums     {:>9} {:>9.0} per second",
        "-",
        reads / warm.random_order
    );
    println!("random reads, checksum checked {:>9} {:>9.0} per second", "-", reads / warm.random);
    fs::remove_dir_all(&path)?;
    Ok(())
}

/// Durations with a cold page cache, in seconds.
struct Cold {
    baseline: f64,
    open: f64,
}

/// Runs the two measurements that read the whole log, with a cold page cache. Returns `None`, with
/// a warning, if the cache can't be dropped.
fn cold_rounds(path: &Path) -> Result<Option<Cold>> {
    let (mut baselines, mut opens) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let bytes = evict_cache(path)?;
        let before = fetched_bytes()?;
        baselines.push(time(|| Ok(checksum_files(path)?))?);
        evict_cache(path)?;
        let between = fetched_bytes()?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
        opens.push(time(|| discard_value(Wal::open(disk.clone(), Options::default())))?);
        let fetched_min = (between - before).min(fetched_bytes()? - between);
        if fetched_min < bytes / 100 * 95 {
            println!(
                "NOT COLD: of {bytes} bytes {fetched_min} were fetched from the device, so \
                 the pages were not dropped; use a directory on a disk, not on tmpfs\n"
            );
            return Ok(None);
        }
    }
    Ok(Some(Cold { baseline: median(baselines), open: median(opens) }))
}

fn discard_value<T>(opened: std::result::Result<T, holm_wal::Error>) -> Result<()> {
    drop(opened?);
    Ok(())
}

/// Durations with a warm page cache, in seconds.
struct Warm {
    files: f64,
    open: f64,
    footers: f64,
    in_order: f64,
    replay: f64,
    random_order: f64,
    random: f64,
}

/// Runs all measurements with a warm page cache, and returns their medians.
fn warm_rounds(path: &Path, records: u64) -> Result<Warm> {
    let mut seconds = [const { Vec::new() }; 7];
    for _ in 0..ROUNDS {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
        seconds[0].push(time(|| Ok(checksum_files(path)?))?);
        let mut opened = None;
        seconds[1].push(time(|| {
            opened = Some(Wal::open(disk.clone(), Options::default())?);
            Ok(())
        })?);
        drop(opened.take());
        seconds[2].push(time(|| {
            opened = Some(Wal::open_fast(disk.clone(), Options::default())?);
            Ok(())
        })?);
        let Some((wal, _)) = opened.take() else { return Err("it was just opened".into()) };
        let baseline = MappedRecords::map(&*disk, ENCODED_RECORD_BYTES)?;
        // The first access to the map has to load its pages.
        baseline.checksum_all(1..=records)?;
        seconds[3].push(time(|| baseline.checksum_all(1..=records))?);
        seconds[4].push(time(|| replay(&wal, records))?);
        seconds[5].push(time(|| baseline.checksum_all(scattered(records)))?);
        seconds[6].push(time(|| {
            scattered(records).try_for_each(|index| discard_value(wal.entry(Index(index))))
        })?);
    }
    let [files, open, footers, in_order, replay, random_order, random] = seconds.map(median);
    Ok(Warm { files, open, footers, in_order, replay, random_order, random })
}

/// Returns record numbers in pseudorandom order.
fn scattered(records: u64) -> impl Iterator<Item = u64> {
    let mut state = 0;
    (0..RANDOM_READS).map(move |_| {
        // A linear congruential generator with full period over the 32-bit numbers.
        state = (state * 1_664_525 + 1_013_904_223_u64) % (1 << 32);
        state * records / (1 << 32) + 1
    })
}

/// Reads all entries, in order.
fn replay(wal: &Wal, records: u64) -> Result<()> {
    let mut next = Index(1);
    while next.0 <= records {
        let entries = wal.entries(next..=Index(records), REPLAYED_BYTES)?;
        next = Index(next.0 + entries.len() as u64);
    }
    Ok(())
}

/// Creates a log of `records` entries of 1 KiB each, with a sync after every 1,024 entries.
fn write(path: &Path, records: u64) -> Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(path)?);
    let mut wal = Wal::create(disk.clone(), Options::default(), Identity::default())?;
    wal.keep_footers();
    for first in (1..=records).step_by(1024) {
        let entry = |index| Entry {
            id: EntryId::new(Term(1), Index(index)),
            time: LogTime(0),
            kind: EntryKind::Command,
            data: vec![7; 1 << 10].into(),
        };
        let entries: Vec<Entry> = (first..=records.min(first + 1023)).map(entry).collect();
        wal.append(&Batch { entries: &entries, ..Batch::default() })?;
        let job = wal.begin_sync().ok_or("a write waits")?.into_job();
        wal.finish_sync(job())?;
    }
    // A background job writes the footer of the last sealed segment; dropping the log waits for
    // that job.
    drop(wal);
    let (done, finished) = mpsc::channel();
    disk.run(Box::new(|| Ok(())), Box::new(move |result| drop(done.send(result))));
    Ok(finished.recv()??)
}

fn time<T>(run: impl FnOnce() -> Result<T>) -> Result<f64> {
    let start = Instant::now();
    run()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Makes the kernel drop the cached pages of the files in `directory`, which must not be mapped,
/// and returns the total size of the segments. Syncs first, because dirty pages are not dropped.
fn evict_cache(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file = File::open(entry.path())?;
        file.sync_all()?;
        drop_cached(&file)?;
        if entry.file_name().to_string_lossy().starts_with("segment-") {
            bytes += file.metadata()?.len();
        }
    }
    Ok(bytes)
}

#[cfg(target_os = "linux")]
fn drop_cached(file: &File) -> io::Result<()> {
    use rustix::fs::{Advice, fadvise};
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

#[cfg(not(target_os = "linux"))]
fn drop_cached(_: &File) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "dropping cached pages requires Linux"))
}

/// The number of bytes that this process has read from block devices.
fn fetched_bytes() -> io::Result<u64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    let line = counters.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    line.and_then(|bytes| bytes.parse().ok())
        .ok_or_else(|| io::Error::other("/proc/self/io does not report read_bytes"))
}

/// Mapped segment files, divided into records of equal size.
struct MappedRecords {
    files: Vec<Bytes>,
    bytes: usize,
}

impl MappedRecords {
    /// Maps the segments of `disk`, whose records have `bytes` bytes each.
    fn map(disk: &dyn Disk, bytes: usize) -> io::Result<Self> {
        let mut files = Vec::new();
        for name in disk.list()?.into_iter().filter(|name| name.starts_with("segment-")) {
            let file = disk.open(&name)?;
            let len = usize::try_from(file.len()).map_err(io::Error::other)?;
            files.push(file.read(0, len)?);
        }
        Ok(Self { files, bytes })
    }

    /// Computes the checksums of the given records, which are numbered from 1.
    fn checksum_all(&self, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let records_per_file = self.files[0].len() / self.bytes;
        for number in numbers {
            let index = usize::try_from(number - 1)?;
            let start = index % records_per_file * self.bytes;
            let bytes = &self.files[index / records_per_file][start..start + self.bytes];
            std::hint::black_box(crc32fast::hash(bytes));
        }
        Ok(())
    }
}
