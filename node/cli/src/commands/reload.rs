//! `holm reload`: makes a member on this machine reload its files, and reports the outcome.

use super::{Failure, print};
use clap::Args;
use holm_server::serve::{RELOAD_SOCKET_VARIABLE, RELOADED};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
The member must run with HOLM_RELOAD_SOCKET, which the systemd unit and the container image set.

The member rejects a reload in which a removal would widen permissions:
  * It removes the last token, even if the member has client certificates or auth = \"off\". Add
    another token in the same reload.
  * It removes the whole `prefixes` or `couriers` setting of a token whose role does not become
    `admin`. Remove or replace the token instead.

Examples:
  holm reload --socket /run/holm/node1/reload";

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(super) struct ReloadArgs {
    /// The member's socket
    #[arg(long, env = RELOAD_SOCKET_VARIABLE, value_name = "PATH")]
    socket: PathBuf,
}

pub(super) fn run(args: &ReloadArgs) -> Result<(), Failure> {
    let response = UnixStream::connect(&args.socket).and_then(|stream| {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        io::read_to_string(stream)
    });
    let response = response.map_err(|error| {
        let hint = "check that the member runs with that socket, and restart it after an upgrade";
        format!("{}: {error}; {hint}", args.socket.display())
    })?;

    match response.as_str() {
        RELOADED => print(format!("{RELOADED}\n").as_bytes()),
        "" => Err("the member has stopped; its next start reads the files".into()),
        error => Err(error.into()),
    }
}
