//! Runs the selected benchmarks. Each subject gets a new cluster on empty directories, and the
//! subjects alternate within each round.

use crate::cluster::Cluster;
use crate::load::{Load, WARM_UP_DIVISOR, Workload};
use crate::subject::{Executables, Subject};
use crate::{bulk, counts, couriers, data, failover, idle, restart, scale, speed};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// The arguments of `run`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// The directory for members' files, whose disk is measured
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// The holm binary
    #[arg(long, env = "HOLM")]
    holm: Option<PathBuf>,
    /// The holm binary of an earlier release, for the subject `holm-release`
    #[arg(long, env = "HOLM_RELEASE")]
    release: Option<PathBuf>,
    /// Another build of holm-bench-member, or of this program up to 0.1.4, for `holm-other`
    #[arg(long)]
    other: Option<PathBuf>,
    /// The program in `hashicorp/`
    #[arg(long)]
    hashicorp: Option<PathBuf>,
    /// The etcd binary
    #[arg(long, env = "ETCD", default_value = "etcd")]
    etcd: PathBuf,
    /// The redis-server binary
    #[arg(long, env = "REDIS_SERVER", default_value = "redis-server")]
    redis: PathBuf,
    /// The subjects to measure; name one twice for a control [default: all]
    #[arg(long, value_delimiter = ',')]
    subjects: Vec<Subject>,
    /// The parts to run
    #[arg(long, value_delimiter = ',', default_value = "speed,failover,restart,data")]
    parts: Vec<Part>,
    /// The kinds of requests
    #[arg(long, value_delimiter = ',', default_value = "put,batch128,change128,add,read")]
    work: Vec<Workload>,
    /// The numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256")]
    clients: Vec<usize>,
    /// The number of rounds
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The duration of each measurement, in milliseconds, after a warm-up of a quarter of that
    #[arg(long, default_value_t = 1000)]
    millis: u64,
    /// The number of leaders to kill
    #[arg(long, default_value_t = 30)]
    kills: usize,
    /// The number of entries in a cluster before its restart
    #[arg(long, default_value_t = 1_000_000)]
    entries: u64,
    /// The number of keys to list
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// The number of watchers that are notified of each change
    #[arg(long, default_value_t = 1_000)]
    waiting: usize,
    /// The number of idle watchers
    #[arg(long, default_value_t = 500)]
    idle: usize,
    /// The key counts of the scale benchmark
    #[arg(long, value_delimiter = ',', default_value = "10000,1000000,10000000")]
    scales: Vec<u64>,
    /// The duration of the writes in the scale benchmark, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// In the scale benchmark, let keys expire in a day, and give 237,000 writes an idempotency key
    #[arg(long)]
    expiring: bool,
    /// In the scale benchmark, use random values that compress poorly
    #[arg(long)]
    random: bool,
    /// The size of the database in the durable benchmark, in MB
    #[arg(long, default_value_t = 2_000)]
    database_mb: u64,
    /// The number of worker threads of embedded members; 0 for a single-threaded runtime
    #[arg(long, default_value_t = 0)]
    workers: usize,
    /// Use tokio's default runtime, and for Holm an application's state machine and encrypted links
    #[arg(long, conflicts_with = "workers")]
    embedder_defaults: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Throughput, latency and CPU time
    Speed,
    /// Time without a leader after a crash
    Failover,
    /// Memory, and the restart of a cluster with many entries
    Restart,
    /// Listing, watches and transactions
    Data,
    /// The commands that move many keys; not run by default
    Bulk,
    /// Growing numbers of keys; not run by default
    Scale,
    /// Export and import of courier bundles of up to 256 MiB; not run by default
    Couriers,
    /// Replicated SQLite that is larger than the heap limit; not run by default
    Durable,
    /// Instructions and system calls, which needs valgrind; not run by default
    Counts,
    /// CPU time and wake-ups without any request; not run by default
    Idle,
}

