//! The systems that are compared, the workloads that each supports, and the commands that start
//! their processes.

use crate::failover::{EARLIEST_CAMPAIGN_MS, HEARTBEAT_MS};
use crate::load::Workload;
use crate::outside::Protocol;
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The access token of all clients of `holm serve`. It is public, so members listen on loopback.
pub(crate) const TOKEN: &str =
    "holm-token-9dc44d21a5ad415f686f0c10e4c4cf53401d829a090922b2502dd575d502a8db";
const TOKEN_HASH: &str =
    "holm-hash-b430aa3b076570dee06cd6b06fd1302f1daf6200c17578aedcd66b2b14bddc87";

/// A system under benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Subject {
    /// The baseline: a plain network round trip and fsync
    Floor,
    /// Holm, embedded; proposals at the leader
    Holm,
    /// Holm, embedded; proposals at a follower
    HolmFollower,
    /// Holm, embedded, with its log in memory
    HolmMemory,
    /// Holm, embedded, with encrypted links as `holm init` configures them
    HolmSealed,
    /// Holm, embedded, with an idempotency key for each write
    HolmKeyed,
    /// Holm, embedded, with a session for each client
    HolmSession,
    /// Holm, embedded, with one batcher for all clients
    HolmBatcher,
    /// Holm, embedded, with a state machine whose `may_block` is false
    HolmNonBlocking,
    /// Holm's binary over HTTP
    HolmHttp,
    /// The binary that --release names, over HTTP
    HolmRelease,
    /// Holm, embedded, in the build that --other names; not run by default
    HolmOther,
    /// hashicorp/raft with BoltDB, embedded
    Hashicorp,
    /// openraft with a file log, embedded
    Openraft,
    /// openraft, embedded, with clients that share entries
    OpenraftBatcher,
    /// openraft with one TCP connection per client
    OpenraftTcp,
    /// etcd over gRPC, with one connection per client
    Etcd,
    /// Redis, one process, `appendfsync always`
    Redis,
}

/// The process in which the clients run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clients {
    /// In the leader's process.
    InLeader,
    /// In a follower's process.
    InFollower,
    /// In a separate process, connected to the leader.
    Outside(Protocol),
}

/// The paths of the subjects' executables.
#[derive(Clone, Debug)]
pub(crate) struct Executables {
    pub(crate) own: PathBuf,
    /// The program that embeds Holm, which `cargo xtask cluster` builds beside this one.
    pub(crate) embedded: PathBuf,
    pub(crate) holm: Option<PathBuf>,
    pub(crate) release: Option<PathBuf>,
    pub(crate) other: Option<PathBuf>,
    pub(crate) hashicorp: Option<PathBuf>,
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) redis: Option<PathBuf>,
    /// The number of worker threads of embedded members; 0 for a single-threaded runtime.
    pub(crate) workers: usize,
    /// Whether Holm's embedded members have an application's state machine, and encrypted links.
    pub(crate) has_embedder_defaults: bool,
    /// Whether the peers campaign as early as Holm does.
    pub(crate) has_equal_timeouts: bool,
    /// Whether members run under callgrind.
    pub(crate) is_instrumented: bool,
}

/// The parameters for starting one member.
pub(crate) struct Start<'a> {
    pub(crate) id: u64,
    pub(crate) dir: &'a Path,
    pub(crate) members: &'a [u16],
    pub(crate) clients: &'a [u16],
    pub(crate) no_snapshots: bool,
    pub(crate) restarted: bool,
}

