//! The command line: [`main`], the commands and their flags.

mod access;
mod backup;
mod client;
mod completions;
mod courier;
mod init;
mod inspect;
mod join;
mod keygen;
mod keys;
mod kv;
mod members;
mod out;
mod recover;
mod rendezvous;
mod serve;
mod status;
mod token;

use super::client::Endpoint;
use super::member_thread::ThreadLayout;
use super::{bench, demo};
use access::ClientArgs;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use holm_runtime::cluster::topology::{MEMBER_PORT, with_port};
use out::Out;
use serde::Serialize;
use std::fmt::Display;
use std::future::Future;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The command was refused or failed.
const FAILED: u8 = 1;
/// The command line or the configuration is wrong. clap uses the same code.
const USAGE: u8 = 2;

/// Why a command failed, in one line, and the exit code for it.
pub(super) struct Failure {
    code: u8,
    why: String,
}

impl<E: Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { code: FAILED, why: error.to_string() }
    }
}

impl Failure {
    /// The command line or the configuration is wrong.
    fn usage(error: impl Display) -> Self {
        Self { code: USAGE, why: error.to_string() }
    }
}

/// Runs the command line of this process and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    main_with_version(env!("CARGO_PKG_VERSION"))
}

/// Like [`main`], with the text that `--version` prints after the name.
#[doc(hidden)]
#[must_use]
pub fn main_with_version(version: &'static str) -> ExitCode {
    let mut command = Cli::command().version(version);
    let parsed = Cli::from_arg_matches(&command.get_matches_mut());
    match run(parsed.unwrap_or_else(|error| error.format(&mut command).exit()).command) {
        Ok(code) => code,
        Err(Failure { code, why }) => {
            eprintln!("holm: {why}");
            ExitCode::from(code)
        }
    }
}

fn run(command: Command) -> Result<ExitCode, Failure> {
    let done = match command {
        Command::Serve(args) => return serve::run(&args),
        Command::Inspect { what: Inspect::Wal(args) } => return inspect::wal(&args),
        Command::Inspect { what: Inspect::Backup(args) } => backup::inspect(&args),
        Command::Inspect { what: Inspect::Bundle(args) } => courier::inspect::run(&args),
        Command::Init(args) => init::run(&args),
        Command::Keygen(args) => keygen::run(&args),
        Command::Token { action } => token::run(&action),
        Command::Completions(args) => completions::run(&args),
        Command::Demo(DemoArgs { air_gap: true, .. }) => block_on(demo::air_gap::run()),
        Command::Demo(DemoArgs { page: false, .. }) => block_on(demo::run()),
        Command::Demo(DemoArgs { open, .. }) => block_on(demo::page::run(open)),
        Command::Bench(args) => block_on(bench::run(&args)),
        Command::Counter { action, at } => block_on(client::counter(&at, &action)),
        Command::Kv { action, of, at } => block_on(kv::run(&at, of.as_deref(), &action)),
        Command::Courier { action, at } => block_on(courier::run(&at, &action)),
        Command::Rendezvous { action, at } => block_on(rendezvous::run(&at, &action)),
        Command::Backup(args) => block_on(backup::backup(&args)),
        Command::Restore(args) => block_on(backup::restore(&args)),
        Command::Recover(args) => block_on(recover::run(&args)),
        Command::Join(args) => block_on(join::run(&args)),
        Command::Members { action, at } => block_on(members::run(&at, &action)),
        Command::Transfer { args, at } => block_on(members::transfer(&at, &args)),
        Command::Keys { action, at } => block_on(keys::run(&at, &action)),
        Command::Status { cluster: true, output, at } => block_on(status::of_cluster(&at, output)),
        Command::Status { cluster: false, output, at } => block_on(status::run(&at, output)),
    };
    done.map(|()| ExitCode::SUCCESS)
}

const AFTER_HELP: &str = "\
Exit codes:
  0  success, or stopped by a signal
  1  refused or failed; standard error says why
  2  wrong command line or configuration
  3  `serve` only: the member stopped because its disk failed
  4  `serve` only: the member stopped because it was removed from the cluster

Flags override environment variables, which override the configuration file. NO_COLOR=1 turns
colours off.

Examples:
  holm demo
  holm init --members 3 --dir harbour
  holm serve --bootstrap --config harbour/node1/holm.toml
  holm status --endpoint 127.0.0.1:7681,127.0.0.1:7682,127.0.0.1:7683";

