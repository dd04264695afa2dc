//! `holm courier take`: opens the bundles in a folder, and sends their pieces to a member. A bundle
//! that is refused does not keep the others from being taken.

use super::words::{ago, count, prefixes};
use super::{CourierList, KeyArgs, post};
use crate::server::cli::client::{NOT_HOLM, checked, request_json};
use crate::server::cli::{ClientArgs, Failure, print};
use crate::server::client::{Ask, Client};
use crate::server::http::couriers::bundles::Checks;
use crate::server::http::couriers::{FORK, MAYBE_OLDER, OLD_BUNDLE, OTHER_ORIGIN};
use crate::server::progress::Spinner;
use crate::server::setup::parent_of;
use axum::http::StatusCode;
use holm_runtime::courier::{
    Bundle, BundleError, Flaw, Folder, History, Manifest, Medium, NewOrigin, Taken, find,
};
use holm_runtime::store::remote::Delivery;
use holm_transport::KeyPair;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(in crate::server::cli) struct TakeArgs {
    /// A folder with files that end in .bundle, or one such file
    path: PathBuf,
    /// Accept that the other side was recovered, restored, rolled back or set up again
    #[arg(long)]
    reset: bool,
    /// Reset to this one file even if it seems older than the held keys
    #[arg(long, requires = "reset")]
    force: bool,
    /// Delete each bundle once it is taken
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    key: KeyArgs,
}

/// Why a bundle was not taken.
enum NotTaken {
    Flawed(BundleError),
    /// The kind of error that a member has answered, and its text.
    Refused(String, String),
    /// No member answers, so no other bundle can be taken either.
    Unanswered(String),
}

impl From<BundleError> for NotTaken {
    fn from(error: BundleError) -> Self {
        Self::Flawed(error)
    }
}

/// One run of the command.
struct Taking<'a> {
    at: &'a ClientArgs,
    args: &'a TakeArgs,
    client: Client,
    own: KeyPair,
    folder: Folder,
    /// The couriers whose bundles were taken, each with a line to print if nothing was new.
    couriers: BTreeMap<String, Option<String>>,
    errors: Vec<String>,
    /// Bundles for others, or from before a reset. They are errors only if nothing else is there.
    skipped: Vec<String>,
}

pub(super) async fn run(at: &ClientArgs, args: &TakeArgs) -> Result<(), Failure> {
    if args.force && args.path.is_dir() {
        return Err("--force takes one file; name the bundle that was packed last".into());
    }
    let folder = folder_of(&args.path);
    let (mut bundles, flawed) = bundles_at(&folder, &args.path)?;
    let own = args.key.read()?;
    // A stick that goes back and forth still holds this side's own bundles.
    bundles.retain(|bundle| bundle.label().from != own.public() || !args.path.is_dir());
    let errors = flawed.iter().map(ToString::to_string).collect();
    let (client, couriers, skipped) = (at.client()?, BTreeMap::new(), Vec::new());
    let mut run =
        Taking { at, args, client, own, folder: folder.clone(), couriers, errors, skipped };
    let mut to_reset = BTreeMap::<_, Vec<_>>::new();
    for bundle in &bundles {
        match run.take(bundle, NewOrigin::Refuse).await {
            Err(NotTaken::Refused(kind, _)) if args.allows_reset(&kind) => {
                to_reset.entry(bundle.label().from).or_default().push(bundle);
            }
            result => run.report(bundle, result)?,
        }
    }
    for bundles in to_reset.values() {
        run.reset(bundles).await?;
    }
    run.warn_of_rollback().await;
    run.end()
}

impl TakeArgs {
    /// Whether a bundle that was refused with this kind of error is taken again with a reset.
    fn allows_reset(&self, kind: &str) -> bool {
        self.reset && [OTHER_ORIGIN, FORK].contains(&kind)
            || self.force && [MAYBE_OLDER, OLD_BUNDLE].contains(&kind)
    }
}

/// The path itself, or the folder of this file.
pub(super) fn folder_of(path: &Path) -> Folder {
    Folder(if path.is_dir() { path } else { parent_of(path) }.to_owned())
}

