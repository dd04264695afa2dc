//! `holm lock`: runs a command while holding a claim. It needs the process groups and signals of
//! Unix.

#[cfg(unix)]
mod channel;
#[cfg(unix)]
pub(super) mod helper;
#[cfg(unix)]
mod holder;
#[cfg(unix)]
mod job;
#[cfg(unix)]
mod queue;
#[cfg(unix)]
mod sentinel;
#[cfg(unix)]
mod tree;
#[cfg(unix)]
mod waiter;
#[cfg(unix)]
mod watchdog;

use super::ClientArgs;
#[cfg(unix)]
pub(super) use holder::run;
use holm_runtime::rendezvous::CLAIM_TIME_MAX;
use holm_server::units::{TTL_MAX, parse_duration};
use std::ffi::OsString;
use std::time::Duration;

pub(super) const USAGE: &str = "\
holm lock [OPTIONS] <NAME> -- <COMMAND>...
       holm lock [OPTIONS] <NAME> <COMMAND>...";
pub(super) const EXAMPLES: &str = "\
The command gets the lock's name in HOLM_LOCK_NAME, and the fencing token in HOLM_LOCK_TOKEN. A
write of `holm kv` or `holm counter` fails once the lock is lost. If the lock can't be renewed, the
command and its descendants are terminated before the lock expires.

The lock is renewed after 25% of --ttl. Without a renewal, the processes get SIGTERM after 60%, and
SIGKILL after 75%. They get SIGKILL at once if `holm lock` or its watchdog process is killed, or if
a renewal finds that the lock has ended.

When the command exits, a shutdown in progress gets up to 30s. The remaining descendants then get
SIGTERM, and SIGKILL after 3s. With --grace, SIGKILL comes that long after the command's exit, even
during a shutdown.

SIGINT, SIGTERM and SIGQUIT reach each descendant once, and the lock is renewed while they shut
down. SIGHUP, SIGUSR1, SIGUSR2, SIGALRM and SIGWINCH go to the descendants in the command's process
group. Ctrl-Z, or a read from the terminal in the background, stops the job and its renewals.

At a terminal, `holm lock` adds an idle `cat` to the shell's job, to detect the signals that the
terminal has already sent to the command. Without a terminal, the command runs in its own session.

The exit code is the command's, or:
  2      the command line is invalid
  123    the lock was lost while the command was running
  124    the lock was still held after --wait
  125    another error prevented the command from starting
  126    the command is not executable
  127    the command was not found
  128+N  signal N ended the command or the wait; if `holm lock` got it too, it dies of it

Examples:
  holm lock migration -- ./migrate.sh
  holm lock nightly --wait 0 --endpoint north,south,west -- ./report.sh";

const EXIT_NOT_STARTED: u8 = 125;

#[derive(clap::Args)]
pub(super) struct LockArgs {
    /// Lock name: the key of a claim
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Command to run, with its arguments
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<OsString>,
    /// Time after which the lock expires unless it is renewed
    #[arg(
        long,
        value_name = "TIME",
        default_value = "20s",
        value_parser = |text: &str| parse_duration(text, Duration::from_secs(1)..=CLAIM_TIME_MAX)
    )]
    ttl: Duration,
    /// Give up if the lock is still held after this time; 0 tries once [default: no limit]
    #[arg(
        long,
        value_name = "TIME",
        value_parser = |text: &str| parse_duration(text, Duration::ZERO..=TTL_MAX)
    )]
    wait: Option<Duration>,
    /// Time for processes that outlive the command [default: 3s; 30s more after a stop signal]
    #[arg(
        long,
        value_name = "TIME",
        value_parser = |text: &str| parse_duration(text, Duration::ZERO..=TTL_MAX)
    )]
    grace: Option<Duration>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Fails before it acquires the lock, because nothing could end the command when the lock is lost.
#[cfg(not(unix))]
pub(super) async fn run(_: &LockArgs) -> Result<u8, super::Failure> {
    let message = "`holm lock` needs Unix; on this system, hold a claim through /v1/claims";
    Err(super::Failure { code: EXIT_NOT_STARTED, message: message.into() })
}