/// Consensus for islands: replicated counters and keys for groups of machines on isolated networks
#[derive(Parser)]
#[command(name = "holm", version, disable_help_subcommand = true, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const DEMO_USAGE: &str = "holm demo\n       holm demo --page [--open]\n       holm demo --air-gap";
const DEMO_EXAMPLES: &str = "\
Examples:
  holm demo
  holm demo --page --open
  holm demo --air-gap";

#[derive(clap::Args)]
struct DemoArgs {
    /// Instead, let me kill, pause and cut off five members on a page, until Ctrl-C
    #[arg(long)]
    page: bool,
    /// Open that page in the browser
    #[arg(long, requires = "page")]
    open: bool,
    /// Instead, carry a stick between two clusters that share no network
    #[arg(long, conflicts_with = "page")]
    air_gap: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Write the configuration files, secret and keys of a new cluster
    #[command(after_help = init::EXAMPLES)]
    Init(init::InitArgs),
    /// Generate a key pair for a member or a courier, or a secret for all members
    #[command(after_help = keygen::EXAMPLES)]
    Keygen(keygen::KeygenArgs),
    /// Run one member
    #[command(after_help = serve::EXAMPLES)]
    Serve(Box<serve::ServeArgs>),
    /// Show three members surviving the death of their leader (under 20 seconds)
    #[command(override_usage = DEMO_USAGE, after_help = DEMO_EXAMPLES)]
    Demo(DemoArgs),
    /// Measure increments per second with three members on this machine
    #[command(after_help = bench::EXAMPLES)]
    Bench(bench::BenchArgs),
    /// Add to a counter or read it
    #[command(after_help = client::COUNTER_EXAMPLES)]
    Counter {
        #[command(subcommand)]
        action: CounterAction,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Write, read, list and watch keys
    #[command(after_help = kv::EXAMPLES)]
    Kv {
        #[command(subcommand)]
        action: kv::KvAction,
        /// Use the keys of this courier's other side; writes wait for the next bundle
        #[arg(long, global = true, value_name = "COURIER")]
        of: Option<String>,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Exchange keys and requests with a cluster without any link, by files
    #[command(after_help = courier::EXAMPLES)]
    Courier {
        #[command(subcommand)]
        action: courier::CourierAction,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Save the whole state of a running cluster, at one index, to a file
    #[command(after_help = backup::BACKUP_EXAMPLES)]
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup
    #[command(after_help = backup::RESTORE_EXAMPLES)]
    Restore(backup::RestoreArgs),
    /// Continue from one stopped member after a majority of the voters is lost for good
    #[command(after_help = recover::EXAMPLES)]
    Recover(recover::RecoverArgs),
    /// Find the member that a key belongs to
    #[command(after_help = rendezvous::EXAMPLES)]
    Rendezvous {
        #[command(subcommand)]
        action: rendezvous::RendezvousAction,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Check a member's files without changing them, even while it runs
    Inspect {
        #[command(subcommand)]
        what: Inspect,
    },
    /// List, rotate and revoke the keys that seal sessions
    #[command(after_help = keys::EXAMPLES)]
    Keys {
        #[command(subcommand)]
        action: keys::KeysAction,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Show the members, their roles and how far each trails the leader
    #[command(after_help = status::EXAMPLES)]
    Status {
        /// Ask one member for the status of all members
        #[arg(long)]
        cluster: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Join a running cluster with a ticket, a member's address and the secret
    #[command(after_help = join::EXAMPLES)]
    Join(Box<join::JoinArgs>),
    /// List and change the members of the cluster
    #[command(after_help = members::EXAMPLES)]
    Members {
        #[command(subcommand)]
        action: members::MembersAction,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Transfer leadership to another member
    #[command(after_help = members::TRANSFER_EXAMPLES)]
    Transfer {
        #[command(flatten)]
        args: members::TransferArgs,
        #[command(flatten)]
        at: ClientArgs,
    },
    /// Create access tokens for the HTTP interface
    Token {
        #[command(subcommand)]
        action: token::TokenAction,
    },
    /// Print a completion script for a shell
    #[command(after_help = completions::EXAMPLES)]
    Completions(completions::CompletionsArgs),
}

#[derive(Subcommand)]
enum Inspect {
    /// Print the log's segments and records, and any damage
    #[command(after_help = inspect::EXAMPLES)]
    Wal(inspect::WalArgs),
    /// Check a backup, and print which cluster it is from
    #[command(after_help = backup::INSPECT_EXAMPLES)]
    Backup(backup::InspectArgs),
    /// Check a courier's bundle, and print what it holds
    #[command(after_help = courier::inspect::EXAMPLES)]
    Bundle(courier::inspect::BundleArgs),
}

#[derive(Subcommand)]
enum CounterAction {
    /// Add an amount; a retry after a lost answer does not count twice
    Add {
        /// The counter
        name: String,
        /// The amount, negative to subtract
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// The idempotency key, with which this command can be retried later [random]
        #[arg(long)]
        key: Option<String>,
    },
    /// Print the value (0 if nothing was ever added)
    Get {
        /// The counter
        name: String,
        /// How to read; local reads the asked member's own state, however old
        #[arg(long, value_enum, default_value = "linearizable")]
        consistency: Consistency,
    },
    /// List counters with their values
    List {
        /// Only those whose names begin with this
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// A table, or a JSON object for each counter
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Consistency {
    Linearizable,
    Lease,
    Local,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    Table,
    Json,
}

fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    runtime(ThreadLayout::Auto)?.block_on(command)
}

fn runtime(layout: ThreadLayout) -> Result<Runtime, String> {
    // `serve` has another thread for the member.
    let built = if layout.is_shared() {
        tokio::runtime::Builder::new_current_thread().enable_all().build()
    } else {
        tokio::runtime::Builder::new_multi_thread().enable_all().build()
    };
    built.map_err(|error| {
        let mend = "raise the limits of open files and processes (ulimit -n, ulimit -u)";
        format!("threads can't be started: {error}; {mend}")
    })
}

/// Prints an answer as JSON for programs, or as text for people.
fn show(
    output: Output,
    answer: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    let text = match output {
        Output::Json => serde_json::to_string_pretty(answer)? + "\n",
        Output::Table => text(),
    };
    print(text.as_bytes())
}

/// Prints to standard output. A closed pipe is not an error.
pub(super) fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = Out::new();
    let printed = out.write_all(bytes).and_then(|()| out.flush());
    printed.map_err(|error| format!("standard output can't be written: {error}").into())
}

/// Text for one line of a table: without control characters, and not too long.
fn cell(text: &str) -> String {
    const LENGTH_MAX: usize = 60;
    let text = text.replace(char::is_control, "\u{fffd}");
    match text.char_indices().nth(LENGTH_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// `5`, `5s` or `500ms`; at least 1 ms, at most an hour.
fn duration(text: &str) -> Result<Duration, String> {
    let millis = scaled(text, &[("ms", 1), ("s", 1000), ("", 1000)], 3_600_000);
    let wrong = || "write a time from 1ms to 3600s, such as 10s or 500ms".to_owned();
    millis.map(Duration::from_millis).ok_or_else(wrong)
}

/// A number with one of these units, times the unit's factor: from 1 to `max`.
fn scaled(text: &str, units: &[(&str, u64)], max: u64) -> Option<u64> {
    let read = |(unit, factor): &(&str, u64)| {
        text.strip_suffix(unit)?.trim().parse::<u64>().ok()?.checked_mul(*factor)
    };
    units.iter().find_map(read).filter(|number| (1..=max).contains(number))
}

/// The address where a member accepts others, with the default port if it names none.
fn member_address(text: &str) -> Result<String, String> {
    with_port(text, MEMBER_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn an_amount_may_be_negative_and_is_1_when_left_out() {
        for (line, expected) in [("holm counter add n -5", -5), ("holm counter add n", 1)] {
            let Ok(Cli { command: Command::Counter { action, .. } }) = parse(line) else {
                panic!("{line} does not parse");
            };
            assert!(matches!(action, CounterAction::Add { by, .. } if by == expected), "{line}");
        }
    }

    #[test]
    fn endpoints_may_be_given_several_times_or_with_commas() {
        let line = "holm counter get n --endpoint a,b --endpoint c:1 --timeout 500ms";
        let Ok(Cli { command: Command::Counter { at, .. } }) = parse(line) else {
            panic!("{line} does not parse");
        };
        let endpoints: Vec<_> = at.endpoint.iter().map(ToString::to_string).collect();
        assert_eq!(endpoints, ["a:7680", "b:7680", "c:1"]);
        assert_eq!(at.timeout, Duration::from_millis(500));
    }

    #[test]
    fn a_wrong_line_is_an_error_with_the_usage_code() {
        for line in [
            "holm",
            "holm serve",
            "holm counter add",
            "holm counter add n x",
            "holm counter get n --endpoint https://a/b",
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
        ] {
            let error = parse(line).err().unwrap_or_else(|| panic!("{line} parses"));
            assert_eq!(error.exit_code(), i32::from(USAGE), "{line}");
        }
    }
}
