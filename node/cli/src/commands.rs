//! The `holm` command line: the entry point [`main`], and the definitions of the commands and their
//! flags.

mod backup;
mod cert;
mod client;
mod compact;
mod completions;
mod consistency;
mod courier;
mod data_dir;
mod exit;
mod fence;
mod init;
mod input;
mod inspect;
#[cfg(unix)]
mod install;
mod join;
mod keygen;
mod keys;
mod kv;
mod lock;
mod locks;
mod log;
#[cfg(test)]
mod manual;
mod mark_new;
mod members;
mod output;
mod recover;
#[cfg(unix)]
mod reload;
mod rendezvous;
mod retained;
mod serve;
mod settings;
mod status;
mod token;
mod topology;
mod usage;
mod verify;
mod window;

use crate::client::Endpoint;
use crate::{bench, demo, interrupt};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use client::ClientArgs;
use consistency::Consistency;
pub(crate) use exit::Failure;
use exit::{EXIT_FAILED, EXIT_USAGE};
use holm_runtime::cluster::topology::{MEMBER_PORT, with_port};
use holm_server::member_thread::{ThreadLayout, shut_down_runtime};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use kv::export_file::fuzz as fuzz_export;
pub(crate) use output::print;
use output::{StdoutWriter, print_error, print_output, print_raw, print_text, table_cell};
use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;
use tokio::runtime::Runtime;

/// Runs the command line of this process and returns its exit code. `--version` prints `version`
/// after the name.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    if let Err(error) = interrupt::install() {
        print_error(&format!("can't install the signal handlers: {error}"));
        return ExitCode::from(EXIT_FAILED);
    }

    let mut command = Cli::command().version(version);
    let arguments: Vec<_> = std::env::args_os().collect();
    let parsed = command.try_get_matches_from_mut(&arguments).and_then(|matches| {
        let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        if let Command::Kv { action: kv::KvAction::Put { value, .. }, .. } = &cli.command {
            usage::check_put_value(value, &arguments)?;
        }
        Ok(cli)
    });
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => return usage::report(error, &arguments),
    };

    let is_member = matches!(cli.command, Command::Serve(_));
    let code = run(cli.command).unwrap_or_else(|failure| {
        let Failure { code, message } = failure.after_writes();
        print_error(&message);
        ExitCode::from(code)
    });

    // For a member, a stop signal is the regular end.
    if !is_member {
        interrupt::deliver();
    }
    code
}

