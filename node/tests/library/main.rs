//! Tests of the library's public API, mostly on the cluster in virtual time. All files form one
//! binary, because linking a binary per file takes longer than running the tests. To run one file:
//! `cargo test -p holm --test library claims`.

mod addresses;
mod alone;
mod api;
mod applying;
mod bank;
mod batches;
mod bootstrap;
mod calls;
mod catch_up;
mod claims;
mod clients;
mod configuration;
#[cfg(feature = "server")]
mod corruption;
mod databases;
mod disaster_recovery;
mod disk_faults;
mod disk_rollback;
mod edits;
mod embedding;
mod events;
mod expiry;
mod failover;
mod first_start;
mod full_cluster;
mod groups;
mod idle;
mod leadership;
mod learners;
mod leases;
mod membership;
mod metrics;
mod new_epoch;
#[cfg(feature = "server")]
mod points;
mod poison_entry;
mod quorum;
mod relays;
mod repair;
#[cfg(feature = "server")]
mod session_layer;
mod sessions;
mod shop;
mod stopping;
mod storage;
mod support;
#[cfg(feature = "testing")]
mod test_cluster;
mod tickets;
mod timeouts;
mod tunnel;
mod undecodable;
mod upgrades;
mod watch;
mod wear;
