//! `holm backup`, `holm restore` and `holm inspect backup`.

use super::client::WHOLE_STATE_TIMEOUT;
use super::input::Input;
use super::settings::{self, describe_data_dir};
use super::topology::is_same_cluster;
use super::{ClientArgs, Consistency, Failure, print, print_error, retained};
use crate::interrupt;
use crate::progress::Spinner;
use clap::Args;
use holm_raft_core::Index;
use holm_runtime::config::environment::Environment;
use holm_runtime::config::{Config, Storage};
use holm_runtime::health::fault_tolerance::topology_warnings;
use holm_runtime::storage::backup::{BackupFile, BackupHeader, BackupVerifier};
use holm_runtime::storage::contents::Contents;
use holm_runtime::storage::index_jump::clock_warning;
use holm_runtime::storage::open::system_environment;
use holm_runtime::storage::recover::NodeIds;
use holm_runtime::storage::restore;
use holm_runtime::storage::stage::{Staged, stage_from};
use holm_runtime::store::Store;
use holm_runtime::{Replay, Rotated};
use holm_server::setup::{parent_directory, persist};
use holm_server::terminal::format_warnings;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

pub(super) const BACKUP_EXAMPLES: &str = "\
Examples:
  holm backup harbour.backup --endpoint 10.0.0.1
  holm backup - | gzip > harbour.backup.gz
  holm backup last.backup --consistency local --endpoint 10.0.0.3    # after a loss of quorum
  holm backup before.backup --at 4710 --data-dir /var/lib/holm/node1  # an earlier state
  holm backup /var/lib/holm-backups/node1 --rotate --config /etc/holm/node1/holm.toml

The command waits while the member works and responds to /health/live. It tries the next endpoint if
the member is down, has no quorum, has a stalled state machine, or responds to nothing for 10s. If a
member can't save its database, the command tries only the other endpoints, and prints the
database's error if none succeeds.

By default, a member gets 1h for its work, and failures are retried during the first 10s. --timeout
replaces both limits. The download may take any time while it progresses. `holm compact`,
`holm verify` and `holm courier export` wait and retry in the same way, except that the first two
name a stalled member, and report on the others.

--at takes no lock and writes nothing to the directory, so it also works on a read-only copy.
Without --config, the backup has a hash in place of the cluster's name. `holm restore` accepts that
hash for the name, but releases before 0.1.6 need --of '#HASH'. Release 0.1.0 did not record the
commit index, so its history ends at its newest snapshot until a later release has run on it.

--rotate reads a member's files in the same way, so it needs no token, quorum or network. It writes
a backup only after a write, and only if that leaves the member ten times the store's size, and
32 MiB free. Once that backup is verified, it removes all but the last seven, or the oldest if only
then the next would fit. It removes only files that it has written for this data directory. With the
--config of a witness or a member in memory, it does nothing.";
pub(super) const RESTORE_EXAMPLES: &str = "\
Examples:
  holm restore harbour.backup --stage --config node1/holm.toml    # likewise on each machine
  gunzip < harbour.backup.gz | holm restore - --stage --config node1/holm.toml
  holm restore harbour.backup --config new/node1/holm.toml --config new/node2/holm.toml \\
      --config new/node3/holm.toml
  holm restore harbour.backup --of harbour --config trial/node1/holm.toml

--stage prints the backup's fingerprint, as `holm inspect backup` does, and the members cite it if
their files differ. Staging another file replaces the first. A member with a partial copy refuses to
start until you repeat the command. Once the cluster has formed, the command changes nothing, and
fails. With --skip-if-restored, it succeeds with the same file, on a stopped member.

Without --stage, the command checks its inputs before it writes anything. It rejects a corrupt file,
a data directory that is in use or not empty, configurations with different topologies, and a
topology with members that no --config names. A cluster with members in memory needs --stage.";

pub(super) const INSPECT_EXAMPLES: &str = "\
Examples:
  holm inspect backup harbour.backup";