/// Dispatches a parsed command to its implementation, and returns the process exit code.
fn run(command: Command) -> Result<ExitCode, Failure> {
    let result = match command {
        Command::Serve(args) => return serve::run(&args),
        Command::Lock(args) => {
            return block_on_layout(ThreadLayout::Shared, lock::run(&args)).map(ExitCode::from);
        }
        #[cfg(unix)]
        Command::LockHelper(helper) => helper.run(),
        Command::Locks(args) => block_on(locks::run(&args)),
        Command::Inspect { target: Inspect::Wal(args) } => return inspect::wal(&args),
        Command::Inspect { target: Inspect::Log(args) } => log::run(&args),
        Command::Inspect { target: Inspect::Backup(args) } => backup::inspect(&args),
        Command::Inspect { target: Inspect::Bundle(args) } => courier::inspect::run(&args),
        #[cfg(unix)]
        Command::Install(args) => install::run(&args),
        #[cfg(unix)]
        Command::Reload(args) => reload::run(&args),
        Command::Topology(args) => block_on(topology::run(&args)),
        Command::ManPages { dir } => Ok(clap_mangen::generate_to(Cli::command(), dir)?),
        Command::Init(args) => init::run(&args),
        Command::MarkNew(args) => mark_new::run(&args),
        Command::Keygen(args) => keygen::run(&args),
        Command::Token { action } => token::run(&action),
        Command::Cert(action) => cert::run(&action),
        Command::Completions(args) => completions::run(&args),

        Command::Demo(DemoArgs { air_gap: true, .. }) => block_on(demo::air_gap::run()),
        Command::Demo(DemoArgs { witness: true, .. }) => block_on(demo::witness::run()),
        Command::Demo(DemoArgs { page: false, .. }) => block_on(demo::run()),
        // Tasks own this demo's cluster, and only a single thread is sure to drop them all.
        Command::Demo(DemoArgs { open, .. }) => {
            block_on_layout(ThreadLayout::Shared, demo::page::run(open))
        }
        Command::Bench(args) => block_on(bench::run(&args)),

        Command::Counter {
            action: CounterAction::Get { name, backup: Some(file), .. }, ..
        } => kv::backup::get_counter(&file, &name),
        Command::Counter {
            action: CounterAction::List { prefix, backup: Some(file), output },
            ..
        } => kv::backup::list_counters(&file, &prefix, output),
        Command::Counter { action, client_args } => {
            block_on(client::counter(&client_args, &action))
        }
        Command::Kv { action, of, client_args } => {
            block_on(kv::run(&client_args, of.as_deref(), &action))
        }
        Command::Courier { action, client_args } => block_on(courier::run(&client_args, &action)),
        Command::Rendezvous { action, client_args } => {
            block_on(rendezvous::run(&client_args, &action))
        }
        Command::Backup(args) => block_on(backup::backup(&args)),
        Command::Compact(args) => block_on(compact::run(args)),
        Command::Verify(args) => block_on(verify::run(args)),
        Command::Restore(args) => block_on(backup::restore(&args)),
        Command::Recover(args) => block_on(recover::run(&args)),
        Command::Join(args) => block_on(join::run(&args)),
        Command::Members { action, client_args } => block_on(members::run(&client_args, &action)),
        Command::Transfer { args, client_args } => block_on(members::transfer(&client_args, &args)),
        Command::Keys { action, client_args } => block_on(keys::run(&client_args, &action)),
        Command::Status { args, client_args } => block_on(status::run(&client_args, &args)),
    };
    result.map(|()| ExitCode::SUCCESS)
}

const AFTER_HELP: &str = "\
On SIGINT, SIGTERM or SIGHUP, every command but `serve` cleans up and then dies of the signal, so
that Ctrl-C also stops a calling script. Shells report 128 + N for signal N, and process 1 of a
container exits with that code. As process 1, all commands also stop on SIGQUIT. A signal that was
ignored at the start, as under nohup, stays ignored. An interrupted write has an unknown outcome.

Flags override environment variables, which override the configuration file. NO_COLOR=1 turns
colours off.

Examples:
  holm demo
  holm serve --dev
  holm init --members 3 --dir harbour
  holm serve --bootstrap-if-empty --config harbour/node1/holm.toml
  holm status --endpoint 127.0.0.1:7681,127.0.0.1:7682,127.0.0.1:7683";

/// Raft consensus for islands: replicated keys and counters for machines on isolated networks
#[derive(Parser)]
#[command(name = "holm", version, disable_help_subcommand = true)]
#[command(after_help = format!("{}\n{AFTER_HELP}", exit::help()))]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const DEMO_USAGE: &str = "\
holm demo
       holm demo --page [--open]
       holm demo --air-gap
       holm demo --witness";
const DEMO_EXAMPLES: &str = "\
Examples:
  holm demo
  holm demo --page --open
  holm demo --air-gap
  holm demo --witness";

