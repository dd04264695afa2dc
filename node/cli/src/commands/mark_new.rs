//! `holm mark-new`: lets a member on empty storage take part in forming a new cluster.

use super::data_dir::Overridden;
use super::{Failure, print, settings};
use clap::Args;
use holm_runtime::config::mark;
use holm_runtime::config::setup::parent_directory;
use holm_runtime::config::{Config, Storage};
use holm_runtime::storage::contents::Contents;
use holm_runtime::storage::mark::knows_of_cluster;
use std::path::{Path, PathBuf};

pub(super) const EXAMPLES: &str = "\
Examples:
  kubectl exec holm-1 -- holm mark-new --config /etc/holm/holm-1/holm.toml

`holm init` marks each member as new, and the cluster's formation removes that mark. Members that
have lost their disks therefore wait, and form no second cluster. Use this command only for the
first start of a cluster whose members can't take over the marks of `holm init`, because their files
are read-only or were written by hand. The member may be running.

After a lost disk, see `holm members replace --help` or `holm restore --help` instead.";

#[derive(Args)]
pub(super) struct MarkNewArgs {
    /// Configuration file of the member
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Directory to mark instead of the file's data_dir
    #[arg(long, env = "HOLM_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Runs `holm mark-new`.
pub(super) fn run(args: &MarkNewArgs) -> Result<(), Failure> {
    let overrides = settings::from_env(args.data_dir.as_deref())?;
    let config = settings::load(&args.config, &overrides)?.member;
    let node = config.node;

    let data_dir = match &config.storage {
        Storage::Disk(path) if !config.is_witness() => path,
        _ => {
            let text = format!("member {node} stores no data on disk, and needs no mark\n");
            return print(text.as_bytes());
        }
    };

    Overridden::find(&args.config, &config)?.check_bootstrap()?;
    check_empty(data_dir, &config)?;

    // A mark of `holm init` that stayed behind could form another cluster later.
    let write = || mark::write(data_dir);
    let result = mark::move_from(parent_directory(&args.config), write).and_then(|()| write());
    result.map_err(|error| format!("{} can't be marked: {error}", data_dir.display()))?;

    let text = format!(
        "marked {} as new. The cluster forms once all members are marked, and run with \
         --bootstrap-if-empty.\n",
        data_dir.display()
    );
    print(text.as_bytes())
}

/// Fails if the directory has any trace of a cluster. The failure also keeps the command out of
/// scripts that run at every start.
fn check_empty(data_dir: &Path, config: &Config) -> Result<(), Failure> {
    let path = data_dir.display();
    let has_record = knows_of_cluster(data_dir).map_err(|error| format!("{path}: {error}"))?;

    let problem = match Contents::of(data_dir, config) {
        Contents::Nothing if !has_record => return Ok(()),
        Contents::Nothing => "has recorded that the cluster exists; add or replace this member",
        Contents::Data => "holds this member's data; start the member, which needs no mark",
        Contents::StagedBackup => "holds a staged backup; start the member, which needs no mark",
        Contents::Foreign => "holds the data of another member or cluster; choose another data_dir",
    };
    Err(format!("{path} {problem}").into())
}
