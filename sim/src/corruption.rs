//! Corrupts the newest segment of a stopped member's log, in both worlds.

use crate::core_world::random::Random;
use holm_wal::SimDisk;
use std::io;

/// The magic and the version of a segment. With another version it counts as a newer format.
const VERSION_END: u64 = 12;
/// How far before the last written byte a fault near the end may be.
const NEAR_BYTES: u64 = 200;

/// Flips a bit in the newest segment, zeroes its end, truncates it, or deletes it. Does nothing if
/// the disk has been too full for a commit note: the loss would then look like a torn write.
pub(crate) fn corrupt_newest_segment(disk: &SimDisk, random: &mut Random) {
    // Another fault of the disk may interrupt this one, which is corruption too.
    let _ = corrupt(disk, random);
}

fn corrupt(disk: &SimDisk, random: &mut Random) -> io::Result<()> {
    let files = disk.attach();
    files.open("committed")?;
    let segments = files.list()?.into_iter().filter(|name| name.starts_with("segment-"));
    let name = segments.max().ok_or(io::ErrorKind::NotFound)?;
    let file = files.open(&name)?;
    let bytes = file.copy(0, usize::try_from(file.len()).expect("a small file"))?;
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
    let earliest = if random.one_in(2) { end.saturating_sub(NEAR_BYTES) } else { 0 };
    let offset = random.between(earliest.max(VERSION_END), end.max(VERSION_END));
    let offset = usize::try_from(offset).expect("a small file");
    match random.below(4) {
        0 => disk.flip(&name, offset, 1 << random.below(8)),
        1 => (offset..bytes.len()).for_each(|at| disk.flip(&name, at, bytes[at])),
        2 => files.remove(&name)?,
        _ => {
            files.remove(&name)?;
            let truncated = files.create(&name, offset as u64)?;
            truncated.write(0, &[&bytes[..offset]])?;
            truncated.sync()?;
        }
    }
    files.sync_directory()
}

/// Draws scenarios in which a corrupt log may have the only reachable copy of committed entries:
/// one member misses entries, and then the log of a second is corrupted while a third is killed.
/// A third of the seeds have some. The functions make a world's happenings from a member and a
/// duration.
pub(crate) fn scenarios<H>(
    (seed, voters, faults_end): (u64, u64, u64),
    [isolate, rot, kill]: [fn(u64, u64) -> H; 3],
) -> Vec<(u64, H)> {
    // Their own stream, so that the rest of a plan does not depend on them.
    let mut random = Random::new(seed, 37);
    let mut drawn = Vec::new();
    for _ in 0..if random.one_in(3) { random.between(1, 3) } else { 0 } {
        let first = random.below(voters);
        let [lagging, corrupted, killed] = [0, 1, 2].map(|nth| 1 + (first + nth) % voters);
        let at = random.between(faults_end / 3, faults_end * 9 / 10);
        let lag = random.below(faults_end / 4 + 1);
        drawn.push((at - lag, isolate(lagging, lag + 1)));
        drawn.push((at, rot(corrupted, 0)));
        drawn.push((at + 1, kill(killed, random.pick(&[1_000, 500_000, 1_500_000]))));
    }
    drawn
}
