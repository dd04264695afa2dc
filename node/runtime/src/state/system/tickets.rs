//! One-time tickets: `TicketTable` holds the purpose of each, and who has consumed it. A ticket's
//! name is a hash of its secret text, so a log or snapshot does not give away usable tickets.
//!
//! A ticket is consumed at most once. If its consumer retries, it gets the same reply, until the
//! ticket is forgotten: when it expires, but at least [`RETRY_MS`] after it was consumed.

use crate::state::expiring::{Entry, Expiring};
use holm_raft_core::{LogTime, bug};
use serde::{Deserialize, Serialize};

/// The most tickets at a time. Part of the replicated behaviour: not a setting.
pub(crate) const TICKETS_MAX: usize = 100_000;
/// The most bytes of all tickets together.
pub(crate) const TICKETS_BYTES_MAX: u64 = 32 << 20;
/// The shortest time, in milliseconds of log time, that a consumed ticket is remembered, so that
/// its consumer can retry.
pub(crate) const RETRY_MS: u64 = 600_000;
/// What a ticket weighs besides its purpose, payload and consumer.
const TICKET_BYTES: u64 = 160;

/// A hash of a ticket's secret text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Name(pub(crate) [u8; 32]);

/// A change of the tickets. A retry changes nothing and gets the same reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Makes a ticket that can be consumed for `ttl` milliseconds of log time.
    Issue {
        name: Name,
        purpose: Vec<u8>,
        payload: Vec<u8>,
        ttl: u64,
        /// How many milliseconds it is remembered after it has expired, so that a late consumer is
        /// told why it is refused.
        remembered: u64,
        /// From this log time on, this command has no effect: a late duplicate must not bring back
        /// a ticket that was forgotten.
        void_after: u64,
    },
    Consume {
        name: Name,
        purpose: Vec<u8>,
        consumer: Vec<u8>,
    },
    /// Refuses the ticket to its consumer too: what it was for is done.
    Spend {
        name: Name,
        purpose: Vec<u8>,
        consumer: Vec<u8>,
    },
    /// Voids a ticket that nobody has consumed.
    Withdraw {
        name: Name,
        purpose: Vec<u8>,
    },
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Issued,
    /// There are too many tickets.
    Full,
    /// The command to issue it came after `void_after`, at this log time.
    Void {
        now: u64,
    },
    /// Consumed now, or earlier by the same consumer.
    Consumed {
        payload: Vec<u8>,
    },
    Spent,
    Withdrawn,
    Refused(Why),
}