/// All bundles of a folder and its flawed files, or the bundle of one file.
pub(super) fn bundles_at<'a>(
    folder: &'a Folder,
    path: &Path,
) -> Result<(Vec<Bundle<'a>>, Vec<BundleError>), Failure> {
    let unread = |error| format!("{} can't be read: {error}; is it mounted?", path.display());
    if path.metadata().map_err(unread)?.is_dir() {
        return Ok(find(folder).map_err(unread)?);
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    Ok((vec![Bundle::with_file(folder, &name)?], Vec::new()))
}

/// Prints all errors but the last, and fails with that.
pub(super) fn fail_with(mut errors: Vec<String>) -> Result<(), Failure> {
    let last = errors.pop();
    errors.iter().for_each(|error| eprintln!("holm: {error}"));
    last.map_or(Ok(()), |last| Err(last.into()))
}

impl Taking<'_> {
    async fn take(&self, bundle: &Bundle<'_>, new: NewOrigin) -> Result<Taken, NotTaken> {
        let _progress = Spinner::of_work(format!("taking {}", bundle.name().escape_debug()));
        bundle.take_checked(&self.own, new, |piece, history| self.deliver(piece, history)).await
    }

    async fn deliver(&self, piece: Delivery, history: Option<History>) -> Result<Taken, NotTaken> {
        const PATH: &str = "/v1/bundles/pieces";
        let send = async |ask: Ask| {
            let answer = self.client.ask_until_answered(&self.at.endpoint, &ask, self.at.timeout);
            answer.await.map_err(|error| NotTaken::Unanswered(error.to_string()))
        };
        let checks = Checks { history, force: self.args.force && piece.number == 0 };
        let plain = post(PATH, &piece);
        let with_checks = (checks != Checks::default()).then(|| post(PATH, &(&piece, checks)));
        drop(piece);
        let answer = match with_checks {
            Some(ask) => match send(ask).await? {
                // A member of version 0.1.1 takes the piece only without the checks.
                answer if is_left_over(answer.status, &answer.body) => send(plain).await?,
                answer => answer,
            },
            None => send(plain).await?,
        };
        let body = answer.json::<Value>().unwrap_or_default();
        let field = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
        if answer.is_undecided() {
            return Err(NotTaken::Unanswered(field("detail")));
        }
        let answer = checked(answer).map_err(|text| NotTaken::Refused(field("error"), text))?;
        answer.json().ok_or_else(|| NotTaken::Unanswered(NOT_HOLM.to_owned()))
    }

    /// Takes one sender's bundles from a new origin, if all have the same origin.
    async fn reset(&mut self, bundles: &[&Bundle<'_>]) -> Result<(), Failure> {
        let origins = bundles.iter().map(|bundle| Ok(bundle.manifest(&self.own)?.origin));
        if origins.collect::<Result<BTreeSet<_>, BundleError>>()?.len() > 1 {
            let names: Vec<_> = bundles.iter().map(|bundle| bundle.name()).collect();
            let mend = "name the file that was packed last: `holm inspect bundle` shows when";
            self.errors.push(format!("{names:?} have different new origins; {mend}"));
            return Ok(());
        }
        for bundle in bundles {
            let result = self.take(bundle, NewOrigin::Reset).await;
            self.report(bundle, result)?;
        }
        Ok(())
    }

    fn report(&mut self, bundle: &Bundle, result: Result<Taken, NotTaken>) -> Result<(), Failure> {
        let name = bundle.name().escape_debug();
        let (is_skipped, why) = match result {
            Ok(taken) => return self.taken(bundle, &taken),
            Err(NotTaken::Unanswered(why)) => {
                return Err(
                    format!("{name}: {why}; take it again, and it goes on from there").into()
                );
            }
            Err(NotTaken::Refused(kind, text)) => (kind == OLD_BUNDLE, format!("{name}: {text}")),
            Err(NotTaken::Flawed(error)) => {
                (matches!(error.flaw, Flaw::ForAnother(_)), error.to_string())
            }
        };
        if is_skipped { &mut self.skipped } else { &mut self.errors }.push(why);
        Ok(())
    }

    fn taken(&mut self, bundle: &Bundle, taken: &Taken) -> Result<(), Failure> {
        let (name, line) = (taken.name.clone(), line(taken, &bundle.manifest(&self.own)?));
        if taken.reset || taken.keys + taken.requests + taken.refused + taken.answers > 0 {
            print(line.as_bytes())?;
            self.couriers.insert(name, None);
        } else {
            self.couriers.entry(name).or_insert(Some(line));
        }
        for file in bundle.files().filter(|_| self.args.delete) {
            if let Err(error) = self.folder.remove(file) {
                self.errors.push(format!("{file:?} is taken, but can't be deleted: {error}"));
            }
        }
        Ok(())
    }

    /// Warns if the bundles that were taken show that this side was rolled back.
    async fn warn_of_rollback(&self) {
        if self.couriers.is_empty() {
            return;
        }
        // The bundles are taken, so a failure of this read does not fail the command.
        let listed = request_json::<CourierList>(self.at, &Ask::get("/v1/couriers")).await;
        for courier in listed.iter().flat_map(|list| &list.couriers) {
            if courier.rolled_back && self.couriers.contains_key(&courier.name) {
                eprintln!(
                    "holm: the history of this cluster has forked: it was rolled back, and `{}` \
                     holds data that it has lost; pack a bundle, and take it there with --reset",
                    courier.name
                );
            }
        }
    }

    fn end(mut self) -> Result<(), Failure> {
        if self.couriers.is_empty() {
            self.errors.append(&mut self.skipped);
            if self.errors.is_empty() {
                let path = self.args.path.display();
                return print(format!("there is no bundle for this side in {path}\n").as_bytes());
            }
        }
        self.couriers.values().flatten().try_for_each(|line| print(line.as_bytes()))?;
        self.skipped.iter().for_each(|why| eprintln!("holm: skipped {why}"));
        fail_with(self.errors)
    }
}

/// Whether a member has refused a body because of the bytes after the piece.
fn is_left_over(status: StatusCode, body: &[u8]) -> bool {
    status == StatusCode::BAD_REQUEST && String::from_utf8_lossy(body).contains("left over")
}

/// Summarizes a taken bundle.
fn line(taken: &Taken, manifest: &Manifest) -> String {
    let (revision, packed) = (manifest.revision, ago(manifest.packed_at_ms));
    let keys = match taken.keys {
        0 if manifest.gives.is_empty() => "no keys".to_owned(),
        0 if !taken.reset => format!("nothing new in {}", prefixes(&manifest.gives)),
        keys => format!("{} as of revision {revision}, packed {packed}", count(keys, "key")),
    };
    let parts = [
        taken.reset.then(|| "reset".to_owned()),
        Some(keys),
        (taken.requests > 0).then(|| format!("{} took effect", count(taken.requests, "request"))),
        (taken.refused > 0).then(|| format!("{} refused", count(taken.refused, "request"))),
        (taken.answers > 0).then(|| count(taken.answers, "answer")),
    ];
    format!("{}: {}\n", taken.name, parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
}
