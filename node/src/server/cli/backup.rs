//! `holm backup`, `holm restore` and `holm inspect backup`.

use super::client::query;
use super::{ClientArgs, Consistency, Failure, print};
use crate::server::client::Ask;
use crate::server::file::{Overrides, ServeConfig};
use crate::server::progress::Spinner;
use crate::server::setup::{parent_of, persist};
use clap::Args;
use holm_raft_core::Index;
use holm_runtime::config::edges::Edges;
use holm_runtime::config::{Start, Storage};
use holm_runtime::storage::backup::{Backup, BackupCheck, BackupHead, NoBackup};
use holm_runtime::storage::index_jump::clock_warning;
use holm_runtime::storage::open::edges;
use holm_runtime::storage::recover::Ids;
use holm_runtime::storage::restore;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// How many bytes of a file are read at a time.
const PIECE_BYTES: usize = 64 * 1024;

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  holm backup harbour.backup --endpoint 10.0.0.1
  holm backup last.backup --consistency local --endpoint 10.0.0.3    # a majority is lost";
pub(super) const RESTORE_EXAMPLES: &str = "\
Examples:
  holm restore harbour.backup --config new/node1/holm.toml --config new/node2/holm.toml \\
      --config new/node3/holm.toml
  holm restore harbour.backup --of harbour --config trial/node1/holm.toml";

pub(super) const INSPECT_EXAMPLES: &str = "\
Examples:
  holm inspect backup harbour.backup";

#[derive(Args)]
pub(super) struct BackupArgs {
    /// The new file to write
    file: PathBuf,
    /// How to read; local saves the asked member's own state, however old, and needs no majority
    #[arg(long, value_enum, default_value = "linearizable")]
    consistency: Consistency,
    #[command(flatten)]
    at: ClientArgs,
}

#[derive(Args)]
pub(super) struct RestoreArgs {
    /// The backup
    file: PathBuf,
    /// A configuration file of the new cluster; once for each member
    #[arg(long, value_name = "FILE", required = true)]
    config: Vec<PathBuf>,
    /// Name of the cluster that was backed up [that of the new one]
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
}

#[derive(Args)]
pub(super) struct InspectArgs {
    /// The backup
    file: PathBuf,
}

/// Asks each endpoint once, until one sends a backup.
pub(super) async fn backup(args: &BackupArgs) -> Result<(), Failure> {
    if args.file.exists() {
        let taken = format!("{} is there already; name another file", args.file.display());
        return Err(taken.into());
    }
    let client = args.at.client()?;
    let ask = Ask::get(format!("/v1/backup{}", query(args.consistency)));
    let mut why = String::new();
    for endpoint in &args.at.endpoint {
        let mut download = Download::begin(&args.file)?;
        let answer =
            client.fetch(endpoint, &ask, args.at.timeout, |piece| download.take(piece)).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                why = format!("{error}; name other members with --endpoint, or a longer --timeout");
                continue;
            }
        };
        match super::client::checked(answer) {
            Ok(_) => return download.end(&args.file),
            Err(error) => why = format!("{endpoint}: {error}"),
        }
    }
    Err(why.into())
}

/// A backup that is checked and written to a temporary file while it arrives. Dropping this removes
/// the file.
struct Download {
    file: NamedTempFile,
    check: BackupCheck,
    progress: Spinner,
    bytes: u64,
}

impl Download {
    /// Only its owner may read the file.
    fn begin(path: &Path) -> Result<Self, Failure> {
        let mut name = OsString::from(".");
        name.push(path.file_name().ok_or_else(|| format!("{} is not a file", path.display()))?);
        let file =
            tempfile::Builder::new().prefix(&name).suffix(".new").tempfile_in(parent_of(path));
        let file = file.map_err(|error| unwritten(path, &error))?;
        let progress = Spinner::of_bytes(format!("receiving {}", path.display()));
        Ok(Self { file, check: BackupCheck::new(), progress, bytes: 0 })
    }

