//! `holm serve`: runs a member or, with `--check`, only checks that the member can start.

mod dev;

use super::data_dir::Overridden;
use super::exit::{EXIT_DISK_FAILED, EXIT_REMOVED};
use super::{Failure, data_dir, print, with_runtime};
use crate::interrupt;
use clap::Args;
use holm_runtime::config::Config;
use holm_runtime::config::stop::Stop;
use holm_server::file::{Overrides, ServeConfig};
use holm_server::log::Log;
use holm_server::serve::{Bootstrap, DataDirectories, ServeError, check, serve};
use holm_server::signals::Control;
use holm_server::terminal::format_warnings;
use holm_server::{limits, log};
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::sync::oneshot;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

#[cfg(unix)]
const RELOAD_SIGNAL: Option<i32> = Some(signal_hook::consts::SIGHUP);
#[cfg(windows)]
const RELOAD_SIGNAL: Option<i32> = None;

pub(super) const USAGE: &str = "\
holm serve [OPTIONS] --config <FILE>
       holm serve [OPTIONS] --dev";

pub(super) const EXAMPLES: &str = "\
Examples:
  holm serve --dev
  holm serve --config harbour/node1/holm.toml --bootstrap-if-empty
  holm serve --config harbour/node1/holm.toml --check        (before a restart)
  HOLM_LOG=debug holm serve --config harbour/node1/holm.toml --http 127.0.0.1:8080

SIGTERM and SIGINT shut the member down gracefully; a second signal exits immediately. SIGHUP
reloads the secrets, tokens and certificates, but acts like SIGTERM if the member's terminal has
closed.

A member with data resumes, but fails with --bootstrap. If its storage is empty and the cluster
exists already, it also fails with --bootstrap, and otherwise waits to be added or replaced. With
--bootstrap-if-empty, it also waits unless it is marked as new (see `holm mark-new --help`).

With --check, the exit code is the one that a start would return, except that a corrupt log gives
code 3 even if the member could repair it. For the data of another program that embeds Holm, the
check verifies the log and the snapshots' checksums.

With --dev, the member accepts no other members. If it is killed, the next such member deletes its
temporary data.";

#[derive(Args)]
pub(super) struct ServeArgs {
    /// Configuration file (TOML; see docs/reference/configuration.md)
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE", required_unless_present = "dev")]
    config: Option<PathBuf>,
    /// Run a single member on 127.0.0.1:7680, for development; its data is deleted when it stops,
    /// unless --data-dir is given
    #[arg(long, conflicts_with_all = ["config", "bootstrap", "check", "storage", "topology"])]
    dev: bool,
    /// With --dev, allow an --http address that other machines can reach; all of them get full
    /// access
    #[arg(long, requires = "dev", conflicts_with = "config")]
    no_auth: bool,
    /// Form the cluster at the first start after `holm init`; use for every start
    #[arg(long, conflicts_with = "bootstrap")]
    bootstrap_if_empty: bool,
    /// Form a new cluster, even without the mark of `holm init`; use only for the first start of
    /// the initial members
    #[arg(long)]
    bootstrap: bool,
    /// Validate the configuration and data directory without starting
    #[arg(long)]
    check: bool,
    /// Stop when standard input is closed
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
    #[command(flatten)]
    overrides: Overrides,
}

/// Runs `holm serve`: sets up logging, runs the member, and flushes the log before returning the
/// exit code.
pub(super) fn run(args: &ServeArgs) -> Result<ExitCode, Failure> {
    if args.check
        && let Some(path) = &args.config
    {
        let overrides = data_dir::with_state_directory(path, &args.overrides);
        let config = ServeConfig::load(path, &overrides).map_err(Failure::usage)?;
        let overridden = check_overridden(args, path, &config.member)?;

        let summary = check(&config, start_mode(args));
        print(summary.map_err(|error| to_failure(error, &config.member))?.as_bytes())?;

        let mut warnings = config.certificate_warnings();
        warnings.extend(overridden.warning(config.member.node));
        print(format_warnings(&warnings).as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }

    let log = Log::start().map_err(|error| format!("can't start the log thread: {error}"))?;
    log.log_panics();
    install_subscriber(&log);

    let exit_code = match run_member(args, &log) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, message: reason }) => {
            log.add_text(&super::output::error_line(&reason));
            ExitCode::from(code)
        }
    };
    log.flush();
    Ok(exit_code)
}

/// Sends the `tracing` events that `HOLM_LOG` selects to `log`.
fn install_subscriber(log: &Log) {
    let filter = log_filter(log);
    // The targets are module paths, which matter only for debugging.
    let levels = filter.iter().map(|(_, level)| level).chain(filter.default_level());
    let is_debugging = levels.max() > Some(LevelFilter::INFO);

    let log_writer = log.clone();
    let fmt_layer = tracing_subscriber::fmt::layer()
        .fmt_fields(log::escaped_fields())
        .with_target(is_debugging)
        .with_writer(move || log_writer.clone())
        .with_ansi(std::io::stderr().is_terminal() && !is_color_disabled());
    tracing_subscriber::registry().with(fmt_layer).with(filter).init();
}

