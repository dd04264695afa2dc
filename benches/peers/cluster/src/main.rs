//! Benchmarks three-process clusters on this machine: Holm, its alternatives, and a baseline,
//! interleaved in one run. `cargo xtask cluster` builds and runs this program, and the README
//! describes the comparisons.
#![forbid(unsafe_code)]

mod baseline;
mod bulk;
mod cluster;
mod counts;
mod couriers;
mod data;
#[cfg(feature = "sqlite")]
mod durable;
mod failover;
mod idle;
mod openraft;
mod outside;
mod recovery;
mod restart;
mod run;
mod scale;
mod speed;
mod subject;

use clap::{Parser, Subcommand};
use holm_bench_member::member::Kind;
use holm_bench_member::{load, member};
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
    #[cfg(feature = "sqlite")]
    SqliteMember(durable::member::SqliteArgs),
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        Command::Run(args) => run::run(&args),
        Command::Member(args) => match args.kind {
            // The baseline uses blocking I/O, and needs no runtime.
            Kind::Floor => baseline::run(&args),
            Kind::Openraft => member::run(&args, openraft::run(&args)),
            Kind::Holm => Err("Holm's member is the program holm-bench-member".to_owned()),
        },
        #[cfg(feature = "sqlite")]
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
