//! Extension commands of the built-in [`Store`]: `Node::change_keys` and `Node::courier`.
//!
//! An extension is a numbered group of store commands that was added after the first release. A
//! member stops when it cannot decode a committed command, so the first command of each extension
//! is proposed only after every member has reported support for the extension. Learners that are
//! offline are exempt, and the leader checks them when they return.
//!
//! Once every member, even an offline learner, is known to support the newest extension, a store
//! that uses any extension is upgraded to the newest one (see the store's `upgrade` module). From
//! then on, older binaries refuse the store's log and snapshots.

use crate::StateMachine;
use crate::cluster::control::Call;
use crate::cluster::error::Error;
use crate::cluster::members::{Member, MemberRole};
use crate::handle::deadline::Deadline;
use crate::handle::survey::{LearnerResponse, join_all};
use crate::handle::{Node, NodeInternals, ProposeOptions, WeakNode, check_size};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::Applied;
use crate::state::system::claims::{Fence, is_valid_key};
use bytes::{Buf, Bytes};
use holm_raft_core::bug;
use holm_state::codec;
use holm_state::digest::digest;
use holm_state::extension::Extension;
use holm_store::couriers::error::CourierError;
use holm_store::couriers::{Step, StepReply};
use holm_store::store::{Change, Changed, Store, remote, upgrade};
use serde::de::DeserializeOwned;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause between two attempts to upgrade the store to the newest command format. Also the
/// longest time that a command waits for the members to report their versions, if the command does
/// not need the upgrade.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(1);

