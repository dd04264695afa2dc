//! Code that all of Holm's HTTP interfaces share: bearer tokens and roles, and the format of
//! responses and errors.

pub mod access;
pub(crate) mod commands;
pub mod response;
