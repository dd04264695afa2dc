//! `holm inspect wal`: verifies a member's write-ahead log without modifying it.

use super::{EXIT_FAILED, Failure, StdoutWriter};
use clap::Args;
use holm_raft_core::Index;
use holm_wal::{Depth, Verdict};
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

pub(super) const EXAMPLES: &str = "\
Examples:
  holm inspect wal /var/lib/holm --verify
  holm inspect wal /var/lib/holm --index 4711";

#[derive(Args)]
pub(super) struct WalArgs {
    /// The member's data_dir
    path: PathBuf,
    /// Print only the entry at this index, with a preview of its data
    #[arg(long, value_name = "N", conflicts_with = "verify")]
    index: Option<u64>,
    /// Verify the whole log, and print only corruption
    #[arg(long)]
    verify: bool,
}

/// Inspects the log. The exit code is 0 if a member could start with the log, which includes a log
/// with a torn final write.
pub(super) fn wal(args: &WalArgs) -> Result<ExitCode, Failure> {
    // `depth` selects how much is printed: one entry, the segments, or every record.
    let depth = match args.index {
        Some(index) => Depth::Entry(Index(index)),
        None if args.verify => Depth::Segments,
        None => Depth::Records,
    };

    let mut out = BufWriter::new(StdoutWriter::new());
    let verdict = holm_wal::inspect(&args.path, depth, &mut out);
    out.flush().map_err(|error| format!("can't write to standard output: {error}"))?;

    match verdict {
        // `Sound`: the log is intact. `Refused`: a member would refuse to start with the log.
        Ok(Verdict::Sound | Verdict::Torn(_)) => Ok(ExitCode::SUCCESS),
        Ok(Verdict::Refused(_)) => Ok(ExitCode::from(EXIT_FAILED)),
        Err(error) => {
            Err(format!("{error}; specify a member's data_dir; nothing was modified").into())
        }
    }
}