impl Node<Store> {
    /// Changes several keys atomically, and waits until this member has applied the change.
    ///
    /// Version 0.1.0 cannot decode a multi-key change and would stop at its log entry. The first
    /// multi-key change in a cluster therefore requires every member, except learners that are
    /// offline, to report a newer version. Afterwards, no member may run version 0.1.0.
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
        let deadline = self.proposal_deadline(options.timeout);
        // Only the cluster's first multi-key change has to ask the members whether they can decode
        // it. Later changes never wait for a member. A background task upgrades the store to newer
        // command formats.
        let mut supported = self.applied_extension();
        if supported < Extension::Changes {
            supported = self.cluster_extension(Extension::Changes, &deadline).await?;
        }
        let command = change.encode();
        let dedup = self.dedup_for_key(options.key, &command)?;
        self.propose_extension(supported, command, (fence, dedup), &deadline).await
    }

    /// Proposes a step that changes the state of a courier, and waits until this member has applied
    /// the step. A courier exchanges data with a remote cluster through files, called bundles. The
    /// first courier step in a cluster requires every member, except learners that are offline, to
    /// confirm that it can decode such steps.
    ///
    /// A [`Step::Request`] is assigned an id. While any member may still run version 0.1.1,
    /// requests and bundle chunks are proposed in the format of that version, and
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
        let deadline = self.proposal_deadline(options.timeout);
        // An extension is a level of store commands. `supported` is the newest level that all
        // members can decode, and version 0.1.1 supports only levels below `Checkpoints`.
        let needed = match step {
            Step::Checkpoint { .. } | Step::ReplaceKey { .. } => Extension::Checkpoints,
            _ => Extension::Couriers,
        };
        let supported = self.cluster_extension(needed, &deadline).await?;
        if let Step::Request { name, epoch, request } = step {
            return self
                .propose_courier_request(supported, (name, *epoch, request), options.key, &deadline)
                .await;
        }
        let mut command = encode(step)?;
        // Fingerprint the step before the downgrade, so that a retry matches in either format.
        let dedup = self.dedup_for_key(options.key, &command)?;
        // A member may still run version 0.1.1, so use that version's format.
        if supported < Extension::Checkpoints {
            command = encode(&step.clone().downgraded())?;
        }
        self.propose_extension(supported, command, (None, dedup), &deadline).await
    }

    /// Proposes queuing `request` for the remote cluster that the courier `name` exchanges files
    /// with. `epoch` is this cluster's epoch, which changes with each restore from a backup.
    /// `supported` is the newest command format that all members can decode. `key` is the caller's
    /// idempotency key.
    async fn propose_courier_request(
        &self,
        supported: Extension,
        (name, epoch, request): (&str, u64, &remote::Request),
        key: Option<Bytes>,
        deadline: &Deadline,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        let (name, request) = (|| name.to_owned(), || request.clone());
        let encode_for_epoch =
            |epoch| encode(&Step::Request { name: name(), epoch, request: request() });
        // The cluster stores a fingerprint of the command with the idempotency key, and rejects a
        // retry whose fingerprint differs. A retry after a restore has a new epoch, so this version
        // computes the fingerprint with epoch 0. Version 0.1.1 uses the actual epoch, and may have
        // handled the first attempt. So compute both inputs: the second is tried if the first is
        // rejected with `KeyReused`.
        let mut fingerprint_input = [encode_for_epoch(0)?, encode_for_epoch(epoch)?];
        bug!(CourierFingerprintsEpoch => fingerprint_input[0] = encode_for_epoch(epoch)?);
        let command = if supported < Extension::Checkpoints {
            // A member may run version 0.1.1, so try that version's fingerprint first.
            fingerprint_input.reverse();
            encode_for_epoch(epoch)?
        } else {
            // Derive the request id from the idempotency key, so that a retry has the same id even
            // if the cluster was rolled back to a state before the first attempt.
            let digest_with_key = |key: &Bytes| digest(&[key, &fingerprint_input[0][..]].concat());
            let id = key.as_ref().map_or_else(
                || self.random(),
                |key_bytes| (&digest_with_key(key_bytes)[..]).get_u64_le(),
            );
            encode(&Step::RequestWithId { name: name(), epoch, id, request: request() })?
        };
        let dedup = self.dedup_for_key(key.clone(), &fingerprint_input[0])?;
        match self.propose_extension(supported, command.clone(), (None, dedup), deadline).await {
            // With epoch 0, both fingerprints are equal, so a second attempt would not help.
            Err(Error::KeyReused) if epoch != 0 => {
                let dedup = self.dedup_for_key(key, &fingerprint_input[1])?;
                self.propose_extension(supported, command, (None, dedup), deadline).await
            }
            result => result,
        }
    }

    /// Returns the deduplication mode of a proposal: by the idempotency key `key`, bound to a
    /// fingerprint of `fingerprint_input`, or none if there is no key.
    pub(super) fn dedup_for_key(
        &self,
        key: Option<Bytes>,
        fingerprint_input: &[u8],
    ) -> Result<Dedup, Error> {
        key.map_or(Ok(Dedup::None), |key| {
            self.idempotency_key(key, fingerprint_input).map(Dedup::Keyed)
        })
    }

    /// Proposes an encoded command of a store extension (a group of commands added after the first
    /// release), and decodes the reply. `supported` is the newest extension that all members
    /// support. If `supported` is the newest extension in this build and the store has not been
    /// upgraded to it, the same log entry also upgrades the store.
    pub(super) async fn propose_extension<R: DeserializeOwned>(
        &self,
        supported: Extension,
        mut command: Vec<u8>,
        (fence, dedup): (Option<Fence>, Dedup),
        deadline: &Deadline,
    ) -> Result<Applied<R>, Error> {
        check_size("a change", command.len(), self.settings.command_bytes_max)?;
        if supported == Extension::NEWEST && self.applied_extension() < supported {
            command = upgrade::encode(&command);
        }
        let body = match fence {
            Some(fence) => Body::Fenced(fence, command.into()),
            None => Body::Command(command.into()),
        };
        let Applied { reply, index } =
            self.propose_with_retries(body, dedup, deadline).await?.into_extension();
        let reply = postcard::from_bytes(&reply).map_err(|_| Error::ReplyLost)?;
        Ok(Applied { reply, index })
    }
}

fn encode(step: &remote::Step) -> Result<Vec<u8>, Error> {
    codec::encode(step, vec![remote::TAG]).map_err(Error::Encode)
}

