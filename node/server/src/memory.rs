//! The limits that follow from the memory that the process may use: the default of
//! `store_bytes_max`, and the budget for HTTP bodies. docs/guide/memory.md has the figures.

mod plan;
mod pressure;

pub(crate) use plan::MemoryPlan;
pub(crate) use pressure::MemoryPressure;

use crate::limits::BODIES_BYTES_MAX;
use bytesize::ByteSize;
use holm_runtime::config::{Config, Storage};
use holm_runtime::health::disk_space::log_bytes;
use std::fs;
use std::path::{Path, PathBuf};

/// The most memory that is set aside for everything but the store: requests in flight, the retry
/// cache, tombstones and the buffer of a snapshot.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The largest share of the memory that this reserve takes, in eighths.
const RESERVE_EIGHTHS_MAX: u64 = 3;
/// The stack size of a thread.
const STACK_BYTES: u64 = 2 << 20;
/// The number of thread stacks that are assumed in addition to one per core.
const EXTRA_THREADS: u64 = 16;
/// The address space that a 32-bit process is assumed to have.
const ADDRESS_SPACE_32_BIT_BYTES: u64 = 2 << 30;
/// The peak of the resident memory, in percent of the store's size.
const RESIDENT_PEAK_PERCENT: u64 = 250;
/// The same peak, as `RLIMIT_DATA` counts it.
const DATA_PEAK_PERCENT: u64 = 300;
/// The same peak, as `RLIMIT_AS` counts it.
const ADDRESS_SPACE_PEAK_PERCENT: u64 = 500;
/// The additional peak memory with in-memory storage, in percent of the store's size.
const MEMORY_STORAGE_PERCENT: u64 = 600;
const KIBIBYTE: u64 = 1024;
/// The address space for the program's code, and for the unused end of the allocator's last arena.
const PROGRAM_BYTES: u64 = 64 << 20;
/// The default limit is at least the memory divided by this number.
const MEMORY_DIVISOR_MAX: u64 = 32;
/// HTTP bodies may use the memory divided by this number. A write in flight is copied several
/// times on its way into the log and to the other members.
const BODIES_DIVISOR: u64 = 32;
/// The smallest budget for HTTP bodies, which holds one bundle chunk and a value.
const BODIES_BYTES_MIN: usize = 4 << 20;
/// In the format of `/proc/self/mountinfo`.
const USUAL_CGROUP_MOUNTS: &str = "0 0 0 / /sys/fs/cgroup - cgroup2\n\
                                   0 0 0 / /sys/fs/cgroup/memory - cgroup cgroup memory";

/// A bound on the memory of the process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MemoryBound {
    kind: Kind,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux reads rlimits"))]
enum Kind {
    Physical,
    Cgroup,
    /// `RLIMIT_DATA`, which counts the heap and the stacks, even where they are untouched.
    Data,
    /// `RLIMIT_AS`, which also counts the program and the mapped snapshot files.
    AddressSpace,
}

/// Returns the member's limit on the size of the store, and logs it. `configured` is the setting
/// `store_bytes_max`. Returns `u64::MAX` if there is no setting and the memory is unknown, so that
/// the member still enforces the limits of the other members. A witness has no store to limit.
pub(crate) fn store_limit(configured: Option<u64>, config: &Config) -> u64 {
    if config.is_witness() {
        return u64::MAX;
    }

    let limit = |bound: MemoryBound| (bound.store_bytes_max(config, cores()), bound);
    let tightest = memory_bounds().into_iter().map(limit).min_by_key(|(limit, _)| *limit);
    let Some((default, MemoryBound { kind, bytes })) = tightest else {
        return configured.unwrap_or_else(|| {
            tracing::warn!("the available memory is unknown; set store_bytes_max");
            u64::MAX
        });
    };

    let safe = ByteSize(default);
    let memory = format!("{} of {}", ByteSize(bytes), kind.name());
    match configured.map(ByteSize) {
        None => tracing::info!("the store may grow to {safe}, given {memory}"),
        Some(limit) if limit <= safe => tracing::info!("the store may grow to {limit}"),
        Some(limit) => tracing::warn!(
            "store_bytes_max is {limit}, but only {safe} is safe with {memory}; this member may \
             run out of memory"
        ),
    }
    configured.unwrap_or(default)
}

/// Returns the memory budget for the bodies of all requests and responses in flight.
pub(crate) fn bodies_bytes_max() -> usize {
    let memory = memory_bounds().iter().map(|bound| bound.bytes).min().unwrap_or(u64::MAX);
    let budget = usize::try_from(memory / BODIES_DIVISOR).unwrap_or(usize::MAX);
    budget.clamp(BODIES_BYTES_MIN, BODIES_BYTES_MAX)
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Physical => "physical memory",
            Self::Cgroup => "memory in the cgroup",
            Self::Data => "data segment (ulimit -d)",
            Self::AddressSpace => "address space (ulimit -v)",
        }
    }
}

fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, usize::from) as u64
}

