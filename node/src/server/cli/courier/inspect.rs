//! `holm inspect bundle`: shows the labels of bundles and, given the receiver's key, their
//! contents. It contacts no member.

use super::KeyArgs;
use super::take::{bundles_at, fail_with, folder_of};
use super::words::{ago, contents, count, prefixes, revisions};
use crate::server::cli::{Failure, cell, print};
use holm_runtime::courier::{Bundle, Label};
use holm_runtime::store::remote::{Piece, Request};
use holm_transport::KeyPair;
use std::path::PathBuf;

pub(in crate::server::cli) const EXAMPLES: &str = "\
Examples:
  holm inspect bundle /media/stick
  holm inspect bundle to-plant-830-3fa2c1d05b7e.bundle --key-file courier.key --list";

#[derive(clap::Args)]
pub(in crate::server::cli) struct BundleArgs {
    /// A file of a bundle, or a folder with bundles
    path: PathBuf,
    /// Name each key and request; needs the receiver's key
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    key: KeyArgs,
}

pub(in crate::server::cli) fn run(args: &BundleArgs) -> Result<(), Failure> {
    let folder = folder_of(&args.path);
    let (bundles, flawed) = bundles_at(&folder, &args.path)?;
    if bundles.is_empty() && flawed.is_empty() {
        let path = args.path.display();
        return Err(format!("no file in {path} ends in .bundle; name the file itself").into());
    }
    let own = args.key.read_if_any()?;
    let failures = bundles.iter().filter_map(|bundle| show(args, bundle, own.as_ref()).err());
    fail_with(flawed.iter().map(ToString::to_string).chain(failures.map(|it| it.why)).collect())
}

fn show(args: &BundleArgs, bundle: &Bundle, own: Option<&KeyPair>) -> Result<(), Failure> {
    let Label { from, to, packed_at_ms, since, revision, .. } = *bundle.label();
    let parts = count(bundle.files().count() as u64, "part");
    print(format!("{} ({parts})\n", bundle.name().escape_debug()).as_bytes())?;
    field("from", &from.to_string())?;
    field("to", &to.to_string())?;
    field("packed", &format!("{}; {}", ago(packed_at_ms), revisions(since, revision)))?;
    bundle.check_parts()?;
    let Some(own) = own.filter(|own| own.public() == to) else {
        return field("seal", "not checked: that needs the receiver's key (--key-file)");
    };
    let mut listed = Ok(());
    let manifest = bundle.check(own, |piece| {
        if args.list && listed.is_ok() {
            listed = list(&piece);
        }
    })?;
    listed?;
    let way = if manifest.one_way { ", one way" } else { "" };
    field("gives", &format!("{}{way}", prefixes(&manifest.gives)))?;
    field("holds", &contents(&manifest))?;
    field("seal", "intact")
}

fn list(piece: &Piece) -> Result<(), Failure> {
    let put = |key: &String| format!("put {}", cell(key));
    let delete = |key: &String| format!("delete {}", cell(key));
    match piece {
        Piece::Keys(keys) => keys.iter().try_for_each(|given| {
            let removed = if given.value.is_none() { " (removed)" } else { "" };
            field("key", &format!("{}, revision {}{removed}", cell(&given.key), given.revision))
        }),
        Piece::Requests(requests) => requests.iter().try_for_each(|(number, (_, request))| {
            let changes = match request {
                Request::Write(write) if write.value.is_some() => vec![put(&write.key)],
                Request::Write(write) => vec![delete(&write.key)],
                Request::Change(change) => {
                    change.put.keys().map(put).chain(change.delete.iter().map(delete)).collect()
                }
                _ => Vec::new(),
            };
            field("request", &format!("{number}: {}", changes.join(", ")))
        }),
        _ => Ok(()),
    }
}

fn field(name: &str, value: &str) -> Result<(), Failure> {
    print(format!("  {name:<8} {value}\n").as_bytes())
}
