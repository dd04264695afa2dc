//! The other members: who may connect, what they support, and how they are reached.

pub(crate) mod access;
pub(crate) mod fetch;
pub(crate) mod link_monitor;
pub(crate) mod negotiation;
pub(crate) mod overview_schedule;
pub(crate) mod overviews;
pub(crate) mod removal_check;
pub(crate) mod split_detector;
pub(crate) mod witness;
