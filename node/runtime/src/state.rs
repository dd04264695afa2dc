//! The replicated state: the application's `StateMachine`, the replies cached for retries, and
//! Holm's system state. This module also defines the format of commands in the log, and the task
//! that applies them.

pub(crate) mod applier;
pub(crate) mod capacity;
pub(crate) mod command_list;
pub(crate) mod downgrade;
pub(crate) mod envelope;
pub(crate) mod note;
pub mod replica;
pub mod reply;
pub mod retries;
pub(crate) mod signals;
pub(crate) mod system;
pub(crate) mod views;
pub(crate) mod witness;
