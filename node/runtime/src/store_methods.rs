//! The methods of `Node` and `NodeBuilder` for the built-in [`Store`]. No other module of the
//! runtime names the store.
//!
//! An extension is a numbered group of store commands that not every build has. A member stops when
//! it cannot decode a committed command, so each extension is a capability that the members must
//! confirm before its first use.

mod keys;

use crate::cluster::capabilities::{Capabilities, Capability};
use crate::cluster::error::Error;
use crate::compat::courier_requests::fingerprint_epochs;
use crate::handle::member::deadline::Deadline;
use crate::handle::{Node, NodeBuilder, ProposeOptions, check_size};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::Applied;
use crate::state::system::claims::{Fence, is_valid_key};
use bytes::{Buf, Bytes};
use holm_raft_core::bug;
use holm_state::codec;
use holm_state::digest::digest;
use holm_state::extension::Extension;
use holm_state::usage::StoreUsage;
use holm_store::courier_state::error::CourierError;
use holm_store::courier_state::{Step, StepReply};
use holm_store::store::{Change, Changed, Store, remote, upgrade};
use serde::de::DeserializeOwned;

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
    /// Returns the size of the store as applied on this member, and the limit that this member
    /// enforces. See [`NodeBuilder::store_bytes_max`].
    #[must_use]
    pub fn store_usage(&self) -> StoreUsage {
        self.handle.system.capacity.usage()
    }

    /// Changes several keys atomically, and waits until this member has applied the change.
    ///
    /// The first multi-key change in a cluster requires that every member, except learners that are
    /// offline, has confirmed its support. Afterwards, a member without that support is refused.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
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
        if fence.as_ref().is_some_and(|fence| !is_valid_key(&fence.key)) {
            // No claim can exist for an invalid key.
            return Err(Error::ClaimOver);
        }

        let deadline = self.handle.proposal_deadline(options.timeout);
        let supported =
            self.handle.require(Capability::Extension(Extension::Changes), &deadline).await?;

        let command = change.encode();
        let dedup = self.dedup_for_key(options.key, &command).await?;
        self.propose_extension(supported, command, fence, dedup, &deadline).await
    }

    /// Proposes a `step`, a command for a courier, and waits until this member has applied the
    /// step. A courier exchanges data with a remote cluster through files, called bundles. The
    /// first courier step needs confirmations as for [`change_keys`](Self::change_keys).
    ///
    /// A [`Step::Request`] is assigned an id. While any member may lack support for checkpoints,
    /// requests and bundle chunks are proposed in the old format, and
    /// [`Step::Checkpoint`] and [`Step::ReplaceKey`] fail with [`Error::OldMember`]. The old format
    /// does not protect against a rollback of a cluster to an older copy of its data.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn courier(
        &self,
        step: &remote::Step,
        options: ProposeOptions,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        let deadline = self.handle.proposal_deadline(options.timeout);
        let needed = match step {
            Step::Checkpoint { .. } | Step::ReplaceKey { .. } => Extension::Checkpoints,
            _ => Extension::Couriers,
        };
        bug!(CourierCheckpointsRefused => if needed == Extension::Checkpoints {
            return Err(Error::OldMember { node: self.id() });
        });
        let mut supported = self.handle.require(Capability::Extension(needed), &deadline).await?;
        if !supported.includes(Capability::Extension(Extension::AUTOMATIC)) {
            // The newer format may be usable all the same: a restarted member may not have replayed
            // the store's upgrade yet, or the last old member may have just been upgraded.
            self.read_local(|_| ()).await?;
            supported = supported.union(self.handle.survey().await?.unanimous());
        }

        if let Step::Request { name, epoch, request } = step {
            return self
                .propose_courier_request(supported, name, *epoch, request, options.key, &deadline)
                .await;
        }

        let mut command = encode(step)?;
        // Fingerprint the step before the downgrade, so that a retry matches in either format.
        let dedup = self.dedup_for_key(options.key, &command).await?;
        if !supported.includes(Capability::Extension(Extension::Checkpoints)) {
            command = encode(&step.clone().downgraded())?;
        }
        bug!(CourierStepTruncated => _ = command.pop());
        self.propose_extension(supported, command, None, dedup, &deadline).await
    }

    /// Proposes queuing `request` for the remote cluster that the courier `name` exchanges files
    /// with. `epoch` is this cluster's epoch, which changes with each restore from a backup.
    /// `supported` is the newest command format that all members can decode. `key` is the caller's
    /// idempotency key.
    async fn propose_courier_request(
        &self,
        supported: Capabilities,
        name: &str,
        epoch: u64,
        request: &remote::Request,
        key: Option<Bytes>,
        deadline: &Deadline,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        let name = || name.to_owned();
        let request = || request.clone();
        let encode_for_epoch =
            |epoch| encode(&Step::Request { name: name(), epoch, request: request() });

        // Releases differ in the epoch with which they fingerprint a request, so a retry may need
        // the second fingerprint to match its first attempt.
        let [preferred_epoch, fallback_epoch] = fingerprint_epochs(epoch, supported);
        let fingerprint_input = encode_for_epoch(preferred_epoch)?;

        let command = if !supported.includes(Capability::Extension(Extension::Checkpoints)) {
            // Some member may know only the old format, which has no request id.
            encode_for_epoch(epoch)?
        } else {
            // Derive the request id from the idempotency key, so that a retry has the same id even
            // if the cluster was rolled back to a state before the first attempt.
            let id = match &key {
                Some(key) => {
                    let hash = digest(&[key, &fingerprint_input[..]].concat());
                    hash.as_slice().get_u64_le()
                }
                None => self.random(),
            };
            encode(&Step::RequestWithId { name: name(), epoch, id, request: request() })?
        };

        let dedup = self.dedup_for_key(key.clone(), &fingerprint_input).await?;
        match self.propose_extension(supported, command.clone(), None, dedup, deadline).await {
            Err(Error::KeyReused) if fallback_epoch != preferred_epoch => {
                let dedup = self.dedup_for_key(key, &encode_for_epoch(fallback_epoch)?).await?;
                self.propose_extension(supported, command, None, dedup, deadline).await
            }
            result => result,
        }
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

    /// Proposes an encoded command of an extension (a numbered group of store commands that older
    /// builds lack), and decodes the reply. `supported` is what all members can decode. With a
    /// `fence`, the command is applied only while that lease on a key is valid.
    async fn propose_extension<R: DeserializeOwned>(
        &self,
        supported: Capabilities,
        mut command: Vec<u8>,
        mut fence: Option<Fence>,
        dedup: Dedup,
        deadline: &Deadline,
    ) -> Result<Applied<R>, Error> {
        check_size("a change", command.len(), self.handle.settings.command_bytes_max)?;

        // Once all members support this extension, the same log entry upgrades the store to it.
        let automatic = Extension::AUTOMATIC as u8;
        if supported.extension >= automatic && self.handle.system.extension() < automatic {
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
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn courier_request_retry_gets_first_reply() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let deadline = Deadline::new(Duration::from_secs(60));
        let terms =
            holm_store::courier_state::policy::Policy::new(holm_transport::PublicKey([1; 32]));
        let add = Step::Add { name: "other".into(), terms, drawn: 1, replace: false };
        node.courier(&add, ProposeOptions::default()).await.unwrap();
        let request = remote::Request::Write(remote::Write::default());
        let (old, new) = (Capability::Extension(Extension::Couriers).into(), Capabilities::CURRENT);
        for (supported, epoch, key, number) in
            [(new, 5, "a", 1), (new, 6, "a", 1), (old, 6, "b", 2), (new, 6, "b", 2)]
        {
            let applied = node.propose_courier_request(
                supported,
                "other",
                epoch,
                &request,
                Some(key.into()),
                &deadline,
            );
            assert_eq!(applied.await.unwrap().reply, Ok(StepReply::Requested(number)));
        }
    }
}
