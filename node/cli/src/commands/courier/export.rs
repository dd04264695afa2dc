//! `holm courier export`: downloads the chunks of a bundle from a member, encrypts them and writes
//! them to files.

use super::import::report_errors;
use super::policy::export_warnings;
use super::{
    KeyArgs, courier_path, fetch_details, format_contents, format_revisions, pluralize,
    postcard_request,
};
use crate::client::ClientRequest;
use crate::commands::client::{Download, send_request};
use crate::commands::{ClientArgs, Failure, print, print_error};
use crate::interrupt::until_interrupted;
use crate::progress::Spinner;
use bytes::BytesMut;
use holm_runtime::courier::{
    Directory, Label, Manifest, Medium, PART_BYTES_MIN, Summary, Writer, WrittenBundle, find,
    printable_name,
};
use holm_server::http::store::couriers::bundles::decode_frame;
use holm_server::units::parse_size;
use holm_transport::{KeyPair, PublicKey};
use std::path::PathBuf;

const NOTES: &str = "\
Earlier bundles stay in the directory, because a diode may still be sending them. --delete removes
them, except the full bundle that a one-way recipient needs. After an interrupted export, delete any
.to-….tmp files.

Without --timeout, the member gets 1h to prepare the bundle; the other steps get 10s.";

#[derive(clap::Args)]
#[command(after_help = NOTES)]
pub(in crate::commands) struct ExportArgs {
    /// Courier name
    name: String,
    /// Existing directory to write to, such as a mounted USB stick
    folder: PathBuf,
    /// Export all shared keys instead of only the changes; for a one-way courier, later bundles
    /// build on this one
    #[arg(long)]
    whole: bool,
    /// Split the bundle into files of at most this size, such as 5000000, 20MB or 4MiB
    #[arg(long, value_name = "N", value_parser = parse_part_size)]
    part_bytes: Option<u64>,
    /// Afterwards, delete the earlier bundles in the directory that the new one makes obsolete
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    key: KeyArgs,
}

/// Runs `holm courier export`: writes a bundle (encrypted files with data for an air-gapped remote
/// cluster) to `args.folder`, and prints a summary.
pub(super) async fn run(client_args: &ClientArgs, args: &ExportArgs) -> Result<(), Failure> {
    if !args.folder.is_dir() {
        let directory = args.folder.display();
        return Err(format!(
            "{directory} is not a directory; mount the medium or create the directory"
        )
        .into());
    }
    let key_pair = args.key.read()?;

    // If a signal interrupts the export, dropping the future deletes the partially written files.
    until_interrupted(async {
        // The export changes the key that the cluster has on record, so read that key first.
        let details = fetch_details(client_args, &args.name).await?;
        let earlier = find_own_bundles(args, key_pair.public());

        let written = write_bundle(client_args, args, &key_pair).await?;

        // Over a one-way link, no confirmation ever arrives. So after a full export, tell this
        // cluster to start later bundles at this bundle's revision.
        if args.whole && written.manifest.one_way {
            let request = postcard_request("/v1/bundles/packed", &written.manifest);
            send_request(client_args, &request).await?;
        }

        print(format_summary(args, &written).as_bytes())?;
        if let Some(details) = details {
            let key_warning = key_warning(&details.summary, key_pair.public());
            for warning in export_warnings(&details).iter().chain(&key_warning) {
                print_error(warning);
            }
        }

        clear_obsolete(args, earlier, &written.manifest)
    })
    .await
}

/// Formats the line that describes a new bundle. The line names only the first part.
fn format_summary(args: &ExportArgs, written: &WrittenBundle) -> String {
    let WrittenBundle { manifest, files, bytes, .. } = written;
    let more_parts = match files.len() as u64 - 1 {
        0 => String::new(),
        more_parts => format!(" and {}", pluralize(more_parts, "more part")),
    };

    let name = &args.name;
    let contents = format_contents(manifest);
    let revisions = format_revisions(manifest.since, manifest.revision);
    let first_file = args.folder.join(&files[0]);
    let first_file = first_file.display();
    format!("{name}: {contents} ({revisions}); {bytes} bytes in {first_file}{more_parts}\n")
}

