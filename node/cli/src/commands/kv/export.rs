//! `holm kv export`: streams keys to standard output in constant memory.

use super::export_file::{header_line, to_lines, trailer_line};
use super::listing::{Changes, fetch_page};
use super::scan::{Rounds, scan};
use super::spool::Spool;
use crate::commands::output::print_error;
use crate::commands::{ClientArgs, Consistency, Failure, print_text};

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
    let fetch = async |cursor: Option<&str>| {
        fetch_page(client_args, courier, prefix, cursor, consistency).await
    };
    let Export { records, revision, spool, .. } =
        scan(fetch, Export::default(), Export::add).await?;
    let Some(revision) = revision else { return Ok(()) };

    let mut spool = spool.into_reader()?;
    while let Some(lines) = spool.next()? {
        print_text(&lines)?;
    }

    if records == 0 && !prefix.is_empty() {
        print_error(&format!("no key starts with `{prefix}`"));
    }
    print_text(&trailer_line(records, revision))
}

#[derive(Default)]
struct Export {
    has_header: bool,
    records: usize,
    rounds: Rounds,
    spool: Spool,
    /// The revision of the last page, once that has arrived.
    revision: Option<u64>,
}

impl Export {
    fn add(&mut self, page: Changes) -> Result<(), Failure> {
        if !std::mem::replace(&mut self.has_header, true) {
            print_text(&header_line())?;
        } else if page.reset {
            // The member has restarted the listing, but printed records can't be taken back.
            return Err("the export is incomplete, because the cluster was restored or too many \
                        keys were deleted meanwhile; run it again"
                .into());
        }

        self.rounds.record(&page)?;
        self.records += page.keys.len();
        self.revision = (!page.more).then_some(page.revision);

        let lines = to_lines(page.keys);
        if self.rounds.count <= STREAMED_ROUNDS_MAX {
            print_text(&lines)
        } else {
            self.spool.push(&lines)
        }
    }
}
