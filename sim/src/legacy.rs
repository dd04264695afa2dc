//! Reads the node and courier schedules of earlier releases into today's plans. Nothing here writes
//! or runs one.

mod courier_schedule;
mod node_schedule;
mod removed_settings;
#[cfg(test)]
mod tests;

use crate::common::schedule::TextError;
use crate::common::schedule::text::File;
use crate::node_sim::schedule::Plan;
use crate::node_sim::schedule::text::FORMAT;
use removed_settings::RemovedSettings;

impl Plan {
    /// Parses and validates a node schedule of any version before the latest.
    pub(crate) fn parse_older(mut file: File<'_>) -> Result<Self, TextError> {
        if file.version < FORMAT.worded_version {
            return node_schedule::parse(&file);
        }

        let removed = RemovedSettings::take(&mut file)?;
        let mut plan = Self::parse_worded(&file)?;
        removed.convert(&mut plan);
        Ok(plan)
    }
}
