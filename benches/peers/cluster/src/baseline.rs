//! The baseline for replication: a plain TCP round trip to a peer, and a plain `pwrite` and
//! `fdatasync` of the same bytes. All waiting requests form one batch. The leader sends the batch
//! to both peers, makes it durable locally, and continues once one peer has acknowledged it.

use crate::load::{Load, LoadResult, VALUE_BYTES, nanos};
use crate::member::{MemberArgs, input_lines};
use holm_benches::percentile;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fdatasync};
use rustix::io::pwritev;
use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The length of a batch's header, and of an acknowledgement, which holds the batch's number.
const WORD: usize = size_of::<u64>();
/// The arbitrary content of a batch.
const FILLER_BYTE: u8 = 7;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Runs one member of the baseline cluster. Member 1 is the leader, and the others are followers.
pub(crate) fn run(args: &MemberArgs) -> Result<(), String> {
    let failed = |error: io::Error| format!("baseline member {}: {error}", args.id);
    if args.id == 1 { lead(args).map_err(failed) } else { follow(args).map_err(failed) }
}

/// Runs a baseline follower: receives batches from the leader, makes each one durable, and
/// acknowledges it.
fn follow(args: &MemberArgs) -> io::Result<()> {
    let mut file = PlainFile::create(&args.dir.join("floor"))?;
    let listener = TcpListener::bind(args.address(args.id))?;
    let (mut leader, _) = listener.accept()?;
    leader.set_nodelay(true)?;

    // A batch arrives as its length (a u64) followed by its bytes. The acknowledgement is the
    // number of batches received so far.
    let mut length = [0; WORD];
    let mut batch = Vec::new();
    let mut batch_count = 0_u64;
    loop {
        if leader.read_exact(&mut length).is_err() {
            return Ok(());
        }
        batch.resize(usize::try_from(u64::from_le_bytes(length)).unwrap_or(0), 0);
        leader.read_exact(&mut batch)?;

        file.append(&batch)?;
        batch_count += 1;
        leader.write_all(&batch_count.to_le_bytes())?;
    }
}

struct Peer {
    stream: TcpStream,
    /// The number of batches that the peer has acknowledged as durable.
    durable: u64,
}

/// Runs the baseline leader: connects to both followers, and runs each load that arrives on
/// standard input.
fn lead(args: &MemberArgs) -> io::Result<()> {
    let mut file = PlainFile::create(&args.dir.join("floor"))?;
    let mut peers = Vec::new();
    // Member 1 is the leader, and members 2 and 3 are the followers.
    for id in [2, 3] {
        let stream = connect(&args.address(id))?;
        stream.set_nodelay(true)?;
        peers.push(Peer { stream, durable: 0 });
    }

    // Tell the parent process that member 1 leads, in the format `leader ID TIMESTAMP`.
    println!("leader 1 0");

    let mut last_batch = 0;
    for line in input_lines() {
        match line.parse::<Load>() {
            Ok(load) => println!("{}", run_load(&mut file, &mut peers, &mut last_batch, load)?),
            Err(error) => return Err(io::Error::other(error)),
        }
    }
    Ok(())
}

/// Connects to `address`, retrying for up to [`CONNECT_TIMEOUT`].
fn connect(address: &str) -> io::Result<TcpStream> {
    let started_at = Instant::now();
    loop {
        match TcpStream::connect(address) {
            Err(_) if started_at.elapsed() < CONNECT_TIMEOUT => {
                std::thread::sleep(CONNECT_RETRY_DELAY);
            }
            connected => return connected,
        }
    }
}

