//! The public methods of [`Node`] and [`NodeBuilder`] for the built-in [`Store`]. No other module
//! of the runtime names the store.

mod extensions;

use crate::cluster::error::Error;
use crate::handle::{Node, NodeBuilder, ProposeOptions};
use crate::state::reply::Applied;
use crate::state::system::claims::Fence;
use holm_store::courier_state::StepReply;
use holm_store::courier_state::error::CourierError;
use holm_store::store::edit::Edit;
use holm_store::store::{
    Change, Changed, Renewal, RenewalReply, Store, Transaction, TransactionReply, remote,
};

/// # The built-in store
///
/// These writes have no [`Command`](crate::store::Command), so they can't be part of a batch.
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
        self.handle.propose_extension(change.encode(), None, options).await
    }

    /// Applies a transaction atomically, and waits until this member has applied it. With a
    /// `fence`, the transaction is applied only if the claim that the fence identifies is valid.
    ///
    /// # Errors
    /// [`Error::ClaimOver`], or as for [`propose`](Self::propose).
    pub async fn transact(
        &self,
        transaction: &Transaction,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<TransactionReply>, Error> {
        self.handle.transact(transaction, fence, options).await
    }

    /// Restarts a key's TTL without changing the key's value or revision. `fence` works as for
    /// [`transact`](Self::transact).
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn renew_key(
        &self,
        renewal: &Renewal,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<RenewalReply>, Error> {
        let edit = Edit::Renewal(renewal);
        self.handle.propose_extension(edit.encode(), fence, options).await
    }

    /// Deletes a counter, and returns whether it existed. `fence` works as for
    /// [`transact`](Self::transact).
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn delete_counter(
        &self,
        name: &str,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<bool>, Error> {
        let edit = Edit::DeleteCounter(name);
        self.handle.propose_extension(edit.encode(), fence, options).await
    }

    /// Deletes all counters whose names start with `prefix`, and returns their number.
    ///
    /// # Errors
    /// As for [`delete_counter`](Self::delete_counter).
    pub async fn delete_counters(
        &self,
        prefix: &str,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<u64>, Error> {
        let edit = Edit::DeleteCounters(prefix);
        self.handle.propose_extension(edit.encode(), fence, options).await
    }

    /// Proposes a `step`, a command for a courier, and waits until this member has applied the
    /// step. A courier exchanges data with a remote cluster through files, called bundles. A
    /// [`Step::Request`](holm_store::courier_state::Step::Request) is assigned an id. `fence` works
    /// as for [`transact`](Self::transact).
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn courier(
        &self,
        step: &remote::Step,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<Result<StepReply, CourierError>>, Error> {
        self.handle.propose_step(step, fence, options).await
    }
}

impl NodeBuilder<Store> {
    /// Limits the size of the store, as counted by [`Store::bytes`]. The member rejects a command
    /// with [`Error::StoreFull`] if the command would grow the store beyond this limit, or beyond a
    /// lower limit of another member. Reads, and commands that do not grow the store, always work.
    /// Default: no limit.
    ///
    /// Commands are checked before they are proposed, so set a limit on every member. Concurrent
    /// writes through several members can exceed the limit by the size of the writes in flight.
    pub fn store_bytes_max(mut self, bytes: u64) -> Self {
        self.options.store_bytes_max = Some(bytes);
        self
    }
}
