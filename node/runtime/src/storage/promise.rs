//! Durably records the longest lease promise that this member may have made. A lease promise is the
//! period after a heartbeat during which a follower refuses to vote. The record ensures that the
//! promise is honored after a restart with a shorter election timeout.
//!
//! The record is the name of a file, `promise-MILLISECONDS`. The file's content is unused, so no
//! write can be torn. If several such files exist, the largest number applies.

use super::is_disk_full;
use super::open::OpenError;
use holm_raft_core::{Input, Raft};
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
    /// The durations that have a file, in milliseconds.
    files: Vec<u64>,
}

impl PromiseRecord {
    /// Finds the recorded promises among the `names` of a member's files.
    pub(super) fn new(names: &[String]) -> Self {
        let files = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok());
        Self { files: files.collect() }
    }

    /// The longest promise that a restart would honor.
    pub(crate) fn longest_millis(&self) -> u64 {
        self.files.iter().copied().fold(UNRECORDED_MILLIS, u64::max)
    }

    /// Durably records the promise of the current settings, which is all that a new core's first
    /// metadata changes. If the disk is too full, the core promises no more than is recorded.
    pub(crate) fn save(&mut self, disk: &dyn Disk, raft: &mut Raft) -> Result<(), OpenError> {
        let promise = raft.promise_millis();
        if promise <= UNRECORDED_MILLIS {
            return Ok(());
        }

        match disk.create(&file_name(promise), FILE_BYTES) {
            Ok(_) => self.files.push(promise),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) if is_disk_full(&error) => {
                tracing::warn!(%error, "no space to record the lease promise; free disk space");
            }
            Err(error) => return Err(storage_error(error)),
        }

        // Sync even if the file already existed, because its creator may have crashed before
        // syncing.
        disk.sync_directory().map_err(storage_error)?;
        if self.files.contains(&promise) {
            raft.step(Input::MetadataSaved);
        }

        // Only the longest counts now, and the current one later.
        let longest = self.longest_millis();
        for shorter in self.files.extract_if(.., |millis| *millis < longest && *millis != promise) {
            remove_outdated(disk, shorter);
        }
        Ok(())
    }

    /// Removes the files of earlier settings, once the promise of the current settings is recorded
    /// and is all that the core's metadata requires.
    pub(crate) fn lower_to(&mut self, disk: &Arc<dyn Disk>, raft: &Raft, required_millis: u64) {
        if required_millis > raft.promise_millis() {
            return;
        }

        let is_recorded =
            required_millis <= UNRECORDED_MILLIS || self.files.contains(&required_millis);
        let is_outdated = |millis: &mut u64| is_recorded && *millis != required_millis;
        let outdated: Vec<u64> = self.files.extract_if(.., is_outdated).collect();
        if outdated.is_empty() {
            return;
        }

        let job_disk = Arc::clone(disk);
        let remove = move || {
            for millis in outdated {
                remove_outdated(&*job_disk, millis);
            }
            Ok(())
        };
        disk.run(Box::new(remove), Box::new(drop));
    }
}

/// Tries twice to remove a file. One that remains at most delays the first vote after the next
/// start, which removes it.
fn remove_outdated(disk: &dyn Disk, millis: u64) {
    let name = file_name(millis);
    let _ = disk.remove(&name).or_else(|_| disk.remove(&name));
}

fn storage_error(error: std::io::Error) -> OpenError {
    OpenError::of_disk("writing", "the lease promise", error)
}

fn file_name(millis: u64) -> String {
    format!("{PREFIX}{millis}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::{Boot, Config, Incarnation, MemberId, NodeId, Output, Stored};
    use holm_wal::SimDisk;

    /// Starts a member after a power failure, and runs it for at most `ticks_max` ticks. Returns
    /// the number of ticks for which it honored an earlier promise.
    fn run(device: &SimDisk, election_ticks: u32, ticks_max: u64) -> u64 {
        device.power_cut();
        let disk: Arc<dyn Disk> = device.attach();
        let defaults = Config::new(MemberId::new(NodeId(1), Incarnation(1)), Boot(1), 1);
        let config = Config { election_ticks, stalled_write_ticks: 1_000, ..defaults };
        let mut stored = Stored::default();
        let mut record = PromiseRecord::new(&disk.list().unwrap());
        stored.metadata.promise_millis = record.longest_millis();
        let mut raft = Raft::start(config, stored).unwrap();
        record.save(&*disk, &mut raft).unwrap();

        let mut output = Output::default();
        let mut ticks = 0;
        while raft.keeps_earlier_promise() && ticks < ticks_max {
            ticks += 1;
            raft.step(Input::Tick { now: ticks * 10 });
            raft.poll(&mut output);
            if let Some(metadata) = &output.metadata {
                record.lower_to(&disk, &raft, metadata.promise_millis);
            }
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
        device.attach().create(&file_name(200), FILE_BYTES).unwrap();
        device.attach().sync_directory().unwrap();

        device.set_capacity(0);
        for election_ticks in [500, 50, 500] {
            assert_eq!(run(&device, election_ticks, 1_000), 100);
            assert_eq!(device.attach().list().unwrap().len(), 1);
        }
    }
}