/// Runs `load` on the baseline leader, and returns the throughput and the latency percentiles. Each
/// iteration sends one batch, with one value per client, to both followers, appends the batch to
/// `file`, and waits for one follower's acknowledgement. `last_batch` is the number of the last
/// batch sent, and carries over between loads.
fn run_load(
    file: &mut PlainFile,
    peers: &mut [Peer],
    last_batch: &mut u64,
    load: Load,
) -> io::Result<LoadResult> {
    // A frame is the length of the batch, followed by that many bytes.
    let bytes = load.clients * VALUE_BYTES;
    let mut frame = u64::try_from(bytes).unwrap_or(0).to_le_bytes().to_vec();
    frame.resize(WORD + bytes, FILLER_BYTE);

    let measure_from = Instant::now() + load.warm_up;
    let measure_until = measure_from + load.measured;
    let mut latencies = Vec::new();
    let mut batches = 0_u64;
    loop {
        let sent_at = Instant::now();
        if sent_at >= measure_until {
            break;
        }

        *last_batch += 1;
        for peer in &mut *peers {
            peer.stream.write_all(&frame)?;
        }
        file.append(&frame[WORD..])?;
        // The leader and one follower are a majority.
        while peers.iter().all(|peer| peer.durable < *last_batch) {
            receive_acknowledgements(peers)?;
        }

        batches += 1;
        let acknowledged_at = Instant::now();
        if (measure_from..=measure_until).contains(&acknowledged_at) {
            latencies.push(nanos(acknowledged_at - sent_at));
        }
    }

    latencies.sort_unstable();
    let quantile = |permille| percentile(&latencies, permille);
    let requests_in = |batches: usize| u64::try_from(batches * load.clients).unwrap_or(0);
    Ok(LoadResult {
        done: requests_in(latencies.len()),
        total: batches * u64::try_from(load.clients).unwrap_or(0),
        failed: 0,
        nanos: nanos(load.measured),
        p50: quantile(500),
        p99: quantile(990),
        p999: quantile(999),
    })
}

/// Waits for at least one acknowledgement, and reads one from each peer that has sent any.
fn receive_acknowledgements(peers: &mut [Peer]) -> io::Result<()> {
    let mut ready: Vec<_> =
        peers.iter().map(|peer| PollFd::new(&peer.stream, PollFlags::IN)).collect();
    poll(&mut ready, None)?;

    let ready: Vec<_> = ready.iter().map(|fd| !fd.revents().is_empty()).collect();
    for (peer, _) in peers.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
        let mut response = [0; WORD];
        peer.stream.read_exact(&mut response)?;
        peer.durable = u64::from_le_bytes(response);
    }
    Ok(())
}

/// The size of the file. Appends wrap around at the end, because the data is never read.
const FILE_BYTES: u64 = 64 << 20;
/// The size of the writes that fill the file with zeros. Larger writes would create large folios
/// (groups of pages) in the page cache, and each small append would then write back a whole folio.
const PAGE_BYTES: usize = 4 << 10;

/// An append-only file for the baseline and for openraft's log. Its blocks are preallocated and
/// already written, so an append costs exactly one `pwrite` and one `fdatasync`.
pub(crate) struct PlainFile {
    file: File,
    offset: u64,
}

impl PlainFile {
    /// Creates the file, fills it with zeros, syncs it, and evicts it from the page cache.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = File::create_new(path)?;
        fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES)?;

        let page = [0; PAGE_BYTES];
        for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            file.write_all_at(&page, offset)?;
        }

        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
        Ok(Self { file, offset: 0 })
    }

    /// Appends `bytes`, which are durable on return. If the bytes do not fit in the rest of the
    /// file, writing restarts at offset 0.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if self.offset.saturating_add(length) > FILE_BYTES {
            self.offset = 0;
        }
        let end = self.offset + length;

        // If the write reaches into a new page, fill the rest of that page with zeros, as Holm's
        // log does. For a partial write, the kernel may first read the page from the disk.
        let page = PAGE_BYTES as u64;
        let starts_new_page = end > self.offset.next_multiple_of(page);
        let zeroes = if starts_new_page { end.next_multiple_of(page) - end } else { 0 };
        let zeroes = &[0; PAGE_BYTES][..usize::try_from(zeroes).unwrap_or(0)];

        if pwritev(&self.file, &[bytes, zeroes].map(IoSlice::new), self.offset)? < bytes.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.offset = end;
        fdatasync(&self.file)?;
        Ok(())
    }
}
