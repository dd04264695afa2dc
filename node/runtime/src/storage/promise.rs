//! `PromiseRecord`: the durable record of the longest lease promise that this member may have made,
//! so that the promise survives a restart with a shorter election timeout.
//!
//! The record is the name of a file, `promise-MILLISECONDS`. Its content is unused, so no write can
//! be torn. If there are several such files, the greatest number counts.

use super::open::OpenError;
use holm_raft_core::Raft;
use holm_wal::Disk;
use std::io::{self, ErrorKind};
use std::sync::Arc;

const PREFIX: &str = "promise-";
const FILE_BYTES: u64 = 512;
/// Every member keeps a promise of this length after a start, so it needs no file. This is the
/// promise of the default settings, and part of the format.
const UNRECORDED_MILLIS: u64 = 118;

/// The record of a running member.
pub(crate) struct PromiseRecord {
    /// The promises of earlier settings, whose files are still to be removed.
    outdated: Vec<u64>,
}

impl PromiseRecord {
    /// Records the promise of the core's settings, and lets the core exchange promises. If the disk
    /// is full, the core promises only what is recorded already.
    pub(crate) fn open(disk: &Arc<dyn Disk>, raft: &mut Raft) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Storage(format!("recording the lease promise: {error}"));
        let promise = raft.promise_millis();
        let names = disk.list().map_err(failed)?;
        let found = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok());
        let mut recorded: Vec<u64> = found.chain([UNRECORDED_MILLIS]).collect();
        if promise > UNRECORDED_MILLIS {
            match disk.create(&name(promise), FILE_BYTES) {
                Ok(_) => recorded.push(promise),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) if is_full(&error) => {
                    tracing::warn!(%error, "no space to record the lease promise");
                }
                Err(error) => return Err(failed(error)),
            }
            // Also for an existing file: its creator may have crashed before the sync.
            disk.sync_directory().map_err(failed)?;
        }
        raft.exchange_promises(recorded.iter().copied().max().unwrap_or(UNRECORDED_MILLIS));
        let is_recorded = promise <= UNRECORDED_MILLIS || recorded.contains(&promise);
        recorded.retain(|millis| is_recorded && ![promise, UNRECORDED_MILLIS].contains(millis));
        Ok(Self { outdated: recorded })
    }

    /// On each tick: removes the outdated files once their promises have expired.
    pub(crate) fn tick(&mut self, disk: &Arc<dyn Disk>, raft: &Raft) {
        if self.outdated.is_empty() || raft.keeps_earlier_promise() {
            return;
        }
        let (files, outdated) = (Arc::clone(disk), std::mem::take(&mut self.outdated));
        let remove = move || outdated.into_iter().try_for_each(|old| files.remove(&name(old)));
        // A file that remains only delays the first vote after the next start.
        disk.run(Box::new(remove), Box::new(drop));
    }
}

fn name(millis: u64) -> String {
    format!("{PREFIX}{millis}")
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Boot, Config, Event, Incarnation, MemberId, NodeId, Restored};
    use holm_wal::SimDisk;

    /// Starts a member after a power cut, and runs it for at most `ticks_max` ticks. Returns for
    /// how many ticks it kept an earlier promise.
    fn run(device: &SimDisk, election_ticks: u32, ticks_max: u64) -> u64 {
        device.power_cut();
        let disk: Arc<dyn Disk> = device.attach();
        let defaults = Config::new(MemberId::new(NodeId(1), Incarnation(1)), Boot(1), 1);
        let config = Config { election_ticks, stalled_write_ticks: 1_000, ..defaults };
        let mut raft = Raft::new(config, Restored::default()).unwrap();
        let mut record = PromiseRecord::open(&disk, &mut raft).unwrap();
        let mut ticks = 0;
        while raft.keeps_earlier_promise() && ticks < ticks_max {
            ticks += 1;
            raft.handle(Event::Tick { now: ticks * 10 });
            record.tick(&disk, &raft);
        }
        if ticks < ticks_max {
            disk.sync_directory().unwrap();
        }
        ticks
    }

    fn device() -> SimDisk {
        SimDisk::new(1, Arc::new(|job| job()))
    }

    #[test]
    fn record_after_shorter_timeout_lasts_until_the_promise_has_expired() {
        let device = device();
        run(&device, 500, 0);
        run(&device, 15, 499);
        assert_eq!(run(&device, 100, 1_000), 500);
        assert_eq!(run(&device, 15, 1_000), 100);
        assert_eq!(run(&device, 5, 1_000), 15);
        assert_eq!(device.attach().list().unwrap(), [""; 0]);
    }

    #[test]
    fn record_on_full_disk_keeps_the_previous_promise() {
        let device = device();
        run(&device, 100, 0);
        device.set_capacity(0);
        for election_ticks in [500, 50, 500] {
            assert_eq!(run(&device, election_ticks, 1_000), 100);
        }
    }
}
