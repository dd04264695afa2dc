//! `Node::propose_batch`: many commands in one log entry.
//!
//! Versions 0.1.0 and 0.1.1 stop at such an entry, so a cluster's first batch is proposed only
//! after the members have reported a newer version. The system state then records that batches are
//! in use, which keeps older binaries from joining and from receiving the log as learners.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::{Deadline, Node, NodeInternals, ProposeOptions, check_size};
use crate::state::command_list::CommandListBuilder;
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::Applied;
use holm_state::codec;
use holm_state::extension::Extension;
use std::time::Duration;

/// The time for which a cluster's first batch waits for a member that is not connected yet.
const CONNECT_GRACE: Duration = Duration::from_secs(1);

impl<S: StateMachine> Node<S> {
    /// Proposes several commands as one log entry, and returns their replies in order. A batch
    /// costs little more than one command, because most of the work is done once per entry.
    ///
    /// All commands are applied or none, with no other command and no read in between, and in one
    /// transaction of a [`DurableStateMachine`](crate::DurableStateMachine). A command that the
    /// state machine rejects in its reply does not affect the others. The commands share one log
    /// index and one call of [`advance`](StateMachine::advance).
    ///
    /// The first batch in a cluster requires every member, except learners that are offline, to
    /// confirm that it runs at least version 0.1.2. Afterwards, no member may run an older version.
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
    /// [`command_bytes_max`](crate::Config::command_bytes_max), [`Error::OldMember`], or as for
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
        let (body, version) = self.encode_batch(commands)?;
        // The prefix keeps the fingerprint apart from that of a command with the same bytes.
        let key = |key| self.idempotency_key(key, &[b"holm batch ", &body.bytes()[..]].concat());
        let dedup = options.key.map(key).transpose()?.map_or(Dedup::None, Dedup::Keyed);
        let deadline = self.proposal_deadline(options.timeout);
        self.require_batches(&deadline).await?;
        self.require_version(version, &deadline).await?;
        Ok(self.propose_with_retries(body, dedup, &deadline).await?.into_batch())
    }

    /// Encodes and checks a batch. Also returns the highest version that its commands require.
    pub(super) fn encode_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<(Body, u32), Error> {
        let (mut list, mut encoded, mut version) = (CommandListBuilder::default(), Vec::new(), 0);
        for command in commands {
            encoded.clear();
            encoded = codec::encode(&command, encoded).map_err(Error::Encode)?;
            check_size("a batch", list.push(&encoded), self.settings.command_bytes_max)?;
            // A committed command that cannot be decoded would stop every member.
            (S::HOLM_HOOKS.check_encoded)(&encoded).map_err(Error::Encode)?;
            version = version.max(S::required_version(&command));
        }
        Ok((Body::Batch(list.finish()), version))
    }

    /// Returns once all members are known to support batches.
    pub(super) async fn require_batches(&self, deadline: &Deadline) -> Result<(), Error> {
        if self.system.has_batches() {
            Ok(())
        } else {
            Box::pin(self.survey_batches(deadline)).await
        }
    }

    async fn survey_batches(&self, deadline: &Deadline) -> Result<(), Error> {
        // The local state may lack an earlier batch, or the current members.
        let caught_up = self.read_within(deadline.remaining(), |_| ()).await;
        caught_up.map_err(|error| deadline.not_proposed(error))?;
        let grace = deadline.at_most(CONNECT_GRACE.min(deadline.remaining() / 2));
        while !self.system.has_batches() {
            let newest = Extension::NEWEST;
            match self.query_member_extensions(newest, newest, deadline).await {
                Err(Error::OldMember { .. }) if self.pause_before_retry(&grace).await => {}
                result => return result.map(drop),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::join_protocol::JoinResponse;
    use crate::config::Config;
    use crate::handle::join::server::check_extension;
    use crate::state::system::State;
    use holm_store::store::Store;

    #[tokio::test]
    async fn first_batch_blocks_old_binaries_from_joining() {
        let config = Config::local_cluster(1).await.unwrap().remove(0);
        let node = Node::open(config, Store::default()).await.unwrap();
        let released = Extension::Couriers as u8;
        assert_eq!(check_extension(&node, released).await, Ok(()));
        node.propose_batch([]).await.unwrap();
        assert!(matches!(check_extension(&node, released).await, Err(JoinResponse::Refused(_))));
        let snapshot = postcard::to_stdvec(&node.system.freeze()).unwrap();
        assert_eq!(snapshot, [1, 6, 0]);
        assert!(postcard::from_bytes::<State>(&snapshot).unwrap().has_batches);
    }
}
