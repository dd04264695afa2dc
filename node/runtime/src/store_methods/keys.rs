//! Prefix deletion, TTLs and the deletion of counters in the built-in [`Store`].

use crate::cluster::error::Error;
use crate::handle::{Node, ProposeOptions};
use crate::state::reply::Applied;
use crate::state::system::claims::Fence;
use holm_store::store::edit::Edit;
use holm_store::store::{Renewal, RenewalReply, Store, Transaction, TransactionReply};
use std::borrow::Cow;

impl Node<Store> {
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
        let edit = Edit::Renewal(Cow::Borrowed(renewal));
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
        let edit = Edit::DeleteCounter(name.into());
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
        let edit = Edit::DeleteCounters(prefix.into());
        self.handle.propose_extension(edit.encode(), fence, options).await
    }
}