/// Spawns a task that upgrades the built-in store to the newest extension (command format level)
/// once all members support that extension. Normally an extension command performs the upgrade, but
/// not while older members are running; this task catches up afterwards. Only the leader proposes
/// the upgrade, and only if the store already uses an extension. Does nothing for other state
/// machines.
pub(super) fn spawn_upgrade<S: StateMachine>(node: &Node<S>) {
    // Only the built-in store recognizes the upgrade command.
    if !(S::HOLM_HOOKS.is_extension)(&[upgrade::TAG]) {
        return;
    }
    let weak = WeakNode::downgrade(node);
    tokio::task::spawn(async move {
        // The member that prevented the previous attempt.
        let mut old_member = None;
        loop {
            tokio::time::sleep(UPGRADE_INTERVAL).await;
            let Some(node) = weak.upgrade() else { return };
            let is_leader = {
                let status = node.status.borrow();
                if status.stopped.is_some() {
                    return;
                }
                status.leader == Some(node.id())
            };
            match node.applied_extension() {
                Extension::NEWEST => return,
                // The store uses no extension yet, so it stays readable by older versions.
                Extension::None => {}
                // If the upgrade fails, the next iteration retries.
                _ if is_leader => {
                    old_member = match node.upgrade_store(old_member).await {
                        Err(Error::OldMember { node }) => Some(node),
                        _ => None,
                    };
                }
                _ => {}
            }
        }
    });
}

impl<S: StateMachine> Node<S> {
    /// Returns the newest extension (command format level of the store) that a binary must support
    /// to load this member's applied state.
    fn applied_extension(&self) -> Extension {
        let number = self.system.extension.load(Ordering::Relaxed);
        // An unknown number comes from a later version, so treat it as the newest known extension.
        Extension::from_number(number).unwrap_or(Extension::NEWEST)
    }

    /// Proposes upgrading the store to the newest extension (command format level), if all members
    /// report support for that extension. Asks `old_member` first, so that a long wait for that
    /// member causes no traffic to the others.
    async fn upgrade_store(&self, old_member: Option<u64>) -> Result<(), Error> {
        let deadline = Deadline::new(self.default_timeout());
        let is_member = |node: &u64| self.status.borrow().members.iter().any(|it| it.node == *node);
        if let Some(node) = old_member.filter(is_member)
            && self.query_extension(node, &deadline).await < Extension::NEWEST
        {
            return Err(Error::OldMember { node });
        }
        self.query_member_extensions(Extension::NEWEST, Extension::None, &deadline).await?;
        // Upgrade the store without an accompanying command.
        let body = Body::Command(upgrade::encode(&[]).into());
        self.propose_with_retries(body, Dedup::Idempotent, &deadline).await?;
        tracing::info!("upgraded the store; older versions of holm can no longer read its data");
        Ok(())
    }

    /// Returns the newest extension (command format level of the store) that every member is known
    /// to support. Fails if a member does not support `needed`.
    ///
    /// All members support the extension that the applied state already uses, so the members are
    /// queried only about newer extensions.
    pub(crate) async fn cluster_extension(
        &self,
        needed: Extension,
        deadline: &Deadline,
    ) -> Result<Extension, Error> {
        if self.applied_extension() < Extension::NEWEST {
            // After a restart, the applied state may lack entries that are known to be committed.
            // This read waits until those entries have been applied again.
            self.read_local(|_| ()).await?;
        }
        match self.applied_extension() {
            Extension::NEWEST => Ok(Extension::NEWEST),
            // Assuming no more than `needed` of an offline learner keeps the store readable by as
            // many versions as possible.
            applied if applied < needed => {
                self.query_member_extensions(needed, needed, deadline).await
            }
            applied => {
                // `applied` is sufficient, so a newer extension is optional. Query the members only
                // briefly, and keep most of the timeout for the proposal.
                let short_deadline =
                    deadline.at_most(UPGRADE_INTERVAL.min(deadline.remaining() / 4));
                Ok(self
                    .query_member_extensions(Extension::NEWEST, Extension::None, &short_deadline)
                    .await
                    .unwrap_or(applied))
            }
        }
    }

