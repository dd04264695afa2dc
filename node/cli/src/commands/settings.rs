//! A member's settings for the commands that work on its storage. These commands lack most flags of
//! `holm serve`, but must read the same environment variables to find the same files.

use super::Failure;
use clap::Parser;
use holm_server::file::{self, HttpOptions, HttpOverrides, Overrides, ServeConfig};
use std::path::Path;

/// The overrides of a member's configuration file.
#[derive(Parser)]
pub(super) struct MemberOverrides {
    #[command(flatten)]
    pub(super) member: Overrides,
    #[command(flatten)]
    pub(super) http: HttpOverrides,
}

impl MemberOverrides {
    /// Reads the environment variables. `data_dir` is a flag, which takes precedence.
    pub(super) fn from_env(data_dir: Option<&Path>) -> Result<Self, Failure> {
        let mut overrides = Self::try_parse_from(["holm"]).map_err(|error| {
            let error = error.to_string();
            let problem = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
            Failure::usage(format!("{problem}; correct the HOLM_ variable of that name"))
        })?;

        if let Some(path) = data_dir {
            overrides.member.data_dir = Some(path.into());
            overrides.member.storage = None;
        }
        Ok(overrides)
    }

    pub(super) fn load(&self, config: &Path) -> Result<(ServeConfig, HttpOptions), Failure> {
        let member = super::data_dir::with_state_directory(config, &self.member);
        file::load(config, &member, &self.http).map_err(Failure::usage)
    }
}

/// Returns a line that names a member's data directory, if it has one.
pub(super) fn describe_data_dir(config: &holm_runtime::Config) -> String {
    let holm_runtime::Storage::Disk(path) = &config.storage else { return String::new() };
    format!("The data_dir of member {} is {}.\n", config.node, path.display())
}
