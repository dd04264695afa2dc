//! The applier of a witness, which has no state. It acknowledges all work, so that the driver
//! compacts the witness's log like any other.

use crate::state::applier::{AnyReplica, ApplierTask, Channels, Report, StateCopy, Work};
use crate::state::replica::ReplicaError;
use crate::state::replica::database::Home;
use crate::state::replica::frozen::{EncodeFn, Encoded};
use holm_raft_core::{EntryId, Index};
use holm_wal::Snapshot;
use std::sync::atomic::Ordering;

/// The data of a witness's snapshot: only a format version, which no state machine can load.
pub(crate) const SNAPSHOT_DATA: &[u8] = &[6];

/// Takes the place of the application's state machine on a witness.
pub(crate) struct Stateless;

impl AnyReplica for Stateless {
    fn open(&mut self, _: Home, _: Option<&Snapshot>) -> Result<Option<EntryId>, ReplicaError> {
        Ok(None)
    }

    fn start(self: Box<Self>, _: Index, mut channels: Channels) -> ApplierTask {
        tokio::task::spawn(async move {
            while let Some(work) = channels.work.recv().await {
                // Sending fails only if the driver has stopped.
                let _ = channels.reports.send(acknowledge(work));
                channels.shared.finished.fetch_add(1, Ordering::Relaxed);
            }
            None
        })
    }
}

/// Returns the report that completes `work` on a witness, which has no state to work on.
fn acknowledge(work: Work) -> Report {
    let applied = |to, bytes| Report::Applied { to, bytes, receipt_bytes: 0 };
    match work {
        Work::Apply(batch) => applied(batch.to.index, batch.bytes),
        Work::Restore(snapshot) => applied(snapshot.meta.last.index, 0),
        Work::Freeze(meta) => {
            let encode: EncodeFn = Box::new(|_, _| Ok(Encoded::InMemory(SNAPSHOT_DATA.into())));
            Report::Frozen(StateCopy { meta, encode })
        }
        Work::Read(_) | Work::Watch(..) | Work::Copy(..) => {
            unreachable!("the handle of a witness refuses requests for data")
        }
        Work::Stamp(_) | Work::CheckReplay(_) | Work::PollWatchers => {
            unreachable!("a witness has no stamps")
        }
        Work::PublishExpiry => unreachable!("a witness waits for no state version"),
        Work::Export(_) | Work::Preserve(_) | Work::ReleaseReceipts(_) => {
            unreachable!("a witness has no database")
        }
    }
}
