//! `holm courier pack`: seals the pieces that a member sends into files.

use super::words::{contents, count, revisions};
use super::{KeyArgs, path_of, post};
use crate::server::cli::client::{checked, request};
use crate::server::cli::{ClientArgs, Failure, print, scaled};
use crate::server::client::Ask;
use crate::server::http::couriers::bundles::unframed;
use crate::server::progress::Spinner;
use crate::server::signals::until_interrupted;
use bytes::BytesMut;
use holm_runtime::courier::{Folder, PART_BYTES_MIN, Writer, Written};
use std::path::PathBuf;

#[derive(clap::Args)]
pub(in crate::server::cli) struct PackArgs {
    /// The courier
    name: String,
    /// An existing folder, such as that of a stick
    folder: PathBuf,
    /// Pack all given keys, whatever the other side has; one way, later bundles build on this one
    #[arg(long)]
    whole: bool,
    /// Split the bundle into files of at most this size, such as 5000000, 20MB or 4MiB
    #[arg(long, value_name = "N", value_parser = size)]
    part_bytes: Option<u64>,
    #[command(flatten)]
    key: KeyArgs,
}

pub(super) async fn run(at: &ClientArgs, args: &PackArgs) -> Result<(), Failure> {
    if !args.folder.is_dir() {
        let folder = args.folder.display();
        return Err(format!("{folder} is not a folder; mount the medium, or create it").into());
    }
    // Dropping the future removes the drafts.
    until_interrupted(async {
        let Written { manifest, files, bytes, .. } = write(at, args).await?;
        if args.whole && manifest.one_way {
            request(at, &post("/v1/bundles/packed", &manifest)).await?;
        }
        let more = match files.len() as u64 - 1 {
            0 => String::new(),
            more => format!(" and {}", count(more, "more part")),
        };
        let (name, first) = (&args.name, args.folder.join(&files[0]));
        let (what, span) = (contents(&manifest), revisions(manifest.since, manifest.revision));
        let first = first.display();
        print(format!("{name}: {what} ({span}); {bytes} bytes in {first}{more}\n").as_bytes())
    })
    .await
}

/// Asks each endpoint once, until one sends all pieces.
async fn write(at: &ClientArgs, args: &PackArgs) -> Result<Written, Failure> {
    let (own, client, mut folder) = (args.key.read()?, at.client()?, Folder(args.folder.clone()));
    let ask = Ask::get(format!("{}/bundle?whole={}", path_of(&args.name), args.whole));
    let progress = Spinner::of_bytes(format!("packing for {}", args.name));
    let mut why = String::new();
    for endpoint in &at.endpoint {
        let writer = Writer::new(&mut folder, &args.name, &own);
        let mut writer = writer.in_parts_of(args.part_bytes.unwrap_or(u64::MAX));
        let (mut arrived, mut total, mut unwritten) = (BytesMut::new(), 0, None);
        let answer = client.fetch(endpoint, &ask, at.timeout, |bytes| {
            arrived.extend_from_slice(bytes);
            total += bytes.len() as u64;
            progress.set(total);
            while let Some(piece) = unframed(&mut arrived)? {
                writer.write(&piece).map_err(|error| unwritten.insert(error).to_string())?;
            }
            Ok(())
        });
        why = match (answer.await.map(checked), unwritten) {
            (_, Some(error)) => return Err(error.into()),
            (Ok(Ok(_)), _) => return Ok(writer.finish()?),
            (Ok(Err(refusal)), _) => refusal,
            (Err(error), _) => format!("{error}; name other members with --endpoint"),
        };
    }
    Err(why.into())
}

fn size(text: &str) -> Result<u64, String> {
    let decimal = [("", 1), ("kb", 1_000), ("mb", 1_000_000), ("gb", 1_000_000_000)];
    let binary = [("b", 1), ("kib", 1 << 10), ("mib", 1 << 20), ("gib", 1 << 30)];
    let bytes = scaled(&text.to_lowercase(), &[decimal, binary].concat(), u64::MAX);
    let wrong = || format!("write at least {PART_BYTES_MIN} bytes, such as 5000000, 20MB or 4MiB");
    bytes.filter(|bytes| *bytes >= PART_BYTES_MIN).ok_or_else(wrong)
}