#[derive(clap::Args)]
struct DemoArgs {
    /// Run five members, and kill, pause or partition them from a web page until Ctrl-C
    #[arg(long)]
    page: bool,
    /// Open the web page in a browser
    #[arg(long, requires = "page")]
    open: bool,
    /// Show two air-gapped clusters exchanging data on a USB stick
    #[arg(long, conflicts_with = "page")]
    air_gap: bool,
    /// Show two sites and a witness surviving the loss of each site (under 30 seconds)
    #[arg(long, conflicts_with_all = ["page", "air_gap"])]
    witness: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Generate the configuration files, shared secret and keys for a new cluster
    #[command(override_usage = init::USAGE, after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// Put a member's files where the systemd unit reads them
    #[cfg(unix)]
    #[command(after_help = install::EXAMPLES)]
    Install(install::InstallArgs),
    /// Mark a member's empty data directory for the first start of a new cluster
    #[command(after_help = mark_new::EXAMPLES)]
    MarkNew(mark_new::MarkNewArgs),
    /// Generate a key pair for a member or courier, or a shared secret
    #[command(after_help = keygen::EXAMPLES)]
    Keygen(keygen::KeygenArgs),
    /// Run a cluster member
    #[command(override_usage = serve::USAGE, after_help = serve::EXAMPLES)]
    Serve(Box<serve::ServeArgs>),
    /// Reload a member's secrets, tokens and certificates, and fail if it rejects them
    #[cfg(unix)]
    #[command(after_help = reload::EXAMPLES)]
    Reload(reload::ReloadArgs),
    /// Show a three-member cluster surviving a leader crash (under 20 seconds)
    #[command(override_usage = DEMO_USAGE, after_help = DEMO_EXAMPLES)]
    Demo(DemoArgs),
    /// Measure write throughput and latency of a local three-member cluster
    #[command(after_help = bench::EXAMPLES)]
    Bench(bench::BenchArgs),
    /// Increment, read, list and delete counters
    #[command(after_help = client::COUNTER_EXAMPLES)]
    Counter {
        #[command(subcommand)]
        action: CounterAction,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Write, read, list and watch keys
    #[command(after_help = kv::EXAMPLES)]
    Kv {
        #[command(subcommand)]
        action: kv::KvAction,
        /// Access the remote cluster of this courier; writes are queued for the next bundle
        #[arg(long, global = true, value_name = "COURIER")]
        of: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Run a command while holding a cluster-wide lock
    #[command(override_usage = lock::USAGE, after_help = lock::EXAMPLES)]
    Lock(lock::LockArgs),
    /// List the locks that are held
    #[command(after_help = locks::EXAMPLES)]
    Locks(locks::LocksArgs),
    /// Internal to `holm lock`
    #[cfg(unix)]
    #[command(subcommand, hide = true)]
    LockHelper(lock::helper::Helper),
    /// Exchange keys and requests with an air-gapped cluster through files
    #[command(after_help = courier::EXAMPLES)]
    Courier {
        #[command(subcommand)]
        action: courier::CourierAction,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Save the state of a running cluster, or an earlier state from a member's log, to a file
    #[command(after_help = backup::BACKUP_EXAMPLES)]
    Backup(backup::BackupArgs),
    /// Discard the members' logs and undo history now, to free disk space
    #[command(after_help = compact::EXAMPLES)]
    Compact(compact::CompactArgs),
    /// Check that all members have the same state
    #[command(after_help = verify::EXAMPLES)]
    Verify(verify::VerifyArgs),
    /// Create a new cluster from a backup
    #[command(after_help = backup::RESTORE_EXAMPLES)]
    Restore(backup::RestoreArgs),
    /// Recover a cluster from one stopped member after a permanent loss of quorum
    #[command(after_help = recover::EXAMPLES)]
    Recover(recover::RecoverArgs),
    /// Find the member that owns a key
    #[command(after_help = rendezvous::EXAMPLES)]
    Rendezvous {
        #[command(subcommand)]
        action: rendezvous::RendezvousAction,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Read or verify a log, backup or bundle without modifying it
    Inspect {
        #[command(subcommand)]
        target: Inspect,
    },
    /// List, rotate and revoke session encryption keys
    #[command(after_help = keys::EXAMPLES)]
    Keys {
        #[command(subcommand)]
        action: keys::KeysAction,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Show the cluster's health, its members and its current problems
    #[command(after_help = status::EXAMPLES)]
    Status {
        #[command(flatten)]
        args: status::StatusArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Join a running cluster with a ticket, a member's address and the shared secret
    #[command(after_help = join::EXAMPLES)]
    Join(Box<join::JoinArgs>),
    /// List and change the cluster membership
    #[command(after_help = members::EXAMPLES)]
    Members {
        #[command(subcommand)]
        action: members::MembersAction,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print or update a topology file with the members of a cluster or a backup
    #[command(after_help = topology::EXAMPLES)]
    Topology(topology::TopologyArgs),
    /// Transfer leadership to another member
    #[command(after_help = members::TRANSFER_EXAMPLES)]
    Transfer {
        #[command(flatten)]
        args: members::TransferArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Create and revoke access tokens for the HTTP API
    Token {
        #[command(subcommand)]
        action: token::TokenAction,
    },
    /// Issue TLS certificates for the HTTP API
    #[command(subcommand)]
    Cert(cert::CertAction),
    /// Print a shell completion script
    #[command(after_help = completions::EXAMPLES)]
    Completions(completions::CompletionsArgs),
    /// Write the manual pages into a directory, for a package
    #[command(hide = true)]
    ManPages { dir: std::path::PathBuf },
}

#[derive(Subcommand)]
enum Inspect {
    /// List what each entry of a member's log did, to find the index for `holm backup --at`
    #[command(after_help = log::EXAMPLES)]
    Log(log::LogArgs),
    /// Print the segments and records of a write-ahead log, and report corruption
    #[command(after_help = inspect::EXAMPLES)]
    Wal(inspect::WalArgs),
    /// Verify a backup and print its cluster, index and members
    #[command(after_help = backup::INSPECT_EXAMPLES)]
    Backup(backup::InspectArgs),
    /// Verify a courier bundle and summarize its contents
    #[command(after_help = courier::inspect::EXAMPLES)]
    Bundle(courier::inspect::BundleArgs),
}

#[derive(Subcommand)]
enum CounterAction {
    /// Add an amount to a counter, exactly once even if the request is retried
    Add {
        /// Counter name
        name: String,
        /// Amount to add; negative to subtract
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// Idempotency key, which makes it safe to run the command again [default: random]
        #[arg(long)]
        key: Option<String>,
    },
    /// Print a counter's value (0 if the counter does not exist)
    Get {
        /// Counter name
        name: String,
        /// Read this backup file instead of the cluster
        #[arg(long, value_name = "FILE", conflicts_with = "consistency")]
        backup: Option<std::path::PathBuf>,
        #[command(flatten)]
        consistency: Consistency,
    },
    /// Delete counters, and print their number
    #[command(group = clap::ArgGroup::new("counters").required(true))]
    Delete {
        /// Counter name
        #[arg(group = "counters")]
        name: Option<String>,
        /// Delete all counters whose names start with this prefix
        #[arg(long, group = "counters")]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// Delete all counters
        #[arg(long, group = "counters")]
        all: bool,
    },
    /// List counters with their values
    List {
        /// List only counters whose names start with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Read this backup file instead of the cluster
        #[arg(long, value_name = "FILE")]
        backup: Option<std::path::PathBuf>,
        /// Output format; json prints one object per counter
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    Table,
    Json,
}

fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    block_on_layout(ThreadLayout::Auto, command)
}

fn block_on_layout<T>(
    layout: ThreadLayout,
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    // Without the trait object, tokio would be instantiated for each command.
    let command: Pin<Box<dyn Future<Output = _>>> = Box::pin(command);
    with_runtime(layout, |runtime| runtime.block_on(command))
}

/// Runs `work` with a new runtime, whose end does not wait for a name server.
fn with_runtime<T>(
    layout: ThreadLayout,
    work: impl FnOnce(&Runtime) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let runtime = build_runtime(layout)?;
    let result = work(&runtime);
    shut_down_runtime(runtime);
    result
}

/// Builds the tokio runtime: single-threaded in the shared thread layout, multi-threaded otherwise.
fn build_runtime(layout: ThreadLayout) -> Result<Runtime, String> {
    // `holm serve` starts a separate thread for the member, in addition to this runtime.
    let runtime_result = if layout.is_shared() {
        tokio::runtime::Builder::new_current_thread().enable_all().build()
    } else {
        tokio::runtime::Builder::new_multi_thread().enable_all().build()
    };
    runtime_result.map_err(|error| {
        let hint = "raise the limits of open files and processes (ulimit -n, ulimit -u)";
        format!("can't start threads: {error}; {hint}")
    })
}

/// Parses a member's peer address, and adds the default port if the address has none.
fn parse_member_address(text: &str) -> Result<String, String> {
    with_port(text, MEMBER_PORT)
}

/// The part of the fuzz target `server_inputs` for the command line, with one argument on each line
/// of `text`. Runs no command. Checks that a usage error has no control characters.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_arguments(text: &str) -> bool {
    let arguments: Vec<_> = ["holm"].into_iter().chain(text.lines()).map(Into::into).collect();
    let Err(error) = Cli::try_parse_from(&arguments) else { return true };
    let message = usage::render(error, &arguments).replace(['\n', '\t'], " ");
    assert!(!message.contains(char::is_control), "{message:?}");
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    use crate::client::ClientRequest;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn counter_add_amount_is_signed_default_1() {
        for (line, expected) in [("holm counter add n -5", -5), ("holm counter add n", 1)] {
            let Ok(Cli { command: Command::Counter { action, .. } }) = parse(line) else {
                panic!("{line} does not parse");
            };
            assert!(matches!(action, CounterAction::Add { by, .. } if by == expected), "{line}");
        }
    }

    #[test]
    fn endpoint_flag_accepts_lists_and_repeats() {
        let line = "holm counter get n --endpoint a,b --endpoint c:1 --timeout 500ms";
        let Ok(Cli { command: Command::Counter { client_args, .. } }) = parse(line) else {
            panic!("{line} does not parse");
        };
        let endpoints: Vec<_> = client_args.endpoints().iter().map(ToString::to_string).collect();
        assert_eq!(endpoints, ["a:7680", "b:7680", "c:1"]);
        let body = vec![0; 320_000].into();
        let large = ClientRequest { body, ..ClientRequest::get("/") };
        assert_eq!(client_args.timeout_for(&large), Duration::from_millis(500));
        let Ok(Cli { command: Command::Counter { client_args: defaults, .. } }) =
            parse("holm counter get n")
        else {
            panic!("the command does not parse");
        };
        assert_eq!(defaults.timeout_for(&large), Duration::from_secs(30));
    }

    #[test]
    fn tls_flags_change_only_default_scheme() {
        for (flags, expected) in [
            ("--ca c", "https://127.0.0.1:7680"),
            ("--cert c --endpoint a/holm", "https://a:443/holm"),
            ("--ca c --endpoint http://a", "http://a:7680"),
        ] {
            let line = format!("holm counter get n {flags}");
            let Ok(Cli { command: Command::Counter { client_args, .. } }) = parse(&line) else {
                panic!("{line} does not parse");
            };
            assert_eq!(client_args.endpoints()[0].to_string(), expected);
        }
    }

    #[test]
    fn invalid_arguments_exit_with_usage_code() {
        for line in [
            "holm",
            "holm serve",
            "holm counter add",
            "holm counter add n x",
            "holm counter get n --endpoint ftp://a",
            "holm token",
            "holm token new",
            "holm token new --name a --role owner",
            "holm token new --name é --role read",
            "holm completions",
            "holm completions tcsh",
            "holm status --timeout 0",
            "holm status --timeout 2h",
            "holm inspect wal",
            "holm inspect wal p --index x",
            "holm serve --config c --data-dir d --storage memory",
            "holm init --members 3",
            "holm init --dir d",
            "holm init --dir d --members 0",
            "holm init --dir d --members 80",
            "holm init --dir d --members 3 --topology t",
            "holm init --dir d --address a --topology t",
            "holm init --dir d --address ::1",
            "holm init --dir d --address a:0",
            "holm init --dir d --site a --site b",
            "holm init --dir d --witness w --site a,b",
            "holm init --dir d --witness w --site 10.0.0.1",
            "holm init --dir d --witness w --site a=",
            "holm init --dir d --witness w --site a --members 2",
            "holm init --dir d --witness w --topology t",
            "holm members add 4",
            "holm members add 4 --witness --learner",
            "holm members invite --witness --learner",
        ] {
            let error = parse(line).err().unwrap_or_else(|| panic!("{line} parses"));
            assert_eq!(error.exit_code(), i32::from(EXIT_USAGE), "{line}");
        }
    }
}
