//! `holm serve`: runs a member, or with `--check` only checks that it can start.

use super::{Failure, print, runtime};
use crate::server::check::check;
use crate::server::control::Control;
use crate::server::descriptors;
use crate::server::file::{self, HttpOptions, HttpOverrides, Overrides, ServeConfig};
use crate::server::log::Log;
use crate::server::serve::{ServeError, serve};
use clap::Args;
use holm_runtime::config::Start;
use holm_runtime::config::stop::Stop;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::sync::oneshot;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The member stopped because its disk failed.
const DISK_FAILED: u8 = 3;
/// The member stopped because it was removed from the cluster.
const REMOVED: u8 = 4;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm serve --config harbour/node1/holm.toml --bootstrap    (once, to form the cluster)
  holm serve --config harbour/node1/holm.toml
  holm serve --config harbour/node1/holm.toml --check        (before a restart)
  HOLM_LOG=debug holm serve --config harbour/node1/holm.toml --http 127.0.0.1:8080

SIGTERM and SIGINT stop it cleanly, a second signal at once. After SIGHUP it reads its secrets,
tokens and certificates again.";

#[derive(Args)]
pub(super) struct ServeArgs {
    /// The configuration file (TOML; docs/configuration.md)
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Form a new cluster: only for the first start of its first members
    #[arg(long)]
    bootstrap: bool,
    /// Check the files that a start reads, without starting
    #[arg(long)]
    check: bool,
    /// Stop when standard input ends
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    http: HttpOverrides,
}

pub(super) fn run(args: &ServeArgs) -> Result<ExitCode, Failure> {
    if args.check {
        let (config, _) = loaded(args)?;
        print(check(config, start(args)).map_err(coded)?.as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let log = Log::start().map_err(|error| format!("no thread can be started: {error}"))?;
    log.log_panics();
    let lines = log.clone();
    let written = tracing_subscriber::fmt::layer()
        .with_writer(move || lines.clone())
        .with_ansi(std::io::stderr().is_terminal() && !no_color());
    tracing_subscriber::registry().with(written).with(filter(&log)).init();
    let ended = match served(args, &log) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, why }) => {
            log.add(format!("holm: {why}\n").as_bytes());
            ExitCode::from(code)
        }
    };
    log.flush();
    Ok(ended)
}

/// Runs the member until it stops.
fn served(args: &ServeArgs, log: &Log) -> Result<(), Failure> {
    descriptors::raise_limit();
    // An unreadable sector under the mapped log would otherwise kill the process without a message.
    holm_wal::exit_on_unreadable_page(DISK_FAILED.into())
        .map_err(|error| format!("a signal can't be handled: {error}"))?;
    let config = loaded(args)?;
    let reload = || ServeConfig::load(&args.config, &args.overrides);
    let stdin_ended = args.stop_with_stdin.then(end_of_stdin);
    let until = async move {
        match stdin_ended {
            Some(ended) => drop(ended.await),
            None => std::future::pending().await,
        }
    };
    let control = Control::listen(until, log.clone());
    let unheard = |error| format!("signals can't be awaited: {error}; report this as a defect");
    let control = control.map_err(unheard)?;
    let runtime = runtime(config.1.thread_layout)?;
    runtime.block_on(serve(config, reload, start(args), control)).map_err(coded)
}

fn loaded(args: &ServeArgs) -> Result<(ServeConfig, HttpOptions), Failure> {
    file::load(&args.config, &args.overrides, &args.http).map_err(Failure::usage)
}

const fn start(args: &ServeArgs) -> Start {
    if args.bootstrap { Start::Bootstrap } else { Start::Join }
}

fn coded(error: ServeError) -> Failure {
    let code = match &error {
        ServeError::Log(_) | ServeError::Stopped { stop: Stop::Disk(_), .. } => DISK_FAILED,
        ServeError::Stopped { stop: Stop::Removed(_), .. } => REMOVED,
        ServeError::Start(_) | ServeError::Stopped { .. } => return error.into(),
    };
    Failure { code, why: error.to_string() }
}

/// The filter in `HOLM_LOG`. A misspelt level would count as a target and hide all lines, so the
/// log always says so.
fn filter(log: &Log) -> Targets {
    let info = Targets::new().with_default(LevelFilter::INFO);
    let chosen = std::env::var("HOLM_LOG").unwrap_or_default();
    let words = || chosen.split(',').map(str::trim).filter(|word| !word.is_empty());
    let (filter, problem) = match words().collect::<Vec<_>>().join(",").parse::<Targets>() {
        _ if words().next().is_none() => (info, None),
        Ok(filter) => {
            let unknown = words().find(|word| {
                let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric());
                is_plain && word.parse::<LevelFilter>().is_err() && *word != "holm"
            });
            let warning = |word| format!("`{word}` is taken for a target, not a level");
            (filter, unknown.map(warning))
        }
        Err(error) => (info, Some(format!("{error}; using info"))),
    };
    if let Some(problem) = problem {
        let mend = "write error, warn, info, debug, trace or off, or TARGET=LEVEL";
        log.add(format!("holm: HOLM_LOG: {problem}; {mend}\n").as_bytes());
    }
    filter
}

/// Follows <https://no-color.org>.
fn no_color() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Waits for the end of standard input on a thread of its own, because such a read can't be
/// cancelled.
fn end_of_stdin() -> oneshot::Receiver<()> {
    let (ended, stdin_ended) = oneshot::channel();
    std::thread::spawn(move || {
        let mut rest = [0; 256];
        while std::io::stdin().read(&mut rest).is_ok_and(|count| count > 0) {}
        // The receiver is gone if the member has already stopped.
        let _ = ended.send(());
    });
    stdin_ended
}
