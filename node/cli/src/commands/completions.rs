//! `holm completions`: generates shell completion scripts.

use super::{Cli, Failure, print};
use clap::{Args, CommandFactory};
use clap_complete::Shell;

#[derive(Args)]
pub(super) struct CompletionsArgs {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

pub(super) const EXAMPLES: &str = "\
Examples:
  holm completions bash > ~/.local/share/bash-completion/completions/holm
  holm completions zsh > ~/.zfunc/_holm
  holm completions fish > ~/.config/fish/completions/holm.fish";

pub(super) fn run(args: &CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "holm", &mut script);
    print(&script)
}
