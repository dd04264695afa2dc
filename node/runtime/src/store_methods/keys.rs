//! Prefix deletion, TTLs and the deletion of counters in the built-in [`Store`].

use crate::cluster::capabilities::Capability;
use crate::cluster::error::Error;
use crate::handle::{Node, ProposeOptions};
use crate::state::reply::Applied;
use crate::state::system::claims::{Fence, is_valid_key};
use holm_store::store::edit::Edit;
use holm_store::store::{Renewal, RenewalReply, Store, Transaction, TransactionReply};
use serde::de::DeserializeOwned;
use std::borrow::Cow;

impl Node<Store> {
    /// Applies a transaction atomically, and waits until this member has applied it. With a
    /// `fence`, the transaction is applied only if the claim that the fence identifies is valid.
    ///
    /// The members must have confirmed their support before the first prefix deletion or
    /// `keep_ttl`. A transaction without them is an ordinary [`change_keys`](Self::change_keys).
    ///
    /// # Errors
    /// [`Error::ClaimOver`], [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn transact(
        &self,
        transaction: &Transaction,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<TransactionReply>, Error> {
        if transaction.delete_prefixes.is_empty() && transaction.keep_ttl.is_empty() {
            let Applied { reply, index } =
                self.change_keys_fenced(fence, &transaction.change, options).await?;
            return Ok(Applied { reply: reply.into(), index });
        }

        self.propose_edit(Edit::Transaction(Cow::Borrowed(transaction)), fence, options).await
    }

    /// Restarts a key's TTL without changing the key's value or revision. `fence` works as for
    /// [`transact`](Self::transact), and the same confirmations are needed.
    ///
    /// # Errors
    /// As for [`transact`](Self::transact).
    pub async fn renew_key(
        &self,
        renewal: &Renewal,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<RenewalReply>, Error> {
        self.propose_edit(Edit::Renewal(Cow::Borrowed(renewal)), fence, options).await
    }

    /// Deletes a counter, and returns whether it existed. The members must have confirmed their
    /// support, and from the first such deletion on, versions before 0.1.3 can't read the store.
    ///
    /// # Errors
    /// [`Error::OldMember`], or as for [`propose`](Self::propose).
    pub async fn delete_counter(
        &self,
        name: &str,
        options: ProposeOptions,
    ) -> Result<Applied<bool>, Error> {
        self.propose_edit(Edit::DeleteCounter(name.into()), None, options).await
    }

    /// Deletes all counters whose names start with `prefix`, and returns their number.
    ///
    /// # Errors
    /// As for [`delete_counter`](Self::delete_counter).
    pub async fn delete_counters(
        &self,
        prefix: &str,
        options: ProposeOptions,
    ) -> Result<Applied<u64>, Error> {
        self.propose_edit(Edit::DeleteCounters(prefix.into()), None, options).await
    }

    /// Proposes `edit` once the members have confirmed their support. With a `fence`, the edit is
    /// applied only while that claim (a lease on a key) is valid.
    async fn propose_edit<R: DeserializeOwned>(
        &self,
        edit: Edit<'_>,
        fence: Option<Fence>,
        options: ProposeOptions,
    ) -> Result<Applied<R>, Error> {
        if fence.as_ref().is_some_and(|fence| !is_valid_key(&fence.key)) {
            // No claim can exist for an invalid key.
            return Err(Error::ClaimOver);
        }

        let deadline = self.handle.proposal_deadline(options.timeout);
        let supported =
            self.handle.require(Capability::Extension(edit.extension()), &deadline).await?;

        let command = edit.encode();
        let dedup = self.dedup_for_key(options.key, &command).await?;
        self.propose_extension(supported, command, fence, dedup, &deadline).await
    }
}
