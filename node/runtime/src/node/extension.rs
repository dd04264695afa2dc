//! Commands that members of the first release can't decode: `Node::change` and `Node::courier`, for
//! a [`Store`]. A member that can't decode a committed command stops. So the first command of each
//! kind is proposed only once every member has said that it can.
//!
//! Once every member supports the newest extension, a store that uses any extension is upgraded to
//! it (`state/store/upgrade.rs`). From then on older binaries refuse its log and its snapshots.

use crate::StateMachine;
use crate::cluster::digest::digest;
use crate::cluster::error::Error;
use crate::cluster::note::Call;
use crate::cluster::status::{Extension, Status};
use crate::node::wait::Wait;
use crate::node::{Node, ProposeOptions, WeakNode, check_size};
use crate::state::answer::Applied;
use crate::state::codec;
use crate::state::couriers::refusal::Refusal;
use crate::state::couriers::{Done, Step};
use crate::state::envelope::{Body, Once};
use crate::state::store::{Change, Changed, Store, remote, upgrade};
use crate::state::system::claims::{Fence, is_key};
use bytes::{Buf, Bytes};
use holm_raft_core::bug;
use serde::de::DeserializeOwned;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause between two attempts to upgrade the store, and the longest time for which a command
/// that needs no upgrade waits for one.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(1);

impl Node<Store> {
    /// Changes several keys, or none, and waits until that is applied here.
    ///
    /// The first change needs an answer from every member, since version 0.1.0 would stop at it.
    /// After that, no member may run that version.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn change(
        &self,
        change: &Change,
        options: ProposeOptions,
    ) -> Result<Applied<Changed>, Error> {
        self.change_fenced(None, change, options).await
    }

    /// The same while a claim is valid.
    ///
    /// # Errors
    /// [`Error::ClaimOver`], or as for the other.
    #[doc(hidden)]
    pub async fn change_fenced(
        &self,
        fence: Option<Fence>,
        change: &Change,
        options: ProposeOptions,
    ) -> Result<Applied<Changed>, Error> {
        if fence.as_ref().is_some_and(|fence| !is_key(&fence.key)) {
            // No such claim can exist.
            return Err(Error::ClaimOver);
        }
        let wait = Wait::new(options.timeout.unwrap_or(self.request_timeout()));
        // A later change leaves the upgrade to the background task, and never waits for a member.
        let mut common = self.applied_extension();
        if common < Extension::Changes {
            common = self.common_extension(Extension::Changes, &wait).await?;
        }
        let command = change.encode();
        let once = self.once(options.key, &command)?;
        self.extend(common, command, (fence, once), &wait).await
    }

    /// Proposes a step of the store's couriers, and waits until it is applied here. Like the first
    /// [`change`](Self::change), the first courier needs an answer from every member.
    ///
    /// A [`Step::Request`] is given an id. While a member may still run version 0.1.1, requests and
    /// pieces are proposed in the form of that version, which has no protection against rollbacks,
    /// and a [`Step::Checkpoint`] fails with [`Error::OldMember`].
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn courier(
        &self,
        step: &remote::Step,
        options: ProposeOptions,
    ) -> Result<Applied<Result<Done, Refusal>>, Error> {
        let wait = Wait::new(options.timeout.unwrap_or(self.request_timeout()));
        let needed = match step {
            Step::Checkpoint { .. } => Extension::Checkpoints,
            _ => Extension::Couriers,
        };
        let common = self.common_extension(needed, &wait).await?;
        if let Step::Request { name, epoch, request } = step {
            return self.request(common, (name, *epoch, request), options.key, &wait).await;
        }
        let mut command = encode(step)?;
        let once = self.once(options.key, &command)?;
        if common < Extension::Checkpoints {
            command = encode(&step.clone().downgraded())?;
        }
        self.extend(common, command, (None, once), &wait).await
    }

    /// Proposes a request of a courier.
    async fn request(
        &self,
        common: Extension,
        (name, epoch, request): (&str, u64, &remote::Request),
        key: Option<Bytes>,
        wait: &Wait,
    ) -> Result<Applied<Result<Done, Refusal>>, Error> {
        let (name, request) = (|| name.to_owned(), || request.clone());
        let in_epoch = |epoch| encode(&Step::Request { name: name(), epoch, request: request() });
        // A retry after a restore has another epoch, so the fingerprint leaves the epoch out.
        // Version 0.1.1 includes it, and may get the first attempt or the retry.
        let mut fingerprinted = [in_epoch(0)?, in_epoch(epoch)?];
        bug!(CourierFingerprintsEpoch => fingerprinted[0] = in_epoch(epoch)?);
        let command = if common < Extension::Checkpoints {
            fingerprinted.reverse();
            in_epoch(epoch)?
        } else {
            // A retry is the same request, even if a rollback has lost the first attempt.
            let of_key = |key: &Bytes| digest(&[key, &fingerprinted[0][..]].concat());
            let id =
                key.as_ref().map_or_else(|| self.random(), |it| (&of_key(it)[..]).get_u64_le());
            encode(&Step::RequestWithId { name: name(), epoch, id, request: request() })?
        };
        let once = self.once(key.clone(), &fingerprinted[0])?;
        match self.extend(common, command.clone(), (None, once), wait).await {
            Err(Error::KeyReused) if epoch != 0 => {
                let once = self.once(key, &fingerprinted[1])?;
                self.extend(common, command, (None, once), wait).await
            }
            result => result,
        }
    }

    fn once(&self, key: Option<Bytes>, fingerprinted: &[u8]) -> Result<Once, Error> {
        key.map_or(Ok(Once::Anyway), |key| self.key(key, fingerprinted).map(Once::Keyed))
    }

    /// Proposes a command in a cluster whose members all support the extension `common`.
    async fn extend<R: DeserializeOwned>(
        &self,
        common: Extension,
        mut command: Vec<u8>,
        (fence, once): (Option<Fence>, Once),
        wait: &Wait,
    ) -> Result<Applied<R>, Error> {
        check_size("a change", command.len(), self.settings.command_bytes_max)?;
        if common == Extension::NEWEST && self.applied_extension() < common {
            command = upgrade::encode(&command);
        }
        let body = match fence {
            Some(fence) => Body::Fenced(fence, command.into()),
            None => Body::Command(command.into()),
        };
        let Applied { reply, index } = self.propose_once(body, once, wait).await?.extension();
        let reply = postcard::from_bytes(&reply).map_err(|_| Error::ReplyLost)?;
        Ok(Applied { reply, index })
    }
}

