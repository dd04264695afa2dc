//! The parts of the node simulator's schedules that reports and the viewer name. That simulator
//! itself is in `holm-sim`.

pub mod action;
pub mod limits;
pub mod overlaps;
