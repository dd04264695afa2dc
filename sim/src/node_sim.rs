//! The node simulator: runs complete [`holm::Node`]s under madsim.
//!
//! A few members run on a topology generated from the seed, connected by an unreliable network.
//! Each member has its own clock and a disk that loses unsynced writes. Clients read and write
//! registers while links, relays, processes, disks and clocks fail according to a
//! [plan](plan::Plan). After the last fault the cluster must recover in bounded time, and no
//! invariant may be violated at any point.
//!
//! Any build can generate, parse and format plans. Running a plan requires `--cfg madsim`.

pub mod action;
#[cfg(madsim)]
mod check;
#[cfg(madsim)]
mod clients;
#[cfg(madsim)]
mod committed_log;
#[cfg(madsim)]
mod configurations;
pub mod courier_plan;
#[cfg(madsim)]
pub mod couriers;
#[cfg(madsim)]
mod database;
#[cfg(madsim)]
mod divergence;
#[cfg(madsim)]
mod findings;
mod generate;
#[cfg(madsim)]
mod host;
#[cfg(madsim)]
mod idle_expiry;
pub(crate) mod limits;
#[cfg(madsim)]
mod log_line;
#[cfg(madsim)]
mod member;
#[cfg(all(madsim, feature = "mutations"))]
mod mutations;
#[cfg(madsim)]
mod nemesis;
#[cfg(madsim)]
mod network;
#[cfg(madsim)]
mod old_cluster;
pub mod plan;
#[cfg(madsim)]
mod process;
#[cfg(madsim)]
mod promises;
#[cfg(madsim)]
mod recovery;
#[cfg(madsim)]
mod register;
#[cfg(madsim)]
mod running;
#[cfg(madsim)]
mod scenario;
#[cfg(madsim)]
mod sessions;
mod sites;
#[cfg(madsim)]
mod stability;
pub mod text;
mod topologies;
#[cfg(madsim)]
mod trace;
mod wide_area;
#[cfg(madsim)]
mod witness;
#[cfg(madsim)]
mod workloads;

pub use crate::renamed::in_node_sim::*;
#[cfg(madsim)]
pub use check::{FailedService, Machine, Machines, ServiceError, check_node};
#[cfg(all(madsim, feature = "mutations"))]
pub use mutations::Bug;
#[cfg(madsim)]
pub use running::{replay, run, shrink};

/// The coverage events that a sweep must reach in order to pass, in addition to all action
/// keywords. The names appear in the JSON output of sweeps.
pub(crate) const EXPECTED: &[&str] = &[
    "TTLs that spanned leaders",
    "answers in a claim's name",
    "backups taken",
    "bits that flipped on a link",
    "changes followed",
    "changes of the members",
    "claims granted",
    "claims kept until they ended",
    "claims refused",
    "claims released",
    "claims renewed",
    "clusters with an old log",
    "commands asked for again of a backup",
    "commands in sessions",
    "commands of deposed leaders refused",
    "commands of later versions",
    "commands of leaders' jobs",
    "commands refused for their version",
    "committed prefixes checked",
    "connection attempts that nobody answered",
    "crashes at a segment",
    "crashes at a segment, with a conflicting log",
    "crashes at a snapshot",
    "crashes at a snapshot, with a conflicting log",
    "crashes during a recovery",
    "crashes elsewhere",
    "crashes elsewhere, with a conflicting log",
    "crashes while loading a database",
    "databases loaded",
    "databases synced",
    "disks that were lost",
    "effects in a claim's name",
    "effects of late owners refused",
    "frames passed on for others",
    "frames that a relay altered",
    "frames that a relay held back",
    "frames that a relay lost",
    "frames that a relay repeated",
    "joins amid a power cut",
    "leaders that died",
    "links insecure",
    "links left cut",
    "links sealed",
    "markers found on data members",
    "members in memory let in again",
    "members in memory that restarted",
    "members let in again",
    "members that a failed sync stopped",
    "members that joined by a ticket",
    "members that left",
    "owners that found their claim over",
    "packets lost and sent again",
    "payloads searched at the witness",
    "power cuts after a failed sync",
    "reads by lease",
    "reads from an index",
    "relayed frames taken",
    "relays that died",
    "removals followed",
    "restarts with a superseded log",
    "revoked sessions refused",
    "session keys rotated",
    "sessions opened",
    "sessions opened at the end",
    "sessions renewed",
    "sessions revoked",
    "sessions sealed",
    "sessions through others",
    "silences confirmed",
    "sites lost while redundant",
    "sleepers among new members",
    "snapshots installed",
    "snapshots on request",
    "snapshots taken",
    "starts on a disk that was damaged",
    "starts with own settings",
    "states verified",
    "tickets consumed",
    "tickets made",
    "tickets presented again",
    "tickets refused",
    "tickets that expired",
    "tickets tried a second time",
    "topology: any",
    "topology: chain",
    "topology: hub and spokes",
    "topology: one island",
    "topology: one way",
    "topology: ring",
    "topology: two islands and a bridge",
    "topology: two sites and a witness",
    "ways changed",
    "writes that had to wait",
    "writes to a machine that was started anew",
];
