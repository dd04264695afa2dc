//! One-time tickets. `TicketTable` holds each ticket's purpose and consumer. A ticket is identified
//! by a hash of its secret text, so logs and snapshots do not reveal usable tickets.
//!
//! A ticket is consumed at most once. A retry by the same consumer gets the same reply for
//! [`RETRY_MS`], or for a join ticket until it is spent or dropped.

use super::records;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{LogTime, bug};
use holm_state::collections::expiring::{Entry, Expiring};
use serde::{Deserialize, Serialize};

/// The maximum number of tickets. All members must enforce the same limit, so it is not
/// configurable.
pub(crate) const TICKETS_MAX: usize = 100_000;
/// The maximum total size of all tickets, in bytes.
pub(crate) const TICKETS_BYTES_MAX: u64 = 32 << 20;
/// The time for which the consumer of a ticket can retry, in milliseconds of log time.
pub(crate) const RETRY_MS: u64 = 600_000;
/// The bytes charged for each ticket in addition to its purpose, payload and consumer.
const TICKET_OVERHEAD_BYTES: u64 = 160;

/// A hash of a ticket's secret text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TicketHash(pub(crate) [u8; 32]);

/// A command that changes the tickets. A retry changes nothing and gets the same reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Issues a ticket that can be consumed for `ttl` milliseconds of log time.
    Issue {
        name: TicketHash,
        purpose: Vec<u8>,
        payload: Vec<u8>,
        ttl: u64,
        /// The time for which the ticket is kept after it expires, so that a late consumer learns
        /// the reason for the rejection. In milliseconds.
        retention_ms: u64,
        /// The log time from which this command has no effect, so that a late duplicate cannot
        /// revive a dropped ticket.
        void_after: u64,
    },
    /// Consumes a join ticket, or any ticket beside a member of 0.1.6.
    Consume { name: TicketHash, purpose: Vec<u8>, consumer: Vec<u8> },
    /// Marks a consumed ticket as spent: its purpose is fulfilled, so even its consumer's retries
    /// are rejected.
    Spend { name: TicketHash, purpose: Vec<u8>, consumer: Vec<u8> },
    /// Withdraws a ticket that has not been consumed.
    Withdraw { name: TicketHash, purpose: Vec<u8> },
    /// Like `Consume`, but the retries end after [`RETRY_MS`]. Needs protocol level 5.
    Redeem { name: TicketHash, purpose: Vec<u8>, consumer: Vec<u8> },
}

/// The reply to a ticket command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Issued,
    /// There are too many tickets.
    Full,
    /// The `Issue` command was applied at log time `now`, which is not before its `void_after`.
    Void {
        now: u64,
    },
    /// The ticket was consumed by this command, or earlier by the same consumer.
    Consumed {
        payload: Vec<u8>,
    },
    Spent,
    Withdrawn,
    Refused(RejectReason),
}

