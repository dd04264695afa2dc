//! Reads the schedules of earlier releases into today's plans. Nothing here writes or runs one.

mod core_schedule;
mod interface;
pub mod numeric;

#[cfg(feature = "cli")]
pub(crate) use interface::interface_note;
