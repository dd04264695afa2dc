//! Commands for the system state (`Node::propose_system`), and reads of it (`Node::read_system`).

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::node::reading::{Consistency, ReadOptions, Seen};
use crate::node::{Node, Wait};
use crate::state::answer::Applied;
use crate::state::envelope::{Body, Once};
use crate::state::replica;
use crate::state::system::{Command, Moment, Reply, State};
use bytes::Bytes;

impl<S: StateMachine> Node<S> {
    /// Proposes a command for the system state and waits until it is applied here. It takes effect
    /// once, however often it is retried. Dropping the future does not cancel it.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub(crate) async fn propose_system(&self, command: &Command) -> Result<Applied<Reply>, Error> {
        let bytes = command.encode();
        let once = if command.is_idempotent() {
            Once::Idempotent
        } else {
            let key = [self.entropy.draw().to_le_bytes(), self.entropy.draw().to_le_bytes()];
            let key = Bytes::copy_from_slice(key.as_flattened());
            Once::Keyed(replica::system_key(key, &bytes, self.retention()))
        };
        let wait = Wait::new(self.request_timeout());
        let body = Body::System(bytes);
        match self.propose_once(body.clone(), once, &wait).await {
            // Clients must not be able to block the system by using up all keys. Without a key the
            // command is proposed once, so its outcome may be unknown.
            Err(Error::KeysFull { .. }) => {
                Ok(self.propose_once(body, Once::Anyway, &wait).await?.system())
            }
            other => Ok(other?.system()),
        }
    }

    /// Uses up a caller's key with a command that changes nothing.
    ///
    /// # Errors
    /// [`Error::KeyReused`] if it was used for another command, or as for
    /// [`propose`](Self::propose).
    #[doc(hidden)]
    pub async fn reserve_key(&self, key: Bytes) -> Result<(), Error> {
        let bytes = Command::Mark.encode();
        let once = Once::Keyed(replica::system_key(key, &bytes, self.retention()));
        let wait = Wait::new(self.request_timeout());
        self.propose_once(Body::System(bytes), once, &wait).await?;
        Ok(())
    }

    /// Reads the system state.
    ///
    /// # Errors
    /// As for [`read_with`](Self::read_with).
    #[doc(hidden)]
    pub async fn read_system<R>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&State, Moment) -> R,
    ) -> Result<Seen<R>, Error> {
        let options = ReadOptions { consistency, timeout: None };
        // The system state is written by the same task as the program's, entry by entry, so after
        // this read it is new enough too.
        self.read_with(options, |_| ()).await?;
        if matches!(consistency, Consistency::Linearizable | Consistency::Lease) {
            self.system.caught_up();
        }
        Ok(self
            .system
            .look(|state, moment| Seen { value: look(state, moment), index: moment.index }))
    }
}
