//! Log corruption faults shared by the core and node simulators.

use super::random::Random;
use super::units::MILLISECOND;
use holm_wal::{Disk, SimDisk};
use std::io;

/// The maximum distance from the last written byte for a fault that targets the end of a segment.
const TAIL_BYTES: u64 = 200;

/// The random stream of [`scenarios`], which keeps the rest of a plan independent of them.
const SCENARIO_STREAM: u64 = 37;

/// The ways in which the newest segment is corrupted.
#[derive(Clone, Copy)]
enum Damage {
    FlipBit,
    ZeroTail,
    Delete,
    Truncate,
}

/// Corrupts the newest log segment by flipping a bit, zeroing its tail, truncating it or deleting
/// it. Does nothing if the disk has always been too full to write the commit hint, a file that
/// records the log's progress. Without that file, recovery could not distinguish the loss from a
/// torn write.
pub fn corrupt_newest_segment(disk: &SimDisk, random: &mut Random) {
    // Another disk fault may interrupt the corruption halfway, which still leaves a corrupt log.
    let _ = corrupt(disk, random);
}

/// Applies one random kind of corruption to the newest log segment. Fails if the segment or the
/// commit hint is missing.
fn corrupt(disk: &SimDisk, random: &mut Random) -> io::Result<()> {
    // `committed` is the commit hint, without which recovery would take the loss for a torn write.
    let files = disk.attach();
    files.open("committed")?;

    let NewestSegment { name, bytes, end } = NewestSegment::read(&*files)?;

    // In half of the cases, hit the last bytes written.
    let earliest = if random.one_in(2) { end.saturating_sub(TAIL_BYTES) } else { 0 };
    let offset = random.between(earliest, end);
    let offset = usize::try_from(offset).expect("the file is small");

    match random.pick(&[Damage::FlipBit, Damage::ZeroTail, Damage::Delete, Damage::Truncate]) {
        Damage::FlipBit => disk.flip(&name, offset, 1 << random.below(u8::BITS.into())),
        Damage::ZeroTail => {
            // Flipping the bits that are set leaves zero.
            for (position, byte) in bytes.iter().enumerate().skip(offset) {
                disk.flip(&name, position, *byte);
            }
        }
        Damage::Delete => files.remove(&name)?,
        Damage::Truncate => {
            files.remove(&name)?;
            let truncated = files.create(&name, offset as u64)?;

            // A planned sync failure would leave these bytes in the page cache only, which is
            // a second corruption that shows at some later power cut.
            let copy = || truncated.write(0, &[&bytes[..offset]]).and_then(|()| truncated.sync());
            copy().or_else(|_| copy())?;
        }
    }

    files.sync_directory()
}

/// Zeroes a range within the newest segment, and deletes the file `committed`. Nothing may then
/// show whether the range held a vote.
#[cfg(madsim)]
pub fn hide_records(disk: &SimDisk, random: &mut Random) -> io::Result<()> {
    const RANGE_BYTES_MAX: u64 = 100;

    let files = disk.attach();
    let NewestSegment { name, bytes, end } = NewestSegment::read(&*files)?;
    let start = random.between(end / 3, end);
    for position in start..end.min(start + random.between(1, RANGE_BYTES_MAX)) {
        let position = usize::try_from(position).expect("the file is small");
        disk.flip(&name, position, bytes[position]);
    }

    files.remove("committed")?;
    files.sync_directory()
}

struct NewestSegment {
    name: String,
    bytes: bytes::Bytes,
    /// The offset of the last written byte.
    end: u64,
}

impl NewestSegment {
    fn read(files: &dyn Disk) -> io::Result<Self> {
        let segments = files.list()?.into_iter().filter(|name| name.starts_with("segment-"));
        let name = segments.max().ok_or(io::ErrorKind::NotFound)?;
        let file = files.open(&name)?;
        let bytes = file.copy(0, usize::try_from(file.len()).expect("the file is small"))?;

        // The last non-zero byte marks the end of the written data.
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        Ok(Self { name, bytes, end })
    }
}

/// Returns the names of the snapshots, and of all log segments except the newest.
pub fn older_files(disk: &dyn Disk) -> Vec<String> {
    let mut names = disk.list().unwrap_or_default();
    names.retain(|name| name.starts_with("segment-") || name.starts_with("snapshot-"));
    let newest = names.iter().filter(|name| name.starts_with("segment-")).max().cloned();
    names.retain(|name| Some(name) != newest.as_ref());
    names
}

/// Generates scenarios in which a corrupt log may hold the only reachable copy of committed
/// entries: one member is isolated and falls behind, then a second member's log is corrupted while
/// a third member is killed. A third of the seeds get such scenarios. The functions build a
/// simulator's actions from a member and a duration. Returns the actions with their times. Times
/// and durations are in microseconds.
pub fn scenarios<H>(
    seed: u64,
    voters: u64,
    faults_end: u64,
    isolate: fn(u64, u64) -> H,
    corrupt: fn(u64) -> H,
    kill: fn(u64, u64) -> H,
) -> Vec<(u64, H)> {
    const DOWNTIMES: [u64; 3] = [MILLISECOND, 500 * MILLISECOND, 1_500 * MILLISECOND];
    const SELECTED_ONE_IN: u64 = 3;
    const SCENARIOS_MAX: u64 = 3;

    let mut random = Random::new(seed, SCENARIO_STREAM);
    let count = if random.one_in(SELECTED_ONE_IN) { random.between(1, SCENARIOS_MAX) } else { 0 };

    // The longest isolation fits before the earliest corruption.
    let earliest_corruption = faults_end / 3;
    let latest_corruption = faults_end * 9 / 10;
    let isolation_max = faults_end / 4;

    let mut actions = Vec::new();
    for _ in 0..count {
        let first = random.below(voters);
        let voter = |nth: u64| 1 + (first + nth) % voters;
        let corrupted_at = random.between(earliest_corruption, latest_corruption);
        let isolated_at = corrupted_at - random.between(0, isolation_max);

        // Right after the corruption, the isolated member returns and the third one is killed.
        let killed_at = corrupted_at + 1;
        actions.push((isolated_at, isolate(voter(0), killed_at - isolated_at)));
        actions.push((corrupted_at, corrupt(voter(1))));
        actions.push((killed_at, kill(voter(2), random.pick(&DOWNTIMES))));
    }
    actions
}
