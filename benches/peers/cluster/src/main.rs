//! Benchmarks three-process clusters on this machine: Holm, its alternatives, and a baseline,
//! interleaved in one run. `cargo xtask cluster` builds and runs this program, and the README
//! describes the comparisons.
#![forbid(unsafe_code)]

mod baseline;
mod cluster;
mod counts;
mod couriers;
mod data;
mod durable;
mod failover;
mod idle;
mod load;
mod member;
mod openraft;
mod outside;
mod restart;
mod run;
mod scale;
mod speed;
mod subject;

use clap::{Parser, Subcommand};
use std::process::ExitCode;

#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the benchmarks and print the results
    Run(Box<run::RunArgs>),
    /// Run one member process of a cluster (started by `run`)
    #[command(hide = true)]
    Member(member::MemberArgs),
    /// Run one member process of an SQLite cluster (started by `run`)
    #[command(hide = true)]
    SqliteMember(durable::member::SqliteArgs),
    /// Append to a log, for counting (started by `run`)
    #[command(hide = true)]
    Append { count: u64, directory: std::path::PathBuf },
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Run(args) => run::run(&args),
        Command::Append { count, directory } => {
            counts::append(count, &directory).map_err(|error| error.to_string())
        }
        Command::Member(args) => member::run(args),
        Command::SqliteMember(args) => {
            durable::member::run(&args).map_err(|error| error.to_string())
        }
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("holm-cluster-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