#[derive(Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value(WHOLE_STATE_TIMEOUT)))]
pub(super) struct BackupArgs {
    /// Backup file to create, which must not exist; - for standard output, a directory for --rotate
    file: PathBuf,
    #[command(flatten)]
    consistency: Consistency,
    /// Save the state after this log index, from a member's files instead of the running cluster
    #[arg(long, value_name = "INDEX", group = "from_files", conflicts_with = "consistency")]
    at: Option<u64>,
    /// Add the newest state in a member's files to a directory, and keep the last seven backups
    #[arg(long, group = "from_files", conflicts_with = "consistency")]
    rotate: bool,
    /// The member's data_dir, for --at or --rotate; the member may be running
    #[arg(long, value_name = "DIR", requires = "from_files")]
    data_dir: Option<PathBuf>,
    /// Configuration file of the member, for --at or --rotate
    #[arg(long, value_name = "FILE", requires = "from_files")]
    config: Option<PathBuf>,
    #[command(flatten)]
    client_args: ClientArgs,
}

#[derive(Args)]
pub(super) struct RestoreArgs {
    /// Backup file, or - for standard input
    file: PathBuf,
    /// Restore machine by machine: the members form one cluster once each has staged the same file
    #[arg(long)]
    stage: bool,
    /// Succeed without a change if the member's cluster has already formed from this backup
    #[arg(long, requires = "stage")]
    skip_if_restored: bool,
    /// Restore the backup although the topology file lacks some of its members
    #[arg(long)]
    allow_fewer_members: bool,
    /// Configuration file of a member; without --stage, repeat for each member of the new cluster
    #[arg(long, env = "HOLM_CONFIG", value_name = "FILE", required = true)]
    config: Vec<PathBuf>,
    /// Directory to fill instead of the file's data_dir; repeat for each --config, in order
    #[arg(long, env = "HOLM_DATA_DIR", value_name = "DIR")]
    data_dir: Vec<PathBuf>,
    /// Name of the cluster that was backed up [default: the new cluster's name]
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
}

#[derive(Args)]
pub(super) struct InspectArgs {
    /// Backup file, or - for standard input
    file: PathBuf,
}

/// Runs `holm backup`: downloads a backup, and starts again if the download is interrupted.
pub(super) async fn backup(args: &BackupArgs) -> Result<(), Failure> {
    if let Some(index) = args.at {
        return rewind(args, Index(index));
    }
    if args.rotate {
        return rotate(args);
    }

    let request = args.consistency.read("/v1/backup");
    let mut attempts = super::client::Download::new(&args.client_args, &request)?;
    check_target(&args.file)?;
    if args.file.as_os_str() == "-" {
        return stream_to_stdout(attempts).await;
    }

    interrupt::defer();
    loop {
        let mut download = Download::create(&args.file)?;
        let is_complete = tokio::select! {
            result = attempts.attempt(|chunk| Ok(download.write_chunk(chunk)?)) => result?,
            () = interrupt::wait() => return Err("interrupted; no backup was saved".into()),
        };
        if is_complete {
            return download.finish(&args.file);
        }
    }
}

/// Runs `holm backup --at`: replays a member's log up to `index`, and saves that state.
fn rewind(args: &BackupArgs, index: Index) -> Result<(), Failure> {
    check_target(&args.file)?;

    let progress = Spinner::indefinite("replaying the log");
    let log = retained::open(args.config.as_deref(), args.data_dir.as_deref())?;
    let replay = Replay::rewind(log, Store::default(), index)?;
    drop(progress);

    if args.file.as_os_str() == "-" {
        let mut stdout = io::stdout();
        let result = replay.write_backup(&mut stdout).and_then(|()| stdout.flush());
        return result.map_err(|error| incomplete(&error));
    }

    interrupt::defer();
    let mut download = Download::create(&args.file)?;
    replay.write_backup(&mut download)?;
    download.finish(&args.file)
}

