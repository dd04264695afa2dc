//! Backups of a running member: [`Node::backup`].

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::driver::DriverRequest;
use crate::driver::room::Room;
use crate::node::reading::ReadOptions;
use crate::node::{Node, Wait};
use crate::storage::backup::Backup;
use holm_raft_core::MemberId;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A handle's state for backups.
#[derive(Debug)]
pub(crate) struct Copies {
    pub(crate) cluster: String,
    pub(crate) member: MemberId,
    /// Allows one at a time.
    pub(crate) room: Arc<Room>,
}

impl<S: StateMachine> Node<S> {
    /// Copies the whole replicated state, at one index, into a backup. By default it includes every
    /// write that was answered before the call, on any member.
    /// [`Consistency::Local`](crate::Consistency::Local) takes what this member has applied,
    /// however old, and needs no other member.
    ///
    /// The state is copied as for a snapshot and encoded in the background, so for a moment there
    /// are two copies in memory. Only one backup is made at a time. Dropping the future cancels it.
    ///
    /// # Errors
    /// As for [`read`](Self::read); [`Error::Busy`] also while another backup is made
    /// (`backups_max`), [`Error::Encode`] if the state can't be encoded.
    pub async fn backup(&self, options: ReadOptions) -> Result<Backup, Error> {
        let copies = Arc::clone(&self.copies);
        let _place = copies.room.take(1).ok_or(Error::Busy { limit: "backups_max" })?;
        let wait = Wait::new(options.timeout.unwrap_or(self.request_timeout()));
        // After this read, a copy of this member's state is new enough.
        self.read_with(options, |_| ()).await?;
        let (reply, answer) = oneshot::channel();
        self.ask(DriverRequest::Copy { reply })?;
        let copied = match wait.within(answer).await {
            Some(Ok(Some(copied))) => copied,
            Some(Ok(None)) | None => return Err(wait.unavailable()),
            Some(Err(_)) => return Err(self.stopped_error()),
        };
        #[allow(deprecated, reason = "the simulator's tokio warns of it, and runs it inline")]
        let encoded = tokio::task::spawn_blocking(move || {
            let data =
                (copied.encode)(u64::MAX).map_err(|error| Error::Encode(error.to_string()))?;
            Ok(Backup::new(copies.cluster.clone(), copies.member, copied.meta, &data.kept()))
        });
        encoded.await.map_err(|_| Error::Encode("encoding it panicked; see its message".into()))?
    }
}
