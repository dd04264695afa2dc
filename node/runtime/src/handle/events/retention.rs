//! [`Retention`], the task that makes an outbox keep its unacknowledged events.
//!
//! Any acknowledgement does that, but the first real one comes too late if the receiver is down or
//! the program pushes many events at once.

use super::progress::Progress;
use super::{Acknowledgement, Selector};
use crate::cluster::error::Error;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::{Deadline, Handle, ProposeOptions};
use crate::state::signals::StartingDelivery;
use crate::state::system::Command;
use holm_raft_core::bug;
use holm_state::outbox::read::{acknowledged, keeps_pending};
use holm_state::{Outbox, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Retention<S: StateMachine, E> {
    pub(super) node: Handle,
    pub(super) select: Selector<S, E>,
    pub(super) acknowledgement: Arc<Acknowledgement<S::Command>>,
    pub(super) progress: Arc<Progress>,
}

/// Ends the task when it is dropped.
pub(super) struct RetentionTask(JoinHandle<()>);

impl Drop for RetentionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<S: StateMachine, E: Send + Sync + 'static> Retention<S, E> {
    /// Starts the task. The application's proposals on this member wait for it from now on, so
    /// they must not depend on the delivery being polled.
    pub(super) fn spawn(mut self) -> RetentionTask {
        let starting = self.node.system.starting_deliveries.add();
        self.node.settings.waits_for_deliveries = false;
        RetentionTask(self.node.runtime.clone().spawn(self.run(starting)))
    }

    async fn run(self, starting: StartingDelivery) {
        bug!(RetentionNotRequested => return);
        let mut starting = Some(starting);
        let mut pause = PAUSE_MIN;
        loop {
            match self.try_once().await {
                Ok(true) | Err(Error::Stopped { .. } | Error::Witness) => return,
                // The application's proposals would time out too, so they lose nothing by waiting.
                Err(Error::Unavailable { .. } | Error::Unknown { .. }) => pause = PAUSE_MIN,
                // The cluster must continue to work until it is upgraded, or has space again.
                Ok(false) | Err(_) => drop(starting.take()),
            }

            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Returns `false` beside a member of 0.1.6.
    async fn try_once(&self) -> Result<bool, Error> {
        let node = &self.node;
        if keeps_pending(&self.read(Consistency::Local).await?) {
            return Ok(true);
        }
        if !node.may_use_level_5(&Deadline::new(node.default_timeout())).await? {
            return Ok(false);
        }

        // This member may only have been behind.
        let outbox = self.read(Consistency::Linearizable).await?;
        if keeps_pending(&outbox) {
            return Ok(true);
        }

        if !node.system.with_state(|state, _| state.apply_context().keeps_pending_events) {
            let _ = node.propose_system(&Command::RaiseProtocol).await?;
        }
        let command = self.acknowledgement.command(acknowledged(&outbox));
        let write = node.encode::<S>(command, None, ProposeOptions::default())?;
        node.submit(write).await?;

        self.progress.set_retention(keeps_pending(&self.read(Consistency::Local).await?));
        Ok(true)
    }

    async fn read(&self, consistency: Consistency) -> Result<Outbox<E>, Error> {
        let select = Arc::clone(&self.select);
        let options = ReadOptions { consistency, timeout: None };
        Ok(self.node.read_with(options, move |state: &S| select(state)).await?.value)
    }
}