/// Runs `holm backup --rotate`: restores a member's newest state from its files, and rotates the
/// backups of that state.
fn rotate(args: &BackupArgs) -> Result<(), Failure> {
    if args.file.as_os_str() == "-" {
        return Err(Failure::usage("--rotate writes to a directory; name one in place of -"));
    }

    // The timer of the package runs for every member.
    let member = retained::load_member(args.config.as_deref(), args.data_dir.as_deref())?;
    if let Some(config) = member.as_ref().filter(|config| !has_data_on_disk(config)) {
        let text = format!("member {} stores no data on disk; no backup was saved\n", config.node);
        return print(text.as_bytes());
    }

    let progress = Spinner::indefinite("replaying the log");
    let log = retained::open_member(member.as_ref(), args.data_dir.as_deref())?;
    let last = *log.range().end();
    let used_bytes = log.used_bytes();
    let replay = Replay::rewind(log, Store::default(), last)?;
    let result = replay.rotate_backups(&args.file, replay.state().bytes(), used_bytes);
    drop(progress);

    let rotated = result.map_err(|error| format!("{}: {error}", args.file.display()))?;
    let Rotated { file_name, is_new, kept, removed, .. } = rotated;
    let outcome = if is_new { "saved" } else { "this member's files have no change since" };
    let path = args.file.join(file_name);
    print(format!("{outcome} {}; {kept} kept, {removed} removed\n", path.display()).as_bytes())
}

fn has_data_on_disk(config: &Config) -> bool {
    !config.is_witness() && config.storage != Storage::Memory
}

/// Refuses to overwrite a file, or to write a backup to a terminal.
fn check_target(path: &Path) -> Result<(), Failure> {
    let is_stdout = path.as_os_str() == "-";
    if is_stdout && io::stdout().is_terminal() {
        return Err(Failure::usage("a backup is binary; redirect standard output, or name a file"));
    }
    if !is_stdout && path.exists() {
        return Err(format!("{} already exists; choose another path", path.display()).into());
    }
    Ok(())
}

fn incomplete(cause: &dyn std::fmt::Display) -> Failure {
    format!("the backup is incomplete: {cause}; discard it and try again").into()
}

/// Verifies a backup while writing it to standard output. A closed pipe is an error.
async fn stream_to_stdout(mut attempts: super::client::Download<'_>) -> Result<(), Failure> {
    let mut stdout = io::stdout();
    let mut verifier = BackupVerifier::new();
    let mut has_output = false;
    loop {
        let attempt = attempts.attempt(|chunk| {
            has_output = true;
            verifier.update(chunk).map_err(|error| incomplete(&error))?;
            stdout
                .write_all(chunk)
                .and_then(|()| stdout.flush())
                .map_err(|error| incomplete(&error))
        });
        let is_complete = attempt.await?;
        if is_complete {
            return verifier.finish().map(drop).map_err(|error| incomplete(&error));
        }

        // Output can't be taken back, so only a download without any may start again.
        if has_output {
            return Err(incomplete(&"the download was interrupted"));
        }
    }
}

/// A backup download in progress. The data is verified and written to a temporary file as it
/// arrives. Dropping the download deletes the file.
struct Download {
    file: NamedTempFile,
    check: BackupVerifier,
    progress: Spinner,
    bytes: u64,
}

impl Download {
    /// Creates the temporary file next to `path`, readable only by its owner.
    fn create(path: &Path) -> Result<Self, Failure> {
        let mut name = OsString::from(".");
        name.push(path.file_name().ok_or_else(|| format!("{} is not a file", path.display()))?);
        let file = tempfile::Builder::new()
            .prefix(&name)
            .suffix(".new")
            .tempfile_in(parent_directory(path));
        let file = file.map_err(|error| write_error(path, &error))?;

        let progress = Spinner::for_transfer(format!("saving {}", path.display()));
        Ok(Self { file, check: BackupVerifier::new(), progress, bytes: 0 })
    }

    /// Verifies the next chunk of the response and appends the chunk to the temporary file.
    fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.check.update(chunk).map_err(|error| format!("invalid response: {error}"))?;

        let written = self.file.write_all(chunk);
        written.map_err(|error| write_error(self.file.path(), &error))?;
        self.bytes += chunk.len() as u64;
        self.progress.set(self.bytes);
        Ok(())
    }

    /// Verifies that the backup is complete, durably renames the temporary file to `path`, and
    /// prints a summary.
    fn finish(self, path: &Path) -> Result<(), Failure> {
        let Self { file, check, progress, .. } = self;
        let head = check.finish().map_err(|error| format!("invalid response: {error}"))?;

        let result = persist(file, path);
        drop(progress);
        result.map_err(|error| write_error(path, &error))?;
        print(summary(&head).as_bytes())
    }
}

