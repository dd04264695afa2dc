//! `Node::propose_batch`: many commands in one log entry.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::{Node, ProposeOptions};
use crate::state::reply::Applied;

impl<S: StateMachine> Node<S> {
    /// Proposes several commands as one log entry, and returns their replies in order. A batch
    /// costs little more than one command, because most of the work is done once per entry.
    ///
    /// All commands are applied or none, with no other command and no read in between, and in one
    /// transaction of a [`DurableStateMachine`](crate::DurableStateMachine). A command that the
    /// state machine rejects in its reply does not affect the others. The commands share one log
    /// index and one call of [`advance`](StateMachine::advance).
    ///
    /// The first batch in a cluster requires that every member, except learners that are offline,
    /// has confirmed its support for batches. Afterwards, a member without that support is refused.
    ///
    /// Each command adds one to three bytes for its length. Separate calls share an entry only
    /// through a [`batcher`](Self::batcher).
    ///
    /// Dropping the future does not cancel the batch.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the encoded commands and their lengths together exceed
    /// [`command_bytes_max`](crate::Config::command_bytes_max), or as for
    /// [`propose`](Self::propose).
    pub async fn propose_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        self.propose_batch_with(commands, ProposeOptions::default()).await
    }

    /// Like [`propose_batch`](Self::propose_batch), with a custom timeout or one idempotency key
    /// for the whole batch.
    ///
    /// # Errors
    /// As for [`propose_batch`](Self::propose_batch).
    pub async fn propose_batch_with(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        options: ProposeOptions,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        let write = self.handle.encode_batch::<S>(commands, options)?;
        Ok(self.handle.submit(write).await?.downcast())
    }
}