    fn take(&mut self, piece: &[u8]) -> Result<(), String> {
        self.check.take(piece).map_err(|error| format!("the answer is not usable: {error}"))?;
        let written = self.file.write_all(piece);
        written.map_err(|error| unwritten(self.file.path(), &error))?;
        self.bytes += piece.len() as u64;
        self.progress.set(self.bytes);
        Ok(())
    }

    /// Gives the file its name, if the backup is complete.
    fn end(self, path: &Path) -> Result<(), Failure> {
        let Self { file, check, progress, .. } = self;
        let head = check.end().map_err(|error| format!("the answer is not usable: {error}"))?;
        let persisted = persist(file, path);
        drop(progress);
        persisted.map_err(|error| unwritten(path, &error))?;
        print(summary(&head).as_bytes())
    }
}

fn unwritten(path: &Path, error: &io::Error) -> String {
    format!("{} can't be written: {error}; make room there, or name another file", path.display())
}

fn summary(backup: &BackupHead) -> String {
    format!(
        "cluster {} up to index {}, members {}, saved by member {}; {} bytes\n",
        backup.cluster(),
        backup.index(),
        Ids(backup.members().collect()),
        backup.by(),
        backup.bytes()
    )
}

fn unread(path: &Path, error: &io::Error) -> String {
    format!("{} can't be read: {error}; name a file that `holm backup` wrote", path.display())
}

/// Checks a backup and says which cluster it is from.
pub(super) fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    let path = &args.file;
    let wrong = |error: NoBackup| format!("{}: {error}", path.display());
    let mut file = File::open(path).map_err(|error| unread(path, &error))?;
    let (mut check, mut piece) = (BackupCheck::new(), vec![0; PIECE_BYTES]);
    loop {
        let count = file.read(&mut piece).map_err(|error| unread(path, &error))?;
        if count == 0 {
            break;
        }
        check.take(&piece[..count]).map_err(wrong)?;
    }
    print(summary(&check.end().map_err(wrong)?).as_bytes())
}

/// Warns on standard error if the clock can't be trusted to keep revisions from repeating.
pub(super) fn warn_of_clock(last: Index, edges: &Edges) {
    if let Some(warning) = clock_warning(last, edges.clock.wall_time()) {
        // There is nowhere else to report a failure.
        let _ = writeln!(io::stderr(), "holm: warning: {warning}");
    }
}

/// Checks everything before it writes anything.
pub(super) async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let mut members = Vec::new();
    for path in &args.config {
        let config = ServeConfig::load(path, &Overrides::default()).map_err(Failure::usage)?;
        members.push(config.into_config(Start::Join));
    }
    let file = std::fs::read(&args.file).map_err(|error| unread(&args.file, &error))?;
    let backup = Backup::read(file.into());
    let backup = backup.map_err(|error| format!("{}: {error}", args.file.display()))?;
    if let Some(config) = members.iter().find(|config| config.storage == Storage::Memory) {
        let problem =
            "keeps its log in memory, so the restored state would be lost; give it a data_dir";
        return Err(format!("member {} {problem}", config.node).into());
    }
    let of = args.of.clone().unwrap_or_else(|| members[0].cluster.clone());
    let storages: Result<Vec<_>, _> = members.iter().map(|config| edges(&config.storage)).collect();
    let members: Vec<_> = members.into_iter().zip(storages?).collect();
    let restored = restore::restore(&backup, &of, &members).await?;
    warn_of_clock(backup.index(), &members[0].1);
    let mut text = format!(
        "restored cluster {of} up to index {} to a new cluster {} of members {}.\n\
         Start them without --bootstrap. Members of the old cluster can't connect to them.\n",
        backup.index(),
        restored.cluster,
        Ids(restored.members)
    );
    if !restored.left_out.is_empty() {
        let out = Ids(restored.left_out);
        text.push_str(&format!("Not part of it yet, and to be added once it runs: {out}.\n"));
    }
    print(text.as_bytes())
}
