//! Taking backups: [`Node::backup`](crate::Node::backup) builds the file in memory,
//! [`Node::backup_to`](crate::Node::backup_to) writes it, and [`BackupStream`] delivers the file in
//! chunks.

use crate::cluster::error::Error;
use crate::config::blocking::run_blocking;
use crate::driver::DriverRequest;
use crate::driver::requests::memory_budget::Reservation;
use crate::handle::member::BackupState;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::{Deadline, Handle};
use crate::messages::identity::MachineName;
use crate::state::applier::StateCopy;
use crate::state::replica::ReplicaError;
use crate::state::replica::frozen::Encoded;
use crate::state::views::CancelOnDrop;
use crate::storage::backup::rotation::{self, Rotated};
use crate::storage::backup::{Backup, BackupWriter, NAMED_VERSION, TYPED_VERSION};
use bytes::Bytes;
use holm_raft_core::limit::Limit;
use holm_raft_core::{Index, bug};
use holm_wal::Disk;
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The size up to which a [`BackupStream`] is encoded in one pass and buffered, in bytes.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of a chunk of a [`BackupStream`], in bytes.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The maximum number of chunks that wait for the reader.
const QUEUED_CHUNKS_MAX: usize = 8;

/// A backup file that is encoded while it is read. Dropping the stream cancels the backup.
#[derive(Debug)]
pub struct BackupStream {
    /// The log index of the backup.
    pub index: Index,
    /// The length of the file, in bytes.
    pub length: u64,
    /// The bytes of the file. If the encoding fails, the channel closes before `length` is reached.
    pub chunks: mpsc::Receiver<Bytes>,
}

impl Handle {
    /// Implements [`Node::backup`](crate::Node::backup).
    pub async fn backup(&self, options: ReadOptions) -> Result<Backup, Error> {
        let (StateCopy { meta, encode }, reservation) = self.copy_state(options).await?;
        let cancel_on_drop = CancelOnDrop::default();
        let control = cancel_on_drop.0.clone();

        let backups = Arc::clone(&self.backups);
        let machine = self.machine_in_backups(TYPED_VERSION);
        #[allow(deprecated, reason = "madsim deprecates spawn_blocking and runs it inline")]
        let encoded = tokio::task::spawn_blocking(move || {
            let _reservation = reservation;
            // `u64::MAX` lets the encoder buffer a state of any size in memory.
            let data = encode(u64::MAX, &control).map_err(|error| encode_error(&error))?;
            let cluster = backups.cluster.clone();
            Ok(Backup::encode(cluster, machine, backups.member, meta, &data.into_bytes()))
        });
        encoded.await.map_err(|_| panic_error())?
    }

