//! Watches the disk for what other programs may do at any time: take its space, or delete the
//! member's files.

use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::health::disk_space::DiskSpace;
use bytesize::ByteSize;
use holm_raft_core::bug;
use holm_wal::Disk;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

const SAMPLE_INTERVAL_MS: u64 = 1_000;
/// The change of the free space that invalidates a measurement. Smaller changes must be tolerated,
/// because another program may write all the time.
const DRIFT_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct DiskMonitor {
    /// The next housekeeping collects the result, so that an idle member need not wake for it.
    job: Option<oneshot::Receiver<Result<Option<DiskSpace>, Stop>>>,
    next_sample_ms: u64,
}

impl DiskMonitor {
    /// Takes the first measurement on this thread, so that it precedes the first write.
    pub(crate) fn new(cx: &mut Context) -> Self {
        let space = measure(&*cx.env.disk).unwrap_or_default();
        publish(cx, space, 0);
        Self { job: None, next_sample_ms: 0 }
    }

    /// Publishes the latest measurement, and starts the next one if it is due. Fails if one of the
    /// files that `needed_files` has named is lost.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context,
        snapshot_bytes: u64,
        needed_files: impl FnOnce() -> Vec<String>,
    ) -> Result<(), Stop> {
        if let Some(job) = &mut self.job {
            match job.try_recv() {
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Closed) => {}
                Ok(space) => publish(cx, space?, snapshot_bytes),
            }
            self.job = None;
        }

        let now = cx.env.clock.now();
        if now >= self.next_sample_ms {
            self.next_sample_ms = now + SAMPLE_INTERVAL_MS;
            bug!(SpaceMeasuredOnce => self.next_sample_ms = u64::MAX);
            let (sender, receiver) = oneshot::channel();
            self.job = Some(receiver);

            let disk = Arc::clone(&cx.env.disk);
            let names = needed_files();
            let job = move || {
                let sample = match check_files(&*disk, &names) {
                    Ok(()) => Ok(measure(&*disk)?),
                    Err(stop) => Err(stop),
                };

                // The send fails if the driver has stopped.
                let _ = sender.send(sample);
                Ok(())
            };
            cx.env.disk.run(Box::new(job), Box::new(drop));
        }
        Ok(())
    }
}

/// Fails if one of the files is lost, because the member would acknowledge writes that it can't
/// keep. Other errors, such as a lack of descriptors, prove no loss. This function blocks.
pub(super) fn check_files(disk: &dyn Disk, names: &[String]) -> Result<(), Stop> {
    let is_lost = |name: &&String| {
        disk.check_file(name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };

    let Some(name) = names.iter().find(is_lost) else { return Ok(()) };
    Err(Stop::Disk(format!(
        "another program has deleted, replaced or truncated {name}; keep it away from the data \
         directory, and replace this member or restore a backup"
    )))
}

/// Returns `None` for a disk without a known size. This function blocks.
fn measure(disk: &dyn Disk) -> io::Result<Option<DiskSpace>> {
    let Some(free_before) = disk.free_bytes() else { return Ok(None) };
    let used_bytes = disk.used_bytes()?;

    // A large file that has come or gone meanwhile would count twice or not at all.
    let free_bytes = disk.free_bytes().unwrap_or(free_before);
    if free_bytes.abs_diff(free_before) >= DRIFT_BYTES_MAX {
        return Err(io::ErrorKind::Interrupted.into());
    }
    Ok(Some(DiskSpace { free_bytes, used_bytes, ..DiskSpace::default() }))
}

fn publish(cx: &mut Context, space: Option<DiskSpace>, snapshot_bytes: u64) {
    let store_bytes = cx.system.capacity.usage().bytes;
    let state_bytes = if store_bytes > 0 { store_bytes } else { snapshot_bytes };
    let space = space.map(|space| {
        DiskSpace { state_bytes, ..space }
            .with_limit(cx.config.segment_bytes, cx.config.snapshot_log_bytes)
    });

    cx.log_share_bytes = space.map_or(u64::MAX, |space| space.log_share_bytes());
    let previous = std::mem::replace(&mut cx.report.write().disk_space, space);

    let node = cx.config.node;
    match (previous.filter(DiskSpace::is_low), space.filter(DiskSpace::is_low)) {
        (None, Some(space)) => {
            let free = ByteSize(space.free_bytes);
            tracing::warn!(node, "the disk has only {free} free; free some space, or enlarge it");
        }
        (Some(_), None) => tracing::info!(node, "the disk has enough space again"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_wal::SimDisk;

    const CAPACITY_BYTES: u64 = 8 << 20;

    /// Measures a disk on which a file of `bytes` appears just before the listing.
    fn measure_during_creation(bytes: u64) -> io::Result<Option<DiskSpace>> {
        let disk = SimDisk::new(1, SimDisk::inline_runner());
        disk.set_capacity(CAPACITY_BYTES);

        let other = disk.attach();
        measure(&*disk.attach_with(move |method, _| match method {
            "used_bytes" => other.create("new", bytes).map(drop),
            _ => Ok(()),
        }))
    }

    #[test]
    fn only_large_change_invalidates_measurement() {
        let space = measure_during_creation(4_096).unwrap().unwrap();
        assert_eq!(space.free_bytes + space.used_bytes, CAPACITY_BYTES);

        let error = measure_during_creation(DRIFT_BYTES_MAX).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Interrupted);
    }
}
