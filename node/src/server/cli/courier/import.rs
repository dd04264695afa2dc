//! `holm courier import`: decrypts the bundles in a directory and sends their chunks to a member. A
//! rejected bundle does not prevent the import of the others.

use super::{CourierList, KeyArgs, format_age, format_prefixes, pluralize, postcard_request};
use crate::server::cli::client::{NOT_HOLM_ERROR, check_status, fetch_json};
use crate::server::cli::{ClientArgs, Failure, print};
use crate::server::client::ClientRequest;
use crate::server::http::couriers::bundles::ImportChecks;
use crate::server::http::couriers::{FORK, MAYBE_OLDER, OLD_BUNDLE, OTHER_ORIGIN};
use crate::server::progress::Spinner;
use crate::server::setup::parent_directory;
use axum::http::StatusCode;
use holm_runtime::courier::{
    Bundle, BundleError, BundleErrorKind, Directory, History, ImportStatus, Manifest, Medium,
    NewOrigin, find,
};
use holm_runtime::store::remote::Delivery;
use holm_transport::KeyPair;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(in crate::server::cli) struct ImportArgs {
    /// A directory containing .bundle files, or a single bundle file
    path: PathBuf,
    /// Accept that the remote cluster was recovered, restored, rolled back or re-created
    #[arg(long)]
    reset: bool,
    /// Reset to this single file even if it appears older than the keys already imported
    #[arg(long, requires = "reset")]
    force: bool,
    /// Delete each bundle after importing it
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    key: KeyArgs,
}

/// The reason why a bundle was not imported.
enum ImportError {
    Invalid(BundleError),
    /// A member rejected the bundle. Holds the `error` field of the response and the full message.
    Rejected(String, String),
    /// No member responded, so the remaining bundles can't be imported either.
    NoResponse(String),
}

impl From<BundleError> for ImportError {
    fn from(error: BundleError) -> Self {
        Self::Invalid(error)
    }
}

/// The state of one run of `holm courier import`.
struct Importer<'a> {
    client_args: &'a ClientArgs,
    args: &'a ImportArgs,
    key_pair: KeyPair,
    directory: Directory,
    /// The couriers with at least one imported bundle. The value is a summary line to print at the
    /// end if none of the courier's bundles contained new data.
    couriers: BTreeMap<String, Option<String>>,
    errors: Vec<String>,
    /// Messages about bundles that are addressed to another cluster or predate a reset. They count
    /// as errors only if no bundle was imported.
    skipped: Vec<String>,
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
    let directory = bundle_directory(&args.path);
    let (mut bundles, invalid_files) = find_bundles(&directory, &args.path)?;
    let key_pair = args.key.read()?;
    // Skip this cluster's own bundles, which remain on a USB stick that travels in both directions.
    // A file that the user named explicitly is never skipped.
    bundles.retain(|bundle| bundle.label().from != key_pair.public() || !args.path.is_dir());
    let errors = invalid_files.iter().map(ToString::to_string).collect();
    let (couriers, skipped) = (BTreeMap::new(), Vec::new());
    let mut importer = Importer {
        client_args,
        args,
        key_pair,
        directory: directory.clone(),
        couriers,
        errors,
        skipped,
    };
    // The rejected bundles to import again as a reset, by the sender's public key.
    let mut to_reset = BTreeMap::<_, Vec<_>>::new();
    for bundle in &bundles {
        // First pass: `Refuse` rejects a bundle whose sender has a new history.
        match importer.import(bundle, NewOrigin::Refuse).await {
            Err(ImportError::Rejected(kind, _)) if args.allows_reset(&kind) => {
                to_reset.entry(bundle.label().from).or_default().push(bundle);
            }
            result => importer.record_result(bundle, result)?,
        }
    }
    for bundles in to_reset.values() {
        importer.reset(bundles).await?;
    }
    importer.warn_if_rolled_back().await;
    importer.finish()
}

impl ImportArgs {
    /// Returns whether the flags allow a bundle that was rejected with this `error` kind to be
    /// retried as a reset, which replaces the keys imported from its sender. `--reset` covers a
    /// sender with a new or rolled-back history. `--force` covers a bundle that may be older than
    /// the imported keys.
    fn allows_reset(&self, kind: &str) -> bool {
        self.reset && [OTHER_ORIGIN, FORK].contains(&kind)
            || self.force && [MAYBE_OLDER, OLD_BUNDLE].contains(&kind)
    }
}

/// Returns `path` if it is a directory, and its parent directory otherwise.
pub(super) fn bundle_directory(path: &Path) -> Directory {
    Directory(if path.is_dir() { path } else { parent_directory(path) }.to_owned())
}