impl Write for Download {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.write_chunk(chunk).map_err(io::Error::other)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_error(path: &Path, error: &io::Error) -> String {
    format!("{} can't be written: {error}; free disk space, or choose another path", path.display())
}

/// Formats one line with a backup's cluster, index, members and size.
fn summary(backup: &BackupHeader) -> String {
    format!(
        "cluster {} up to index {}, members {}, saved by member {}; {} bytes\n",
        backup.cluster(),
        backup.index(),
        NodeIds(backup.members().collect()),
        backup.source_node(),
        backup.bytes()
    )
}

fn read_error(path: &Path, error: &io::Error) -> String {
    format!("{} cannot be read: {error}; specify a file created by `holm backup`", path.display())
}

/// Runs `holm inspect backup`: verifies the backup file and prints a summary.
pub(super) fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    let file = open_backup(&args.file, None)?;
    let mut text = summary(file.header());
    text += &describe_fingerprint(&file);
    print(text.as_bytes())
}

fn describe_fingerprint(file: &BackupFile) -> String {
    format!("fingerprint {}\n", file.fingerprint_hex())
}

/// Opens and verifies a backup. For the restore of a `member`, a pipe is copied to its disk, since
/// the temporary directory may be small or read-only.
pub(super) fn open_backup(path: &Path, member: Option<&Config>) -> Result<BackupFile, String> {
    let mut file = if path == Path::new("-") {
        Input::open(path)?.file
    } else {
        File::open(path).map_err(|error| read_error(path, &error))?
    };
    if file.is_terminal() {
        return Err("a backup is binary; redirect standard input, or name a file".into());
    }

    let mut copy = None;
    let can_read_again = matches!(file.stream_position(), Ok(0));
    if !can_read_again && let Some(Config { storage: Storage::Disk(data_dir), .. }) = member {
        let directory = data_dir.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
        let created = tempfile::tempfile_in(directory);
        copy = Some(created.map_err(|error| write_error(directory, &error))?);
    }

    BackupFile::read(file, copy).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => format!("{}: {error}", path.display()),
        io::ErrorKind::StorageFull => write_error(Path::new("data_dir"), &error),
        _ => read_error(path, &error),
    })
}

/// Prints a warning to standard error if the wall clock is evidently wrong. A restore or recovery
/// relies on the clock to continue at an unused log index, so that key revisions (which are log
/// indexes) are not reused.
pub(super) fn warn_if_clock_unreliable(last_index: Index, env: &Environment) {
    if let Some(warning) = clock_warning(last_index, env.clock.wall_time()) {
        // A failure to write to standard error can't be reported anywhere.
        let _ = writeln!(io::stderr(), "holm: warning: {warning}");
    }
}

/// Loads the configuration of each member to restore, as `holm serve` would.
fn load_members(args: &RestoreArgs) -> Result<Vec<Config>, Failure> {
    if !args.data_dir.is_empty() && args.data_dir.len() != args.config.len() {
        return Err(Failure::usage(
            "each member needs its own data directory; pass one --data-dir for each --config, or \
             use neither --data-dir nor HOLM_DATA_DIR",
        ));
    }

    let mut members = Vec::new();
    for (position, path) in args.config.iter().enumerate() {
        let data_dir = args.data_dir.get(position).map(PathBuf::as_path);
        members.push(settings::load(path, &settings::from_env(data_dir)?)?.member);
    }
    Ok(members)
}

/// Runs `holm restore --stage` for one member. `file` keeps the backup for further members.
async fn stage(
    args: &RestoreArgs,
    config: &Config,
    file: &mut Option<BackupFile>,
) -> Result<(), Failure> {
    const START: &str = "Start it with --bootstrap-if-empty.";
    let node = config.node;

    // The file need not exist, because a witness's machine must never get the data.
    if !has_data_on_disk(config) {
        let text = format!("member {node} stores no data on disk, and needs no backup. {START}\n");
        return print(text.as_bytes());
    }

    let file = match file {
        Some(file) => file,
        None => file.insert(open_backup(&args.file, Some(config))?),
    };
    check_topology(args, file.header(), config)?;

    let index = file.header().index();
    let source_cluster = args.of.as_ref().unwrap_or(&config.cluster);
    let env = system_environment(&config.storage)?;
    if stage_from(file, source_cluster, config, &env).await? == Staged::AlreadyRestored {
        let state = format!("member {node} was already restored from this backup");
        if args.skip_if_restored {
            return print(format!("{state}; nothing was changed.\n").as_bytes());
        }

        // A script that restores a second time must not continue with the newer data.
        let hint = "to return to the backup's state, first empty the data_dir of every member; to \
                    keep the current data, pass --skip-if-restored";
        return Err(format!("{state}, and may have changed since; {hint}").into());
    }

    warn_if_clock_unreliable(index, &env);

    let ids = NodeIds(config.topology.members.iter().map(|member| member.id).collect());
    let mut text = format!(
        "staged cluster {source_cluster} up to index {index} for member {node}. {START}\n\
         The new cluster forms once members {ids} run, and have staged the same file.\n"
    );
    text += &describe_fingerprint(file);
    text += &describe_data_dir(config);
    print(text.as_bytes())
}

