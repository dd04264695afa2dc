//! The methods of `Node` and `NodeBuilder` for the built-in [`Store`]. No other module of the
//! runtime names the store.

mod keys;

use crate::cluster::error::Error;
use crate::handle::{Node, NodeBuilder, ProposeOptions, check_size};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::Applied;
use crate::state::system::claims::{Fence, is_valid_key};
use bytes::{Buf, Bytes};
use holm_raft_core::bug;
use holm_state::codec;
use holm_state::digest::digest;
use holm_state::extension::Extension;
use holm_store::courier_state::error::CourierError;
use holm_store::courier_state::{Step, StepReply};
use holm_store::store::{Change, Changed, Store, remote, upgrade};
use serde::de::DeserializeOwned;
use std::time::Duration;

impl NodeBuilder<Store> {
    /// Limits the size of the store, as counted by [`Store::bytes`]. The member rejects a command
    /// with [`Error::StoreFull`] if the command would grow the store
    /// beyond this limit, or beyond a lower limit of another member. Reads, and commands that do
    /// not grow the store, always work. Default: no limit.
    ///
    /// Commands are checked before they are proposed, so set a limit on every member. Concurrent
    /// writes through several members can exceed the limit by the size of the writes in flight.
    pub fn store_bytes_max(mut self, bytes: u64) -> Self {
        self.options.store_bytes_max = Some(bytes);
        self
    }
}

impl Node<Store> {
    /// Changes several keys atomically, and waits until this member has applied the change.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn change_keys(
        &self,
        change: &Change,
        options: ProposeOptions,
    ) -> Result<Applied<Changed>, Error> {
        self.change_keys_fenced(None, change, options).await
    }

    /// Like [`change_keys`](Self::change_keys), but if `fence` is set, the change is applied only
    /// if the claim (a lease on a key) that `fence` identifies is still valid.
    ///
    /// # Errors
    /// [`Error::ClaimOver`], or as for [`change_keys`](Self::change_keys).
    pub async fn change_keys_fenced(
        &self,
        fence: Option<Fence>,
        change: &Change,
        options: ProposeOptions,
    ) -> Result<Applied<Changed>, Error> {
        self.propose_extension(change.encode(), fence, options).await
    }

    /// Proposes a `step`, a command for a courier, and waits until this member has applied the
    /// step. A courier exchanges data with a remote cluster through files, called bundles. A
    /// [`Step::Request`] is assigned an id.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn courier(
        &self,
        step: &remote::Step,
        options: ProposeOptions,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        bug!(CourierCheckpointsRefused => if matches!(step, Step::Checkpoint { .. }) {
            return Err(Error::OldMember { node: self.id() });
        });
        let Step::Request { name, epoch, request } = step else {
            let mut command = encode(step)?;
            bug!(CourierStepTruncated => _ = command.pop());
            return self.propose_extension(command, None, options).await;
        };

        // The cluster's epoch changes with each restore, after which a retry must still match.
        let mut hashed_epoch = 0;
        bug!(CourierFingerprintsEpoch => hashed_epoch = *epoch);
        let hashed =
            Step::Request { name: name.clone(), epoch: hashed_epoch, request: request.clone() };
        let fingerprint_input = encode(&hashed)?;

        // Derive the request id from the idempotency key, so that a retry has the same id even if
        // the cluster was rolled back to a state before the first attempt.
        let id = match &options.key {
            Some(key) => digest(&[key, &fingerprint_input[..]].concat()).as_slice().get_u64_le(),
            None => self.random(),
        };

        let request = request.clone();
        let command =
            encode(&Step::RequestWithId { name: name.clone(), epoch: *epoch, id, request })?;
        let dedup = self.dedup_for_key(options.key, &fingerprint_input).await?;
        self.submit_extension(command, None, dedup, options.timeout).await
    }

    /// Proposes an encoded command of an extension (a numbered group of store commands), and
    /// decodes the reply. With a `fence`, the command is applied only while that claim is valid.
    async fn propose_extension<R: DeserializeOwned>(
        &self,
        command: Vec<u8>,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<R>, Error> {
        if fence.as_ref().is_some_and(|fence| !is_valid_key(&fence.key)) {
            // No claim can exist for an invalid key.
            return Err(Error::ClaimOver);
        }

        let dedup = self.dedup_for_key(options.key, &command).await?;
        self.submit_extension(command, fence, dedup, options.timeout).await
    }

    /// Returns the deduplication mode of a proposal: by the idempotency key `key`, bound to a
    /// fingerprint of `fingerprint_input`, or none if there is no key.
    async fn dedup_for_key(
        &self,
        key: Option<Bytes>,
        fingerprint_input: &[u8],
    ) -> Result<Dedup, Error> {
        let Some(key) = key else { return Ok(Dedup::None) };
        let Some(supplied) = self.handle.settings.fingerprint else {
            return self.handle.hashed_key(key, fingerprint_input).await.map(Dedup::Keyed);
        };

        // The command's first byte names its extension, which determines the type of the reply.
        let input = [&b"holm extension "[..], &fingerprint_input[..1], &supplied[..]].concat();
        self.handle.idempotency_key(key, &input).map(Dedup::Keyed)
    }

    /// Like [`propose_extension`](Self::propose_extension), with a given deduplication mode.
    async fn submit_extension<R: DeserializeOwned>(
        &self,
        mut command: Vec<u8>,
        mut fence: Option<Fence>,
        dedup: Dedup,
        timeout: Option<Duration>,
    ) -> Result<Applied<R>, Error> {
        let deadline = &self.handle.proposal_deadline(timeout);
        check_size("a change", command.len(), self.handle.settings.command_bytes_max)?;

        // The first such entry also selects the format of snapshots, and the couriers' rules.
        if self.handle.system.extension() < Extension::AUTOMATIC as u8 {
            command = upgrade::encode(&command);
        }

        bug!(StoreCommandTruncated => _ = command.pop());
        bug!(StoreOmitsFence => fence = None);
        let body = match fence {
            Some(fence) => Body::Fenced(fence, command.into()),
            None => Body::Command(command.into()),
        };
        let Applied { reply, index } =
            self.handle.propose_with_retries(body, dedup, deadline).await?.downcast::<Vec<u8>>();
        let reply = postcard::from_bytes(&reply).map_err(|_| Error::ReplyLost)?;
        Ok(Applied { reply, index })
    }
}

/// Encodes a courier's command, behind the tag by which the store recognizes it.
fn encode(step: &remote::Step) -> Result<Vec<u8>, Error> {
    codec::encode(step, vec![remote::TAG]).map_err(Error::Encode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn courier_request_retry_gets_first_reply() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let terms =
            holm_store::courier_state::policy::Policy::new(holm_transport::PublicKey([1; 32]));
        let add = Step::Add { name: "other".into(), terms, drawn: 1, replace: false };
        node.courier(&add, ProposeOptions::default()).await.unwrap();

        // A restore gives the retry another epoch.
        for (epoch, key, number) in [(5, "a", 1), (6, "a", 1), (6, "b", 2)] {
            let request = remote::Request::Write(remote::Write::default());
            let step = Step::Request { name: "other".into(), epoch, request };
            let applied = node.courier(&step, ProposeOptions::with_key(key)).await.unwrap();
            assert_eq!(applied.reply, Ok(StepReply::Requested(number)));
        }
    }
}
