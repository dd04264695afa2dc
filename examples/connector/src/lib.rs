//! A zero-trust connector: policies, sessions in cookies, a second factor and an audit trail.

pub mod audit;
pub mod demo;
mod pages;
mod state;
pub mod web;

pub use state::{Command, Policies};
