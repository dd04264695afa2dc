//! Encodes and proposes the store's commands outside `store::Command`, and decodes their replies.

use crate::cluster::error::Error;
use crate::handle::writes::fingerprint::CallerKey;
use crate::handle::{Handle, ProposeOptions, Write, check_size};
use crate::state::envelope::Body;
use crate::state::reply::{AnyApplied, Applied};
use crate::state::system::claims::Fence;
use bytes::{Buf, Bytes};
use holm_raft_core::bug;
use holm_state::codec;
use holm_state::digest::digest;
use holm_state::extension::Extension;
use holm_store::courier_state::error::CourierError;
use holm_store::courier_state::{Step, StepReply};
use holm_store::store::edit::Edit;
use holm_store::store::{Changed, Transaction, TransactionReply, remote, upgrade};
use serde::de::DeserializeOwned;
use std::time::Duration;

impl Handle {
    /// Implements [`Node::transact`](crate::Node::transact).
    pub(super) async fn transact(
        &self,
        transaction: &Transaction,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<TransactionReply>, Error> {
        // A plain change is encoded as by `change_keys`, so that each method can retry the other.
        if transaction.delete_prefixes.is_empty() && transaction.keep_ttl.is_empty() {
            let change = transaction.change.encode();
            let Applied { reply, index } =
                self.propose_extension::<Changed>(change, fence, options).await?;
            return Ok(Applied { reply: reply.into(), index });
        }

        let edit = Edit::Transaction(transaction).encode();
        self.propose_extension(edit, fence, options).await
    }

    /// Implements [`Node::courier`](crate::Node::courier).
    pub(super) async fn propose_step(
        &self,
        step: &remote::Step,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        bug!(CourierCheckpointsRefused => if matches!(step, Step::Checkpoint { .. }) {
            return Err(Error::OldMember { node: self.id() });
        });
        let Step::Request { name, epoch, request } = step else {
            let mut command = encode(step)?;
            bug!(CourierStepTruncated => _ = command.pop());
            return self.propose_extension(command, fence, options).await;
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
        let key = options.key.map(|key| CallerKey::for_extension(key, fingerprint_input.into()));
        let write = self.encode_extension(command.into(), fence, key, options.timeout)?;
        decode_reply(self.submit(write).await?)
    }

    /// Proposes an encoded command of an extension (a numbered group of store commands), and
    /// decodes the reply. With a `fence`, the command is applied only while that claim is valid.
    pub(super) async fn propose_extension<R: DeserializeOwned>(
        &self,
        command: Vec<u8>,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<R>, Error> {
        let command = Bytes::from(command);
        let key = options.key.map(|key| CallerKey::for_extension(key, command.clone()));
        let write = self.encode_extension(command, fence, key, options.timeout)?;
        decode_reply(self.submit(write).await?)
    }

    /// Like [`encode`](Self::encode), for an encoded command of an extension.
    fn encode_extension(
        &self,
        mut command: Bytes,
        mut fence: Option<Fence>,
        key: Option<CallerKey>,
        timeout: Option<Duration>,
    ) -> Result<Write<'static>, Error> {
        check_size("a change", command.len(), self.settings.command_bytes_max)?;

        // The first such entry also selects the format of snapshots, and the couriers' rules.
        if self.system.extension() < Extension::AUTOMATIC as u8 {
            command = upgrade::encode(&command).into();
        }

        bug!(StoreCommandTruncated => command.truncate(command.len() - 1));
        bug!(StoreOmitsFence => fence = None);
        self.new_write(Body::command(command, fence), 0, key, timeout)
    }
}

/// Decodes the reply to a command of an extension.
fn decode_reply<R: DeserializeOwned>(applied: AnyApplied) -> Result<Applied<R>, Error> {
    let Applied { reply, index } = applied.downcast::<Vec<u8>>();
    let reply = postcard::from_bytes(&reply).map_err(|_| Error::ReplyLost)?;
    Ok(Applied { reply, index })
}

/// Encodes a courier's command, behind the tag by which the store recognizes it.
fn encode(step: &remote::Step) -> Result<Vec<u8>, Error> {
    codec::encode(step, vec![remote::TAG]).map_err(Error::Encode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use holm_store::store::Store;

    #[tokio::test(start_paused = true)]
    async fn courier_request_retry_gets_first_reply() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let terms =
            holm_store::courier_state::policy::Policy::new(holm_transport::PublicKey([1; 32]));
        let add = Step::Add { name: "other".into(), terms, drawn: 1, replace: false };
        let _ = node.courier(&add, None, ProposeOptions::default()).await.unwrap();

        // A restore gives the retry another epoch.
        for (epoch, key, number) in [(5, "a", 1), (6, "a", 1), (6, "b", 2)] {
            let request = remote::Request::Write(remote::Write::default());
            let step = Step::Request { name: "other".into(), epoch, request };
            let applied = node.courier(&step, None, ProposeOptions::with_key(key)).await.unwrap();
            assert_eq!(applied.reply, Ok(StepReply::Requested(number)));
        }
    }
}
