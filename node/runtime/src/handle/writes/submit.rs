//! [`Handle::submit`], the one way from any writing method to the driver.

use super::client_session::ClientSession;
use super::fingerprint::CallerKey;
use crate::cluster::error::Error;
use crate::config::metrics::CredentialKind;
use crate::handle::{Deadline, Handle};
use crate::state::envelope::{Body, Dedup};
use crate::state::replica;
use crate::state::reply::{AnyApplied, Applied, RequestError};
use crate::state::system::claims::is_valid_key;
use crate::state::system::{Command, Reply};
use bytes::Bytes;
use holm_raft_core::Index;

/// An encoded command or batch, with all that is needed to propose it.
pub(crate) struct Write<'a> {
    pub(crate) body: Body,
    /// The state version that the commands require.
    pub(crate) version: u32,
    pub(crate) dedup: DedupSource<'a>,
    pub(crate) deadline: Deadline,
}

/// Where a write gets the deduplication mode of its log entry.
pub(crate) enum DedupSource<'a> {
    /// The mode is known in advance.
    Given(Dedup),
    /// The caller's idempotency key, whose fingerprint depends on the cluster's state.
    Key(Box<CallerKey>),
    /// The next sequence number of a client session, which is opened if necessary.
    Session(&'a ClientSession<Index>),
}

impl Write<'_> {
    /// Creates a write that requires no state version.
    pub(crate) const fn new(body: Body, dedup: Dedup, deadline: Deadline) -> Self {
        Self { body, version: 0, dedup: DedupSource::Given(dedup), deadline }
    }
}

impl Handle {
    /// Proposes a write, and waits until this member has applied it. Nothing happens before the
    /// future is polled, and dropping it later does not cancel the write.
    ///
    /// # Errors
    /// [`Error::ClaimOver`] if the write has a stale fence, or as for
    /// [`propose`](crate::Node::propose).
    pub(crate) fn submit<'a>(
        &'a self,
        write: Write<'a>,
    ) -> impl Future<Output = Result<AnyApplied, Error>> + 'a {
        // The future of an `async fn` would hold the write twice.
        let Write { body, version, dedup, deadline } = write;
        async move {
            // No claim has an invalid key, and no member could decode an entry with one.
            if matches!(&body, Body::Fenced(fence, _) if !is_valid_key(&fence.key)) {
                self.metrics.record_refusal(CredentialKind::Claim);
                return Err(Error::ClaimOver);
            }

            // Holm's own state is not affected by a divergence of the application's.
            if !matches!(body, Body::System(_)) {
                self.refuse_if_outvoted()?;

                // The commands may push more events than an outbox would keep so far.
                let starting = &self.system.starting_deliveries;
                if !starting.is_empty() && self.settings.waits_for_deliveries {
                    let waited = Box::pin(deadline.run(starting.wait_until_empty())).await;
                    waited.ok_or_else(|| self.request_error(&deadline, RequestError::Refused))?;
                }
            }

            // A member of an earlier version could not apply the commands.
            if !self.has_version(version) {
                self.require_version(version, &deadline).await?;
            }

            let result = match dedup {
                DedupSource::Given(dedup) => {
                    self.propose_with_retries(body, dedup, &deadline).await
                }
                // Boxing keeps the future of the usual case small.
                DedupSource::Key(key) => {
                    Box::pin(self.propose_with_key(body, &key, &deadline)).await
                }
                DedupSource::Session(session) => {
                    let open = || self.open_client_session(&deadline);
                    let send = |position| {
                        let dedup = Dedup::InSession(position);
                        self.propose_with_retries(body.clone(), dedup, &deadline)
                    };
                    session.propose(&deadline, open, send).await
                }
            };

            if let Err(Error::ClaimOver) = result {
                self.metrics.record_refusal(CredentialKind::Claim);
            }
            result
        }
    }

    /// Proposes a command for the system state (Holm's own replicated data, such as leases and
    /// session keys), and waits until this member has applied the command. The command takes effect
    /// at most once despite retries: unless the command is idempotent, it gets a random idempotency
    /// key. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// As for [`propose`](crate::Node::propose).
    pub(crate) async fn propose_system(&self, command: &Command) -> Result<Applied<Reply>, Error> {
        self.propose_system_by(command, Deadline::new(self.default_timeout())).await
    }

    /// Like [`propose_system`](Self::propose_system), as one step of a request with a `deadline`.
    pub(super) async fn propose_system_by(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Result<Applied<Reply>, Error> {
        let bytes = command.encode();
        let dedup = if command.is_idempotent() {
            Dedup::Idempotent
        } else {
            let key = [self.entropy.draw().to_le_bytes(), self.entropy.draw().to_le_bytes()];
            let key = Bytes::copy_from_slice(key.as_flattened());
            Dedup::Keyed(replica::system_idempotency_key(key, &bytes, self.retention_ms()))
        };

        let write = |dedup| Write::new(Body::System(bytes.clone()), dedup, deadline);
        match self.submit(write(dedup)).await {
            // The cluster's table of idempotency keys is full. Clients must not be able to block
            // system commands that way, so propose the command without a key. An attempt with an
            // unknown outcome is then not retried.
            Err(Error::KeysFull { .. }) => Ok(self.submit(write(Dedup::None)).await?.downcast()),
            other => Ok(other?.downcast()),
        }
    }
}
