//! Durably records the longest lease promise that this member may have made. A lease promise is the
//! period after a heartbeat during which a follower refuses to vote. The record ensures that the
//! promise is honored after a restart with a shorter election timeout.
//!
//! The record is the name of a file, `promise-MILLISECONDS`. The file's content is unused, so no
//! write can be torn. If several such files exist, the largest number applies.

use super::is_disk_full;
use super::open::OpenError;
use holm_raft_core::Raft;
use holm_wal::Disk;
use std::io::ErrorKind;
use std::sync::Arc;

const PREFIX: &str = "promise-";
const FILE_BYTES: u64 = 512;
/// The lease promise (the time after a heartbeat during which a follower refuses to vote) of the
/// default settings, in milliseconds. Every member refuses to vote for this long after startup, so
/// a promise of up to this length needs no file. This value is part of the storage format.
const UNRECORDED_MILLIS: u64 = 118;

/// Manages the lease promise files of a running member.
pub(crate) struct PromiseRecord {
    /// The promise durations of earlier settings, whose files have not been removed yet.
    outdated: Vec<u64>,
}

impl PromiseRecord {
    /// Durably records this member's lease promise under the current settings: the time after a
    /// heartbeat during which it refuses to vote. The record is a file whose name contains the
    /// duration.
    ///
    /// Passes the longest recorded promise to the Raft core, which does not vote for that long
    /// after this start. If the disk is too full for a new file, the core promises no more than is
    /// already recorded.
    pub(crate) fn open(disk: &Arc<dyn Disk>, raft: &mut Raft) -> Result<Self, OpenError> {
        let storage_error =
            |error| OpenError::Storage(format!("recording the lease promise: {error}"));
        let promise = raft.promise_millis();

        let names = disk.list().map_err(storage_error)?;
        let on_disk = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok());
        // A promise of up to `UNRECORDED_MILLIS` is always honored, and needs no file.
        let mut recorded: Vec<u64> = on_disk.chain([UNRECORDED_MILLIS]).collect();

        if promise > UNRECORDED_MILLIS {
            match disk.create(&file_name(promise), FILE_BYTES) {
                Ok(_) => recorded.push(promise),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) if is_disk_full(&error) => {
                    tracing::warn!(%error, "no space to record the lease promise; free disk space");
                }
                Err(error) => return Err(storage_error(error)),
            }
            // Sync even if the file already existed, because its creator may have crashed before
            // syncing.
            disk.sync_directory().map_err(storage_error)?;
        }

        raft.exchange_promises(recorded.iter().copied().max().unwrap_or(UNRECORDED_MILLIS));

        // Files with other durations are removed later, but only if the current promise is
        // recorded.
        let is_recorded = promise <= UNRECORDED_MILLIS || recorded.contains(&promise);
        recorded.retain(|millis| is_recorded && ![promise, UNRECORDED_MILLIS].contains(millis));
        Ok(Self { outdated: recorded })
    }

    /// Removes the files of the lease promises (periods without voting) from before the restart,
    /// once those promises have expired. Called on each tick.
    pub(crate) fn tick(&mut self, disk: &Arc<dyn Disk>, raft: &Raft) {
        if self.outdated.is_empty() || raft.keeps_earlier_promise() {
            return;
        }

        let job_disk = Arc::clone(disk);
        let outdated = std::mem::take(&mut self.outdated);
        let remove =
            move || outdated.into_iter().try_for_each(|millis| job_disk.remove(&file_name(millis)));
        // Ignore errors: a leftover file only delays the first vote after the next restart.
        disk.run(Box::new(remove), Box::new(drop));
    }
}

fn file_name(millis: u64) -> String {
    format!("{PREFIX}{millis}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Boot, Config, Event, Incarnation, MemberId, NodeId, Restored};
    use holm_wal::SimDisk;

    /// Starts a member after a power failure, and runs it for at most `ticks_max` ticks. Returns
    /// the number of ticks for which it honored an earlier promise.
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
    fn old_promise_survives_shorter_timeout() {
        let device = device();
        run(&device, 500, 0);
        run(&device, 15, 499);
        assert_eq!(run(&device, 100, 1_000), 500);
        assert_eq!(run(&device, 15, 1_000), 100);
        assert_eq!(run(&device, 5, 1_000), 15);
        assert_eq!(device.attach().list().unwrap(), [""; 0]);
    }

    #[test]
    fn full_disk_keeps_previous_promise() {
        let device = device();
        run(&device, 100, 0);
        device.set_capacity(0);
        for election_ticks in [500, 50, 500] {
            assert_eq!(run(&device, election_ticks, 1_000), 100);
        }
    }
}