fn encode(step: &remote::Step) -> Result<Vec<u8>, Error> {
    codec::encode(step, vec![remote::NUMBER]).map_err(Error::Encode)
}

/// Starts a task that upgrades a store whose extensions were first used while older members ran.
pub(super) fn spawn_upgrade<S: StateMachine>(node: &Node<S>) {
    if !S::is_extension(&[upgrade::NUMBER]) {
        return;
    }
    let weak = WeakNode::of(node);
    tokio::task::spawn(async move {
        loop {
            tokio::time::sleep(UPGRADE_INTERVAL).await;
            let Some(node) = weak.upgrade() else { return };
            let leads = {
                let status = node.status.borrow();
                if status.stopped.is_some() {
                    return;
                }
                status.leader == Some(node.number())
            };
            match node.applied_extension() {
                Extension::NEWEST => return,
                Extension::None => {}
                // After a failure, the next round tries again.
                _ if leads => drop(node.upgrade_store().await),
                _ => {}
            }
        }
    });
}

impl<S: StateMachine> Node<S> {
    /// The extension that the state on this member requires.
    fn applied_extension(&self) -> Extension {
        let number = self.system.extension.load(Ordering::Relaxed);
        Extension::from_number(number).unwrap_or(Extension::NEWEST)
    }

    async fn upgrade_store(&self) -> Result<(), Error> {
        let wait = Wait::new(self.request_timeout());
        self.ask_members(Extension::NEWEST, &wait).await?;
        let body = Body::Command(upgrade::encode(&[]).into());
        self.propose_once(body, Once::Idempotent, &wait).await?;
        tracing::info!("the store is upgraded; older versions of holm now refuse its data");
        Ok(())
    }

