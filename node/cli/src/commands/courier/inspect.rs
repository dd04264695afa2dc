//! `holm inspect bundle`: prints the unencrypted labels of bundles and, given the recipient's
//! private key, their contents. The command does not contact any member.

use super::import::{DIRECTORY_DEPTH_MAX, bundle_directory, find_bundles, report_errors};
use super::{KeyArgs, format_age, format_contents, format_prefixes, format_revisions, pluralize};
use crate::commands::{Failure, print, table_cell};
use holm_runtime::courier::{Bundle, Label, printable_name};
use holm_runtime::store::remote::{Chunk, Request};
use holm_transport::KeyPair;
use std::path::PathBuf;

pub(in crate::commands) const EXAMPLES: &str = "\
Examples:
  holm inspect bundle /media/stick
  holm inspect bundle to-plant-830-3fa2c1d05b7e.bundle --key-file courier.key --list";

#[derive(clap::Args)]
pub(in crate::commands) struct BundleArgs {
    /// A bundle file, or a directory containing bundles
    path: PathBuf,
    /// List every key and request; requires the recipient's private key
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    key: KeyArgs,
}

/// Prints every bundle at the given path. Fails if any file is invalid, after printing the valid
/// ones.
pub(in crate::commands) fn run(args: &BundleArgs) -> Result<(), Failure> {
    let directory = bundle_directory(&args.path, DIRECTORY_DEPTH_MAX);
    let (bundles, invalid_files) = find_bundles(&directory, &args.path)?;
    if bundles.is_empty() && invalid_files.is_empty() {
        let path = args.path.display();
        return Err(format!("{path} contains no bundle; check that the medium is mounted").into());
    }

    let key_pair = args.key.read_if_present()?;
    let mut errors: Vec<_> = invalid_files.iter().map(ToString::to_string).collect();
    for bundle in &bundles {
        if let Err(failure) = print_bundle(args, bundle, key_pair.as_ref()) {
            errors.push(failure.message);
        }
    }
    report_errors(errors)
}

/// Prints a bundle's label, the unencrypted header with the sender, recipient, export time and
/// revisions. If `key_pair` belongs to the recipient, also decrypts and authenticates the bundle
/// and summarizes its contents.
fn print_bundle(
    args: &BundleArgs,
    bundle: &Bundle,
    key_pair: Option<&KeyPair>,
) -> Result<(), Failure> {
    let Label { from, to, packed_at_ms, since, revision, .. } = *bundle.label();
    let parts = pluralize(bundle.files().count() as u64, "part");
    print(format!("{} ({parts})\n", printable_name(bundle.name())).as_bytes())?;
    print_field("from", &from.to_string())?;
    print_field("to", &to.to_string())?;
    print_field(
        "exported",
        &format!("{}; {}", format_age(packed_at_ms), format_revisions(since, revision)),
    )?;

    // A bundle may be split into several files (parts), all of which must be present.
    bundle.check_parts()?;
    let Some(key_pair) = key_pair.filter(|key_pair| key_pair.public() == to) else {
        return print_field("contents", "not verified: requires the recipient's key (--key-file)");
    };

    // `check` decrypts each chunk and passes it to the closure, which prints the chunk if `--list`
    // is set. The closure can't return an error, so the first print error is saved.
    let mut list_result = Ok(());
    let manifest = bundle.check(key_pair, |chunk| {
        if args.list && list_result.is_ok() {
            list_result = print_chunk(&chunk);
        }
    })?;
    list_result?;

    let one_way_suffix = if manifest.one_way { ", one way" } else { "" };
    // `gives` shows the key prefixes that the sender exports, and `holds` the numbers of keys,
    // requests and responses in the bundle.
    print_field("gives", &format!("{}{one_way_suffix}", format_prefixes(&manifest.gives)))?;
    print_field("holds", &format_contents(&manifest))?;
    print_field("contents", "intact")
}

/// Prints one line for each key or write request in a chunk of a bundle (a file from an air-gapped
/// remote cluster). Prints nothing for other kinds of chunk.
fn print_chunk(chunk: &Chunk) -> Result<(), Failure> {
    match chunk {
        Chunk::Keys(keys) => {
            for entry in keys {
                let key = table_cell(&entry.key);
                let removed = if entry.value.is_none() { " (removed)" } else { "" };
                print_field("key", &format!("{key}, revision {}{removed}", entry.revision))?;
            }
        }
        Chunk::Requests(requests) => {
            // The ignored field is the id of the sender's history when the request was made.
            for (number, (_, request)) in requests {
                print_field("request", &format!("{number}: {}", format_changes(request)))?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Describes the changes of a write request, such as `put a, delete b`.
fn format_changes(request: &Request) -> String {
    let put = |key: &String| format!("put {}", table_cell(key));
    let delete = |key: &String| format!("delete {}", table_cell(key));
    let changes = match request {
        // A `Write` changes one key, and is a deletion if it has no value. A `Change`
        // changes several keys.
        Request::Write(write) if write.value.is_some() => vec![put(&write.key)],
        Request::Write(write) => vec![delete(&write.key)],
        Request::Change(change) => {
            change.put.keys().map(put).chain(change.delete.iter().map(delete)).collect()
        }
        _ => Vec::new(),
    };
    changes.join(", ")
}

fn print_field(name: &str, value: &str) -> Result<(), Failure> {
    print(format!("  {name:<8} {value}\n").as_bytes())
}