/// Refuses an outdated topology file of the backup's own cluster, and warns of other differences.
fn check_topology(
    args: &RestoreArgs,
    backup: &BackupHeader,
    config: &Config,
) -> Result<(), Failure> {
    // The command would undo the changes in a file that is newer than the backup.
    const HINT: &str = "if the file is older than the backup, run `holm topology --backup FILE \
                        --update TOPOLOGY` on each machine";

    // A repeated command changes nothing once the cluster has formed.
    if let Storage::Disk(path) = &config.storage
        && Contents::of(path, config) == Contents::Data
    {
        return Ok(());
    }

    let members = backup.topology_members()?;
    let topology = &config.topology;
    let is_own = backup.is_of(&config.cluster) && is_same_cluster(&members, topology);
    let unlisted: Vec<u64> = backup.members().filter(|id| topology.member(*id).is_none()).collect();

    // Other differences lose no member, and the file may be newer than the backup.
    if unlisted.is_empty() {
        if is_own && topology.members.iter().any(|entry| !members.contains(entry)) {
            let problem = "the topology file differs from the backup's members";
            print_error(&format!("warning: {problem}; {HINT}"));
        }
        return Ok(());
    }

    let problem = format!("the topology file lacks members of the backup: {}", NodeIds(unlisted));
    if is_own && !args.allow_fewer_members {
        let hint = "if they have been removed since, pass --allow-fewer-members";
        return Err(format!("{problem}; {hint}; {HINT}").into());
    }
    print_error(&format!("warning: {problem}. The new cluster forms without them"));
    Ok(())
}

/// Runs `holm restore`: creates the storage of each member of a new cluster from a backup. All
/// inputs are validated before anything is written.
pub(super) async fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let members = load_members(args)?;
    if args.stage {
        let mut file = None;
        for config in &members {
            stage(args, config, &mut file).await?;
        }
        return Ok(());
    }

    let file = open_backup(&args.file, members.first())?;
    let backup = file.header();
    if let Some(config) = members.iter().find(|config| config.storage == Storage::Memory) {
        let problem = "uses in-memory storage, so the restored state would be lost";
        let hint = "set its data_dir, or use --stage";
        return Err(format!("member {} {problem}; {hint}", config.node).into());
    }
    check_topology(args, backup, &members[0])?;

    // `--of` names the cluster that was backed up, by default the new cluster's name.
    let source_cluster = args.of.clone().unwrap_or_else(|| members[0].cluster.clone());
    // A member's environment gives access to its disk and clock.
    let envs: Result<Vec<_>, _> =
        members.iter().map(|config| system_environment(&config.storage)).collect();
    let members: Vec<_> = members.into_iter().zip(envs?).collect();
    let restored = restore::restore_from(&file, &source_cluster, &members).await?;

    // The local clock is read through the first member's environment.
    let (first_config, first_env) = &members[0];
    warn_if_clock_unreliable(backup.index(), first_env);

    let mut text = format!(
        "restored cluster {source_cluster} up to index {} to a new cluster {} of members {}.\n\
         Start them without --bootstrap. Members of the old cluster can't connect to them.\n",
        backup.index(),
        restored.cluster,
        NodeIds(restored.members)
    );
    text.extend(members.iter().map(|(config, _)| describe_data_dir(config)));
    text += &format_warnings(&topology_warnings(&first_config.topology));
    print(text.as_bytes())
}
