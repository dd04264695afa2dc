//! `Tickets` issues and consumes one-time tickets.

mod ticket;

pub use ticket::{MistypedTicket, Ticket};

use crate::StateMachine;
use crate::cluster::digest;
use crate::cluster::error::Error;
use crate::config::measures::Presented;
use crate::config::time::millis;
use crate::node::reading::Consistency;
use crate::node::{Node, check_size};
use crate::state::system;
use crate::state::system::tickets::{Command, Name, Reply, TICKETS_MAX, Why};
use std::time::Duration;

/// One-time tickets for one purpose; made by [`Node::tickets`].
///
/// A ticket can be issued on any member and consumed on any member, at most once in the whole
/// cluster. The log and the snapshots have a hash of it, never the ticket.
pub struct Tickets<S: StateMachine> {
    node: Node<S>,
    purpose: Vec<u8>,
}

/// Why a ticket was not issued or consumed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// It is not valid: mistyped, unknown, expired, withdrawn, for another purpose, or consumed by
    /// somebody else. The error does not tell which, as it may be shown to a stranger.
    #[error("the ticket is not valid; ask for another one")]
    Refused,
    /// Too many tickets are neither consumed nor expired. None was issued.
    #[error("{limit} tickets, or 32 MiB of them, are known already; wait until some expire")]
    Full {
        /// The bound (`tickets_max`).
        limit: usize,
    },
    /// The lifetime is too short or too long. None was issued.
    #[error("a ticket can't live for {ttl:?}; give it from 1 s to 400 days")]
    Lifetime {
        /// The requested lifetime.
        ttl: Duration,
    },
    /// The cluster did not answer, or a value is too large.
    #[error(transparent)]
    Node(#[from] Error),
}

/// Whether a ticket was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Made {
    New,
    /// A ticket with this name already exists.
    Taken,
}

/// An attempt with an outdated log time gets the current one back, and is retried.
const ATTEMPTS_MAX: u32 = 4;

impl<S: StateMachine> Node<S> {
    /// One-time tickets for a purpose, which is any 1 to 64 bytes. A ticket for one purpose is not
    /// valid for another.
    #[must_use]
    pub fn tickets(&self, purpose: &str) -> Tickets<S> {
        Tickets { node: self.clone(), purpose: purpose.as_bytes().to_vec() }
    }
}

impl<S: StateMachine> Tickets<S> {
    /// The most bytes of a purpose.
    pub const PURPOSE_BYTES_MAX: usize = 64;
    /// The largest payload, in bytes.
    pub const PAYLOAD_BYTES_MAX: usize = 1024;
    /// The longest consumer name, in bytes.
    pub const CONSUMER_BYTES_MAX: usize = 64;

    /// Issues a ticket that can be consumed for `ttl`, 1 s to 400 days in log time. Log time pauses
    /// while there is no leader, so a ticket may expire late, but never early. The consumer gets
    /// the payload, which the log stores unencrypted, so it must not be a secret.
    ///
    /// The ticket is committed on return. Dropping the future may leave an orphaned ticket.
    ///
    /// # Errors
    /// [`TicketError::Full`], [`TicketError::Lifetime`], or an error of [`Node::propose`].
    pub async fn issue(&self, ttl: Duration, payload: &[u8]) -> Result<Ticket, TicketError> {
        self.issue_remembered(ttl, Duration::ZERO, payload).await
    }

    /// Issues a ticket, and remembers for this long after its expiry that it has expired.
    pub(crate) async fn issue_remembered(
        &self,
        ttl: Duration,
        remembered: Duration,
        payload: &[u8],
    ) -> Result<Ticket, TicketError> {
        let ticket = Ticket::draw(&*self.node.entropy);
        match self.make(ticket.name(), ttl, remembered, payload).await? {
            Made::New => Ok(ticket),
            Made::Taken => unreachable!("nobody else has drawn it"),
        }
    }

    /// The name of a ticket that can't be consumed. It reserves `of` for its first creator until
    /// the ticket is forgotten.
    pub(crate) fn reservation(&self, of: &[u8]) -> Name {
        Name(digest::of(&[b"holm reservation", &self.purpose, of]))
    }

    /// Creates a ticket with this name, unless one exists with another payload.
    pub(crate) async fn make(
        &self,
        name: Name,
        ttl: Duration,
        remembered: Duration,
        payload: &[u8],
    ) -> Result<Made, TicketError> {
        check_size("a ticket's purpose", self.purpose.len(), Self::PURPOSE_BYTES_MAX)?;
        check_size("a ticket's payload", payload.len(), Self::PAYLOAD_BYTES_MAX)?;
        if ttl < Duration::from_secs(1) || ttl > Duration::from_secs(400 * 24 * 3600) {
            return Err(TicketError::Lifetime { ttl });
        }
        let ttl = millis(ttl);
        let mut now = self.node.system.believed_now().0;
        for _ in 0..ATTEMPTS_MAX {
            let issue = Command::Issue {
                name,
                purpose: self.purpose.clone(),
                payload: payload.to_vec(),
                ttl,
                remembered: millis(remembered),
                void_after: now.saturating_add(ttl),
            };
            match self.propose(issue).await? {
                Reply::Issued => return Ok(Made::New),
                Reply::Refused(_) => return Ok(Made::Taken),
                Reply::Full => return Err(TicketError::Full { limit: TICKETS_MAX }),
                Reply::Void { now: later } => now = later,
                other => unreachable!("issuing is not answered by {other:?}"),
            }
        }
        Err(TicketError::Node(Error::Unavailable { waited: self.node.request_timeout() }))
    }

