//! `holm courier import`: decrypts the bundles in a directory and sends their chunks to a member. A
//! rejected bundle does not prevent the import of the others.

use super::leftovers::{Cause, Context, Leftover, Verdict};
use super::requests::report_refusals;
use super::upload::{Sent, Upload};
use super::{KeyArgs, fetch_couriers, format_age, format_prefixes, format_time_ahead, pluralize};
use crate::commands::client::{NOT_HOLM_ERROR, check_status};
use crate::commands::window::Window;
use crate::commands::{ClientArgs, Failure, print, print_error};
use crate::progress::Spinner;
use holm_runtime::courier::{
    Bundle, BundleError, Directory, DirectoryTree, ImportStatus, Label, Manifest, Medium,
    NewOrigin, Summary, find, printable_name,
};
use holm_server::http::store::couriers::{
    FORK, MAYBE_OLDER, OLD_BUNDLE, OTHER_ORIGIN, REPLACED_KEY, now_ms,
};
use holm_server::setup::parent_directory;
use holm_transport::{KeyPair, PublicKey};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tokio::sync::Mutex;

/// The number of levels of subdirectories that are searched for bundles.
pub(super) const DIRECTORY_DEPTH_MAX: usize = 4;

const FILES_NOTE: &str = "\
The search skips symbolic links, and directories whose names start with . or $. An empty directory
is not an error.

The command reports each rejected bundle, imports the others, and then fails. A bundle for another
recipient, from before a reset, or from a replaced key causes only a warning, unless nothing was
imported. The command also warns if the sender's clock is more than five minutes ahead.

--delete removes imported and superseded bundles. It keeps bundles for other recipients. It also
keeps other incomplete or corrupt bundles, because intact parts may still arrive.

Repeat an import that was interrupted, or that failed because of a concurrent one.";

#[derive(clap::Args)]
#[command(after_help = FILES_NOTE)]
pub(in crate::commands) struct ImportArgs {
    /// A directory, which is searched 4 levels deep for bundles of any name, or a single file
    path: PathBuf,
    /// Accept that the remote cluster has changed its --gives, or was recovered, restored, rolled
    /// back or re-created
    #[arg(long)]
    reset: bool,
    /// Reset to this single file even if it appears older than the keys already imported
    #[arg(long, requires = "reset")]
    force: bool,
    /// Delete each imported bundle, and the remains of obsolete ones; search no subdirectories
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    key: KeyArgs,
}

/// The reason why a bundle was not imported.
enum ImportError {
    Invalid(BundleError),
    /// A member rejected the bundle. Holds the body of the response and the full message.
    Rejected(Value, String),
    /// No member responded, so the remaining bundles can't be imported either.
    NoResponse(String),
}

impl From<BundleError> for ImportError {
    fn from(error: BundleError) -> Self {
        Self::Invalid(error)
    }
}

/// Returns the progress after a chunk was sent, or the reason why the import ends.
fn to_status(sent: Result<Sent, Failure>) -> Result<ImportStatus, ImportError> {
    let response = match sent.map_err(|failure| ImportError::NoResponse(failure.message))? {
        Sent::Accepted(status) => return Ok(status),
        Sent::Rejected(response) => response,
    };

    let body = response.json::<Value>().unwrap_or_default();
    check_status(response).map_err(|text| ImportError::Rejected(body, text))?;
    Err(ImportError::NoResponse(NOT_HOLM_ERROR.to_owned()))
}

/// The state of one run of `holm courier import`.
struct Importer<'a> {
    client_args: &'a ClientArgs,
    args: &'a ImportArgs,
    key_pair: KeyPair,
    directory: DirectoryTree,
    /// The labels of the imported bundles.
    imported: BTreeSet<Label>,
    /// The couriers with at least one imported bundle, by name.
    couriers: BTreeMap<String, Progress>,
    leftovers: Vec<Leftover>,
    /// The prefixes that each sender exports under a new origin that was rejected.
    new_prefixes: BTreeMap<PublicKey, Vec<String>>,
    errors: Vec<String>,
}

/// What one run has imported from one remote cluster.
struct Progress {
    /// The summary to print at the end, if no bundle had new data.
    deferred_summary: Option<String>,
    /// The number of new responses.
    responses: u64,
}