impl MemoryBound {
    /// Returns the part of this bound that thread stacks and the program take.
    const fn fixed_bytes(self, cores: u64) -> u64 {
        match self.kind {
            Kind::Physical | Kind::Cgroup => 0,
            Kind::Data => (EXTRA_THREADS + cores) * STACK_BYTES,
            Kind::AddressSpace => (EXTRA_THREADS + cores) * STACK_BYTES + PROGRAM_BYTES,
        }
    }

    /// Returns the part of this bound that the heap can use.
    fn usable_bytes(self) -> u64 {
        self.bytes.saturating_sub(self.fixed_bytes(cores()))
    }

    /// Returns the part of this bound that a member takes with an empty store and no clients.
    fn baseline_bytes(self, config: &Config, cores: u64) -> u64 {
        let log_bytes = if config.storage == Storage::Memory {
            log_bytes(config.segment_bytes, config.snapshot_log_bytes)
        } else {
            0
        };
        self.fixed_bytes(cores) + log_bytes
    }

    /// Returns the peak of the store's memory, in percent of its size.
    fn store_peak_percent(self, config: &Config) -> u64 {
        // If all keys are overwritten during a snapshot, memory holds two copies of the store, and
        // the allocator rounds each value up by as much as a quarter. The resource limits also
        // count the untouched ends of large allocations, and `RLIMIT_AS` two snapshot files.
        let mut peak_percent = match self.kind {
            Kind::Physical | Kind::Cgroup => RESIDENT_PEAK_PERCENT,
            Kind::Data => DATA_PEAK_PERCENT,
            Kind::AddressSpace => ADDRESS_SPACE_PEAK_PERCENT,
        };

        if config.storage == Storage::Memory {
            // The log and the snapshots are in memory too.
            peak_percent += MEMORY_STORAGE_PERCENT;
        }
        peak_percent
    }

    /// Returns the size of the largest store that is safe within this bound.
    fn store_bytes_max(self, config: &Config, cores: u64) -> u64 {
        let baseline_bytes = self.baseline_bytes(config, cores);
        let peak_percent = self.store_peak_percent(config);

        // Requests in flight, caches and buffers need memory too.
        let reserve_bytes =
            baseline_bytes + RESERVE_BYTES_MAX.min(self.bytes / 8 * RESERVE_EIGHTHS_MAX);
        let limit = self.bytes.saturating_sub(reserve_bytes) / peak_percent * 100;

        // With little memory, the reserve could leave nothing for the store.
        limit.max(self.bytes / MEMORY_DIVISOR_MAX)
    }
}

/// Returns the known bounds on the memory of this process. Apart from the address space of a 32-bit
/// process, they are known only on Linux.
fn memory_bounds() -> Vec<MemoryBound> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cgroup = cgroup_bytes(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"));

    // Without `/proc`, a container still has its own group at the usual mount point.
    let cgroup = cgroup.or_else(|| cgroup_bytes("0::/\n1:memory:/", USUAL_CGROUP_MOUNTS));

    // In an LXC container, this file has the container's memory, and `sysinfo` the host's.
    let physical = field(&read("/proc/meminfo"), "MemTotal:").map(|total| total * KIBIBYTE);

    let address_space = (usize::BITS == 32).then_some(ADDRESS_SPACE_32_BIT_BYTES);
    let bounds =
        [(Kind::Physical, physical), (Kind::Cgroup, cgroup), (Kind::AddressSpace, address_space)]
            .into_iter();

    #[cfg(target_os = "linux")]
    let bounds = {
        use rustix::process::{Resource, getrlimit};
        let limits = [(Kind::Data, Resource::Data), (Kind::AddressSpace, Resource::As)];
        let system = rustix::system::sysinfo();
        let physical = u128::from(system.totalram) * u128::from(system.mem_unit);
        let bounds = bounds.chain([(Kind::Physical, physical.try_into().ok())]);
        bounds.chain(limits.map(|(kind, resource)| (kind, getrlimit(resource).current)))
    };

    bounds.filter_map(|(kind, bytes)| Some(MemoryBound { kind, bytes: bytes? })).collect()
}

/// Returns the number after `name` in a text with one name and number per line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Returns the lowest memory limit of the process's cgroup and its ancestors, in version 1 or 2.
/// The arguments are the contents of `/proc/self/cgroup` and `/proc/self/mountinfo`.
fn cgroup_bytes(groups: &str, mounts: &str) -> Option<u64> {
    let directories = mounts.lines().filter_map(|mount| cgroup_directories(groups, mount));
    let limits = directories.flatten().flat_map(|directory| {
        let read = |name| fs::read_to_string(directory.join(name)).unwrap_or_default();
        let read_number = |name| read(name).trim().parse().ok();

        // Version 2 writes `max` for no limit, and throttles a group above `memory.high`. Version 1
        // also reports the limits of ancestors that a container can't see.
        [
            read_number("memory.max"),
            read_number("memory.high"),
            read_number("memory.limit_in_bytes"),
            field(&read("memory.stat"), "hierarchical_memory_limit"),
        ]
    });
    limits.flatten().min()
}

