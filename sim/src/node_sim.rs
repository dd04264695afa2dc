//! The node simulator: runs complete [`Node`](holm_runtime::Node)s under madsim.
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
mod address_change;
#[cfg(madsim)]
mod any_node;
mod call;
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
#[cfg(madsim)]
mod outcomes;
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

pub use crate::compat::in_node_sim::*;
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
    "batches",
    "batches of forwarded messages",
    "batches retried",
    "bits that flipped on a link",
    "calls between members",
    "calls refused",
    "changes followed",
    "changes of address",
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
    "tunnels through a proxy",
    "remote statuses",
    "remote snapshots",
    "records written",
    "complete listings",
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
    "effects despite a timeout",
    "effects in a claim's name",
    "effects of late owners refused",
    "late renewals refused",
    "frames passed on for others",
    "frames that a relay altered",
    "frames that a relay held back",
    "frames that a relay lost",
    "frames that a relay repeated",
    "graceful shutdowns",
    "joins amid a power cut",
    "leaders that died",
    "links insecure",
    "links left cut",
    "links sealed",
    "markers found on data members",
    "members in memory let in again",
    "members in memory that restarted",
    "members inspected",
    "members let in again",
    "members that a failed sync stopped",
    "members that joined by a ticket",
    "members that left",
    "overlapping commands in sessions",
    "owners that found their claim over",
    "packets lost and sent again",
    "payloads searched at the witness",
    "pages refused by a member that is behind",
    "pages with a successor",
    "plain proposals",
    "power cuts after a failed sync",
    "proposals that must have no effect",
    "proposals whose future was dropped",
    "reads by lease",
    "reads from an index",
    "relayed frames taken",
    "relays that died",
    "removals followed",
    "restarts with a superseded log",
    "revoked sessions refused",
    "secrets changed",
    "session keys revoked",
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
    "store TTLs kept",
    "store TTLs renewed",
    "store changes followed",
    "store conflicts",
    "store keys that expired while idle",
    "store keys that expired",
    "store prefixes deleted",
    "store transactions",
    "store writes fenced off",
    "store writes over the limit",
    "store writes",
    "stores compared with the model",
    "stores restored from a backup",
    "tickets consumed",
    "tickets made",
    "tickets presented again",
    "tickets refused",
    "tickets that expired",
    "tickets tried a second time",
    "tickets withdrawn",
    "topology: any",
    "topology: chain",
    "topology: hub and spokes",
    "topology: one island",
    "topology: one way",
    "topology: ring",
    "topology: two islands and a bridge",
    "topology: two sites and a witness",
    "watch calls cancelled",
    "ways changed",
    "writes that had to wait",
    "writes to a machine that was started anew",
];
