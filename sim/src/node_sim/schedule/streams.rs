//! The numbers of the random streams, each named after what is drawn from it.
//!
//! `Random::new(seed, stream)` gives an independent sequence for each number, so an additional draw
//! for one purpose leaves the others as they are. Recorded seeds and schedules depend on these
//! numbers, including those that serve two purposes. A name that ends in `_BASE` is the start of a
//! range, to which an id is added.

#[cfg(madsim)]
pub(crate) use during_run::*;

pub(crate) const PLAN: u64 = 5;
pub(crate) const REQUESTS: u64 = 8;
pub(crate) const HAS_WITNESS: u64 = 19;
pub(crate) const USES_DATABASES: u64 = 40;
pub(crate) const WIDE_AREA: u64 = 41;
pub(crate) const HAS_PRIORITIES: u64 = 43;
pub(crate) const SITES: u64 = 43;
pub(crate) const SITE_FAILURES: u64 = 44;
pub(crate) const FULL_DISK_STARTS: u64 = 47;
pub(crate) const UNNOTICED_REPLACEMENTS: u64 = 48;
pub(crate) const CRASH_TIMES: u64 = 52;
pub(crate) const CONDITIONS: u64 = 770;
pub(crate) const OUTAGES: u64 = 54;
pub(crate) const HAS_FEW_FAULTS: u64 = 55;
pub(crate) const HAS_SPARE_MACHINE: u64 = 57;
pub(crate) const STATE_FAULTS: u64 = 80;
pub(crate) const ENUMERATION: u64 = 91;
pub(crate) const LOST_FILES: u64 = 96;
pub(crate) const FLAKY_DISKS: u64 = 98;
pub(crate) const COURIER_PLAN: u64 = 201;

/// The streams that are used only while a plan runs.
#[cfg(madsim)]
mod during_run {
    pub(crate) const NETWORK: u64 = 1;
    pub(crate) const RELAY_FAULTS: u64 = 2;
    pub(crate) const SECRETS: u64 = 6;
    pub(crate) const NEMESIS: u64 = 7;
    pub(crate) const MACHINE_CHOICE: u64 = 7;
    pub(crate) const VARIES_SETTINGS: u64 = 11;
    pub(crate) const DATABASE_FAULTS: u64 = 41;
    pub(crate) const AUTOMATIC_UPGRADES: u64 = 42;
    pub(crate) const LOOKUP_TIME: u64 = 42;
    pub(crate) const LOWERED_LIMITS: u64 = 50;
    pub(crate) const RELATED_LIMITS: u64 = 771;
    pub(crate) const STAGED_RESTORE: u64 = 782;
    pub(crate) const EVENTS: u64 = 796;
    pub(crate) const CRASH_POINTS: u64 = 51;
    pub(crate) const OLD_CLUSTER: u64 = 53;
    pub(crate) const DIVERGENCE: u64 = 56;
    pub(crate) const ADVERSARIAL_DISKS: u64 = 57;
    pub(crate) const STORE_LIMITS: u64 = 62;
    pub(crate) const USES_PROXIES: u64 = 63;
    pub(crate) const PROXY_PROTOCOL: u64 = 64;
    pub(crate) const LIFETIMES: u64 = 70;
    pub(crate) const OPERATOR_MISTAKES: u64 = 81;
    pub(crate) const FAILING_CALLS: u64 = 92;
    pub(crate) const CALLERS: u64 = 93;
    pub(crate) const REWINDS: u64 = 94;
    pub(crate) const SLOW_DISKS: u64 = 97;
    pub(crate) const INJECTOR_BASE: u64 = 100;
    pub(crate) const COURIER_OPERATOR: u64 = 200;
    pub(crate) const COURIER_CLUSTERS: u64 = 202;
    pub(crate) const BOOTSTRAP_IF_EMPTY: u64 = 961;
    pub(crate) const PRIORITY_BASE: u64 = 4_300;
    pub(crate) const CLIENT_BASE: u64 = 1_000_000;
    pub(crate) const MIRROR_BASE: u64 = 2_000_000;
    pub(crate) const RESTORE_BASE: u64 = 3_000_000;
    pub(crate) const RECOVERY_BASE: u64 = 4_000_000;

    // Machine `id` adds `PER_MACHINE * id` to each of its streams.
    pub(crate) const PER_MACHINE: u64 = 1_000;
    pub(crate) const DISK: u64 = 1;
    pub(crate) const DISK_JOBS: u64 = 2;
    pub(crate) const ENTROPY: u64 = 3;
    pub(crate) const DISK_SIZE: u64 = 4;
    pub(crate) const DISK_EFFECTS: u64 = 5;

    // These streams have a seed other than the run's.
    pub(crate) const CLAIM_HOLDER: u64 = 1;
    pub(crate) const MEMBER_SETTINGS: u64 = 12;
    pub(crate) const ADDED_SECRET: u64 = 61;
}
