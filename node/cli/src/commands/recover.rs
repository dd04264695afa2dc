//! `holm recover`: rebuilds a cluster from one surviving member after a permanent loss of quorum.

use super::backup::warn_if_clock_unreliable;
use super::settings::{self, describe_data_dir};
use super::{Failure, print};
use clap::Args;
use holm_runtime::storage::open::system_environment;
use holm_runtime::storage::recover::Recovery;
use holm_server::file::ProxyOverrides;
use holm_server::units::parse_timeout;
use std::io::{BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm recover --config /etc/holm/node1/holm.toml --members 1,2,3
  holm recover --config /etc/holm/node1/holm.toml --members 1 --yes

The recovery needs disk space for another snapshot and the entries after it. It writes a report to
recovery-INDEX-TERM.txt in the data_dir.

Former voters rejoin as learners, and vote again once they have caught up. The witness and members
in memory vote only after a second member with a disk does. They stay learners if you remove that
member instead. They also stay learners if --members omits voters, and at least half of the
remaining voters have no disk.";

#[derive(Args)]
pub(super) struct RecoverArgs {
    /// Configuration file of the surviving member, which must be stopped
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Directory to recover instead of the file's data_dir
    #[arg(long, env = "HOLM_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Members to keep: this one as the only voter, and others that will rejoin with an empty
    /// data_dir
    #[arg(long, value_name = "ID,ID", value_delimiter = ',', required = true)]
    members: Vec<u64>,
    /// Time to spend checking that no quorum is reachable
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, default_value = "5s")]
    wait: Duration,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    outbound: ProxyOverrides,
}

/// Runs `holm recover`, which rebuilds a cluster from one surviving member after a permanent loss
/// of quorum. Prints the recovery plan, asks for confirmation unless `--yes` is set, and executes
/// the plan.
pub(super) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let mut overrides = settings::from_env(args.data_dir.as_deref())?;
    overrides.outbound = args.outbound.clone();
    let config = settings::load(&args.config, &overrides)?.member;
    print(describe_data_dir(&config).as_bytes())?;

    let env = system_environment(&config.storage)?;

    // Planning spends up to `--wait` checking that no quorum is reachable.
    let plan = Recovery::plan(config, env.clone(), &args.members, args.wait).await?;
    print(plan.corruption().unwrap_or_default().as_bytes())?;
    print(plan.summary().to_string().as_bytes())?;

    // The recovery uses the wall clock to pick an unused log index after `last`, the last index of
    // the log.
    warn_if_clock_unreliable(plan.summary().last, &env);
    if !args.yes {
        confirm(&plan.summary().cluster)?;
    }

    let member = plan.summary().member;
    let file = plan.execute().await?;
    print(
        format!(
            "Recovery complete; the report is in {file}, next to the log. Start member \
             {member} without --bootstrap.\nNever start the other members with their old \
             data: move their data_dir aside, then readmit them.\n"
        )
        .as_bytes(),
    )
}

/// Prompts for the cluster name as confirmation. Fails if the input differs or standard input is
/// not a terminal.
fn confirm(cluster: &str) -> Result<(), Failure> {
    let abort_message = "nothing was changed; pass --yes to proceed";
    if !std::io::stdin().is_terminal() {
        return Err(abort_message.into());
    }

    let mut stderr = std::io::stderr();
    // Ignore a failure to print the prompt: the recovery still requires the correct input.
    let _ = write!(stderr, "Type the cluster name to continue: ").and_then(|()| stderr.flush());

    let mut input = String::new();
    match std::io::stdin().lock().read_line(&mut input) {
        Ok(_) if input.trim() == cluster => Ok(()),
        _ => Err(abort_message.into()),
    }
}