/// Returns a warning if the key file has another key than the courier's earlier bundles used. This
/// is not an error, because the first export after a key replacement looks the same.
fn key_warning(courier: &Summary, key: PublicKey) -> Option<String> {
    let name = &courier.name;
    let known = courier.own_key.filter(|known| *known != key)?;
    Some(format!(
        "the key file has the key {key}, but earlier bundles used {known}; check --key-file. If \
         the key was replaced, {name} must run `holm courier rekey` to import this bundle"
    ))
}

/// Returns the label and the files of each bundle in the directory that was exported with `key`.
fn find_own_bundles(args: &ExportArgs, key: PublicKey) -> Vec<(Label, Vec<String>)> {
    let directory = Directory(args.folder.clone());
    // A directory that only accepts new files can't be listed.
    let (bundles, _) = find(&directory).unwrap_or_default();
    let own = bundles.iter().filter(|bundle| bundle.label().from == key);
    own.map(|bundle| (*bundle.label(), bundle.copies().map(String::from).collect())).collect()
}

/// Deletes or mentions the `earlier` bundles that the `new` bundle makes obsolete.
fn clear_obsolete(
    args: &ExportArgs,
    mut earlier: Vec<(Label, Vec<String>)>,
    new: &Manifest,
) -> Result<(), Failure> {
    earlier.retain(|(label, _)| {
        // A one-way recipient confirms nothing, and needs the full bundle that `new` builds on.
        let is_confirmed = !new.one_way && label.revision <= new.since;
        // A bundle has all changes after its revision `since`.
        let is_covered_by_new = label.since >= new.since;
        label.to == new.to && (is_covered_by_new || is_confirmed)
    });

    let bundles = pluralize(earlier.len() as u64, "obsolete bundle");
    if earlier.is_empty() {
        return Ok(());
    }
    if !args.delete {
        print_error(&format!("the directory holds {bundles}; `export --delete` removes those"));
        return Ok(());
    }

    let mut directory = Directory(args.folder.clone());
    let mut errors = Vec::new();
    for file in earlier.iter().flat_map(|(_, files)| files) {
        if let Err(error) = directory.remove(file) {
            errors.push(format!("{} can't be deleted: {error}", printable_name(file)));
        }
    }
    report_errors(errors)?;
    print(format!("deleted {bundles}\n").as_bytes())
}

/// Streams a bundle (the data for an air-gapped remote cluster) from a member into encrypted files.
/// Starts again if the download is interrupted.
async fn write_bundle(
    client_args: &ClientArgs,
    args: &ExportArgs,
    key_pair: &KeyPair,
) -> Result<WrittenBundle, Failure> {
    let mut directory = Directory(args.folder.clone());
    let query = format!("whole={}&from={}", args.whole, key_pair.public());
    let request = ClientRequest::get(format!("{}/bundle?{query}", courier_path(&args.name)));
    let progress = Spinner::for_transfer(format!("exporting for {}", args.name));
    let mut download = Download::new(client_args, &request)?;

    loop {
        let writer = Writer::new(&mut directory, &args.name, key_pair);
        // Without `--part-bytes`, the size limit is `u64::MAX`, so the bundle is a single file.
        let mut writer = writer.with_part_bytes(args.part_bytes.unwrap_or(u64::MAX));

        let mut buffer = BytesMut::new();
        let mut total_bytes = 0;
        let attempt = download.attempt(|bytes| {
            buffer.extend_from_slice(bytes);
            total_bytes += bytes.len() as u64;
            progress.set(total_bytes);

            // The response is a sequence of length-prefixed chunks. `writer` encrypts each complete
            // chunk into the bundle's files.
            while let Some(chunk) = decode_frame(&mut buffer)? {
                writer.write(&chunk)?;
            }
            Ok(())
        });

        let is_complete = attempt.await?;
        if is_complete {
            return Ok(writer.finish()?);
        }
    }
}

/// Parses the maximum size of one file of a bundle.
fn parse_part_size(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text)?;
    if bytes < PART_BYTES_MIN {
        return Err(format!("expected at least {PART_BYTES_MIN} bytes"));
    }
    Ok(bytes)
}
