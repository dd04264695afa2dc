//! What a driver calls: [`start`] with the [`stored`] state, [`step`] with each [`input`], and
//! [`poll`] for the [`output`]. This part only passes calls on, and has no rules of its own.

pub(crate) mod input;
pub(crate) mod output;
mod poll;
mod start;
mod status;
mod step;
pub(crate) mod stored;
