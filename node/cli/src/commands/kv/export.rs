//! `holm kv export`: streams keys to standard output in constant memory.

use super::export_file::{header_line, to_line, trailer_line};
use super::listing::fetch_page;
use super::scan::{Rounds, Spool};
use crate::commands::output::print_error;
use crate::commands::{ClientArgs, Consistency, Failure, StdoutWriter, print};

/// The number of rounds that are printed at once. Later rounds are spooled, so that a slow consumer
/// does not keep the export from catching up with the writers.
const STREAMED_ROUNDS_MAX: u32 = 2;

/// Prints the keys that start with `prefix`, followed by the changes that were made meanwhile.
/// Applied in order, the records yield the keys at the revision in the trailer.
/// `courier` names an air-gapped remote cluster whose imported keys are read instead.
pub(super) async fn export(
    client_args: &ClientArgs,
    courier: Option<&str>,
    prefix: &str,
    consistency: Consistency,
) -> Result<(), Failure> {
    let mut cursor = None;
    let mut records = 0;
    let mut rounds = Rounds::default();
    let mut spool = Spool::default();

    while StdoutWriter::has_reader() {
        let page = fetch_page(client_args, courier, prefix, cursor.as_deref(), consistency).await?;
        if cursor.is_none() {
            print(header_line().as_bytes())?;
        } else if page.reset {
            // The member has restarted the listing, but printed records can't be taken back.
            return Err("the export is incomplete, because the cluster was restored or too many \
                        keys were deleted meanwhile; run it again"
                .into());
        }

        // Each round reads the changes made during the previous one. Later rounds are buffered, so
        // that a slow consumer does not keep the export from catching up with the writers.
        rounds.record(&page)?;
        let lines: String = page.keys.iter().map(to_line).collect();
        if rounds.count <= STREAMED_ROUNDS_MAX {
            print(lines.as_bytes())?;
        } else {
            spool.write(&lines)?;
        }
        records += page.keys.len();

        if !page.more {
            for line in spool.into_lines()? {
                print((line? + "\n").as_bytes())?;
            }
            if records == 0 && !prefix.is_empty() {
                print_error(&format!("no key starts with `{prefix}`"));
            }
            return print(trailer_line(records, page.revision).as_bytes());
        }
        cursor = Some(page.since);
    }
    Ok(())
}
