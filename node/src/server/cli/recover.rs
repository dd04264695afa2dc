//! `holm recover`: continues from one member after a majority is lost for good.

use super::backup::warn_of_clock;
use super::{Failure, duration, print};
use crate::server::file::{Overrides, ServeConfig};
use clap::Args;
use holm_runtime::config::Start;
use holm_runtime::storage::open::edges;
use holm_runtime::storage::recover::Recovery;
use std::io::{BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm recover --config /etc/holm/node1/holm.toml --members 1,2,3
  holm recover --config /etc/holm/node1/holm.toml --members 1 --yes";

#[derive(Args)]
pub(super) struct RecoverArgs {
    /// Configuration file of the member to continue from, which must be stopped
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Members to keep: this one, which votes, and others that will come back with an empty
    /// data_dir
    #[arg(long, value_name = "ID,ID", value_delimiter = ',', required = true)]
    members: Vec<u64>,
    /// How long to look for a majority before that
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5s")]
    wait: Duration,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let config = ServeConfig::load(&args.config, &Overrides::default()).map_err(Failure::usage)?;
    let config = config.into_config(Start::Join);
    let edges = edges(&config.storage)?;
    let plan = Recovery::plan(config, edges.clone(), &args.members, args.wait).await?;
    print(plan.corruption().unwrap_or_default().as_bytes())?;
    print(plan.prospect().to_string().as_bytes())?;
    warn_of_clock(plan.prospect().last, &edges);
    if !args.yes {
        confirm(&plan.prospect().cluster)?;
    }
    let member = plan.prospect().member;
    let file = plan.carry_out().await?;
    print(
        format!(
            "Done; {file} beside the log says what was done. Start member {member} without \
             --bootstrap.\nNever start the others with their old data: empty their data_dir \
             first, then readmit them.\n"
        )
        .as_bytes(),
    )
}

/// Asks for the cluster's name as confirmation.
fn confirm(cluster: &str) -> Result<(), Failure> {
    let refused = "nothing was changed; to do it, say --yes";
    if !std::io::stdin().is_terminal() {
        return Err(refused.into());
    }
    let mut stderr = std::io::stderr();
    // If the question can't be printed, nobody answers it.
    let _ = write!(stderr, "Write the cluster's name to go on: ").and_then(|()| stderr.flush());
    let mut answer = String::new();
    match std::io::stdin().lock().read_line(&mut answer) {
        Ok(_) if answer.trim() == cluster => Ok(()),
        _ => Err(refused.into()),
    }
}
