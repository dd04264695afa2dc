//! Makes the log's space follow its use: the size of new segments, when a spare file is created,
//! and which files are kept for reuse.
//!
//! A new segment costs a few syncs, and a new file has to be zero-filled. A busy log therefore
//! needs large, recycled files, whereas an idle one should take little space. The log has no clock,
//! so it measures its write rate in bytes per sync.

use crate::log::segment::Segment;
use crate::log::spares::{MaintenanceTasks, Quota, Spare};
use crate::log::{Health, Options, Wal};
use holm_raft_core::bug;

/// The size of the segments of an idle log.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// A segment should last for about this many syncs.
const SYNCS_PER_SEGMENT: u64 = 512;
/// A segment need not last for more than this many compactions.
const COMPACTIONS_PER_SEGMENT: u64 = 64;
/// A log should have about this many segments, because each takes a file descriptor.
const SEGMENTS_PER_LOG: u64 = 8;
/// Files within this factor of the wanted size are kept, because the write rate fluctuates.
const SIZE_TOLERANCE: u64 = 2;
/// A spare file is due when the active segment has space for only this share of it. The file is
/// filled at twice the log's rate, so half would only just do.
const MARGIN_PERCENT: u64 = 75;

/// How much the log has recently written and discarded.
#[derive(Default)]
pub(super) struct Demand {
    /// The bytes of about the last [`SYNCS_PER_SEGMENT`] syncs.
    recent_bytes: u64,
    /// The bytes that the last compaction has discarded. The log is likely to regrow by as much.
    compacted_bytes: u64,
    /// The position of the first entry after that compaction.
    start_position: u64,
    /// Whether the demand may have fallen since the files were last compared with it.
    has_fallen: bool,
    /// The number of a segment that is to be sealed early, so that a compaction can free it.
    oversized_segment: Option<u32>,
    /// Whether [`Wal::release_space`] has begun, and has not returned `true` yet.
    is_releasing: bool,
    /// The argument of [`Wal::limit_segment_growth`].
    segment_bytes_max: Option<u64>,
}

impl Demand {
    pub(super) fn new(start_position: u64) -> Self {
        Self { start_position, ..Self::default() }
    }

    pub(super) const fn record_sync(&mut self, bytes: u64) {
        self.recent_bytes -= self.recent_bytes / SYNCS_PER_SEGMENT;
        self.recent_bytes += bytes;
    }
}

impl Options {
    pub(crate) fn first_segment_bytes(&self) -> u64 {
        self.segment_bytes.min(SMALL_SEGMENT_BYTES)
    }

    /// Returns the largest segment size within `bytes`, or else the smallest. Sizes are powers of
    /// two, so that files are often fit for reuse.
    pub(super) fn segment_bytes_within(&self, bytes: u64) -> u64 {
        /// Segments can shrink by at least this factor, even if the maximum is small.
        const SHRINK_FACTOR_MIN: u64 = 4;

        if bytes >= self.segment_bytes {
            return self.segment_bytes;
        }

        let bytes_min = (self.segment_bytes / SHRINK_FACTOR_MIN)
            .clamp(Self::SEGMENT_BYTES_MIN, SMALL_SEGMENT_BYTES);
        1 << bytes.max(bytes_min).ilog2()
    }
}

impl Wal {
    /// Frees the space that the log keeps for further writes at the recent rate: removes obsolete
    /// segments and surplus spare files in the background, and continues in a small segment.
    /// Returns `true` if nothing is left to do. Call this method repeatedly until then, while
    /// continuing to sync the log.
    ///
    /// Each compaction does the same as far as the write rate has fallen. But the log has no clock,
    /// and does not notice that writes have stopped altogether. A segment stays as long as one of
    /// its entries does.
    pub fn release_space(&mut self) -> bool {
        if self.has_failed() || self.spares.is_job_in_flight() {
            return false;
        }

        // Segments become obsolete only once the compaction and the next segment are durable. On a
        // full disk that sync fails, so the caller must not wait for it.
        let is_durable =
            self.durable_start == self.start().id.index && self.durable_end > self.active().base;
        if !is_durable && !self.is_disk_full() {
            return false;
        }

        // The demand is reset only once, so that a continuing load can't prolong the release.
        if !std::mem::replace(&mut self.demand.is_releasing, true) {
            self.demand.recent_bytes = 0;
            self.demand.compacted_bytes = 0;
            self.demand.has_fallen = true;
            self.start_maintenance();
        } else {
            self.remove_obsolete_segments();
        }

        self.demand.is_releasing = self.spares.is_job_in_flight() || self.smaller_spare().is_some();
        !self.demand.is_releasing
    }

    /// Starts to remove or recycle the segments that a durable compaction has made obsolete.
    /// Returns `false` if they must wait for a background job to end; call this method again then.
    ///
    /// Each sync does the same, so only a log whose writes have paused needs the call.
    pub fn remove_obsolete_segments(&mut self) -> bool {
        if self.obsolete_segment_count() > 0 {
            self.start_maintenance();
        }
        self.obsolete_segment_count() == 0
    }

    /// Keeps new segments within `bytes` however high the write rate is, as on a disk that is
    /// filling up. A segment is still as large as a single write needs.
    pub const fn limit_segment_growth(&mut self, bytes: u64) {
        self.demand.segment_bytes_max = Some(bytes);
    }

    /// Updates the demand after a compaction has become durable.
    pub(super) fn on_compacted(&mut self) {
        let position = self.start_position();
        let demand = &mut self.demand;

        // An earlier call may already have counted this compaction, before it was durable.
        if position <= demand.start_position {
            return;
        }
        demand.compacted_bytes = position - demand.start_position;
        demand.start_position = position;

        let recent_bytes_max = demand.compacted_bytes.saturating_mul(COMPACTIONS_PER_SEGMENT);
        demand.recent_bytes = demand.recent_bytes.min(recent_bytes_max);
        demand.has_fallen = true;
        demand.is_releasing = false;
    }

