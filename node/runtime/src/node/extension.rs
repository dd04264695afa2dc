//! Commands that members of the first release can't decode: `Node::change` and `Node::courier`, for
//! a [`Store`]. A member that can't decode a committed command stops. So the first command of each
//! kind is proposed only once every member has said that it can.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::note::Call;
use crate::cluster::status::{Extension, Status};
use crate::node::wait::Wait;
use crate::node::{Node, ProposeOptions, check_size};
use crate::state::answer::Applied;
use crate::state::codec;
use crate::state::couriers::Done;
use crate::state::couriers::refusal::Refusal;
use crate::state::envelope::{Body, Once};
use crate::state::store::{Change, Changed, Store, remote};
use crate::state::system::claims::{Fence, is_key};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::sync::atomic::Ordering;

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
        self.extend(Extension::Changes, change.encode(), fence, options).await
    }

    /// Proposes a step of the store's couriers, and waits until it is applied here. Like the first
    /// [`change`](Self::change), the first courier needs an answer from every member.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn courier(
        &self,
        step: &remote::Step,
        options: ProposeOptions,
    ) -> Result<Applied<Result<Done, Refusal>>, Error> {
        let command = codec::encode(step, vec![remote::NUMBER]).map_err(Error::Encode)?;
        self.extend(Extension::Couriers, command, None, options).await
    }

    async fn extend<R: DeserializeOwned>(
        &self,
        extension: Extension,
        command: Vec<u8>,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<R>, Error> {
        let wait = Wait::new(options.timeout.unwrap_or(self.request_timeout()));
        if self.system.extension.load(Ordering::Relaxed) < extension as u8 {
            // It may have been applied before this member was restarted.
            let known = self.read_local(Store::extension).await?.value;
            if known < extension {
                self.ask_for(extension, &wait).await?;
            }
        }
        check_size("a change", command.len(), self.settings.command_bytes_max)?;
        let key = options.key.map(|bytes| self.key(bytes, &command)).transpose()?;
        let once = key.map_or(Once::Anyway, Once::Keyed);
        let command = Bytes::from(command);
        let body = match fence {
            Some(fence) => Body::Fenced(fence, command),
            None => Body::Command(command),
        };
        let Applied { reply, index } = self.propose_once(body, once, &wait).await?.extension();
        self.system.extension.fetch_max(extension as u8, Ordering::Relaxed);
        let reply = postcard::from_bytes(&reply).map_err(|_| Error::ReplyLost)?;
        Ok(Applied { reply, index })
    }
}

impl<S: StateMachine> Node<S> {
    /// Checks that every other member can decode this extension.
    async fn ask_for(&self, extension: Extension, wait: &Wait) -> Result<(), Error> {
        let members = self.members_local().await?;
        if members.index == 0 {
            return Err(wait.unavailable());
        }
        let members = members.members.iter().map(|member| member.node);
        for node in members.filter(|node| *node != self.number()) {
            let answer = self.call_for(Call::Status, node, wait.left()).await;
            let knows = answer.is_ok_and(|answer| {
                let status = postcard::take_from_bytes::<Status>(&answer);
                status.is_ok_and(|(_, rest)| rest.first() >= Some(&(extension as u8)))
            });
            if !knows {
                return Err(Error::OldMember { node });
            }
        }
        Ok(())
    }
}
