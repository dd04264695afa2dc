//! The time to open and read a log: opening with full checksum verification, opening by footers,
//! sequential replay, and random reads. The baselines only checksum the same bytes. All are
//! measured with a warm page cache, and the first also with a cold one. The log has 1 GiB of data
//! in records of 1 KiB.
#![forbid(unsafe_code)]

use bytes::Bytes;
use holm_benches::baseline::checksum_files;
use holm_benches::harness::Harness;
use holm_benches::{Result, data_directory, to_f64};
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use holm_wal::{Batch, Disk, Identity, Options, RealDisk, Wal};
use std::cell::LazyCell;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Instant;

const RECORDS: u64 = 1 << 20;
const RANDOM_READS: u64 = 200_000;
const DATA_BYTES: usize = 1 << 10;
/// The number of entries between two syncs while the log is created.
const BATCH_ENTRIES: usize = 1024;
/// With a cold cache, at least this share of the log must be read from the device.
const FETCHED_PERCENT_MIN: u64 = 95;
/// The size of a record, including its header and the entry's fields.
const ENCODED_RECORD_BYTES: usize = DATA_BYTES + 40;
/// The maximum size of one read during replay, in bytes.
const REPLAYED_BYTES: u64 = 1 << 20;

const UNIT: &str = "records per second";

/// The same files, opened as a log and mapped for the baseline.
struct Opened {
    wal: Wal,
    baseline: MappedRecords,
}

fn main() -> Result<()> {
    let mut harness = Harness::new("wal_open");
    eprintln!("{}", holm_benches::disk::describe(&data_directory()?));

    let directory = LazyCell::new(|| {
        let directory = tempfile::tempdir_in(data_directory().expect("a directory for the log"));
        let directory = directory.expect("a directory for the log");
        write(directory.path(), RECORDS).expect("the log can be written");
        directory
    });
    let disk = || -> Result<Arc<dyn Disk>> { Ok(Arc::new(RealDisk::open(directory.path())?)) };

    let read_files = || {
        let path = directory.path();
        rate(RECORDS, || Ok(checksum_files(path)?))
    };
    let open =
        || disk().and_then(|disk| rate(RECORDS, || Ok(Wal::open(disk, Options::default())?)));
    let open_fast =
        || disk().and_then(|disk| rate(RECORDS, || Ok(Wal::open_fast(disk, Options::default())?)));
    let cold_open = || with_cold_cache(directory.path(), open);
    let cold_files = || with_cold_cache(directory.path(), read_files);

    harness.compare("open/cold", UNIT, [("holm-wal", &cold_open), ("baseline", &cold_files)])?;
    harness.compare("open/warm", UNIT, [("holm-wal", &open), ("baseline", &read_files)])?;
    harness.compare("open/footers", UNIT, [("holm-wal", &open_fast)])?;

    let opened = LazyCell::new(|| {
        let disk = disk().expect("the directory opens");
        let baseline = MappedRecords::map(&*disk, ENCODED_RECORD_BYTES).expect("the files map");
        // The first access to the map has to load its pages.
        baseline.checksum_all(1..=RECORDS).expect("the records exist");
        let (wal, _) = Wal::open_fast(disk, Options::default()).expect("the log opens");
        Opened { wal, baseline }
    });

    let sequential = || rate(RECORDS, || replay(&opened.wal, RECORDS));
    let baseline = || rate(RECORDS, || opened.baseline.checksum_all(1..=RECORDS));
    harness.compare("replay", UNIT, [("holm-wal", &sequential), ("baseline", &baseline)])?;

    let read = |index| Ok(opened.wal.entry(Index(index)).map(drop)?);
    let random = || rate(RANDOM_READS, || scattered(RECORDS).try_for_each(read));
    let baseline = || rate(RANDOM_READS, || opened.baseline.checksum_all(scattered(RECORDS)));
    harness.compare("random", UNIT, [("holm-wal", &random), ("baseline", &baseline)])?;
    harness.finish()
}