/// Why a ticket is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Why {
    /// There is no such ticket, or no longer, or it has another purpose.
    Unknown,
    /// It has expired or was withdrawn.
    Expired,
    /// Another consumer has it, or it is spent.
    Used,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TicketTable {
    known: Expiring<Name, Issued>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Issued {
    purpose: Vec<u8>,
    payload: Vec<u8>,
    /// The log time from which it can't be consumed.
    expires: u64,
    /// The log time at which it is removed from the table.
    forgotten: u64,
    consumer: Option<Vec<u8>>,
    /// What it was for is done.
    spent: bool,
}

impl Entry<Name> for Issued {
    fn forgotten(&self) -> u64 {
        self.forgotten
    }

    fn weight(&self, _: &Name) -> u64 {
        let consumer = self.consumer.as_ref().map_or(0, Vec::len);
        TICKET_BYTES + (self.purpose.len() + self.payload.len() + consumer) as u64
    }
}

impl TicketTable {
    pub(super) fn apply(&mut self, command: Command, now: LogTime) -> Reply {
        self.expire(now);
        match command {
            Command::Issue { name, purpose, payload, mut ttl, remembered, void_after } => {
                bug!(TicketWithoutEnd => ttl = u64::MAX);
                if let Some(ticket) = self.known.get(&name) {
                    let same = ticket.purpose == purpose && ticket.payload == payload;
                    return if same { Reply::Issued } else { Reply::Refused(Why::Used) };
                }
                if now.0 >= void_after {
                    return Reply::Void { now: now.0 };
                }
                let expires = now.0.saturating_add(ttl);
                // As long as the command can have an effect, the ticket must be known.
                let forgotten = expires.saturating_add(remembered).max(void_after);
                let (consumer, spent) = (None, false);
                let ticket = Issued { purpose, payload, expires, forgotten, consumer, spent };
                let full = self.known.len() >= TICKETS_MAX
                    || self.known.bytes().saturating_add(ticket.weight(&name)) > TICKETS_BYTES_MAX;
                if full {
                    return Reply::Full;
                }
                self.known.insert(name, ticket);
                Reply::Issued
            }
            Command::Consume { name, purpose, consumer } => {
                self.consume(name, &purpose, consumer, now)
            }
            Command::Spend { name, purpose, consumer } => match self.known.get(&name) {
                Some(ticket) if ticket.purpose == purpose && ticket.consumer == Some(consumer) => {
                    self.known.insert(name, Issued { spent: true, ..ticket.clone() });
                    Reply::Spent
                }
                _ => Reply::Refused(Why::Unknown),
            },
            Command::Withdraw { name, purpose } => match self.known.get(&name) {
                Some(ticket) if ticket.purpose == purpose && ticket.consumer.is_none() => {
                    // It stays in the table, so that a late duplicate does not issue it again.
                    self.known.insert(name, Issued { expires: 0, ..ticket.clone() });
                    Reply::Withdrawn
                }
                Some(ticket) if ticket.purpose == purpose => Reply::Refused(Why::Used),
                _ => Reply::Refused(Why::Unknown),
            },
        }
    }

    fn consume(&mut self, name: Name, purpose: &[u8], consumer: Vec<u8>, now: LogTime) -> Reply {
        let Some(ticket) = self.known.get(&name) else {
            return Reply::Refused(Why::Unknown);
        };
        if ticket.purpose != purpose {
            return Reply::Refused(Why::Unknown);
        }
        let mut is_used = ticket.consumer.is_some();
        let mut is_retry = ticket.consumer.as_ref() == Some(&consumer) && !ticket.spent;
        bug!(TicketForEverybody => is_retry = is_used);
        bug!(TicketRetryRefused => is_retry = false);
        bug!(TicketAdmitsTwice => is_used = false);
        if is_retry {
            return Reply::Consumed { payload: ticket.payload.clone() };
        }
        if is_used {
            return Reply::Refused(Why::Used);
        }
        if now.0 >= ticket.expires {
            return Reply::Refused(Why::Expired);
        }
        let payload = ticket.payload.clone();
        let forgotten = ticket.forgotten.max(now.0.saturating_add(RETRY_MS));
        let consumer = Some(consumer);
        self.known.insert(name, Issued { consumer, forgotten, ..ticket.clone() });
        Reply::Consumed { payload }
    }

    /// A ticket's payload.
    pub(crate) fn payload(&self, name: &Name) -> Option<&[u8]> {
        self.known.get(name).map(|ticket| &ticket.payload[..])
    }

    pub(super) fn expire(&mut self, now: LogTime) {
        self.known.expire(now);
    }

    pub(super) fn due(&self) -> Option<LogTime> {
        self.known.due()
    }

    /// How many tickets for this purpose can be consumed at this log time.
    pub(crate) fn open(&self, purpose: &[u8], now: LogTime) -> usize {
        let open = |ticket: &&Issued| {
            ticket.purpose == purpose && ticket.consumer.is_none() && now.0 < ticket.expires
        };
        self.known.values().filter(open).count()
    }

    /// The payloads of all tickets for this purpose that are not spent.
    pub(crate) fn payloads(&self, purpose: &[u8]) -> impl Iterator<Item = &[u8]> {
        let pending = move |ticket: &&Issued| ticket.purpose == purpose && !ticket.spent;
        self.known.values().filter(pending).map(|ticket| &ticket.payload[..])
    }

    pub(crate) fn knows(&self, name: &Name) -> bool {
        self.known.contains_key(name)
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.known.len()
    }
}

#[cfg(test)]
mod tests;
