//! A member's settings for the commands that work on its storage. These commands lack most flags of
//! `holm serve`, but must read the same environment variables to find the same files.

use super::Failure;
use clap::error::ContextKind;
use clap::{Args, Command, FromArgMatches};
use holm_server::file::{Overrides, ServeConfig};
use std::path::Path;

/// Reads the environment variables of `holm serve`. `data_dir` is a flag, which takes precedence.
pub(super) fn from_env(data_dir: Option<&Path>) -> Result<Overrides, Failure> {
    let matches = Overrides::augment_args(Command::new("holm")).try_get_matches_from(["holm"]);
    let overrides = matches.and_then(|matches| Overrides::from_arg_matches(&matches));
    let mut overrides = overrides.map_err(|error| invalid_variable(&error))?;

    if let Some(path) = data_dir {
        overrides.data_dir = Some(path.into());
        overrides.storage = None;
    }
    Ok(overrides)
}

/// Converts an error that names a flag, such as `--data-dir <DIR>`, although its variable is wrong.
fn invalid_variable(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let problem = text.lines().next().unwrap_or_default().trim_start_matches("error: ");

    let Some(usage) = error.get(ContextKind::InvalidArg).map(ToString::to_string) else {
        return Failure::usage(format!("{problem}; correct the HOLM_ variables"));
    };
    let flag = usage.trim_start_matches('-').split(' ').next().unwrap_or_default();
    let name = flag.replace('-', "_").to_uppercase();
    Failure::usage(format!("{problem}; correct or unset HOLM_{name}"))
}

/// Loads the configuration file at `path` as `holm serve` does, but needs no token in it. These
/// commands serve nothing, and may lack the `HOLM_AUTH` of the member's unit.
pub(super) fn load(path: &Path, overrides: &Overrides) -> Result<ServeConfig, Failure> {
    let overrides = super::data_dir::with_state_directory(path, overrides);
    ServeConfig::load_without_auth(path, &overrides).map_err(Failure::usage)
}

/// Returns a line that names a member's data directory, if it has one.
pub(super) fn describe_data_dir(config: &holm_runtime::Config) -> String {
    let holm_runtime::Storage::Disk(path) = &config.storage else { return String::new() };
    format!("The data_dir of member {} is {}.\n", config.node, path.display())
}