    /// Requests the status of every other member, and returns the newest extension (command format
    /// level of the store) that all members support. An offline learner counts as supporting
    /// `assumed`, and any other unreachable member as supporting no extension. Fails with
    /// [`Error::OldMember`] if a member does not support `needed`.
    pub(super) async fn query_member_extensions(
        &self,
        needed: Extension,
        assumed: Extension,
        deadline: &Deadline,
    ) -> Result<Extension, Error> {
        let members = &self.members_local().await?;
        if members.index == 0 {
            // This member has no configuration yet.
            return Err(deadline.unavailable());
        }
        let lowest = |reports: Vec<(u64, Extension)>| {
            reports.into_iter().try_fold(Extension::NEWEST, |lowest, (node, supported)| {
                let is_sufficient = supported >= needed;
                is_sufficient.then(|| lowest.min(supported)).ok_or(Error::OldMember { node })
            })
        };
        // A joining member may become a voter at any time, and therefore counts as one.
        let (mut learners, mut voters) = (Vec::new(), Vec::new());
        for Member { node, standing, .. } in members.members.iter().filter(|it| !it.is_witness()) {
            let group = if *standing == MemberRole::Learner { &mut learners } else { &mut voters };
            group.extend(Some(*node).filter(|node| *node != self.id()));
        }
        let query = |node| async move { (node, self.query_extension(node, deadline).await) };
        let of_voters = lowest(join_all(voters.into_iter().map(query)).await)?;
        // A leader of an older version would not check a learner that returns.
        let assumed = if of_voters == Extension::NEWEST { assumed } else { Extension::None };
        let query = |node| async move {
            match self.call_learner((node, members), &Call::Status, deadline).await {
                LearnerResponse::Response(status) => {
                    (node, crate::cluster::status::extension_from_status(&status))
                }
                LearnerResponse::Offline => (node, assumed),
                LearnerResponse::TimedOut => (node, Extension::None),
            }
        };
        Ok(of_voters.min(lowest(join_all(learners.into_iter().map(query)).await)?))
    }

    /// Returns the newest extension of the member `node`, or none if the member does not respond.
    async fn query_extension(&self, node: u64, deadline: &Deadline) -> Extension {
        let response = self.send_call(Call::Status, node, deadline.remaining()).await;
        response.map_or(Extension::None, |status| {
            crate::cluster::status::extension_from_status(&status)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::join_protocol::JoinResponse;
    use crate::config::Config;
    use crate::handle::join::server::check_extension;

    async fn single_member() -> Node<Store> {
        let config = Config::local_cluster(1).await.unwrap().remove(0);
        let node = Node::open(config, Store::default()).await.unwrap();
        node.read(|_| ()).await.unwrap();
        node
    }

    #[tokio::test]
    async fn first_change_blocks_old_binaries_from_joining() {
        let (node, released) = (single_member().await, Extension::Couriers as u8);
        assert_eq!(check_extension(&node, released).await, Ok(()));
        node.change_keys(&Change::default(), ProposeOptions::default()).await.unwrap();
        let refusal = check_extension(&node, released).await;
        assert!(matches!(refusal, Err(JoinResponse::Refused(why)) if why.contains("too old")));
        assert_eq!(check_extension(&node, Extension::NEWEST as u8).await, Ok(()));
    }

    #[tokio::test]
    async fn old_store_upgrades_without_further_command() {
        let (node, deadline) = (single_member().await, Deadline::new(Duration::from_secs(60)));
        let change = Change::default().encode();
        let _: Applied<Changed> = node
            .propose_extension(Extension::Changes, change, (None, Dedup::None), &deadline)
            .await
            .unwrap();
        let mut status = node.status();
        let upgraded = status.wait_for(|_| node.applied_extension() == Extension::NEWEST);
        assert!(deadline.run(upgraded).await.is_some_and(|status| status.is_ok()));
    }

    #[tokio::test]
    async fn courier_request_retry_gets_first_reply() {
        let (node, deadline) = (single_member().await, Deadline::new(Duration::from_secs(60)));
        let terms = holm_store::couriers::policy::Policy::new(holm_transport::PublicKey([1; 32]));
        let add = Step::Add { name: "other".into(), terms, drawn: 1, replace: false };
        node.courier(&add, ProposeOptions::default()).await.unwrap();
        let request = remote::Request::Write(remote::Write::default());
        let (old, new) = (Extension::Couriers, Extension::Checkpoints);
        for (supported, epoch, key, number) in
            [(new, 5, "a", 1), (new, 6, "a", 1), (old, 6, "b", 2), (new, 6, "b", 2)]
        {
            let applied = node.propose_courier_request(
                supported,
                ("other", epoch, &request),
                Some(key.into()),
                &deadline,
            );
            assert_eq!(applied.await.unwrap().reply, Ok(StepReply::Requested(number)));
        }
    }
}