impl Subject {
    pub(crate) const ALL: [Self; 17] = [
        Self::Floor,
        Self::Holm,
        Self::HolmSealed,
        Self::HolmFollower,
        Self::HolmKeyed,
        Self::HolmSession,
        Self::HolmBatcher,
        Self::HolmNonBlocking,
        Self::Openraft,
        Self::OpenraftBatcher,
        Self::Hashicorp,
        Self::HolmHttp,
        Self::HolmRelease,
        Self::OpenraftTcp,
        Self::Etcd,
        Self::Redis,
        Self::HolmMemory,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Floor => "baseline",
            Self::Holm => "holm, embedded, leader",
            Self::HolmFollower => "holm, embedded, follower",
            Self::HolmMemory => "holm, embedded, in memory",
            Self::HolmSealed => "holm, embedded, encrypted",
            Self::HolmKeyed => "holm, idempotency keys",
            Self::HolmSession => "holm, client sessions",
            Self::HolmBatcher => "holm, shared entries",
            Self::HolmNonBlocking => "holm, may_block is false",
            Self::OpenraftBatcher => "openraft, shared entries",
            Self::HolmOther => "holm, embedded, other build",
            Self::Hashicorp => "hashicorp/raft, embedded",
            Self::HolmHttp => "holm over HTTP",
            Self::HolmRelease => "holm over HTTP, release",
            Self::Openraft => "openraft, embedded",
            Self::OpenraftTcp => "openraft over TCP",
            Self::Etcd => "etcd over gRPC",
            Self::Redis => "Redis alone",
        }
    }

    pub(crate) const fn clients(self) -> Clients {
        match self {
            Self::Floor
            | Self::Holm
            | Self::HolmMemory
            | Self::HolmSealed
            | Self::HolmKeyed
            | Self::HolmSession
            | Self::HolmBatcher
            | Self::HolmNonBlocking
            | Self::HolmOther
            | Self::Hashicorp
            | Self::OpenraftBatcher
            | Self::Openraft => Clients::InLeader,
            Self::HolmFollower => Clients::InFollower,
            Self::HolmHttp | Self::HolmRelease => Clients::Outside(Protocol::Http),
            Self::OpenraftTcp => Clients::Outside(Protocol::Frames),
            Self::Etcd => Clients::Outside(Protocol::Grpc),
            Self::Redis => Clients::Outside(Protocol::Resp),
        }
    }

    pub(crate) const fn members(self) -> u64 {
        if matches!(self, Self::Redis) { 1 } else { 3 }
    }

    pub(crate) const fn supports(self, work: Workload) -> bool {
        match work {
            Workload::Put => true,
            Workload::Add => !matches!(self, Self::Floor | Self::Etcd | Self::HolmSealed),
            Workload::Read => !matches!(
                self,
                Self::Floor
                    | Self::Redis
                    | Self::HolmKeyed
                    | Self::HolmSession
                    | Self::HolmBatcher
                    | Self::OpenraftBatcher
            ),
            Workload::Bounded => matches!(self, Self::Holm | Self::HolmFollower | Self::HolmHttp),
            Workload::Put16 | Workload::Batch16 | Workload::Batch128 => {
                matches!(self, Self::Holm | Self::HolmOther | Self::Openraft | Self::Hashicorp)
            }
            Workload::Change128 => matches!(self, Self::HolmHttp | Self::HolmRelease),
        }
    }

    /// Returns an installation hint if the subject's executable is missing.
    pub(crate) fn missing(self, executables: &Executables) -> Option<&'static str> {
        match self {
            Self::Holm
            | Self::HolmFollower
            | Self::HolmMemory
            | Self::HolmSealed
            | Self::HolmKeyed
            | Self::HolmSession
            | Self::HolmBatcher
            | Self::HolmNonBlocking
                if !executables.embedded.exists() =>
            {
                Some("use `cargo xtask cluster`, which builds holm-bench-member")
            }
            Self::HolmHttp if executables.holm.is_none() => {
                Some("pass the holm binary with --holm")
            }
            Self::HolmRelease if executables.release.is_none() => Some("pass it with --release"),
            Self::HolmOther if executables.other.is_none() => Some("pass the build with --other"),
            Self::Hashicorp if executables.hashicorp.is_none() => Some(
                "install golang-go and golang-github-hashicorp-raft-boltdb-dev, and use `cargo xtask cluster`",
            ),
            Self::Etcd if executables.etcd.is_none() => {
                Some("install etcd-server, or set ETCD to its binary")
            }
            Self::Redis if executables.redis.is_none() => {
                Some("install redis-server, or set REDIS_SERVER to its binary")
            }
            _ => None,
        }
    }

    /// Builds the command that starts one member of this subject.
    pub(crate) fn command(self, executables: &Executables, start: &Start<'_>) -> Command {
        let position = usize::try_from(start.id - 1).unwrap_or(0);
        match self {
            Self::HolmHttp => holm_serve(executables.holm.as_deref(), start, position),
            Self::HolmRelease => holm_serve(executables.release.as_deref(), start, position),
            Self::Etcd => etcd(executables, start, position),
            Self::Redis => redis(executables, start, position),
            _ => self.own(executables, start, position),
        }
    }

    /// Builds the command that runs a member inside this benchmark's own executable, or inside a
    /// program with the same command line.
    fn own(self, executables: &Executables, start: &Start<'_>, position: usize) -> Command {
        let kind = match self {
            Self::Floor => "floor",
            Self::Openraft | Self::OpenraftBatcher | Self::OpenraftTcp => "openraft",
            Self::Hashicorp => "hashicorp",
            _ => "holm",
        };
        let program = match self {
            Self::HolmOther => executables.other.as_ref(),
            Self::Hashicorp => executables.hashicorp.as_ref(),
            Self::Floor | Self::Openraft | Self::OpenraftBatcher | Self::OpenraftTcp => None,
            _ => Some(&executables.embedded),
        };

        let mut command = Command::new(program.unwrap_or(&executables.own));
        let ports: Vec<String> = start.members.iter().map(ToString::to_string).collect();
        command.args(["member", kind, "--id", &start.id.to_string()]);
        command.args([
            "--ports",
            &ports.join(","),
            "--clients",
            &start.clients[position].to_string(),
        ]);
        command.arg("--dir").arg(start.dir);
        command.args(["--workers", &executables.workers.to_string()]);

        let has_defaults = kind == "holm" && executables.has_embedder_defaults;
        for (flag, is_on) in [
            ("--memory", self == Self::HolmMemory),
            ("--sealed", self == Self::HolmSealed || has_defaults),
            ("--own-state", has_defaults || self == Self::HolmNonBlocking),
            ("--non-blocking", self == Self::HolmNonBlocking),
            ("--retries=batcher", matches!(self, Self::HolmBatcher | Self::OpenraftBatcher)),
            ("--retries=key", self == Self::HolmKeyed),
            ("--retries=session", self == Self::HolmSession),
            ("--equal-timeouts", kind == "openraft" && executables.has_equal_timeouts),
            ("--no-snapshots", start.no_snapshots),
            ("--restarted", start.restarted),
        ] {
            if is_on {
                command.arg(flag);
            }
        }
        command
    }
}