    /// The size that the next segment should have.
    pub(super) fn next_segment_bytes(&self) -> u64 {
        let unsynced_bytes = self.end() - self.durable_end;
        let for_rate = self.demand.recent_bytes + unsynced_bytes;

        let log_bytes = self.end() - self.start_position() + self.demand.compacted_bytes;
        let wanted = for_rate.max(log_bytes / SEGMENTS_PER_LOG);
        self.options
            .segment_bytes_within(wanted.min(self.demand.segment_bytes_max.unwrap_or(wanted)))
    }

    /// Describes the spare files that are worth keeping.
    fn quota(&self) -> Quota {
        let file_bytes = self.next_segment_bytes();
        let regrowth_bytes = self.demand.compacted_bytes + file_bytes;

        // Even after a large compaction, spare files take little more space than the segments.
        let log_bytes: u64 = self.segments.iter().map(|segment| segment.len as u64).sum();
        let total_bytes = regrowth_bytes.min(log_bytes + self.options.segment_bytes);

        let sizes = file_bytes / SIZE_TOLERANCE
            ..=self.options.segment_bytes.min(SIZE_TOLERANCE * file_bytes);
        Quota { sizes, total_bytes }
    }

    /// Starts a background job, if there is work for one. It recycles or removes the files that the
    /// log no longer needs, writes footers, and creates the next spare file.
    pub(crate) fn start_maintenance(&mut self) {
        // Start no job after a failed one: older segments may still exist, so removing newer ones
        // would leave a gap. Start none while another runs either: the new job would only wait, on
        // a thread that a sync may need. A later call starts the job instead.
        if self.spares.is_job_in_flight() || self.has_failed() {
            return;
        }

        let mut obsolete_files = self.take_obsolete_segments();
        let quota = self.quota();
        if std::mem::take(&mut self.demand.has_fallen) {
            obsolete_files.extend(self.shrink_to(&quota));
        }

        let footers = self.footers.take_ready(|sequence| {
            let segment = self.segments.iter().find(|segment| segment.sequence == sequence);
            segment.map(|segment| segment.end() < self.durable_end)
        });

        let spare_bytes = self.due_spare_bytes();
        let lacks_reserve = !self.has_reserve();
        let tasks = MaintenanceTasks { obsolete_files, quota, footers, spare_bytes, lacks_reserve };
        self.spares.start_maintenance(&self.disk, tasks);
    }

    /// Returns the size of a spare file that should exist by now, if any.
    fn due_spare_bytes(&self) -> Option<u64> {
        // A log that is only read needs no file.
        let bytes = self.next_segment_bytes();
        let margin_bytes = bytes * MARGIN_PERCENT / 100;
        let is_filling = self.written.0 > 0 && (self.active().free_bytes() as u64) < margin_bytes;

        // Opening the log may have removed the spare file that stood in for the reserve.
        let lacks_reserve = self.demand.is_releasing && !self.has_reserve();
        (is_filling || lacks_reserve || self.is_oversized()).then_some(bytes)
    }

    /// Marks the active segment if it is too large for `quota`, and returns the surplus spare
    /// files.
    fn shrink_to(&mut self, quota: &Quota) -> Vec<Spare> {
        let active = self.active();
        self.demand.oversized_segment =
            (active.len as u64 > *quota.sizes.end()).then_some(active.sequence);

        // If entries have used the segment's reserve, a spare file must take its place.
        self.spares.take_surplus(quota, usize::from(!self.has_reserve()))
    }

    /// Whether the active segment has space for votes and compactions on a full disk.
    fn has_reserve(&self) -> bool {
        self.active().free_bytes() >= self.reserved_bytes
    }

    fn is_oversized(&self) -> bool {
        self.demand.oversized_segment == Some(self.active().sequence)
    }

    /// Returns the size of a spare file that can follow an oversized active segment now.
    fn smaller_spare(&self) -> Option<u64> {
        if !self.is_oversized() || self.is_disk_full() {
            return None;
        }

        self.spares.sizes().into_iter().min().filter(|bytes| *bytes < self.active().len as u64)
    }

    /// Seals an oversized active segment, once a smaller file is ready.
    pub(super) fn leave_oversized_segment(&mut self) {
        if let Some(bytes) = self.smaller_spare()
            && self.roll_segment(bytes).is_err()
        {
            self.health = Health::Poisoned;
        }
    }

    /// Removes the obsolete segments from the log, and returns their files.
    fn take_obsolete_segments(&mut self) -> Vec<Spare> {
        let obsolete_count = self.obsolete_segment_count();
        let obsolete_segments = self.segments.drain(..obsolete_count);
        let into_spare = |segment: Segment| Spare {
            name: segment.name(),
            file: segment.file,
            trailer: segment.trailer,
        };
        obsolete_segments.map(into_spare).collect()
    }

    /// Counts the oldest segments that are obsolete: their entries are compacted, and both the
    /// compaction and the start of the next segment are durable.
    fn obsolete_segment_count(&self) -> usize {
        let mut start = self.durable_start;
        let mut end = self.durable_end;
        bug!(RemovedBeforeDurable => (start, end) = (self.start().id.index, self.end()));

        let sealed = self.segments.iter().take(self.segments.len() - 1);
        let is_obsolete =
            |segment: &&Segment| segment.highest_index <= start && segment.end() < end;
        sealed.take_while(is_obsolete).count()
    }
}