/// Locates the executables of the subjects (the systems under benchmark), and runs the selected
/// benchmarks on each subject that is installed.
pub(crate) fn run(args: &RunArgs) -> Result<(), String> {
    if args.parts.contains(&Part::Durable) && !cfg!(feature = "sqlite") {
        return Err(
            "the part `durable` needs the feature `sqlite`; use `cargo xtask cluster`".into()
        );
    }

    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let executables = Executables {
        embedded: own.with_file_name("holm-bench-member"),
        own,
        holm: args.holm.clone().filter(|path| path.exists()),
        other: args.other.clone(),
        hashicorp: args.hashicorp.clone(),
        etcd: find_program(&args.etcd),
        redis: find_program(&args.redis),
        workers: if args.embedder_defaults { cores } else { args.workers },
        has_embedder_defaults: args.embedder_defaults,
        has_equal_timeouts: false,
        release: args.release.clone(),
        is_instrumented: false,
    };
    holm_benches::csv::create("cluster").map_err(|error| error.to_string())?;

    let requested = if args.subjects.is_empty() { &Subject::ALL[..] } else { &args.subjects };
    let mut subjects = Vec::new();
    for subject in requested {
        match subject.missing(&executables) {
            None => subjects.push(*subject),
            Some(hint) => println!("*** {} IS NOT MEASURED: {hint} ***", subject.name()),
        }
    }
    let selected = |supported: &[Subject]| -> Vec<Subject> {
        supported.iter().copied().filter(|subject| subjects.contains(subject)).collect()
    };

    if args.parts.contains(&Part::Speed) {
        measure_speed(args, &executables, &subjects)?;
    }

    if args.parts.contains(&Part::Counts) {
        let measured = selected(&[Subject::HolmHttp, Subject::HolmRelease]);
        counts::run(&measured, &executables, &args.directory).map_err(|error| error.to_string())?;
    }

    if args.parts.contains(&Part::Idle) {
        let measured = selected(&[Subject::HolmHttp, Subject::HolmRelease, Subject::Etcd]);
        idle::run(&measured, &executables, &args.directory, args.rounds)?;
    }

    if args.parts.contains(&Part::Failover) {
        let measured =
            selected(&[Subject::Holm, Subject::HolmOther, Subject::Openraft, Subject::Etcd]);
        failover::run(&measured, &executables, &args.directory, args.kills)?;
    }

    if args.parts.contains(&Part::Restart) {
        let measured = selected(&[Subject::Holm, Subject::Etcd]);
        restart::run(&measured, &executables, &args.directory, args.entries)?;
    }

    if args.parts.contains(&Part::Data) {
        let measured = selected(&[Subject::HolmHttp, Subject::HolmRelease, Subject::Etcd]);
        let sizes = data::Sizes { keys: args.keys, waiting: args.waiting, idle: args.idle };
        data::run(&measured, &executables, &args.directory, sizes, args.rounds)?;
    }

    if args.parts.contains(&Part::Bulk) {
        let measured = selected(&[Subject::HolmHttp, Subject::HolmRelease, Subject::Etcd]);
        let result = bulk::run(&measured, &executables, &args.directory, args.rounds);
        result.map_err(|error| error.to_string())?;
    }

    if args.parts.contains(&Part::Scale) && !selected(&[Subject::HolmHttp]).is_empty() {
        let seconds = Duration::from_secs(args.seconds);
        let value = if args.random { scale::random_value } else { scale::same_value };
        let keys = scale::Keys { expiring: args.expiring, value };
        scale::run(&executables, &args.directory, &args.scales, seconds, keys)?;
    }

    if args.parts.contains(&Part::Couriers) {
        couriers::run(&executables, &args.directory).map_err(|error| error.to_string())?;
    }

    #[cfg(feature = "sqlite")]
    if args.parts.contains(&Part::Durable) {
        let measured = Duration::from_millis(args.millis);
        let result = crate::durable::run(&args.directory, args.database_mb, args.rounds, measured);
        result.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Starts a cluster of each subject, and runs each workload with each number of clients.
fn measure_speed(
    args: &RunArgs,
    executables: &Executables,
    subjects: &[Subject],
) -> Result<(), String> {
    let start = |subject: &Subject| {
        Cluster::start(*subject, executables, &args.directory, false)
            .map(|cluster| (*subject, cluster))
    };
    let mut clusters = subjects.iter().map(start).collect::<Result<Vec<_>, _>>()?;

    let measured = Duration::from_millis(args.millis);
    let load =
        |work, clients| Load { work, clients, warm_up: measured / WARM_UP_DIVISOR, measured };
    let loads =
        args.work.iter().flat_map(|work| args.clients.iter().map(|count| load(*work, *count)));
    speed::run(&mut clusters, &loads.collect::<Vec<_>>(), args.rounds)
}

/// Locates an executable, either at the given path or in `PATH`.
fn find_program(program: &PathBuf) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates = std::env::split_paths(&path).map(|entry| entry.join(program));
    std::iter::once(program.clone()).chain(candidates).find(|path| path.is_file())
}