/// Installs the signal handlers, loads the configuration, and runs the member until it stops.
fn run_member(args: &ServeArgs, log: &Log) -> Result<(), Failure> {
    limits::raise_open_files_limit();
    let control = listen_for_signals(args, log)?;

    // Without this handler, an unreadable sector under the memory-mapped log would kill the process
    // with SIGBUS and no message.
    holm_wal::exit_on_unreadable_page(EXIT_DISK_FAILED.into())
        .map_err(|error| format!("can't install a signal handler: {error}"))?;

    let mut overrides = args.overrides.clone();
    let (path, _temporary) = match &args.config {
        Some(path) => {
            overrides = data_dir::with_state_directory(path, &overrides);
            (path.clone(), None)
        }
        None => {
            dev::check_address(args)?;
            dev::prepare_cluster(&mut overrides, log)?
        }
    };

    // A reload reads the file in the same way.
    let load_file = if args.dev { ServeConfig::load_without_auth } else { ServeConfig::load };
    let load = || load_file(&path, &overrides);
    let config = load().map_err(Failure::usage)?;

    let member = config.member.clone();
    let overridden = check_overridden(args, &path, &member)?;
    let directories = DataDirectories {
        paths: overridden.data_directories(),
        warning: overridden.warning(member.node),
    };

    with_runtime(config.thread_layout, |runtime| {
        serve(runtime, config, directories, &load, start_mode(args), control)
            .map_err(|error| to_failure(error, &member))
    })
}

/// Refuses a start that would ignore a staged backup, or could form an empty cluster although the
/// member has data.
fn check_overridden(args: &ServeArgs, path: &Path, member: &Config) -> Result<Overridden, Failure> {
    let overridden = Overridden::find(path, member)?;
    if matches!(start_mode(args), Bootstrap::Always | Bootstrap::IfEmpty) {
        overridden.check_bootstrap()?;
    }
    Ok(overridden)
}

/// Turns signals into requests to shut the member down, or to reload its files.
fn listen_for_signals(args: &ServeArgs, log: &Log) -> Result<Control, Failure> {
    // With `--stop-with-stdin`, the end of standard input stops the member like a signal.
    let stdin_eof = args.stop_with_stdin.then(watch_stdin_eof);
    let stop_trigger = async move {
        // A signal may have arrived just before `Control` began to listen.
        if interrupt::received().is_some_and(|signal| Some(signal) != RELOAD_SIGNAL) {
            return;
        }
        match stdin_eof {
            Some(eof) => {
                let _ = eof.await;
            }
            None => std::future::pending().await,
        }
    };

    interrupt::defer();
    let control = Control::listen(stop_trigger, log.clone());
    let signal_error =
        |error| format!("can't install the signal handlers: {error}; please report this as a bug");
    Ok(control.map_err(signal_error)?)
}

const fn start_mode(args: &ServeArgs) -> Bootstrap {
    if args.dev {
        Bootstrap::Development
    } else if args.bootstrap_if_empty {
        Bootstrap::IfEmpty
    } else if args.bootstrap {
        Bootstrap::Always
    } else {
        Bootstrap::Never
    }
}

/// Maps a serve error to a failure with the matching exit code.
fn to_failure(error: ServeError, member: &Config) -> Failure {
    let code = match &error {
        // `Log` is a failure of the write-ahead log or the snapshots, not of the log output.
        ServeError::Log(_) | ServeError::Stopped { stop: Stop::Disk(_), .. } => EXIT_DISK_FAILED,
        ServeError::Stopped { stop: Stop::Removed(_), .. } => EXIT_REMOVED,
        // A service manager must not retry these.
        ServeError::Config(_) => return Failure::usage(error),
        ServeError::Start(_) if data_dir::is_foreign(member) => return Failure::usage(error),
        ServeError::Start(_) | ServeError::Stopped { .. } => return error.into(),
    };
    Failure { code, message: error.to_string() }
}

/// Builds the log filter from `HOLM_LOG`, with `info` as the default. A misspelt level parses as a
/// target name, and the resulting filter hides all log lines. Warnings about the variable are
/// therefore written directly to `log`, bypassing the filter.
fn log_filter(log: &Log) -> Targets {
    let info = Targets::new().with_default(LevelFilter::INFO);
    let spec = std::env::var("HOLM_LOG").unwrap_or_default();
    let directives = || spec.split(',').map(str::trim).filter(|directive| !directive.is_empty());

    let (filter, problem) = match directives().collect::<Vec<_>>().join(",").parse::<Targets>() {
        // `HOLM_LOG` is unset or empty.
        _ if directives().next().is_none() => (info, None),
        Ok(filter) => {
            let unknown = directives().find(|directive| {
                let is_plain = directive.bytes().all(|byte| byte.is_ascii_alphanumeric());
                // A bare word that is not a level is probably a typo, except for the crate name
                // `holm`.
                is_plain && directive.parse::<LevelFilter>().is_err() && *directive != "holm"
            });
            let warning = |directive| format!("`{directive}` is treated as a target, not a level");
            (filter, unknown.map(warning))
        }
        Err(error) => (info, Some(format!("{error}; using info"))),
    };

    if let Some(problem) = problem {
        let hint = "use error, warn, info, debug, trace or off, or TARGET=LEVEL";
        log.add_text(&format!("holm: HOLM_LOG: {problem}; {hint}"));
    }
    filter
}

/// Returns whether the `NO_COLOR` variable disables colours (<https://no-color.org>).
fn is_color_disabled() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Returns a receiver that completes when standard input reaches end of file. The read runs on a
/// dedicated thread because it can't be cancelled.
fn watch_stdin_eof() -> oneshot::Receiver<()> {
    let (eof_sender, stdin_eof) = oneshot::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 256];
        while std::io::stdin().read(&mut buffer).is_ok_and(|count| count > 0) {}
        // The receiver has been dropped if the member has already stopped.
        let _ = eof_sender.send(());
    });
    stdin_eof
}