/// Imports all bundles (files exported by air-gapped remote clusters) at the given path.
///
/// The cluster rejects a bundle whose sender was recovered, restored, rolled back or re-created.
/// With `--reset`, a second pass imports those bundles as a reset, which replaces the keys imported
/// from that sender so far.
pub(super) async fn run(client_args: &ClientArgs, args: &ImportArgs) -> Result<(), Failure> {
    if args.force && args.path.is_dir() {
        return Err(
            "--force requires a single file; specify the most recently exported bundle".into()
        );
    }

    // A subdirectory may be an archive, which `--delete` must not empty.
    let directory = bundle_directory(&args.path, if args.delete { 0 } else { DIRECTORY_DEPTH_MAX });
    let (mut bundles, invalid_files) = find_bundles(&directory, &args.path)?;
    let key_pair = args.key.read()?;
    let is_empty = bundles.is_empty() && invalid_files.is_empty();

    // Skip this cluster's own bundles, which remain on a USB stick that travels in both directions.
    // A file that the user named explicitly is never skipped.
    let is_own = |label: &Label| label.from == key_pair.public() && args.path.is_dir();
    bundles.retain(|bundle| !is_own(bundle.label()));
    let leftovers = invalid_files
        .iter()
        .filter(|error| !error.label.as_deref().is_some_and(is_own))
        .map(|error| {
            Leftover::new(vec![error.file.clone()], error.label.as_deref().copied(), error)
        })
        .collect();

    let mut importer = Importer {
        client_args,
        args,
        key_pair,
        directory: directory.clone(),
        imported: BTreeSet::new(),
        couriers: BTreeMap::new(),
        leftovers,
        new_prefixes: BTreeMap::new(),
        errors: Vec::new(),
    };
    importer.import_all(&bundles).await?;

    // The imports have already succeeded, so a failure of this read must not fail the command.
    let couriers =
        if is_empty { Vec::new() } else { fetch_couriers(client_args).await.unwrap_or_default() };
    importer.report_couriers(&couriers).await?;
    importer.handle_leftovers(&couriers)?;
    if importer.imported.is_empty() && importer.errors.is_empty() {
        let hint = if args.delete { " (--delete searches no subdirectories)" } else { "" };
        print(format!("no bundle for this cluster in {}{hint}\n", args.path.display()).as_bytes())?;
    }
    report_errors(importer.errors)
}

impl ImportArgs {
    /// Returns whether the flags allow a bundle that was rejected with this `error` kind to be
    /// retried as a reset, which replaces the keys imported from its sender. `--reset` covers a
    /// sender with a new or rolled-back history. `--force` covers a bundle that may be older than
    /// the imported keys.
    fn allows_reset(&self, kind: &Value) -> bool {
        let kind = kind.as_str().unwrap_or_default();
        self.reset && [OTHER_ORIGIN, FORK].contains(&kind)
            || self.force && [MAYBE_OLDER, OLD_BUNDLE].contains(&kind)
    }
}

/// Returns `depth` levels of the tree below `path` if `path` is a directory, and its parent
/// directory otherwise.
pub(super) fn bundle_directory(path: &Path, depth: usize) -> DirectoryTree {
    if path.is_dir() {
        DirectoryTree::new(path.to_owned(), depth)
    } else {
        DirectoryTree::new(parent_directory(path).to_owned(), 0)
    }
}

/// If `path` is a directory, returns all its bundles and an error for each invalid file. Otherwise
/// returns the bundle that the file belongs to.
pub(super) fn find_bundles<'a>(
    directory: &'a DirectoryTree,
    path: &Path,
) -> Result<(Vec<Bundle<'a>>, Vec<BundleError>), Failure> {
    let read_error = |error| format!("{} cannot be read: {error}; is it mounted?", path.display());
    if path.metadata().map_err(read_error)?.is_dir() {
        return Ok(find(directory).map_err(read_error)?);
    }
    let name = Directory::name_of(path.file_name().unwrap_or_default());
    Ok((vec![Bundle::with_file(directory, &name)?], Vec::new()))
}

/// Prints all errors except the last to standard error, and returns the last as the command's
/// failure. Succeeds if there are no errors.
pub(super) fn report_errors(mut errors: Vec<String>) -> Result<(), Failure> {
    let last = errors.pop();
    for error in &errors {
        print_error(error);
    }
    last.map_or(Ok(()), |last| Err(last.into()))
}

