//! The attempts of a proposal, whose command is already encoded.

use crate::cluster::error::Error;
use crate::driver::Proposal;
use crate::driver::requests::memory_budget::Reservation;
use crate::handle::{Deadline, Effect, Handle};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::{AnyApplied, Proposer, RequestError};
use holm_raft_core::bug;
use holm_raft_core::limit::Limit;
use std::sync::Arc;
use tokio::sync::oneshot;

impl Handle {
    /// Proposes `body` and retries until the command is applied or the deadline passes. An attempt
    /// with an unknown outcome is retried only if `dedup` guarantees that the command takes effect
    /// at most once.
    pub(super) async fn propose_with_retries(
        &self,
        mut body: Body,
        dedup: Dedup,
        deadline: &Deadline,
    ) -> Result<AnyApplied, Error> {
        if self.has_later_fields(&body) {
            body = self.fit_to_version(body, deadline).await?;
        }

        let pending = self.metrics.start_proposal(deadline.started_at);
        let reservation = self.command_budget.reserve(body.bytes().len());
        let reservation = reservation.ok_or(Error::Busy { limit: Limit::WaitingBytes.name() })?;

        // Count the command's growth against the store's size limit while it is in flight.
        let charge = match self.admit_quickly(&body) {
            Some(charge) => charge,
            None => Box::pin(self.admit_exactly(&body, &dedup, deadline)).await?,
        };

        let command = Arc::new((body, reservation));
        let mut effect = Effect::None;
        let result = self.attempt_proposal(command, &dedup, deadline, &mut effect).await;

        // An unused session does no harm, so an earlier attempt must not hide why the last failed.
        let mut is_harmless = matches!(dedup, Dedup::OpensSession { .. });
        bug!(SessionLimitReportedAsTimeout => is_harmless = false);
        if is_harmless {
            effect = Effect::None;
        }
        let output = result.map_err(|error| deadline.final_error(effect, error))?;

        // The store's size now includes the command, so its growth must not count twice.
        charge.settle();
        Ok(pending.succeed(output))
    }

    /// Makes the attempts of a proposal, and returns the result of the last one. Records in
    /// `effect` whether an earlier attempt may have taken effect.
    async fn attempt_proposal(
        &self,
        command: Arc<(Body, Reservation)>,
        mut dedup: &Dedup,
        deadline: &Deadline,
        effect: &mut Effect,
    ) -> Result<AnyApplied, Error> {
        // A large command gets more time, for as long as the links are transmitting.
        let (body, _) = &*command;
        let extended_until = deadline.extended_for(body.bytes().len());
        let mut may_evict = true;
        loop {
            let (reply, response) = oneshot::channel();
            let proposal = Proposal {
                command: Arc::clone(&command),
                deduplication: dedup.clone(),
                revocations: self.check_client_token()?,
                author: self.author()?,
                deadline: extended_until,
                leader_term: self.settings.leader_term,
                reply: Proposer(reply),
            };
            self.send_proposal(proposal)?;

            let is_transmitting = || self.report.read().timeouts.is_transmitting;
            let failure =
                match deadline.run_extended(response, extended_until, is_transmitting).await {
                    Some(Ok(Ok(output))) => return Ok(output),
                    Some(Ok(Err(failure))) => failure,
                    // The driver has stopped and dropped the reply channel.
                    Some(Err(_)) => return Err(self.wait_for_stop_error().await),
                    None => {
                        bug!(TimeoutMeansNoEffect => return Err(deadline.unavailable()));
                        return Err(deadline.unknown());
                    }
                };

            match failure {
                // This attempt had no effect, for example because there was no leader, or because
                // it was made without knowledge of a revoked token.
                RequestError::Refused => {}
                RequestError::Unknown if can_retry(dedup) => *effect = Effect::Possible,
                // The cache of replies is full. Try once to free space by evicting large replies.
                RequestError::KeysFull { limit: Limit::IdempotencyBytes }
                | RequestError::SessionsFull { limit: Limit::SessionBytes } => {
                    if !std::mem::take(&mut may_evict) || !self.evict_replies(deadline).await {
                        return Err(deadline.error(failure));
                    }
                }
                other => return Err(self.request_error(deadline, other)),
            }

            if !self.pause_before_retry(deadline).await {
                return Err(self.request_error(deadline, failure));
            }
            bug!(RetryWithoutItsKey => if can_retry(dedup) { dedup = &Dedup::None });
        }
    }
}

/// Whether an attempt with an unknown outcome may be repeated.
fn can_retry(dedup: &Dedup) -> bool {
    bug!(PlainProposalRetried => return true);
    dedup.is_retryable()
}
