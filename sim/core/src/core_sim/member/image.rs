//! Copies a member's disk and restores the copy, as a snapshot of a virtual machine does.

use super::metadata::MetadataFile;
use super::{Member, queueing_runner};
use crate::checkers::log_model::LogModel;
use crate::common::disk_image::{copy_files, restore_files};
use bytes::Bytes;
use holm_raft_core::MemberId;
use holm_wal::SimDisk;

/// A copy of a member's disk.
pub(in crate::core_sim) struct Image {
    pub(in crate::core_sim) me: MemberId,
    pub(in crate::core_sim) log_model: LogModel,
    files: Vec<(String, Bytes)>,
    metadata: MetadataFile,
}

impl Member {
    /// Copies the disk as a crash at this moment could leave it.
    pub(in crate::core_sim) fn image(&self) -> Image {
        let files = copy_files(&self.disk.duplicate()).expect("the duplicate has no faults");
        let mut metadata = self.metadata.borrow().clone();
        metadata.crash();

        Image { me: self.me, log_model: self.log_model.clone(), files, metadata }
    }

    /// Replaces the disk of this stopped member with a copy. The old disk's faults end.
    pub(in crate::core_sim) fn restore(&mut self, image: Image, seed: u64) {
        self.cancel_power_cuts();
        self.clear_disk_faults();
        self.stalls = 0;

        self.disk = SimDisk::new(seed, queueing_runner(&self.jobs));
        restore_files(&self.disk, &image.files).expect("the new disk has no faults");
        self.metadata.replace(image.metadata);
        self.me = image.me;

        // The copy may have caught a write halfway.
        self.log_model = image.log_model;
        self.lost_power = true;
    }
}
