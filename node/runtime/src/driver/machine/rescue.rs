//! Saves the state of a member that stops because it has lost a file.
//!
//! A cleanup job may have hit all members, whose memory then holds the last copies. The state goes
//! into a backup, which no start loads, so the file can't hide the loss. While the file exists, the
//! member forms no empty cluster, as it might at an automatic restart.

use super::Machine;
use super::disk_monitor::check_files;
use super::snapshots::BUFFERED_BYTES_MAX;
use crate::config::blocking::run_blocking;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::state::applier::StateCopy;
use crate::state::views::JobControl;
use crate::storage::backup::BackupWriter;
use crate::storage::member_files::RESCUED_PREFIX;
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
        mut stop: Stop,
    ) -> impl Future<Output = Stop> + use<> {
        // Without a request, the channel closes.
        let (reply, copy) = oneshot::channel();

        // A write may fail on a deleted file before the periodic check has found the loss.
        if matches!(stop, Stop::Disk(_))
            && let Err(loss) = check_files(&*cx.env.disk, &self.snapshots.needed_files(log))
        {
            stop = loss;
            if !cx.is_witness
                && !self.applier.is_database_lost()
                && let Err(error) = self.snapshots.copy_state(cx, log, &self.applier, reply)
            {
                stop = Stop::Disk(format!("{stop}; its state could not be saved: {error}"));
            }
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

        let name = format!("{RESCUED_PREFIX}{}.backup", meta.last.index);
        let file = disk.create_to_fill(&name, backup.len())?;
        backup.write(&mut SequentialWriter::new(&*file), |writer| data.write(writer))?;
        file.sync()?;
        disk.sync_directory()?;
        Ok(name)
    }
}
