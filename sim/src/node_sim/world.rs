//! The simulated world: machines with their disks and clocks, the network, and the processes and
//! state machines that run there.

pub(crate) mod any_node;
mod application;
pub(crate) mod calls;
pub(crate) mod database;
pub(crate) mod disk_faults;
pub(crate) mod files;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod machines;
pub(crate) mod member;
pub(crate) mod network;
pub(crate) mod older_builds;
pub(crate) mod origin;
pub(crate) mod power_cuts;
pub(crate) mod process;
pub(crate) mod receiver;
pub(crate) mod register;
pub(crate) mod requests;
pub(crate) mod separate;
pub(crate) mod single_member;
pub(crate) mod staging;
