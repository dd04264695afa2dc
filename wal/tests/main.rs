//! The log's integration tests.

mod corpus;
mod corruption;
mod crash;
mod faults;
mod golden;
#[path = "disks/inline_jobs.rs"]
mod inline_jobs;
mod inspect;
mod processes;
mod real;
mod receive;
mod repair;
mod snapshots;
