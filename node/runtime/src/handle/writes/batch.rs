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
    /// ```
    /// # extern crate holm_runtime as holm;
    /// use holm::store::{Command, Store};
    /// use holm::{Config, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let config = Config::local_cluster(1).await?.remove(0);
    /// let node = Node::open(config, Store::default()).await?;
    /// let add = |by| Command::Add { name: "orders".into(), by };
    /// let applied = node.propose_batch([add(1), add(2), add(3)]).await?;
    /// assert_eq!(applied.reply.len(), 3);
    /// assert_eq!(node.read(|store| store.counter("orders")).await?, 6);
    /// # Ok(())
    /// # }
    /// ```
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
        let write = self.encode_batch(commands, options)?;
        Ok(self.handle.submit(write).await?.downcast())
    }
}