/// The reason why a ticket is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RejectReason {
    /// The ticket does not exist, has been dropped, or has another purpose.
    Unknown,
    /// The ticket has expired or was withdrawn.
    Expired,
    /// Another consumer has used the ticket, or the ticket is spent.
    Used,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TicketTable {
    tickets: Expiring<TicketHash, TicketRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TicketRecord {
    purpose: Vec<u8>,
    payload: Vec<u8>,
    /// The log time from which the ticket cannot be consumed. `Redeem` moves it to the end of the
    /// retries.
    expires: u64,
    /// The log time at which the ticket is dropped from the table.
    drop_at: u64,
    consumer: Option<Vec<u8>>,
    /// Whether the ticket's purpose is fulfilled.
    spent: bool,
}

impl TicketRecord {
    fn is_used(&self) -> bool {
        bug!(TicketAdmitsTwice => return false);
        self.consumer.is_some()
    }

    /// A withdrawal sets `expires` to 0.
    const fn is_unused(&self) -> bool {
        self.consumer.is_none() && self.expires > 0
    }

    /// Identifies the current stage of the ticket `name`: its wait for a consumer, or that
    /// consumer's retries. An outage counts only for the stage during which it happens.
    fn stage(&self, name: &TicketHash) -> Option<TicketHash> {
        match self.consumer {
            None => self.is_unused().then_some(*name),
            Some(_) => (!self.spent).then(|| TicketHash(name.0.map(|byte| !byte))),
        }
    }

    fn is_retry_by(&self, consumer: &[u8]) -> bool {
        bug!(TicketForEverybody => return self.is_used());
        bug!(TicketRetryRefused => return false);
        self.consumer.as_deref() == Some(consumer) && !self.spent
    }
}

impl Entry<TicketHash> for TicketRecord {
    fn expires_at(&self) -> u64 {
        self.drop_at
    }

    fn weight(&self, _: &TicketHash) -> u64 {
        bug!(TicketSizeInWrongUnit => return TICKET_OVERHEAD_BYTES << 20);
        let consumer = self.consumer.as_ref().map_or(0, Vec::len);
        TICKET_OVERHEAD_BYTES + (self.purpose.len() + self.payload.len() + consumer) as u64
    }
}

impl TicketTable {
    /// Applies a command to the table of tickets (secrets that can be used once) at log time `now`.
    /// First drops the tickets whose retention has ended.
    pub(super) fn apply(&mut self, command: Command, now: LogTime) -> Reply {
        self.expire(now);

        match command {
            Command::Issue { name, purpose, payload, mut ttl, retention_ms, void_after } => {
                bug!(TicketWithoutEnd => ttl = u64::MAX);
                // `name` is the hash of the ticket's secret. If the ticket exists, an identical
                // command is a retry.
                if let Some(ticket) = self.tickets.get(&name) {
                    let is_duplicate = ticket.purpose == purpose && ticket.payload == payload;
                    return if is_duplicate {
                        Reply::Issued
                    } else {
                        Reply::Refused(RejectReason::Used)
                    };
                }

                // The command has passed its deadline, and could otherwise revive a ticket that was
                // dropped.
                if now.0 >= void_after {
                    return Reply::Void { now: now.0 };
                }

                let expires = now.0.saturating_add(ttl);
                // Keep the ticket as long as a duplicate of this command could take effect.
                let drop_at = expires.saturating_add(retention_ms).max(void_after);
                let ticket = TicketRecord {
                    purpose,
                    payload,
                    expires,
                    drop_at,
                    consumer: None,
                    spent: false,
                };

                let mut is_full =
                    limit::is_reached(Limit::Tickets, self.tickets.len(), TICKETS_MAX)
                        || self.tickets.bytes().saturating_add(ticket.weight(&name))
                            > TICKETS_BYTES_MAX;
                bug!(TicketLimitIgnored => is_full = false);
                if is_full {
                    return Reply::Full;
                }
                self.tickets.insert(name, ticket);
                Reply::Issued
            }
            Command::Consume { name, purpose, consumer } => {
                self.consume(name, &purpose, consumer, now)
            }
            Command::Redeem { name, purpose, consumer } => {
                self.redeem(name, &purpose, consumer, now)
            }
            Command::Spend { name, purpose, consumer } => self.spend(name, &purpose, consumer),
            Command::Withdraw { name, purpose } => self.withdraw(name, &purpose),
        }
    }

    /// Consumes a ticket (a secret that can be used once) for `consumer`, and returns its payload.
    /// A retry by the same consumer succeeds again, until the ticket is marked as spent. A ticket
    /// that is unknown, used or expired is rejected.
    fn consume(
        &mut self,
        name: TicketHash,
        purpose: &[u8],
        consumer: Vec<u8>,
        now: LogTime,
    ) -> Reply {
        let Some(ticket) = self.tickets.get(&name) else {
            return Reply::Refused(RejectReason::Unknown);
        };
        if ticket.purpose != purpose {
            return Reply::Refused(RejectReason::Unknown);
        }

        // A retry succeeds even after the ticket has expired.
        if ticket.is_retry_by(&consumer) {
            return Reply::Consumed { payload: ticket.payload.clone() };
        }
        if ticket.is_used() {
            return Reply::Refused(RejectReason::Used);
        }
        if now.0 >= ticket.expires {
            return Reply::Refused(RejectReason::Expired);
        }

        let payload = ticket.payload.clone();
        // Keep the consumed ticket for at least `RETRY_MS`, so that the consumer can retry.
        let mut drop_at = ticket.drop_at.max(now.0.saturating_add(RETRY_MS));
        bug!(TicketRetryForgotten => drop_at = ticket.drop_at);
        let consumer = Some(consumer);
        self.tickets.insert(name, TicketRecord { consumer, drop_at, ..ticket.clone() });
        Reply::Consumed { payload }
    }

    /// Like [`consume`](Self::consume), but a retry succeeds only for [`RETRY_MS`].
    fn redeem(
        &mut self,
        name: TicketHash,
        purpose: &[u8],
        consumer: Vec<u8>,
        now: LogTime,
    ) -> Reply {
        bug!(TicketRetryUnlimited => return self.consume(name, purpose, consumer, now));
        let used = self.tickets.get(&name).filter(|ticket| ticket.consumer.is_some());
        if used.is_some_and(|ticket| now.0 >= ticket.expires) {
            return Reply::Refused(RejectReason::Used);
        }

        let is_first_use = used.is_none();
        let reply = self.consume(name, purpose, consumer, now);
        if is_first_use && matches!(reply, Reply::Consumed { .. }) {
            let retries_end = now.0.saturating_add(RETRY_MS);
            self.tickets.modify(&name, |ticket, _| ticket.expires = retries_end);
        }
        reply
    }

    /// Marks a one-time ticket that `consumer` has consumed as spent, which ends the consumer's
    /// right to retry.
    fn spend(&mut self, name: TicketHash, purpose: &[u8], consumer: Vec<u8>) -> Reply {
        match self.tickets.get(&name) {
            Some(ticket) if ticket.purpose == purpose && ticket.consumer == Some(consumer) => {
                self.tickets.insert(name, TicketRecord { spent: true, ..ticket.clone() });
                Reply::Spent
            }
            _ => Reply::Refused(RejectReason::Unknown),
        }
    }

    /// Invalidates a one-time ticket, unless it was already consumed.
    fn withdraw(&mut self, name: TicketHash, purpose: &[u8]) -> Reply {
        match self.tickets.get(&name) {
            Some(ticket) if ticket.purpose == purpose && ticket.consumer.is_none() => {
                bug!(WithdrawnTicketStaysValid => return Reply::Withdrawn);
                // Mark the ticket as expired (`expires: 0`), but keep it in the table, so that a
                // late duplicate cannot issue it again.
                self.tickets.insert(name, TicketRecord { expires: 0, ..ticket.clone() });
                Reply::Withdrawn
            }
            Some(ticket) if ticket.purpose == purpose => Reply::Refused(RejectReason::Used),
            _ => Reply::Refused(RejectReason::Unknown),
        }
    }

    /// Returns a ticket's payload.
    pub(crate) fn payload(&self, name: &TicketHash) -> Option<&[u8]> {
        self.tickets.get(name).map(|ticket| &ticket.payload[..])
    }

    pub(super) fn expire(&mut self, now: LogTime) {
        self.tickets.expire(now);
    }

    pub(super) fn next_expiry(&self) -> Option<LogTime> {
        self.tickets.next_expiry()
    }

    /// Returns the tickets for `purpose` that can still be consumed at log time `now`.
    pub(super) fn open(&self, purpose: &[u8], now: LogTime) -> impl Iterator<Item = &TicketHash> {
        let is_open = move |ticket: &TicketRecord| {
            ticket.purpose == purpose && ticket.is_unused() && now.0 < ticket.expires
        };
        self.tickets.iter().filter(move |(_, ticket)| is_open(ticket)).map(|(name, _)| name)
    }

    /// Returns the [stage](TicketRecord::stage) of each ticket that has one, without the records.
    pub(super) fn stages(&self) -> impl Iterator<Item = TicketHash> {
        let tickets =
            self.tickets.iter().filter(|(_, ticket)| !records::is_record(&ticket.purpose));
        tickets.filter_map(|(name, ticket)| ticket.stage(name))
    }

    /// Returns a ticket's stage, and the log time at which that ends.
    pub(super) fn stage_of(&self, name: &TicketHash) -> Option<(TicketHash, u64)> {
        let ticket = self.tickets.get(name)?;
        Some((ticket.stage(name)?, ticket.expires))
    }

    /// Returns whether a ticket has a consumer.
    pub(crate) fn is_consumed(&self, name: &TicketHash) -> bool {
        self.tickets.get(name).is_some_and(|ticket| ticket.consumer.is_some())
    }

    /// Returns the payloads of all unspent tickets for `purpose`.
    pub(crate) fn payloads(&self, purpose: &[u8]) -> impl Iterator<Item = &[u8]> {
        let is_pending = move |ticket: &&TicketRecord| ticket.purpose == purpose && !ticket.spent;
        self.tickets.values().filter(is_pending).map(|ticket| &ticket.payload[..])
    }

    /// Returns the names of all tickets for `purpose`, including used and expired ones.
    pub(crate) fn names(&self, purpose: &[u8]) -> impl Iterator<Item = &TicketHash> {
        self.tickets
            .iter()
            .filter(move |(_, ticket)| ticket.purpose == purpose)
            .map(|(name, _)| name)
    }

    pub(crate) fn contains(&self, name: &TicketHash) -> bool {
        self.tickets.contains_key(name)
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.tickets.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const PURPOSE: &[u8] = b"login";

    fn name(number: u64) -> TicketHash {
        let mut name = [0; 32];
        name[..8].copy_from_slice(&number.to_le_bytes());
        TicketHash(name)
    }

    fn issue_for(number: u64, ttl: u64, void_after: u64) -> Command {
        let (purpose, payload) = (PURPOSE.to_vec(), vec![9; 3]);
        let retention_ms = 0;
        Command::Issue { name: name(number), purpose, payload, ttl, retention_ms, void_after }
    }

    fn issue(number: u64) -> Command {
        issue_for(number, 100, 100)
    }

    fn consume(number: u64, consumer: u8) -> Command {
        Command::Consume { name: name(number), purpose: PURPOSE.to_vec(), consumer: vec![consumer] }
    }

    fn consumed() -> Reply {
        Reply::Consumed { payload: vec![9; 3] }
    }

    fn unknown() -> Reply {
        Reply::Refused(RejectReason::Unknown)
    }

    fn expired() -> Reply {
        Reply::Refused(RejectReason::Expired)
    }

    fn used() -> Reply {
        Reply::Refused(RejectReason::Used)
    }

    #[test]
    fn spent_ticket_rejects_its_consumer() {
        let mut tickets = TicketTable::default();
        let spend = |consumer: u8| Command::Spend {
            name: name(1),
            purpose: PURPOSE.to_vec(),
            consumer: vec![consumer],
        };
        tickets.apply(issue(1), LogTime(0));
        assert_eq!(tickets.apply(spend(1), LogTime(0)), unknown(), "the ticket is unconsumed");
        assert_eq!(tickets.apply(consume(1, 1), LogTime(1)), consumed());
        assert_eq!(
            tickets.apply(spend(2), LogTime(2)),
            unknown(),
            "another consumer has the ticket"
        );
        assert_eq!(tickets.apply(consume(1, 1), LogTime(3)), consumed());
        assert_eq!(tickets.apply(spend(1), LogTime(4)), Reply::Spent);
        assert_eq!(tickets.apply(spend(1), LogTime(5)), Reply::Spent, "a retry");
        assert_eq!(tickets.apply(consume(1, 1), LogTime(6)), used());
    }

    #[test]
    fn retries_end_ten_minutes_after_the_first_use() {
        let redeem =
            || Command::Redeem { name: name(1), purpose: PURPOSE.to_vec(), consumer: vec![1] };
        for ttl in [100, 100 * RETRY_MS] {
            let mut tickets = TicketTable::default();
            tickets.apply(issue_for(1, ttl, 100 * RETRY_MS), LogTime(0));

            let replies = [50, 60, RETRY_MS + 49, RETRY_MS + 50];
            let replies = replies.map(|time| tickets.apply(redeem(), LogTime(time)));
            assert_eq!(replies, [consumed(), consumed(), consumed(), used()], "TTL {ttl}");
        }
    }

    #[test]
    fn retained_ticket_is_reported_expired() {
        let mut tickets = TicketTable::default();
        let Command::Issue { name, purpose, payload, ttl, void_after, .. } = issue(1) else {
            unreachable!("as it was made")
        };
        let issue = Command::Issue { name, purpose, payload, ttl, retention_ms: 50, void_after };
        tickets.apply(issue, LogTime(0));
        assert_eq!(tickets.open(PURPOSE, LogTime(99)).count(), 1);
        assert_eq!(tickets.open(PURPOSE, LogTime(100)).count(), 0);
        assert_eq!(tickets.apply(consume(1, 1), LogTime(100)), expired());
        assert_eq!(tickets.apply(consume(1, 1), LogTime(149)), expired());
        assert_eq!(tickets.apply(consume(1, 1), LogTime(150)), unknown());
    }

    #[test]
    fn ticket_is_consumed_once() {
        let mut tickets = TicketTable::default();
        assert_eq!(tickets.apply(issue(1), LogTime(0)), Reply::Issued);
        assert_eq!(tickets.apply(issue(1), LogTime(1)), Reply::Issued, "a retry");
        assert_eq!(tickets.count(), 1);
        assert_eq!(tickets.apply(consume(2, 1), LogTime(2)), unknown(), "no such ticket");
        assert_eq!(tickets.apply(consume(1, 1), LogTime(3)), consumed());
        assert_eq!(tickets.apply(consume(1, 2), LogTime(4)), used());
        assert_eq!(tickets.apply(consume(1, 1), LogTime(5)), consumed(), "a retry");
        assert_eq!(tickets.apply(issue(1), LogTime(6)), Reply::Issued, "a late duplicate");
        assert_eq!(tickets.apply(consume(1, 2), LogTime(7)), used());
    }

    #[test]
    fn ticket_requires_matching_purpose() {
        let mut tickets = TicketTable::default();
        tickets.apply(issue(1), LogTime(0));
        let purpose = b"other".to_vec();
        let other = Command::Consume { name: name(1), purpose: purpose.clone(), consumer: vec![1] };
        assert_eq!(tickets.apply(other, LogTime(1)), unknown());
        let other = Command::Withdraw { name: name(1), purpose };
        assert_eq!(tickets.apply(other, LogTime(1)), unknown());
        assert_eq!(tickets.apply(consume(1, 1), LogTime(2)), consumed());
    }

    #[test]
    fn consumed_ticket_outlives_its_ttl() {
        let mut tickets = TicketTable::default();
        for number in [1, 2] {
            tickets.apply(issue(number), LogTime(0));
        }
        assert_eq!(tickets.apply(consume(1, 1), LogTime(99)), consumed());
        assert_eq!(tickets.apply(consume(2, 1), LogTime(100)), unknown());
        assert_eq!(tickets.count(), 1, "the other one is forgotten");
        assert_eq!(tickets.apply(consume(1, 1), LogTime(98 + RETRY_MS)), consumed());
        assert_eq!(tickets.apply(consume(1, 1), LogTime(99 + RETRY_MS)), unknown());
        assert_eq!(tickets, TicketTable::default());
    }

    #[test]
    fn late_duplicate_cannot_revive_ticket() {
        let mut tickets = TicketTable::default();
        // The proposer overestimated log time, so the expired ticket is kept until `void_after`.
        tickets.apply(issue_for(1, 100, 500), LogTime(0));
        assert_eq!(tickets.apply(consume(1, 1), LogTime(100)), expired());
        assert_eq!(
            tickets.apply(issue_for(1, 100, 500), LogTime(499)),
            Reply::Issued,
            "the old one"
        );
        assert_eq!(tickets.apply(consume(1, 1), LogTime(499)), expired());
        let late = tickets.apply(issue_for(1, 100, 500), LogTime(500));
        assert_eq!(late, Reply::Void { now: 500 });
    }

    #[test]
    fn withdrawn_ticket_stays_rejected() {
        let mut tickets = TicketTable::default();
        tickets.apply(issue(1), LogTime(0));
        let withdraw = || Command::Withdraw { name: name(1), purpose: PURPOSE.to_vec() };
        assert_eq!(tickets.apply(withdraw(), LogTime(1)), Reply::Withdrawn);
        assert_eq!(tickets.apply(withdraw(), LogTime(2)), Reply::Withdrawn);
        assert_eq!(tickets.apply(issue(1), LogTime(3)), Reply::Issued, "a late duplicate");
        assert_eq!(tickets.apply(consume(1, 1), LogTime(4)), expired());
    }

    #[test]
    fn tickets_are_bounded_in_count_and_bytes() {
        let mut tickets = TicketTable::default();
        for number in 0..TICKETS_MAX as u64 {
            assert_eq!(tickets.apply(issue(number), LogTime(0)), Reply::Issued);
        }
        assert_eq!(tickets.apply(issue(u64::MAX), LogTime(0)), Reply::Full);
        assert_eq!(tickets.apply(issue_for(u64::MAX, 1, 101), LogTime(100)), Reply::Issued);
        let mut tickets = TicketTable::default();
        let large = |number| {
            let (purpose, payload) = (PURPOSE.to_vec(), vec![0; 1 << 20]);
            let (ttl, retention_ms, void_after) = (100, 0, 100);
            Command::Issue { name: name(number), purpose, payload, ttl, retention_ms, void_after }
        };
        let issued =
            (0..).take_while(|number| tickets.apply(large(*number), LogTime(0)) == Reply::Issued);
        assert_eq!(issued.count(), 31, "each weighs more than its payload");
    }

    proptest! {
        /// With commands in any order, late or repeated, no ticket gets two consumers, also across
        /// snapshot round trips.
        #[test]
        fn no_ticket_has_two_consumers(
            steps in proptest::collection::vec(
                (0u64..4, 0u8..8, 0u64..60, any::<bool>()),
                1..300,
            )
        ) {
            let mut tickets = TicketTable::default();
            let mut consumers = BTreeMap::new();
            let mut now = 0;
            for (number, action, elapsed_ms, restored) in steps {
                now += elapsed_ms;
                if restored {
                    let bytes = postcard::to_stdvec(&tickets).unwrap();
                    let decoded: TicketTable = postcard::from_bytes(&bytes).unwrap();
                    prop_assert_eq!(&decoded, &tickets);
                    tickets = decoded;
                }
                let command = match action {
                    0 | 1 => issue_for(number, 100, 150),
                    2 => Command::Withdraw { name: name(number), purpose: PURPOSE.to_vec() },
                    consumer => consume(number, consumer),
                };
                if let Reply::Consumed { .. } = tickets.apply(command, LogTime(now)) {
                    let first = consumers.entry(number).or_insert(action);
                    prop_assert_eq!(*first, action, "ticket {} at {}", number, now);
                }
            }
        }
    }
}