/// Runs `measure` after dropping the log's pages from the cache. Fails if they were not dropped.
fn with_cold_cache(path: &Path, measure: impl Fn() -> Result<f64>) -> Result<f64> {
    let bytes = evict_cache(path)?;

    let before = fetched_bytes()?;
    let rate = measure()?;
    let fetched = fetched_bytes()? - before;

    if fetched < bytes / 100 * FETCHED_PERCENT_MIN {
        let hint = "set BENCH_DIR to a directory on a disk, not on tmpfs";
        return Err(format!("only {fetched} of {bytes} bytes came from the device; {hint}").into());
    }
    Ok(rate)
}

/// Returns record numbers in pseudorandom order.
fn scattered(records: u64) -> impl Iterator<Item = u64> {
    // A linear congruential generator with full period over the 32-bit numbers.
    const MULTIPLIER: u64 = 1_664_525;
    const INCREMENT: u64 = 1_013_904_223;
    const MODULUS: u64 = 1 << 32;

    let mut state = 0;
    (0..RANDOM_READS).map(move |_| {
        state = (state * MULTIPLIER + INCREMENT) % MODULUS;
        state * records / MODULUS + 1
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
    let mut wal =
        Wal::create_small(disk.clone(), Options::default(), Identity::default(), u64::MAX)?;
    wal.keep_footers();

    for first in (1..=records).step_by(BATCH_ENTRIES) {
        let entry = |index| Entry {
            id: EntryId::new(Term(1), Index(index)),
            time: LogTime(0),
            kind: EntryKind::Command,
            data: vec![7; DATA_BYTES].into(),
        };
        let entries: Vec<Entry> = (first..=records).take(BATCH_ENTRIES).map(entry).collect();

        wal.append(&Batch { entries: &entries, ..Batch::default() })?;
        let job = wal.begin_sync().ok_or("a write waits")?.into_job();
        wal.finish_sync(job())?;
    }

    // A background job writes the footer of the last sealed segment; dropping the log waits for
    // that job.
    drop(wal);
    let (done, finished) = mpsc::channel();
    disk.run(
        Box::new(|| Ok(())),
        Box::new(move |result| {
            let _ = done.send(result);
        }),
    );
    Ok(finished.recv()??)
}

/// Returns the rate of `run`, which processes `count` records. Dropping its result is not timed.
fn rate<T>(count: u64, run: impl FnOnce() -> Result<T>) -> Result<f64> {
    let start = Instant::now();
    let _result = run()?;
    Ok(to_f64(count) / start.elapsed().as_secs_f64())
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
    /// The number of records before each file. The files differ in size.
    starts: Vec<usize>,
    bytes: usize,
}

impl MappedRecords {
    /// Maps the segments of `disk`, whose records have `bytes` bytes each.
    fn map(disk: &dyn Disk, bytes: usize) -> io::Result<Self> {
        let mut files = Vec::new();
        let mut starts = Vec::new();
        let mut records = 0;
        for name in disk.list()?.into_iter().filter(|name| name.starts_with("segment-")) {
            let file = disk.open(&name)?;
            let len = usize::try_from(file.len()).map_err(io::Error::other)?;
            files.push(file.read(0, len)?);
            starts.push(records);
            records += len / bytes;
        }
        Ok(Self { files, starts, bytes })
    }

    /// Computes the checksums of the given records, which are numbered from 1.
    fn checksum_all(&self, numbers: impl Iterator<Item = u64>) -> Result<()> {
        for number in numbers {
            let index = usize::try_from(number - 1)?;
            let file = self.starts.partition_point(|start| *start <= index) - 1;
            let start = (index - self.starts[file]) * self.bytes;
            let bytes = &self.files[file][start..start + self.bytes];
            std::hint::black_box(crc32fast::hash(bytes));
        }
        Ok(())
    }
}
