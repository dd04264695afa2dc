//! `holm courier export`: downloads the chunks of a bundle from a member, encrypts them and writes
//! them to files.

use super::{
    KeyArgs, courier_path, format_contents, format_revisions, pluralize, postcard_request,
};
use crate::server::cli::client::{Download, send_request};
use crate::server::cli::{ClientArgs, Failure, print};
use crate::server::client::ClientRequest;
use crate::server::http::couriers::bundles::decode_frame;
use crate::server::progress::Spinner;
use crate::server::signals::until_interrupted;
use crate::server::units::parse_size;
use bytes::BytesMut;
use holm_runtime::courier::{Directory, PART_BYTES_MIN, Writer, WrittenBundle};
use std::path::PathBuf;

#[derive(clap::Args)]
pub(in crate::server::cli) struct ExportArgs {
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
    // If a signal interrupts the export, dropping the future deletes the partially written files.
    until_interrupted(async {
        let WrittenBundle { manifest, files, bytes, .. } = write_bundle(client_args, args).await?;
        // A bundle normally contains only the changes since the revision that the remote cluster
        // has confirmed. Over a one-way link, no confirmation ever arrives. So after a full export
        // (`--whole`), report the bundle's manifest to this cluster, which then starts later
        // bundles at this bundle's revision.
        if args.whole && manifest.one_way {
            send_request(client_args, &postcard_request("/v1/bundles/packed", &manifest)).await?;
        }
        // A bundle has one or more files (parts). The summary names the first and counts the
        // others.
        let more_parts = match files.len() as u64 - 1 {
            0 => String::new(),
            more_parts => format!(" and {}", pluralize(more_parts, "more part")),
        };
        let (name, first_file) = (&args.name, args.folder.join(&files[0]));
        let (summary, revision_range) =
            (format_contents(&manifest), format_revisions(manifest.since, manifest.revision));
        let first_file = first_file.display();
        print(
            format!(
                "{name}: {summary} ({revision_range}); {bytes} bytes in {first_file}{more_parts}\n"
            )
            .as_bytes(),
        )
    })
    .await
}

/// Streams a bundle (the data for an air-gapped remote cluster) from a member into encrypted files.
/// Starts again if the download is interrupted.
async fn write_bundle(
    client_args: &ClientArgs,
    args: &ExportArgs,
) -> Result<WrittenBundle, Failure> {
    let (key_pair, mut directory) = (args.key.read()?, Directory(args.folder.clone()));
    let request =
        ClientRequest::get(format!("{}/bundle?whole={}", courier_path(&args.name), args.whole));
    let progress = Spinner::for_transfer(format!("exporting for {}", args.name));
    let mut download = Download::new(client_args, &request)?;
    loop {
        let writer = Writer::new(&mut directory, &args.name, &key_pair);
        // Without `--part-bytes`, the size limit is `u64::MAX`, so the bundle is a single file.
        let mut writer = writer.with_part_bytes(args.part_bytes.unwrap_or(u64::MAX));
        let (mut buffer, mut total_bytes) = (BytesMut::new(), 0);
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
        if attempt.await? {
            return Ok(writer.finish()?);
        }
    }
}

/// Parses the maximum size of one file of a bundle.
fn parse_part_size(text: &str) -> Result<u64, String> {
    let bytes = Some(parse_size(text)?).filter(|bytes| *bytes >= PART_BYTES_MIN);
    bytes.ok_or_else(|| format!("expected at least {PART_BYTES_MIN} bytes"))
}