    /// Consumes a ticket and returns its payload. `consumer` is any 1 to 64 bytes: the same
    /// consumer can repeat the call for at least 10 minutes and gets the same answer, any other one
    /// is refused.
    ///
    /// Dropping the future does not cancel it.
    ///
    /// # Errors
    /// [`TicketError::Refused`], or an error of [`Node::propose`]. In that case the ticket may be
    /// consumed, and the same consumer can try again.
    pub async fn consume(&self, text: &str, consumer: &[u8]) -> Result<Vec<u8>, TicketError> {
        self.consumed(text, consumer).await?.map_err(|_| TicketError::Refused)
    }

    /// Consumes a ticket, and says why it is refused. Not for strangers.
    pub(crate) async fn consumed(
        &self,
        text: &str,
        consumer: &[u8],
    ) -> Result<Result<Vec<u8>, Why>, TicketError> {
        check_size("a ticket's consumer", consumer.len(), Self::CONSUMER_BYTES_MAX)?;
        let Ok(ticket) = text.parse::<Ticket>() else { return Ok(Err(self.refused(Why::Unknown))) };
        let (purpose, consumer) = (self.purpose.clone(), consumer.to_vec());
        match self.propose(Command::Consume { name: ticket.name(), purpose, consumer }).await? {
            Reply::Consumed { payload } => Ok(Ok(payload)),
            Reply::Refused(why) => Ok(Err(self.refused(why))),
            other => unreachable!("consuming is not answered by {other:?}"),
        }
    }

    /// Refuses a consumed ticket to its consumer from now on, as it has served its purpose. Has no
    /// effect unless this consumer has consumed it.
    pub(crate) async fn spend(&self, text: &str, consumer: &[u8]) -> Result<(), TicketError> {
        let Ok(ticket) = text.parse::<Ticket>() else { return Ok(()) };
        let (purpose, consumer) = (self.purpose.clone(), consumer.to_vec());
        self.propose(Command::Spend { name: ticket.name(), purpose, consumer }).await?;
        Ok(())
    }

    /// Withdraws a ticket that nobody has consumed.
    ///
    /// # Errors
    /// As for [`consume`](Self::consume).
    pub async fn withdraw(&self, text: &str) -> Result<(), TicketError> {
        let ticket: Ticket = text.parse().map_err(|_| self.refused(TicketError::Refused))?;
        let purpose = self.purpose.clone();
        match self.propose(Command::Withdraw { name: ticket.name(), purpose }).await? {
            Reply::Withdrawn => Ok(()),
            _ => Err(self.refused(TicketError::Refused)),
        }
    }

    /// How many tickets for this purpose can be consumed. The read is linearizable.
    ///
    /// # Errors
    /// As for [`Node::read`].
    pub async fn open(&self) -> Result<usize, Error> {
        let purpose = self.purpose.clone();
        let count = move |state: &system::State, last: system::Moment| {
            state.tickets.open(&purpose, last.time)
        };
        self.node.read_system(Consistency::Linearizable, count).await.map(|seen| seen.value)
    }

    /// Counts a refused ticket.
    fn refused<T>(&self, why: T) -> T {
        self.node.measures.refused(Presented::Ticket);
        why
    }

    async fn propose(&self, command: Command) -> Result<Reply, Error> {
        let command = system::Command::Ticket(command);
        match self.node.propose_system(&command).await?.reply {
            system::Reply::Ticket(reply) => Ok(reply),
            other => unreachable!("a ticket's command is not answered by {other:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::state::store::Store;

    #[tokio::test]
    async fn an_expired_ticket_is_forgotten_on_an_idle_cluster() {
        let mut nodes = Vec::new();
        for config in Config::local_cluster(3).await.unwrap() {
            nodes.push(Node::open(config, Store::default()).await.unwrap());
        }
        let ticket = nodes[0].tickets("login").issue(Duration::from_secs(1), b"").await.unwrap();
        for node in &nodes {
            let forgotten = |state: &system::State, last: system::Moment| {
                (state.tickets.count() == 0 && last.index.0 > 2).then_some(())
            };
            node.system.until(forgotten).await;
        }
        let late = nodes[1].tickets("login").consume(&ticket.reveal(), b"x").await;
        assert_eq!(late, Err(TicketError::Refused));
    }
}