    /// Implements [`Node::backup_to`](crate::Node::backup_to).
    pub(crate) async fn backup_to<W: Write + Send + 'static>(
        &self,
        options: ReadOptions,
        mut writer: W,
    ) -> Result<(Index, W), Error> {
        let (StateCopy { meta, encode }, reservation) = self.copy_state(options).await?;
        let cancel_on_drop = CancelOnDrop::default();
        let control = cancel_on_drop.0.clone();

        let backups = Arc::clone(&self.backups);
        let machine = self.machine_in_backups(TYPED_VERSION);
        let write = move || {
            let _reservation = reservation;
            let data =
                encode(BUFFERED_BYTES_MAX, &control).map_err(|error| encode_error(&error))?;

            let BackupState { cluster, member, .. } = &*backups;
            let file = BackupWriter::new(cluster, machine.as_ref(), *member, &meta, data.len());
            let result = file.write(&mut writer, |writer| data.write(writer));
            result
                .and_then(|()| writer.flush())
                .map_err(|error| Error::Write(error.to_string()))?;
            bug!(BackupReportsNextIndex => return Ok((meta.last.index.next(), writer)));
            Ok((meta.last.index, writer))
        };
        run_blocking(write).await
    }

    /// Implements [`Node::rotate_backups`](crate::Node::rotate_backups).
    pub(crate) async fn rotate_backups(&self, directory: PathBuf) -> Result<Rotated, Error> {
        self.rotate_backups_on(move || Ok(Arc::new(rotation::open(&directory)?))).await
    }

    /// Like [`rotate_backups`](crate::Node::rotate_backups), on the disk that `open` returns.
    pub async fn rotate_backups_on(
        &self,
        open: impl FnOnce() -> Result<Arc<dyn Disk>, Error> + Send + 'static,
    ) -> Result<Rotated, Error> {
        let options = ReadOptions { consistency: Consistency::Local, timeout: None };
        let (StateCopy { meta, encode }, reservation) = self.copy_state(options).await?;
        let cancel_on_drop = CancelOnDrop::default();
        let control = cancel_on_drop.0.clone();

        // The member may have applied further changes since the copy, which lacks them.
        let changed = self.system.last_change().max(meta.configuration_index).min(meta.last.index);
        let space = self.disk_space().unwrap_or_default();
        let reserved_bytes = rotation::reserve_for(space.state_bytes, space.used_bytes);

        let backups = Arc::clone(&self.backups);
        let machine = self.machine_in_backups(TYPED_VERSION);
        run_blocking(move || {
            let _reservation = reservation;
            let BackupState { cluster, member, .. } = &*backups;
            rotation::rotate(&*open()?, *member, changed, reserved_bytes, || {
                let data =
                    encode(BUFFERED_BYTES_MAX, &control).map_err(|error| encode_error(&error))?;
                Ok((BackupWriter::new(cluster, machine.as_ref(), *member, &meta, data.len()), data))
            })
        })
        .await
    }

    /// Like [`backup`](crate::Node::backup), but encodes the file while it is read. `format_max` is
    /// the newest format version that the reader supports.
    pub async fn stream_backup(
        &self,
        options: ReadOptions,
        format_max: u32,
    ) -> Result<BackupStream, Error> {
        let (StateCopy { meta, encode }, reservation) = self.copy_state(options).await?;
        let cancel_on_drop = CancelOnDrop::default();
        let control = cancel_on_drop.0.clone();

        let backups = Arc::clone(&self.backups);
        let machine = self.machine_in_backups(format_max);
        let (reply, response) = oneshot::channel();
        #[allow(deprecated, reason = "madsim deprecates spawn_blocking and runs it inline")]
        tokio::task::spawn_blocking(move || {
            let data = match encode(BUFFERED_BYTES_MAX, &control) {
                Ok(data) => data,
                Err(error) => {
                    let _ = reply.send(Err(encode_error(&error)));
                    return;
                }
            };

            // The next backup may start as soon as the copy of the state is freed.
            let reservation = if matches!(data, Encoded::InMemory(_)) {
                drop(reservation);
                None
            } else {
                Some(reservation)
            };

            let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
            let BackupState { cluster, member, .. } = &*backups;
            let file = BackupWriter::new(cluster, machine.as_ref(), *member, &meta, data.len());
            let stream = BackupStream { index: meta.last.index, length: file.len(), chunks };

            // Both calls fail if the reader is gone.
            let _ = reply.send(Ok(stream));
            let _ = file.write(&mut ChunkSender(sender), |writer| {
                data.write(writer)?;
                drop(reservation);
                Ok(())
            });
        });

        response.await.map_err(|_| panic_error())?
    }

    /// Returns as much of the state machine as a backup of a format up to `format_max` can name.
    fn machine_in_backups(&self, format_max: u32) -> Option<MachineName> {
        let mut machine = self.backups.machine.clone();
        machine.types.take_if(|_| format_max < TYPED_VERSION);
        machine.in_backups().filter(|_| format_max >= NAMED_VERSION)
    }

    /// Returns a frozen copy of the state, and a reservation that excludes other backups.
    async fn copy_state(&self, options: ReadOptions) -> Result<(StateCopy, Reservation), Error> {
        self.refuse_if_outvoted()?;
        let reservation = self.backups.budget.reserve(1);
        let reservation = reservation.ok_or(Error::Busy { limit: Limit::Backups.name() })?;

        let timeout = self.caller_timeout(options.timeout);
        let copy = Box::pin(self.request_copy(options, Deadline::new(timeout)));
        Ok((self.unless_blocked(timeout, copy).await?, reservation))
    }

    /// Asks the applier for a frozen copy of the state, however long the copying takes.
    async fn request_copy(
        &self,
        mut options: ReadOptions,
        read_deadline: Deadline,
    ) -> Result<StateCopy, Error> {
        bug!(BackupSkipsReadIndex => options.consistency = Consistency::Local);
        // The read waits until the local state satisfies the requested consistency.
        self.read_barrier(options).await?;
        bug!(BackupWaitsForNextEntry => {
            let applied = self.with_status(|status| status.commit);
            self.system.wait_for(|_, at| (at.index.0 > applied).then_some(())).await;
        });

        let (reply, response) = oneshot::channel();
        self.send_request(DriverRequest::Copy { reply })?;
        match response.await {
            Ok(Some(copy)) => Ok(copy),
            // The cluster has not formed yet.
            Ok(None) => Err(read_deadline.unavailable()),
            Err(_) => Err(self.wait_for_stop_error().await),
        }
    }
}

/// Converts an error from encoding a backup. `Export` means that a database could not be saved.
fn encode_error(error: &ReplicaError) -> Error {
    match error {
        ReplicaError::Export { .. } => Error::Write(error.to_string()),
        _ => Error::Encode(error.to_string()),
    }
}

fn panic_error() -> Error {
    Error::Encode("encoding the state panicked; see the panic message".into())
}

/// Sends the written bytes to a channel, and blocks while the channel is full.
struct ChunkSender(mpsc::Sender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES_MAX)];
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
