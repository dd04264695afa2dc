//! Saves the state of a member that stops because it has lost a file.
//!
//! A cleanup job may have hit all members, whose memory then holds the last copies. The state goes
//! into a backup, which no start reads, so the file can't hide the loss.

use super::Machine;
use super::snapshots::BUFFERED_BYTES_MAX;
use crate::config::blocking::run_blocking;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::state::applier::StateCopy;
use crate::state::views::JobControl;
use crate::storage::backup::BackupWriter;
use crate::storage::staged_files::SequentialWriter;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

impl Machine {
    /// If the member stops for a lost file, starts to save its state. The future adds the result to
    /// the reason for the `stop`.
    pub(crate) fn rescue(
        &self,
        cx: &Context,
        log: &LogWriter,
        stop: Stop,
    ) -> impl Future<Output = Stop> + use<> {
        // Without a request, the channel closes.
        let (reply, copy) = oneshot::channel();
        if self.has_lost_file && !cx.is_witness && !self.applier.is_database_lost() {
            let _ = self.snapshots.copy_state(cx, log, &self.applier, reply);
        }

        let save = saver(cx);
        async move {
            let Ok(Some(copy)) = copy.await else { return stop };
            Stop::Disk(match run_blocking(|| save(copy)).await {
                Ok(name) => {
                    format!("{stop}; its state is now in the backup {name} in that directory")
                }
                Err(error) => format!("{stop}; its state could not be saved: {error}"),
            })
        }
    }
}

/// Returns a function that durably writes a backup to the member's disk, and returns its name.
fn saver(cx: &Context) -> impl FnOnce(StateCopy) -> io::Result<String> + use<> {
    let disk = Arc::clone(&cx.env.disk);
    let cluster = cx.config.cluster.clone();
    let machine = cx.capabilities.machine.clone().in_backups();
    let me = cx.me;

    move |StateCopy { meta, encode }| {
        let data = encode(BUFFERED_BYTES_MAX, &JobControl::default()).map_err(io::Error::other)?;
        let backup = BackupWriter::new(&cluster, machine.as_ref(), me, &meta, data.len());

        let name = format!("rescued-{}.backup", meta.last.index);
        let file = disk.create_to_fill(&name, backup.len())?;
        backup.write(&mut SequentialWriter::new(&*file), |writer| data.write(writer))?;
        file.sync()?;
        disk.sync_directory()?;
        Ok(name)
    }
}
