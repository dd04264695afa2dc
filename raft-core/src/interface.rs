//! What a driver calls.

pub(crate) mod input;
pub(crate) mod output;
pub(crate) mod poll;
pub(crate) mod start;
pub(crate) mod step;
pub(crate) mod stored;