/// Writes a configuration file for one Holm member, and builds its `holm serve` command.
fn holm_serve(program: Option<&Path>, start: &Start<'_>, position: usize) -> Command {
    let mut text = format!(
        "cluster = \"bench\"\nnode = {}\ndata_dir = \"data\"\ninsecure = true\n\
         listen = \"127.0.0.1:{}\"\nhttp = \"127.0.0.1:{}\"\n",
        start.id, start.members[position], start.clients[position]
    );
    if start.no_snapshots {
        // Thresholds that a benchmark never reaches (10⁹ entries, 1 TiB) disable snapshots.
        text += "snapshot_entries = 1000000000\nsnapshot_log_bytes = 1099511627776\n";
    }

    text += "[[islands]]\nname = \"loopback\"\n";
    for (id, port) in (1..).zip(start.members) {
        text += &format!(
            "[[members]]\nid = {id}\nisland = \"loopback\"\naddress = \"127.0.0.1:{port}\"\n"
        );
    }

    text += &format!("[[tokens]]\nname = \"bench\"\nrole = \"admin\"\nhash = \"{TOKEN_HASH}\"\n");

    let file = start.dir.join("holm.toml");
    // If the write fails, holm reports that it cannot read the file.
    let _ = std::fs::write(&file, text);

    let mut command = Command::new(program.unwrap_or(Path::new("holm")));
    command.arg("serve").arg("--config").arg(file).arg("--stop-with-stdin");
    if !start.restarted {
        command.arg("--bootstrap");
    }
    command
}

/// Builds the command that starts one etcd member.
fn etcd(executables: &Executables, start: &Start<'_>, position: usize) -> Command {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let peer = url(start.members[position]);
    let client = url(start.clients[position]);
    let members: Vec<String> =
        (1_u64..).zip(start.members).map(|(id, port)| format!("m{id}={}", url(*port))).collect();

    let mut command = Command::new(executables.etcd.as_deref().unwrap_or(Path::new("etcd")));
    command.arg("--data-dir").arg(start.dir.join("data"));
    command.args(["--name", &format!("m{}", start.id), "--logger", "zap"]);
    command.args(["--log-level", "error", "--log-outputs", "stderr"]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--initial-cluster", &members.join(",")]);
    // Raise the storage quota to 8 GiB.
    command.args(["--initial-cluster-state", "new", "--quota-backend-bytes", "8589934592"]);

    if executables.has_equal_timeouts {
        command.args(["--election-timeout", &EARLIEST_CAMPAIGN_MS.to_string()]);
        command.args(["--heartbeat-interval", &HEARTBEAT_MS.to_string()]);
    }
    command
}

/// Builds the command that starts Redis with an fsync for every write.
fn redis(executables: &Executables, start: &Start<'_>, position: usize) -> Command {
    let mut command =
        Command::new(executables.redis.as_deref().unwrap_or(Path::new("redis-server")));
    command.args(["--port", &start.clients[position].to_string(), "--bind", "127.0.0.1"]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
    command.arg("--dir").arg(start.dir).args(["--loglevel", "warning"]);
    command
}