    /// The newest extension that every member is known to support; at least `needed`.
    pub(crate) async fn common_extension(
        &self,
        needed: Extension,
        wait: &Wait,
    ) -> Result<Extension, Error> {
        if self.applied_extension() < Extension::NEWEST {
            // After a restart, this waits for the entries that are known to be committed.
            self.read_local(|_| ()).await?;
        }
        match self.applied_extension() {
            Extension::NEWEST => Ok(Extension::NEWEST),
            applied if applied < needed => self.ask_members(needed, wait).await,
            applied => {
                let brief = wait.at_most(UPGRADE_INTERVAL.min(wait.left() / 4));
                Ok(self.ask_members(Extension::NEWEST, &brief).await.unwrap_or(applied))
            }
        }
    }

    /// The same by asking every other member.
    async fn ask_members(&self, needed: Extension, wait: &Wait) -> Result<Extension, Error> {
        let members = self.members_local().await?;
        if members.index == 0 {
            return Err(wait.unavailable());
        }
        let mut common = Extension::NEWEST;
        let members = members.members.iter().map(|member| member.node);
        for node in members.filter(|node| *node != self.number()) {
            let answer = self.call_for(Call::Status, node, wait.left()).await.unwrap_or_default();
            let rest = postcard::take_from_bytes::<Status>(&answer).map(|(_, rest)| rest);
            let number = rest.ok().and_then(<[u8]>::first).copied().unwrap_or(0);
            common = common.min(Extension::from_number(number).unwrap_or(Extension::NEWEST));
            if common < needed {
                return Err(Error::OldMember { node });
            }
        }
        Ok(common)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::join_protocol::JoinAnswer;
    use crate::config::Config;
    use crate::node::join::server::check_extension;

    async fn single_member() -> Node<Store> {
        let config = Config::local_cluster(1).await.unwrap().remove(0);
        let node = Node::open(config, Store::default()).await.unwrap();
        node.read(|_| ()).await.unwrap();
        node
    }

    #[tokio::test]
    async fn first_change_upgrades_the_store_and_older_binaries_can_no_longer_join() {
        let (node, released) = (single_member().await, Extension::Couriers as u8);
        assert_eq!(check_extension(&node, released).await, Ok(()));
        node.change(&Change::default(), ProposeOptions::default()).await.unwrap();
        let refusal = check_extension(&node, released).await;
        assert!(matches!(refusal, Err(JoinAnswer::Refused(why)) if why.contains("too old")));
        assert_eq!(check_extension(&node, Extension::NEWEST as u8).await, Ok(()));
    }

    #[tokio::test]
    async fn store_changed_by_an_older_version_is_upgraded_without_another_command() {
        let (node, wait) = (single_member().await, Wait::new(Duration::from_secs(60)));
        let change = Change::default().encode();
        let _: Applied<Changed> =
            node.extend(Extension::Changes, change, (None, Once::Anyway), &wait).await.unwrap();
        let mut status = node.status();
        let upgraded = status.wait_for(|_| node.applied_extension() == Extension::NEWEST);
        assert!(wait.within(upgraded).await.is_some_and(|status| status.is_ok()));
    }

    #[tokio::test]
    async fn request_retried_in_another_epoch_or_after_an_upgrade_gets_its_first_reply() {
        let (node, wait) = (single_member().await, Wait::new(Duration::from_secs(60)));
        let terms = crate::state::couriers::terms::Terms::new(holm_transport::PublicKey([1; 32]));
        let add = Step::Add { name: "other".into(), terms, drawn: 1, replace: false };
        node.courier(&add, ProposeOptions::default()).await.unwrap();
        let request = remote::Request::Write(remote::Write::default());
        let (old, new) = (Extension::Couriers, Extension::Checkpoints);
        for (common, epoch, key, number) in
            [(new, 5, "a", 1), (new, 6, "a", 1), (old, 6, "b", 2), (new, 6, "b", 2)]
        {
            let applied = node.request(common, ("other", epoch, &request), Some(key.into()), &wait);
            assert_eq!(applied.await.unwrap().reply, Ok(Done::Requested(number)));
        }
    }
}