/// If `mount`, a line of `/proc/self/mountinfo`, describes a cgroup hierarchy that can limit
/// memory, returns the directories of the process's group and of its ancestors. `groups` is the
/// content of `/proc/self/cgroup`.
fn cgroup_directories(groups: &str, mount: &str) -> Option<Vec<PathBuf>> {
    let has_memory = |controllers: &str| controllers.split(',').any(|name| name == "memory");
    let (paths, file_system) = mount.split_once(" - ")?;
    let is_version_2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_memory(options) => false,
        _ => return None,
    };

    // Each line of `groups` is `ID:CONTROLLERS:PATH`. Version 2 lists no controllers.
    let group = groups.lines().find_map(|line| {
        let (_id, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let is_same_hierarchy =
            if is_version_2 { controllers.is_empty() } else { has_memory(controllers) };
        is_same_hierarchy.then_some(path)
    })?;

    // The paths follow the ids of the mount, its parent and its device, and escape spaces in octal.
    const ID_FIELDS: usize = 3;
    let mut paths = paths.split(' ').skip(ID_FIELDS).map(|path| path.replace("\\040", " "));
    let root = paths.next()?;
    let mount_point = paths.next()?;

    // In a container, the mount's root is the container's group instead of the hierarchy's root.
    let group = Path::new(group).strip_prefix(root).unwrap_or(Path::new(""));
    Some(group.ancestors().map(|group| Path::new(&mount_point).join(group)).collect())
}

/// The part of the fuzz target `server_inputs` for the kernel's files. The first line of `text` is
/// a mount, and the other lines are the process's cgroups.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_cgroups(text: &str) -> bool {
    let (mount, groups) = text.split_once('\n').unwrap_or_default();
    let directories = cgroup_directories(groups, mount);
    if let Some(directories) = &directories {
        assert!(!directories.is_empty());
    }

    let total = field(text, "MemTotal:");
    directories.is_some() || total.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_runtime::config::security::Security;

    /// Returns the limit that a process in `groups` finds among `files`. `mount` has the mount's
    /// root, and the fields after the separator.
    fn limit_among(groups: &str, mount: [&str; 2], files: &[(&str, &str)]) -> Option<u64> {
        let directory = tempfile::Builder::new().prefix("cgroup fs").tempdir().unwrap();
        for (name, content) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let mount_point = directory.path().to_str().unwrap().replace(' ', "\\040");
        let [root, file_system] = mount;
        cgroup_bytes(
            groups,
            &format!("40 36 0:36 {root} {mount_point} rw shared:9 - {file_system}"),
        )
    }

    #[test]
    fn cgroup_v2_uses_lowest_ancestor_limit() {
        let limit = |files| limit_among("0::/a/b\n", ["/", "cgroup2 cgroup2 rw"], files);
        assert_eq!(limit(&[("a/b/memory.max", "max\n"), ("c/memory.max", "1\n")]), None);
        assert_eq!(limit(&[("a/b/memory.max", "900\n"), ("a/memory.max", "700\n")]), Some(700));
        assert_eq!(limit(&[("a/b/memory.high", "500\n"), ("memory.max", "700\n")]), Some(500));
    }

    #[test]
    fn cgroup_v1_in_container_finds_limit() {
        let groups = "5:cpu:/other\n4:cpuset,memory:/docker/x/app\n0::/\n";
        let limit = |options, files| limit_among(groups, ["/docker/x", options], files);
        let files = [("app/memory.limit_in_bytes", "900\n")];
        assert_eq!(limit("cgroup cgroup rw,cpuset,memory", &files), Some(900));
        assert_eq!(limit("cgroup cgroup rw,cpu", &files), None);
        let files = [("app/memory.stat", "cache 1\nhierarchical_memory_limit 600\n")];
        assert_eq!(limit("cgroup cgroup rw,memory", &files), Some(600));
    }

    #[test]
    fn default_limit_matches_the_manual() {
        let [in_memory, on_disk] = [Storage::Memory, Storage::Disk("data".into())].map(|storage| {
            Config { storage, ..Config::new("test", 1, <_>::default(), Security::Insecure) }
        });
        let manual = include_str!("../docs/guide/memory.md");
        for mebibytes in [256, 1_024, 4_096, 16_384] {
            let columns = [
                (Kind::Cgroup, &on_disk),
                (Kind::Data, &on_disk),
                (Kind::AddressSpace, &on_disk),
                (Kind::Cgroup, &in_memory),
            ];
            let limits = columns.map(|(kind, config)| {
                let limit = MemoryBound { kind, bytes: mebibytes << 20 }.store_bytes_max(config, 2);
                (limit >> 20).to_string()
            });
            let row = format!("| {mebibytes} | {} |", limits.join(" | "));
            assert!(manual.contains(&row), "{row}");
        }
    }
}
