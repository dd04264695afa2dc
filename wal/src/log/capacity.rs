//! Finds the files for a batch before its first byte is written, so that a full disk never leaves a
//! partial batch. Missing files are created by [`Wal::append`] itself, or beforehand by the job
//! from [`Wal::reserve_job`].

use crate::disk::Job;
use crate::error::Error;
use crate::log::append::Batch;
use crate::log::format::{PREAMBLE_BYTES, Record, Retention};
use crate::log::segment::creation_error;
use crate::log::{Options, Wal};
use holm_raft_core::EntryKind;
use std::ops::RangeInclusive;

/// The distribution of a batch over the active segment and new ones.
#[derive(Default)]
struct Layout {
    new_segments: Vec<NewSegment>,
    /// The files that have to be created first, each with its least and its preferred size.
    missing_files: Vec<RangeInclusive<u64>>,
}

/// A segment that begins within a batch.
pub(super) struct NewSegment {
    /// The number of the batch's records that precede the segment.
    pub(super) first_record: usize,
    pub(super) file_bytes: u64,
}

impl Wal {
    /// Returns whether the batch fits into the active segment and the preallocated spare files. If
    /// not, [`append`](Self::append) has to create files, and blocks on the disk.
    #[must_use]
    pub fn has_capacity_for(&self, batch: &Batch<'_>) -> bool {
        let reserved_bytes = self.reserved_bytes_for(batch);
        let sizes = record_sizes(batch);

        sizes.clone().sum::<usize>() + reserved_bytes <= self.active().free_bytes()
            || self.lay_out(sizes, reserved_bytes).missing_files.is_empty()
    }

    /// Returns a job for [`Disk::run`](crate::Disk::run) that creates the files that `batch` needs.
    /// A program that must not block runs it whenever [`has_capacity_for`](Self::has_capacity_for)
    /// is false, and then checks again.
    ///
    /// The job fails with `StorageFull` or `QuotaExceeded` on a full disk. No error poisons the
    /// log.
    #[must_use]
    pub fn reserve_job(&mut self, batch: &Batch<'_>) -> Job {
        let layout =
            self.lay_out_freeing_space(record_sizes(batch), self.reserved_bytes_for(batch));
        self.spares.creation_job(&self.disk, layout.missing_files)
    }

    /// Creates the missing files for `records` on this thread, and returns the new segments.
    pub(super) fn reserve_segments(
        &mut self,
        records: &[Record<'_>],
        reserved_bytes: usize,
    ) -> Result<Vec<NewSegment>, Error> {
        let sizes = records.iter().map(Record::size_bytes);
        let mut layout = self.lay_out_freeing_space(sizes.clone(), reserved_bytes);
        while !layout.missing_files.is_empty() {
            for file_sizes in layout.missing_files {
                let bytes = *file_sizes.start();
                let result = self.spares.create_now(&*self.disk, file_sizes);
                result.map_err(|source| creation_error("a segment file", bytes, source))?;
            }

            // A file may not have got its preferred size.
            layout = self.lay_out(sizes.clone(), reserved_bytes);
        }

        // The background job may have failed meanwhile.
        self.check_maintenance()?;
        Ok(layout.new_segments)
    }

    /// Like [`lay_out`](Self::lay_out), but if files are missing, also starts the removal of
    /// obsolete segments. Nothing else frees space on a full disk.
    fn lay_out_freeing_space(
        &mut self,
        sizes: impl Iterator<Item = usize> + Clone,
        reserved_bytes: usize,
    ) -> Layout {
        let layout = self.lay_out(sizes.clone(), reserved_bytes);
        if layout.missing_files.is_empty() {
            return layout;
        }

        // This may also take spare files that the first layout has used.
        self.start_maintenance();
        self.lay_out(sizes, reserved_bytes)
    }

    /// Distributes records of these sizes. They must leave `reserved_bytes` or a spare file.
    fn lay_out(&self, sizes: impl Iterator<Item = usize> + Clone, reserved_bytes: usize) -> Layout {
        let mut layout = Layout::default();
        let mut spares = self.spares.sizes();
        let mut free_bytes = self.active().free_bytes();
        let mut remaining_bytes = sizes.clone().sum::<usize>() + reserved_bytes;

        for (first_record, size_bytes) in sizes.enumerate() {
            if size_bytes > free_bytes {
                // `append` rejects a record that fits into no segment.
                let bytes_min =
                    self.options.segment_bytes.min((PREAMBLE_BYTES + size_bytes) as u64);
                let file_bytes = match spares.iter().position(|bytes| *bytes >= bytes_min) {
                    Some(position) => spares.remove(position),
                    None => {
                        let file_sizes = self.file_sizes_for(remaining_bytes);
                        layout.missing_files.push(file_sizes.clone());
                        *file_sizes.end()
                    }
                };

                layout.new_segments.push(NewSegment { first_record, file_bytes });
                free_bytes = usize::try_from(file_bytes).expect("bounded") - PREAMBLE_BYTES;
            }

            free_bytes = free_bytes.saturating_sub(size_bytes);
            remaining_bytes -= size_bytes;
        }

        if free_bytes < reserved_bytes && spares.is_empty() {
            layout.missing_files.push(self.file_sizes_for(reserved_bytes));
        }
        layout
    }

    /// Returns the least and the preferred size of a file that takes as many of `record_bytes` as a
    /// segment can.
    fn file_sizes_for(&self, record_bytes: usize) -> RangeInclusive<u64> {
        let bytes = ((PREAMBLE_BYTES + record_bytes) as u64).next_power_of_two();
        let bytes_min = self.options.segment_bytes_within(bytes);
        bytes_min..=bytes_min.max(self.next_segment_bytes())
    }

    /// The number of bytes that the batch must leave free in its last segment if no spare file
    /// remains. The reserve keeps hard states writable on a full disk.
    pub(super) fn reserved_bytes_for(&self, batch: &Batch<'_>) -> usize {
        // Reads wait for a new leader's empty entry, which therefore gets a part of the reserve. So
        // do the entries that a follower needs before it, but they must leave space for new terms.
        let empty_count =
            batch.entries.iter().filter(|entry| entry.kind == EntryKind::Noop).count();
        match batch.entries.len() {
            0 => 0,
            count if count == empty_count => self.reserved_bytes / 4,
            _ if empty_count > 0 => self.reserved_bytes / 2,
            _ => self.reserved_bytes,
        }
    }
}

/// Returns the size of each record of a batch.
fn record_sizes<'a>(batch: &Batch<'a>) -> impl Iterator<Item = usize> + Clone + use<'a> {
    // The size does not depend on `retention`.
    let compact =
        batch.compact.map(|start| Record::Compact { start, retention: Retention::Nothing });
    batch.records(compact).map(|record| record.size_bytes())
}

impl Options {
    /// The number of bytes that entries must leave free in a segment when there is no spare file,
    /// so that hard states, truncations and compactions can still be written on a full disk.
    pub(crate) fn reserved_bytes(&self) -> usize {
        const RESERVED_BYTES_MAX: u64 = 64 << 10;
        const SEGMENT_TO_RESERVE_RATIO: u64 = 8;

        let bytes = (self.segment_bytes / SEGMENT_TO_RESERVE_RATIO).min(RESERVED_BYTES_MAX);
        usize::try_from(bytes).expect("64 KiB at most")
    }
}
