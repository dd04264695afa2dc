//! The rule for each kind of file that the manual lists for a data directory.

use super::{Truth, Verdict, equal, require};
use crate::common::schedule::cluster::SECTOR_BYTES;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::conditions::{is_witness, uses_databases};
use crate::node_sim::context::findings::{event_count, may_be_corrupt};
use crate::node_sim::context::running::muted;
use crate::node_sim::world::disk_faults::{has_fault, only_lacks_space};
use crate::node_sim::world::files::{kind_of, snapshot_index};
use crate::node_sim::world::member::Member;
use holm_runtime::Status;
use holm_wal::{Options, Snapshots, Wal};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The kinds that are checked even if a member has no such file.
const NEEDED: [&str; 3] = ["segment.wal", "committed", "witness"];

impl Truth<'_> {
    pub(super) fn compare_files(&self, member: &Member, status: &Status) -> Verdict {
        // A faulty disk holds up the jobs that create and remove files, unless it only lacks space.
        let lacks_space = only_lacks_space(member.node);
        if member.is_in_memory() || (has_fault(member.node) && !lacks_space) {
            return Ok(());
        }

        let names = member.kept_file_names();
        let mut counts = BTreeMap::from(NEEDED.map(|kind| (kind.to_owned(), 0)));
        for name in &names {
            *counts.entry(kind_of(name)).or_default() += 1;
        }

        for (kind, count) in counts {
            let expected = self.expected_count(member, status, &kind);
            let expected = expected.ok_or_else(|| format!("the file `{kind}` has no rule"))?;
            let is_right = expected.contains(&count) || (lacks_space && count < *expected.start());
            require(is_right, || format!("there are {count} files `{kind}`"))?;
        }
        if lacks_space {
            return Ok(());
        }

        compare_log(member, status)?;

        let newest = names.iter().filter_map(|name| snapshot_index(name)).max();
        let verdict =
            if may_be_corrupt() { Ok(()) } else { equal(status.snapshot, newest.unwrap_or(0)) };
        verdict.map_err(|fact| format!("`snapshot` is {}, but {fact}", status.snapshot))
    }

    fn expected_count(
        &self,
        member: &Member,
        status: &Status,
        kind: &str,
    ) -> Option<RangeInclusive<u64>> {
        const ANY: u64 = u64::MAX;

        let id = member.node;
        let has_state = !is_witness(id);
        let is_restored = event_count("clusters with an old log") > 0;
        let needed_if = |is_needed: bool| u64::from(is_needed)..=1;
        let up_to = |count: u64, is_possible: bool| 0..=if is_possible { count } else { 0 };

        // A crash can undo the removal of a snapshot, which the next save repeats.
        let has_saved = activity::has_occurred_since_start(id, Activity::Snapshot);
        let snapshots = if has_saved && !may_be_corrupt() { Snapshots::KEPT as u64 } else { ANY };

        Some(match kind {
            // `compare_log` limits the segments.
            "segment.wal" => 1..=ANY,
            "footer.wal" => 0..=segment_count(member) as u64,
            "spare.wal" => 0..=16,
            "given-up.wal" => up_to(ANY, may_be_corrupt()),
            "snapshot.holm" => 0..=snapshots,
            "committed" => needed_if(status.formed),

            "witness" => {
                if has_state {
                    0..=0
                } else {
                    needed_if(status.formed)
                }
            }
            "state-machine" | "initial-state" | "initial-version" => up_to(1, has_state),
            "database-found" | "database-loading" => up_to(ANY, has_state && uses_databases()),

            "joined" | "promise" | "isolation" | "capabilities" | "endorsements" | "history" => {
                0..=1
            }
            "origin" | "restored" => up_to(1, is_restored),
            "staged" => up_to(1, is_restored && !status.formed),
            "cluster-exists" => up_to(ANY, !status.formed),

            // After an interrupted save, this is the newer copy of a record.
            _ if let Some(record) =
                kind.strip_suffix(".new").filter(|name| !name.contains('.')) =>
            {
                0..=*self.expected_count(member, status, record)?.end()
            }

            // A transfer may wait for a peer or a leader.
            "spool.tmp" | "receiving.holm" | "receiving.progress" => up_to(ANY, !self.is_calm()),
            "snapshot.holm.new" | "segment" | "rolled-back" | "diverged" => 0..=0,
            _ => return None,
        })
    }
}

fn segment_count(member: &Member) -> usize {
    member.file_names().iter().filter(|name| kind_of(name) == "segment.wal").count()
}

/// Checks that a member has no segment that a start would remove, and reports their size.
fn compare_log(member: &Member, status: &Status) -> Verdict {
    /// A start appends records of its own.
    const RECORD_BYTES_MAX: u64 = 2 * SECTOR_BYTES;

    let options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };
    let Ok((wal, _)) = muted(|| Wal::open(member.disk().duplicate().attach(), options)) else {
        return require(may_be_corrupt(), || "the log does not open".to_owned());
    };

    let (count, needed) = (segment_count(member), wal.file_names().count());
    require(count <= needed, || format!("there are {count} segments, but a start keeps {needed}"))?;
    require(status.log_bytes.abs_diff(wal.bytes()) <= RECORD_BYTES_MAX, || {
        format!("`log_bytes` is {}, but the log has {} bytes", status.log_bytes, wal.bytes())
    })
}