/// If `path` is a directory, returns all its bundles and an error for each invalid file. Otherwise
/// returns the bundle that the file belongs to.
pub(super) fn find_bundles<'a>(
    directory: &'a Directory,
    path: &Path,
) -> Result<(Vec<Bundle<'a>>, Vec<BundleError>), Failure> {
    let read_error = |error| format!("{} cannot be read: {error}; is it mounted?", path.display());
    if path.metadata().map_err(read_error)?.is_dir() {
        return Ok(find(directory).map_err(read_error)?);
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok((vec![Bundle::with_file(directory, &name)?], Vec::new()))
}

/// Prints all errors except the last to standard error, and returns the last as the command's
/// failure. Succeeds if there are no errors.
pub(super) fn report_errors(mut errors: Vec<String>) -> Result<(), Failure> {
    let last = errors.pop();
    errors.iter().for_each(|error| eprintln!("holm: {error}"));
    last.map_or(Ok(()), |last| Err(last.into()))
}

impl Importer<'_> {
    /// Decrypts and verifies a bundle, and sends its chunks to the cluster. If the sender was
    /// recovered, restored, rolled back or re-created since the last import, `on_new_origin`
    /// selects whether the bundle is rejected or replaces the imported keys.
    async fn import(
        &self,
        bundle: &Bundle<'_>,
        on_new_origin: NewOrigin,
    ) -> Result<ImportStatus, ImportError> {
        let _progress = Spinner::indefinite(format!("importing {}", bundle.name().escape_debug()));
        bundle
            .import_checked(&self.key_pair, on_new_origin, |chunk, history| {
                self.send_chunk(chunk, history)
            })
            .await
    }

    /// Sends one bundle chunk to the cluster, and returns the import progress that the member
    /// reports. `history` is the data by which the member detects a rollback. The history and the
    /// `--force` flag are appended to the chunk as `ImportChecks`.
    async fn send_chunk(
        &self,
        chunk: Delivery,
        history: Option<History>,
    ) -> Result<ImportStatus, ImportError> {
        const PATH: &str = "/v1/bundles/pieces";
        let send = async |request: ClientRequest| {
            let response = self.client_args.send(&request).await;
            response.map_err(|failure| ImportError::NoResponse(failure.message))
        };
        // `--force` is sent only with the bundle's first chunk.
        let checks = ImportChecks { history, force: self.args.force && chunk.number == 0 };
        let plain_request = postcard_request(PATH, &chunk);
        let with_checks =
            (checks != ImportChecks::default()).then(|| postcard_request(PATH, &(&chunk, checks)));
        drop(chunk);
        let response = match with_checks {
            Some(request) => match send(request).await? {
                // A member that runs Holm 0.1.1 rejects the appended checks as trailing bytes, so
                // resend the chunk without them.
                response if is_trailing_bytes_error(response.status, &response.body) => {
                    send(plain_request).await?
                }
                response => response,
            },
            None => send(plain_request).await?,
        };
        let body = response.json::<Value>().unwrap_or_default();
        let field = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
        let response =
            check_status(response).map_err(|text| ImportError::Rejected(field("error"), text))?;
        response.json().ok_or_else(|| ImportError::NoResponse(NOT_HOLM_ERROR.to_owned()))
    }

    /// Imports one sender's bundles as a reset, which replaces the keys imported from that sender
    /// so far. Each bundle names its origin, the id of the sender's history. If the origins differ,
    /// the current history is ambiguous, so the function records an error and imports nothing.
    async fn reset(&mut self, bundles: &[&Bundle<'_>]) -> Result<(), Failure> {
        let origins = bundles.iter().map(|bundle| Ok(bundle.manifest(&self.key_pair)?.origin));
        if origins.collect::<Result<BTreeSet<_>, BundleError>>()?.len() > 1 {
            let names: Vec<_> = bundles.iter().map(|bundle| bundle.name()).collect();
            let hint = "specify the most recently exported file: `holm inspect bundle` shows the \
                        export time";
            self.errors.push(format!("{names:?} have different new origins; {hint}"));
            return Ok(());
        }
        for bundle in bundles {
            let result = self.import(bundle, NewOrigin::Reset).await;
            self.record_result(bundle, result)?;
        }
        Ok(())
    }

    /// Records the outcome of one bundle as imported, skipped or failed. Aborts the command only if
    /// no member responded or a successful import can't be reported.
    fn record_result(
        &mut self,
        bundle: &Bundle,
        result: Result<ImportStatus, ImportError>,
    ) -> Result<(), Failure> {
        let name = bundle.name().escape_debug();
        let (is_skipped, reason) = match result {
            Ok(summary) => return self.record_success(bundle, &summary),
            Err(ImportError::NoResponse(reason)) => {
                return Err(format!("{name}: {reason}; import it again to resume").into());
            }
            Err(ImportError::Rejected(kind, text)) => {
                // `OLD_BUNDLE`: the bundle predates a reset of the imported keys.
                (kind == OLD_BUNDLE, format!("{name}: {text}"))
            }
            Err(ImportError::Invalid(error)) => {
                // `ForAnother`: the bundle is addressed to another cluster.
                (matches!(error.flaw, BundleErrorKind::ForAnother(_)), error.to_string())
            }
        };
        if is_skipped { &mut self.skipped } else { &mut self.errors }.push(reason);
        Ok(())
    }

    /// Prints the summary of an imported bundle, or defers the summary if the bundle had no new
    /// data. Deletes the bundle's files if `--delete` is set.
    fn record_success(&mut self, bundle: &Bundle, status: &ImportStatus) -> Result<(), Failure> {
        let (name, line) =
            (status.name.clone(), format_summary(status, &bundle.manifest(&self.key_pair)?));
        // The bundle had new data if it was a reset, or if any key, request or response was
        // processed.
        if status.reset || status.keys + status.requests + status.refused + status.answers > 0 {
            print(line.as_bytes())?;
            // `None` discards any deferred summary for this sender.
            self.couriers.insert(name, None);
        } else {
            self.couriers.entry(name).or_insert(Some(line));
        }
        for file in bundle.files().filter(|_| self.args.delete) {
            if let Err(error) = self.directory.remove(file) {
                self.errors.push(format!("{file:?} was imported, but can't be deleted: {error}"));
            }
        }
        Ok(())
    }

    /// Prints a warning for each sender of an imported bundle that holds data which this cluster
    /// has lost in a rollback. The cluster detects the rollback during the import, and sets
    /// `rolled_back` in the status of that sender's courier (its file-based link).
    async fn warn_if_rolled_back(&self) {
        // `self.couriers` lists the senders from which a bundle was imported in this run.
        if self.couriers.is_empty() {
            return;
        }
        // The import has already succeeded, so a failure of this read must not fail the command.
        let list =
            fetch_json::<CourierList>(self.client_args, &ClientRequest::get("/v1/couriers")).await;
        for courier in list.iter().flat_map(|list| &list.couriers) {
            if courier.rolled_back && self.couriers.contains_key(&courier.name) {
                eprintln!(
                    "holm: the history of this cluster has forked: it was rolled back, and \
                     `{}` holds data that this cluster has lost; export a bundle, and import \
                     it there with --reset",
                    courier.name
                );
            }
        }
    }

    /// Prints the deferred summaries and the skipped bundles, and returns the command's result.
    fn finish(mut self) -> Result<(), Failure> {
        // `couriers` lists the senders from which a bundle was imported. If there are none, skipped
        // bundles count as errors.
        if self.couriers.is_empty() {
            self.errors.append(&mut self.skipped);
            if self.errors.is_empty() {
                let path = self.args.path.display();
                return print(format!("no bundle for this cluster in {path}\n").as_bytes());
            }
        }
        self.couriers.values().flatten().try_for_each(|line| print(line.as_bytes()))?;
        self.skipped.iter().for_each(|reason| eprintln!("holm: skipped {reason}"));
        report_errors(self.errors)
    }
}

/// Returns whether a member rejected the request because of trailing bytes after the chunk, as
/// version 0.1.1 does.
fn is_trailing_bytes_error(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::BAD_REQUEST && String::from_utf8_lossy(body).contains("left over")
}

/// Formats the one-line summary of an imported bundle (a file from an air-gapped remote cluster):
/// the imported keys, the remote write requests that were applied or refused, and the responses to
/// this cluster's requests.
fn format_summary(summary: &ImportStatus, manifest: &Manifest) -> String {
    let (revision, export_age) = (manifest.revision, format_age(manifest.packed_at_ms));
    let keys = match summary.keys {
        // `gives` lists the key prefixes that the sender exports.
        0 if manifest.gives.is_empty() => "no keys".to_owned(),
        // A reset to an empty set of keys is a change, so it falls through to the next arm.
        0 if !summary.reset => format!("nothing new in {}", format_prefixes(&manifest.gives)),
        keys => {
            format!("{} as of revision {revision}, exported {export_age}", pluralize(keys, "key"))
        }
    };
    let parts = [
        summary.reset.then(|| "reset".to_owned()),
        Some(keys),
        (summary.requests > 0)
            .then(|| format!("{} took effect", pluralize(summary.requests, "request"))),
        (summary.refused > 0).then(|| format!("{} refused", pluralize(summary.refused, "request"))),
        (summary.answers > 0).then(|| pluralize(summary.answers, "answer")),
    ];
    format!("{}: {}\n", summary.name, parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
}
