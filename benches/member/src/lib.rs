//! What the member processes of the cluster benchmark (`benches/peers/cluster`) have in common.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the benchmark uses this crate")]

pub mod load;
pub mod member;