impl Importer<'_> {
    /// Imports each bundle (a file from a remote cluster). If the flags allow it, a rejected bundle
    /// is then imported again as a reset, which replaces the keys imported from its sender.
    async fn import_all(&mut self, bundles: &[Bundle<'_>]) -> Result<(), Failure> {
        // `Refuse` rejects a bundle whose sender was restored or re-created since the last import.
        let mut resets_by_sender = BTreeMap::<_, Vec<_>>::new();
        for bundle in bundles {
            match self.import(bundle, NewOrigin::Refuse).await {
                Err(ImportError::Rejected(body, _)) if self.args.allows_reset(&body["error"]) => {
                    resets_by_sender.entry(bundle.label().from).or_default().push(bundle);
                }
                result => self.record_result(bundle, result)?,
            }
        }

        for bundles in resets_by_sender.values() {
            self.reset(bundles).await?;
        }
        Ok(())
    }

    /// Decrypts and verifies a bundle, and sends its chunks to the cluster. If the sender was
    /// recovered, restored, rolled back or re-created since the last import, `on_new_origin`
    /// selects whether the bundle is rejected or replaces the imported keys.
    async fn import(
        &self,
        bundle: &Bundle<'_>,
        on_new_origin: NewOrigin,
    ) -> Result<ImportStatus, ImportError> {
        let _progress = Spinner::indefinite(format!("importing {}", printable_name(bundle.name())));
        let window = Window::default();
        let upload = Mutex::new(Upload::new(self.client_args, &window, self.args.force));

        let send = async |chunk, history| to_status(upload.lock().await.send(chunk, history).await);
        let result = bundle.import_checked(&self.key_pair, on_new_origin, &send).await;
        upload.into_inner().finish().await;
        result
    }

    /// Imports one sender's bundles as a reset, which replaces the keys imported from that sender
    /// so far. Each bundle names its origin, the id of the sender's history. If the origins differ,
    /// the current history is ambiguous, so the function records an error and imports nothing.
    async fn reset(&mut self, bundles: &[&Bundle<'_>]) -> Result<(), Failure> {
        let origins = bundles.iter().map(|bundle| Ok(bundle.manifest(&self.key_pair)?.origin));
        if origins.collect::<Result<BTreeSet<_>, BundleError>>()?.len() > 1 {
            let names: Vec<_> =
                bundles.iter().map(|bundle| printable_name(bundle.name())).collect();
            let hint = "specify the most recently exported file: `holm inspect bundle` shows the \
                        export time";
            self.errors.push(format!("{} have different new origins; {hint}", names.join(", ")));
            return Ok(());
        }

        for bundle in bundles {
            let result = self.import(bundle, NewOrigin::Reset).await;
            self.record_result(bundle, result)?;
        }
        Ok(())
    }

    /// Records the outcome of one bundle. Aborts the command only if no member responded or a
    /// successful import can't be reported.
    fn record_result(
        &mut self,
        bundle: &Bundle,
        result: Result<ImportStatus, ImportError>,
    ) -> Result<(), Failure> {
        let name = printable_name(bundle.name());
        let label = *bundle.label();
        let files: Vec<_> = bundle.copies().map(String::from).collect();

        let leftover = match result {
            Ok(status) => return self.record_success(bundle, &status, &files),
            Err(ImportError::NoResponse(reason)) => {
                return Err(format!("{name}: {reason}; import it again to resume").into());
            }
            Err(ImportError::Invalid(error)) => Leftover::new(files, Some(label), &error),
            Err(ImportError::Rejected(body, text)) => {
                // The sender has a new history, perhaps because it exports other prefixes now.
                if body["error"] == OTHER_ORIGIN {
                    self.new_prefixes.insert(label.from, bundle.manifest(&self.key_pair)?.gives);
                }

                let cause = if body["error"] == OLD_BUNDLE || body["error"] == REPLACED_KEY {
                    Cause::Superseded(body["courier"].as_str().unwrap_or_default().to_owned())
                } else {
                    Cause::Other
                };
                Leftover { files, label: Some(label), cause, message: format!("{name}: {text}") }
            }
        };
        self.leftovers.push(leftover);
        Ok(())
    }

    /// Prints the summary of an imported bundle, or defers the summary if the bundle had no new
    /// data. Deletes the bundle's `files` if `--delete` is set.
    fn record_success(
        &mut self,
        bundle: &Bundle,
        status: &ImportStatus,
        files: &[String],
    ) -> Result<(), Failure> {
        let line = format_summary(status, &bundle.manifest(&self.key_pair)?);
        let progress = self.couriers.entry(status.name.clone());
        let progress = progress
            .or_insert_with(|| Progress { deferred_summary: Some(line.clone()), responses: 0 });
        progress.responses += status.answers;

        // A medium may hold many old bundles. They get one line per sender, or none beside new
        // data.
        if status.reset || status.keys + status.requests + status.refused + status.answers > 0 {
            progress.deferred_summary = None;
            print(line.as_bytes())?;
        }

        self.imported.insert(*bundle.label());
        if self.args.delete {
            self.delete(files);
        }
        Ok(())
    }

    /// Deletes `files`, and returns whether all of them are gone.
    fn delete(&mut self, files: &[String]) -> bool {
        let errors_before = self.errors.len();
        for file in files {
            if let Err(error) = self.directory.remove(file) {
                let file = printable_name(file);
                self.errors
                    .push(format!("{file} is no longer needed, but can't be deleted: {error}"));
            }
        }
        self.errors.len() == errors_before
    }

    /// Prints the deferred summaries, and for each sender the refused requests and any warnings.
    async fn report_couriers(&self, couriers: &[Summary]) -> Result<(), Failure> {
        for line in self.couriers.values().flat_map(|progress| &progress.deferred_summary) {
            print(line.as_bytes())?;
        }

        for courier in couriers {
            let name = &courier.name;
            self.warn_of_changed_prefixes(courier);

            let Some(progress) = self.couriers.get(name) else { continue };
            if progress.responses > 0 {
                // Responses arrive in order, so the new ones belong to the last answered requests.
                let after = courier.answered.saturating_sub(progress.responses);
                if let Err(failure) = report_refusals(self.client_args, name, after).await {
                    print_error(&format!("can't check for refused requests: {}", failure.message));
                }
            }

            if let Some(ahead) = courier.packed_at_ms.and_then(format_time_ahead) {
                print_error(&format!("the clock of {name} is {ahead} ahead of this machine's"));
            }
            if courier.rolled_back {
                print_error(&format!(
                    "the history of this cluster has forked: it was rolled back, and `{name}` \
                     holds data that this cluster has lost; export a bundle, and import it there \
                     with --reset"
                ));
            }
        }
        Ok(())
    }

    /// Warns that a reset would remove imported keys, if a rejected bundle shows that the remote
    /// cluster now exports ("gives") other prefixes.
    fn warn_of_changed_prefixes(&self, courier: &Summary) {
        let new_prefixes = self.new_prefixes.get(&courier.terms.key);
        if let Some((new, old)) = new_prefixes.zip(courier.remote_gives.as_ref())
            && new != old
        {
            let name = &courier.name;
            let new = format_prefixes(new);
            let old = format_prefixes(old);
            print_error(&format!(
                "{name} now gives {new} instead of {old}; a reset removes all other keys \
                 imported from {name}"
            ));
        }
    }

    /// Deletes or mentions each file that was not imported, or records an error for the file.
    fn handle_leftovers(&mut self, couriers: &[Summary]) -> Result<(), Failure> {
        let own_key = self.key_pair.public();
        let imported = &self.imported.clone();
        let context = Context { own_key, couriers, imported, now_ms: now_ms() };

        for leftover in std::mem::take(&mut self.leftovers) {
            let message = context.explain(&leftover);
            match context.judge(&leftover) {
                // A file that the user named explicitly is not a leftover of another run.
                _ if !self.args.path.is_dir() && imported.is_empty() => self.errors.push(message),
                Verdict::Obsolete if self.args.delete => {
                    if self.delete(&leftover.files) {
                        let files = pluralize(leftover.files.len() as u64, "obsolete file");
                        print(format!("deleted {files}: {}\n", leftover.name()).as_bytes())?;
                    }
                }
                Verdict::Obsolete if matches!(leftover.cause, Cause::Corrupt(_)) => {
                    let reason = "corrupt or incomplete, but obsolete; --delete removes it";
                    print_error(&format!("skipped {}: {reason}", leftover.name()));
                }
                Verdict::Failed => self.errors.push(message),
                Verdict::Skipped if imported.is_empty() => self.errors.push(message),
                _ => print_error(&format!("skipped {message}")),
            }
        }

        // With the sender's key file, its bundles are skipped as this cluster's own, so explain
        // that.
        if imported.is_empty()
            && let Some(Summary { name, .. }) = context.courier(own_key)
        {
            let hint = "specify this cluster's own key with --key-file";
            self.errors
                .push(format!("the key file has the key of the remote cluster {name}; {hint}"));
        }
        Ok(())
    }
}

/// Formats the one-line summary of an imported bundle (a file from an air-gapped remote cluster):
/// the imported keys, the remote write requests that were applied or refused, and the responses to
/// this cluster's requests.
fn format_summary(summary: &ImportStatus, manifest: &Manifest) -> String {
    let revision = manifest.revision;
    let export_age = format_age(manifest.packed_at_ms);
    let keys = match summary.keys {
        // `gives` lists the key prefixes that the sender exports.
        0 if manifest.gives.is_empty() => "no keys".to_owned(),
        // A reset to an empty set of keys is a change, so it falls through to the next arm.
        0 if !summary.reset => format!("nothing new in {}", format_prefixes(&manifest.gives)),
        keys => {
            format!("{} as of revision {revision}, exported {export_age}", pluralize(keys, "key"))
        }
    };

    let mut parts = Vec::new();
    if summary.reset {
        parts.push("reset".to_owned());
    }
    parts.push(keys);
    if summary.requests > 0 {
        parts.push(format!("{} took effect", pluralize(summary.requests, "request")));
    }
    if summary.refused > 0 {
        parts.push(format!("{} refused", pluralize(summary.refused, "request")));
    }
    if summary.answers > 0 {
        parts.push(pluralize(summary.answers, "answer"));
    }
    format!("{}: {}\n", summary.name, parts.join("; "))
}
