//! Rebuilds a member's corrupt log as the node does, and checks that the member knows its loss.

use super::{Member, Stop, options};
use crate::checkers::ensure;
use crate::core_world::plan::Settings;
use crate::core_world::random::Random;
use crate::corruption::corrupt_newest_segment;
use holm_raft_core::EntryId;
use holm_wal::{Error, Salvage, Snapshots};
use std::sync::Arc;

const NAME: &str = "a member knows what it has lost";

impl Member {
    /// Whether the newest segment may be corrupted now. After a power cut, the commit note may be
    /// too old to prove the loss.
    pub(in crate::core_world) const fn keeps_power(&self) -> bool {
        self.power_cuts.is_none()
    }

    /// Corrupts the newest segment of this stopped member.
    pub(in crate::core_world) fn corrupt_log(&mut self, random: &mut Random) {
        corrupt_newest_segment(&self.disk, random);
        (self.doubtful, self.was_damaged, self.must_salvage) = (true, true, true);
    }

    /// Plans to rebuild the log. `None` if that is impossible.
    pub(in crate::core_world) fn plan_salvage(
        &self,
        settings: &Settings,
    ) -> Result<Option<Salvage>, Stop> {
        if settings.is_version_2() {
            return Ok(None);
        }
        let disk = self.disk.attach();
        let planned = Snapshots::open_checked(Arc::clone(&disk)).and_then(|(_, newest, _)| {
            Salvage::plan(&disk, options(settings), newest.map(|it| it.meta.log_start()))
        });
        match planned {
            Ok(salvage) => Ok(Some(salvage)),
            Err(error @ Error::Io { .. }) => Err(Stop::of_disk(&error)),
            Err(error) => {
                let says = || format!("{} can't repair the end of its log: {error}", self.me);
                ensure((!self.must_salvage).into(), NAME, says)?;
                Ok(None)
            }
        }
    }

    /// Rebuilds the log. The member must keep its term and vote, and know its last entry.
    pub(in crate::core_world) fn salvage(&mut self, salvage: Salvage) -> Result<(), Stop> {
        let last = salvage.lost().unwrap_or(salvage.kept());
        let (hard_state, acked) = (salvage.hard_state(), self.shadow.acked);
        let knows = hard_state == acked.hard_state && last >= acked.last;
        // A write that is in flight may be durable or not.
        ensure((knows || self.is_salvaged || !self.shadow.is_durable()).into(), NAME, || {
            format!("{} had {acked:?} durable, and knows of {last} and {hard_state}", self.me)
        })?;
        self.shadow.lost = salvage.lost().unwrap_or(EntryId::ZERO);
        self.is_salvaged = true;
        salvage.apply().map_err(|error| Stop::of_disk(&error))
    }
}
