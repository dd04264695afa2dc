//! [`Tickets`], the API for issuing and consuming one-time tickets, and
//! [`Ticket`], a one-time secret of 128 random bits, and its text form.
//!
//! The text is 28 characters of Crockford's base32 in hyphenated groups of four, 34 characters in
//! total: `9f3k-0a7m-…`. The characters encode the 16 random bytes and a 12-bit checksum, so
//! parsing detects all but one in 4,096 typing errors. Parsing ignores case and hyphens, reads `o`
//! as 0, and reads `i` and `l` as 1.

use crate::StateMachine;
use crate::cluster::error::{Error, Outcome};
use crate::config::environment::Entropy;
use crate::config::metrics::CredentialKind;
use crate::config::time::millis;
use crate::handle::member::deadline::Deadline;
use crate::handle::{Handle, Node, Untyped, check_size};
use crate::state::system;
use crate::state::system::tickets::{Command, RejectReason, Reply, TICKETS_MAX, TicketHash};
use holm_raft_core::bug;
use holm_state::digest;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use zeroize::Zeroizing;

/// Issues and consumes one-time tickets for one purpose, such as login links. Created by
/// [`Node::tickets`].
///
/// A ticket can be issued on any member and consumed on any member, at most once in the whole
/// cluster. The log and the snapshots contain only a hash of the ticket.
///
/// A ticket's text has 34 URL-safe characters. Parsing ignores case and hyphens, and a checksum
/// detects all but one in 4,096 typing errors. Parsing reads `o` as 0, and `i` and `l` as 1.
pub struct Tickets<S: StateMachine> {
    node: Node<S>,
    purpose: Vec<u8>,
}

impl<S: StateMachine> Clone for Tickets<S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), purpose: self.purpose.clone() }
    }
}

impl<S: StateMachine> fmt::Debug for Tickets<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tickets").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The error of an operation on [`Tickets`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The ticket is mistyped, unknown, expired, withdrawn, meant for another purpose, or consumed
    /// by another consumer. The error does not reveal which, because it may be shown to an
    /// untrusted client.
    #[error("the ticket is not valid; request a new ticket")]
    Refused,
    /// The cluster stores too many tickets that are neither consumed nor expired. No ticket was
    /// issued.
    #[error("the limit of {limit} tickets or 32 MiB is reached; wait until some expire")]
    Full {
        /// The maximum number of tickets (`tickets_max`).
        limit: usize,
    },
    /// The TTL is too short or too long. No ticket was issued.
    #[error("invalid ticket TTL {ttl:?}; choose 1 s to 400 days")]
    Lifetime {
        /// The requested TTL.
        ttl: Duration,
    },
    /// The consumer's id is empty, as from a missing header, so all such callers would count as one
    /// consumer. The ticket is unused.
    #[error("the consumer's id is empty; pass a random id for each request")]
    NoConsumer,
    /// The proposal failed, or an argument is too large.
    #[error(transparent)]
    Node(#[from] Error),
}

impl TicketError {
    /// Returns whether the request may have taken effect, as [`Error::outcome`] does.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Node(error) => error.outcome(),
            _ => Outcome::NoEffect,
        }
    }
}

/// The outcome of [`Tickets::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreateOutcome {
    /// The ticket was created.
    Created,
    /// A ticket with this name already exists.
    NameTaken,
}

/// For how long the consumer of a ticket can repeat its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retries {
    /// For 10 minutes.
    Limited,
    /// Until the ticket is [spent](Tickets::spend) or dropped, so that a join can be resumed.
    UntilSpent,
}

/// The maximum number of attempts to issue a ticket. Each attempt carries a deadline that is based
/// on this member's estimate of log time (the leader's timestamps on entries). If the deadline has
/// already passed, the reply reports the actual log time for the next attempt.
const ATTEMPTS_MAX: u32 = 4;
/// The shortest lifetime of a ticket.
const TTL_MIN: Duration = Duration::from_secs(1);
/// The longest lifetime of a ticket: 400 days.
const TTL_MAX: Duration = Duration::from_secs(400 * 24 * 3600);

impl Handle {
    /// Like [`Node::tickets`].
    pub(crate) fn tickets(&self, purpose: &str) -> Tickets<Untyped> {
        Tickets::new(self, purpose)
    }
}

impl<S: StateMachine> Tickets<S> {
    /// The maximum length of a purpose, in bytes.
    pub const PURPOSE_BYTES_MAX: usize = 64;
    /// The maximum size of a payload, in bytes.
    pub const PAYLOAD_BYTES_MAX: usize = 1024;
    /// The maximum length of a consumer id, in bytes.
    pub const CONSUMER_BYTES_MAX: usize = 64;

    pub(crate) fn new(node: &Handle, purpose: &str) -> Self {
        Self { node: node.clone().into_node(), purpose: purpose.as_bytes().to_vec() }
    }

    /// Issues a one-time ticket that can be consumed within `ttl` (1 s to 400 days). The TTL
    /// includes outages of the cluster, which each member measures with its own clocks. The
    /// consumer receives `payload`. The log stores the payload unencrypted, so the payload must not
    /// be secret.
    ///
    /// The ticket is committed when this method returns. Dropping the future may leave an unused
    /// ticket behind.
    ///
    /// # Errors
    /// [`TicketError::Full`], [`TicketError::Lifetime`], or an error of [`Node::propose`].
    pub async fn issue(&self, ttl: Duration, payload: &[u8]) -> Result<Ticket, TicketError> {
        let ticket = Ticket::generate(&*self.node.handle.entropy);
        self.issue_with_retention(ticket, ttl, Duration::ZERO, payload).await
    }

    /// Like [`issue`](Self::issue), but the cluster remembers the ticket for `retention` after its
    /// expiry, and can report the ticket as expired rather than unknown.
    pub(crate) async fn issue_with_retention(
        &self,
        ticket: Ticket,
        ttl: Duration,
        retention: Duration,
        payload: &[u8],
    ) -> Result<Ticket, TicketError> {
        match self.create(ticket.name(), ttl, retention, payload).await? {
            CreateOutcome::Created => Ok(ticket),
            CreateOutcome::NameTaken => unreachable!("random tickets do not collide"),
        }
    }

    /// Returns the name (the key in the replicated ticket table) of a ticket that serves as a lock
    /// on `resource` and cannot be consumed. The first caller that creates a ticket with this name
    /// holds the lock until the ticket is discarded.
    pub(crate) fn reservation_name(&self, resource: &[u8]) -> TicketHash {
        TicketHash(digest::hash_parts(&[b"holm reservation", &self.purpose, resource]))
    }

    /// Creates a one-time ticket under `name`, its key in the replicated ticket table. The ticket
    /// is valid for `ttl`, and is remembered as expired for a further `retention`. Returns
    /// `NameTaken` if a ticket with that name and a different payload exists.
    pub(crate) async fn create(
        &self,
        name: TicketHash,
        ttl: Duration,
        retention: Duration,
        payload: &[u8],
    ) -> Result<CreateOutcome, TicketError> {
        check_size("a ticket's purpose", self.purpose.len(), Self::PURPOSE_BYTES_MAX)?;
        check_size("a ticket's payload", payload.len(), Self::PAYLOAD_BYTES_MAX)?;
        bug!(TicketMinimumInWrongUnit =>
            if ttl < TTL_MIN * 60 { return Err(TicketError::Lifetime { ttl }) });
        if ttl < TTL_MIN || ttl > TTL_MAX {
            return Err(TicketError::Lifetime { ttl });
        }

        let ttl = millis(ttl);
        let deadline = self.deadline();
        // An estimate of the log time (the leader's clock), in milliseconds.
        let mut now = self.node.handle.system.capped_now().0;
        for _ in 0..ATTEMPTS_MAX {
            let issue = Command::Issue {
                name,
                purpose: self.purpose.clone(),
                payload: payload.to_vec(),
                ttl,
                retention_ms: millis(retention),
                void_after: now.saturating_add(ttl),
            };
            match self.propose(issue, deadline).await? {
                Reply::Issued => return Ok(CreateOutcome::Created),
                Reply::Refused(_) => return Ok(CreateOutcome::NameTaken),
                Reply::Full => return Err(TicketError::Full { limit: TICKETS_MAX }),
                // The command was applied after `void_after` and had no effect, because this
                // member's estimate of log time was too old. Retry with the reported time.
                Reply::Void { now: current_time } => now = current_time,
                other => unreachable!("unexpected reply to issuing a ticket: {other:?}"),
            }
        }

        // Each attempt took longer than the TTL.
        Err(TicketError::Node(deadline.unavailable()))
    }

    /// Consumes a ticket and returns its payload. `consumer` is an id of 1 to 64 bytes for this
    /// attempt, such as a random number. For 10 minutes, a call with the same id counts as a retry,
    /// and receives the same payload. Any other call is refused.
    ///
    /// Dropping the future does not cancel the operation.
    ///
    /// # Errors
    /// [`TicketError::Refused`], [`TicketError::NoConsumer`], or an error of [`Node::propose`].
    /// After the latter, the ticket may or may not be consumed, and the same consumer can retry.
    pub async fn consume(&self, text: &str, consumer: &[u8]) -> Result<Vec<u8>, TicketError> {
        if consumer.is_empty() {
            return Err(TicketError::NoConsumer);
        }

        let result = self.consume_with_reason(text, consumer, Retries::Limited).await?;
        bug!(RefusedTicketBlamesTtl =>
            return result.map_err(|_| TicketError::Lifetime { ttl: Duration::ZERO }));
        result.map_err(|_| TicketError::Refused)
    }

    /// Like [`consume`](Self::consume), but returns the reason for a refusal. The reason must not
    /// be shown to untrusted clients.
    pub(crate) async fn consume_with_reason(
        &self,
        text: &str,
        consumer: &[u8],
        retries: Retries,
    ) -> Result<Result<Vec<u8>, RejectReason>, TicketError> {
        check_size("a ticket's consumer", consumer.len(), Self::CONSUMER_BYTES_MAX)?;
        let Ok(ticket) = text.parse::<Ticket>() else {
            return Ok(Err(self.count_refusal(RejectReason::Unknown)));
        };

        let name = ticket.name();
        let deadline = self.deadline();
        self.end_if_outage_expired(name, consumer, retries, deadline).await?;

        let purpose = self.purpose.clone();
        let consumer = consumer.to_vec();
        let handle = &self.node.handle;
        let command = if retries == Retries::Limited && handle.may_use_level_5(&deadline).await? {
            Command::Redeem { name, purpose, consumer }
        } else {
            Command::Consume { name, purpose, consumer }
        };

        match self.propose(command, deadline).await? {
            Reply::Consumed { payload } => Ok(Ok(payload)),
            Reply::Refused(reason) => Ok(Err(self.count_refusal(reason))),
            other => unreachable!("unexpected reply to consuming a ticket: {other:?}"),
        }
    }

    /// Withdraws or spends a ticket that is valid in log time only because the cluster has had an
    /// outage. All members then refuse it, and no clock takes part in applying a command.
    async fn end_if_outage_expired(
        &self,
        name: TicketHash,
        consumer: &[u8],
        retries: Retries,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let handle = &self.node.handle;
        if handle.system.needs_confirmation() {
            handle.catch_up_by(&deadline).await?;
        }

        bug!(TicketOutlastsOutage => return Ok(()));
        if !handle.system.has_outage_expired(&name) {
            return Ok(());
        }

        let purpose = self.purpose.clone();
        if !handle.system.with_state(|state, _| state.tickets.is_consumed(&name)) {
            self.propose(Command::Withdraw { name, purpose }, deadline).await?;
        } else if retries == Retries::Limited {
            let consumer = consumer.to_vec();
            self.propose(Command::Spend { name, purpose, consumer }, deadline).await?;
        }
        Ok(())
    }

    /// Marks a consumed ticket as spent. The consumer of a ticket can normally consume it again, to
    /// retry after a lost reply; a spent ticket refuses even that. Has no effect unless `consumer`
    /// has consumed the ticket.
    pub(crate) async fn spend(&self, text: &str, consumer: &[u8]) -> Result<(), TicketError> {
        let Ok(ticket) = text.parse::<Ticket>() else { return Ok(()) };

        let purpose = self.purpose.clone();
        let consumer = consumer.to_vec();
        self.propose(Command::Spend { name: ticket.name(), purpose, consumer }, self.deadline())
            .await?;
        Ok(())
    }

    /// Withdraws a ticket that has not been consumed.
    ///
    /// # Errors
    /// As for [`consume`](Self::consume).
    pub async fn withdraw(&self, text: &str) -> Result<(), TicketError> {
        let ticket: Ticket = text.parse().map_err(|_| self.count_refusal(TicketError::Refused))?;
        let purpose = self.purpose.clone();
        match self
            .propose(Command::Withdraw { name: ticket.name(), purpose }, self.deadline())
            .await?
        {
            Reply::Withdrawn => Ok(()),
            _ => Err(self.count_refusal(TicketError::Refused)),
        }
    }

    /// Returns the number of tickets for this purpose that can still be consumed. The read is
    /// linearizable.
    ///
    /// # Errors
    /// As for [`Node::read`].
    pub async fn count_valid(&self) -> Result<usize, Error> {
        self.node.handle.catch_up().await?;
        Ok(self.node.handle.system.count_valid_tickets(&self.purpose))
    }

    /// Counts a refused ticket in the metrics, and returns `reason` unchanged.
    fn count_refusal<T>(&self, reason: T) -> T {
        self.node.handle.metrics.record_refusal(CredentialKind::Ticket);
        reason
    }

    /// Returns the deadline of a call, which all of its steps share.
    fn deadline(&self) -> Deadline {
        Deadline::new(self.node.handle.default_timeout())
    }

    /// Proposes a ticket command, and returns its reply.
    async fn propose(&self, command: Command, deadline: Deadline) -> Result<Reply, Error> {
        let command = system::Command::Ticket(command);
        match self.node.handle.propose_system_by(&command, deadline).await?.reply {
            system::Reply::Ticket(reply) => Ok(reply),
            other => unreachable!("unexpected reply to a ticket command: {other:?}"),
        }
    }
}

const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const SECRET_BYTES: usize = 16;
const CHARACTERS: usize = 28;
const BITS_PER_CHARACTER: usize = 5;
const GROUP_LENGTH: usize = 4;
/// The length of the secret plus two bytes for the 12-bit checksum.
const CHECKSUMMED_BYTES: usize = SECRET_BYTES + 2;
/// The last bytes of a join ticket, without which 0.1.6 could be made to send it in plaintext.
/// They are part of the secret, so that all tickets have one format, and leave 104 random bits.
const ENCRYPTED_ONLY_SUFFIX: &[u8] = b"enc";

/// A one-time secret that any holder can consume. `Debug` does not show the secret; use
/// [`reveal`](Self::reveal) to get the text.
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket(Zeroizing<[u8; SECRET_BYTES]>);

/// The error from parsing a [`Ticket`]. The message does not include the input, which may be
/// secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "mistyped ticket: expected 28 letters and digits with a valid checksum; copy the ticket again"
)]
pub struct MistypedTicket;

impl Ticket {
    /// The maximum length of the text that is parsed, in bytes.
    pub const TEXT_BYTES_MAX: usize = 80;

    pub(crate) fn generate(entropy: &dyn Entropy) -> Self {
        let mut bits = Zeroizing::new([0; SECRET_BYTES]);
        for part in bits.chunks_mut(size_of::<u64>()) {
            part.copy_from_slice(&entropy.draw().to_le_bytes());
        }
        Self(bits)
    }

    /// Returns the hash under which the log stores this ticket.
    pub(crate) fn name(&self) -> TicketHash {
        TicketHash(digest::hash_parts(&[b"holm ticket", &self.0[..]]))
    }

    /// Marks a join ticket that has not been issued yet as one to send only in encrypted form.
    pub(crate) fn require_encryption(&mut self) {
        self.0[SECRET_BYTES - ENCRYPTED_ONLY_SUFFIX.len()..].copy_from_slice(ENCRYPTED_ONLY_SUFFIX);
    }

    /// Encrypts the ticket for one consumer. The key derives from the ticket's hash, which is in
    /// the replicated state, and so unknown to a witness.
    pub(crate) fn encrypt(&self, consumer: &[u8]) -> [u8; SECRET_BYTES] {
        apply_keystream(&self.0, &self.name(), consumer)
    }

    /// Returns the ticket with the hash `name`, if `bytes` is its encryption for `consumer`.
    pub(crate) fn decrypt(
        bytes: &[u8; SECRET_BYTES],
        name: &TicketHash,
        consumer: &[u8],
    ) -> Option<Self> {
        let ticket = Self(Zeroizing::new(apply_keystream(bytes, name, consumer)));
        (ticket.name() == *name).then_some(ticket)
    }

    /// Returns the ticket's text for the recipient: 34 lowercase letters, digits and hyphens, which
    /// are safe in a URL or a user name.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        let checksummed = self.checksummed();
        // The characters, plus one hyphen between each two groups.
        let length = CHARACTERS + CHARACTERS / GROUP_LENGTH - 1;
        let mut text = Zeroizing::new(String::with_capacity(length));

        for position in 0..CHARACTERS {
            if position > 0 && position % GROUP_LENGTH == 0 {
                text.push('-');
            }

            let first_bit = position * BITS_PER_CHARACTER;
            let mut value = 0;
            for bit in first_bit..first_bit + BITS_PER_CHARACTER {
                value = value << 1 | bit_at(&checksummed[..], bit);
            }
            text.push(char::from(ALPHABET[usize::from(value)]));
        }
        text
    }

    /// Returns the secret followed by its 12-bit checksum.
    fn checksummed(&self) -> Zeroizing<[u8; CHECKSUMMED_BYTES]> {
        let hash = digest::hash_parts(&[b"holm ticket text", &self.0[..]]);
        let mut checksummed = Zeroizing::new([0; CHECKSUMMED_BYTES]);
        checksummed[..SECRET_BYTES].copy_from_slice(&self.0[..]);

        // The checksum is the first 12 bits of the hash.
        checksummed[SECRET_BYTES] = hash[0];
        checksummed[SECRET_BYTES + 1] = hash[1] & 0xf0;
        checksummed
    }
}

/// Encrypts or decrypts a ticket for `consumer`. `name` is the ticket's hash, so each keystream has
/// only one plaintext, and no nonce is needed.
fn apply_keystream(bytes: &[u8; 16], name: &TicketHash, consumer: &[u8]) -> [u8; 16] {
    let keystream = digest::hash_parts(&[b"holm ticket keystream", &name.0, consumer]);
    std::array::from_fn(|index| bytes[index] ^ keystream[index])
}

/// Returns the bit at `position`, counted from the most significant bit of the first byte.
fn bit_at(bytes: &[u8], position: usize) -> u8 {
    bytes[position / 8] >> (7 - position % 8) & 1
}

/// Sets the bit at `position`, counted from the most significant bit of the first byte.
fn set_bit(bytes: &mut [u8], position: usize) {
    bytes[position / 8] |= 0x80 >> (position % 8);
}

impl FromStr for Ticket {
    type Err = MistypedTicket;

    /// Parses the 28 base32 characters of a ticket, 5 bits each, and verifies the checksum. Ignores
    /// case and hyphens, and reads the look-alike letters `o` as 0, and `i` and `l` as 1.
    fn from_str(text: &str) -> Result<Self, MistypedTicket> {
        let text = text.trim();
        if text.len() > Self::TEXT_BYTES_MAX {
            return Err(MistypedTicket);
        }

        let mut checksummed = Zeroizing::new([0_u8; CHECKSUMMED_BYTES]);
        let mut count = 0;
        for letter in text.bytes().filter(|letter| *letter != b'-') {
            let letter = match letter.to_ascii_lowercase() {
                b'o' => b'0',
                b'i' | b'l' => b'1',
                other => other,
            };
            let value =
                ALPHABET.iter().position(|symbol| *symbol == letter).ok_or(MistypedTicket)?;
            if count == CHARACTERS {
                return Err(MistypedTicket);
            }

            // Copy the character's 5 bits into the buffer, most significant bit first.
            for bit in 0..BITS_PER_CHARACTER {
                if value >> (BITS_PER_CHARACTER - 1 - bit) & 1 == 1 {
                    set_bit(&mut checksummed[..], count * BITS_PER_CHARACTER + bit);
                }
            }
            count += 1;
        }

        let mut ticket = Self(Zeroizing::new([0; SECRET_BYTES]));
        ticket.0.copy_from_slice(&checksummed[..SECRET_BYTES]);
        if count == CHARACTERS && ticket.checksummed() == checksummed {
            Ok(ticket)
        } else {
            Err(MistypedTicket)
        }
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Shape, TIMEOUT};
    use holm_store::store::Store;
    use proptest::prelude::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn idle_cluster_discards_expired_ticket() {
        let cluster = Cluster::<Store>::start(3).await;
        let ticket = cluster[1].tickets("login").issue(Duration::from_secs(1), b"").await.unwrap();
        for node in cluster.nodes() {
            let is_forgotten = |state: &system::State, position: system::LogPosition| {
                (state.tickets.count() == 0 && position.index.0 > 2).then_some(())
            };
            node.handle.system.wait_for(is_forgotten).await;
        }
        let late = cluster[2].tickets("login").consume(&ticket.reveal(), b"x").await;
        assert_eq!(late, Err(TicketError::Refused));
    }

    #[tokio::test(start_paused = true)]
    async fn ttl_below_round_trip_reports_real_wait() {
        let cluster = Cluster::<Store>::new(2);
        let shape = Shape { round_trip: Duration::from_secs(2), ..Shape::LAN };
        (1..=2).for_each(|id| cluster.network.set_shape(id, shape));
        let cluster = cluster.started().await;
        let [_, follower] = cluster.leader_and_followers().await;
        let (node, started_at) = (cluster[follower].with_request_timeout(TIMEOUT), Instant::now());
        let result = node.tickets("login").issue(Duration::from_secs(1), b"").await;
        assert_eq!(result, Err(Error::Unavailable { waited: started_at.elapsed() }.into()));
    }

    fn ticket(bits: [u8; SECRET_BYTES]) -> Ticket {
        Ticket(Zeroizing::new(bits))
    }

    #[test]
    fn ticket_text_matches_golden() {
        let text = ticket(*b"0123456789abcdef").reveal();
        assert_eq!(*text, "60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9");
    }

    #[test]
    fn encrypted_ticket_is_bound_to_consumer() {
        let ticket = ticket(*b"0123456789abcdef");
        let (bytes, name) = (ticket.encrypt(b"joiner"), ticket.name());
        assert_eq!(u128::from_be_bytes(bytes), 0x164e_cdb7_7e73_cc89_6909_e307_5ccf_2348);
        assert_eq!(Ticket::decrypt(&bytes, &name, b"witness"), None);
        assert_eq!(Ticket::decrypt(&bytes, &name, b"joiner"), Some(ticket));
    }

    #[test]
    fn ticket_debug_hides_secret() {
        assert_eq!(format!("{:?}", ticket([7; SECRET_BYTES])), "Ticket(..)");
    }

    proptest! {
        #[test]
        fn ticket_parses_from_equivalent_spellings(bits: [u8; SECRET_BYTES]) {
            let text = ticket(bits).reveal();
            prop_assert_eq!(text.len(), 34);
            let typed = [
                text.to_string(),
                text.to_uppercase(),
                text.replace('-', ""),
                format!(" {}\n", *text),
                text.replace('0', "O").replace('1', "l"),
                text.replace('1', "I"),
            ];
            for typed in typed {
                prop_assert_eq!(typed.parse::<Ticket>(), Ok(ticket(bits)), "{}", typed);
            }
            for length in 0..text.len() {
                prop_assert_eq!(text[..length].parse::<Ticket>(), Err(MistypedTicket));
            }
            let longer = format!("{}0", *text).parse::<Ticket>();
            prop_assert_eq!(longer, Err(MistypedTicket));
        }

        /// If a text parses, the text is a spelling of the resulting ticket.
        #[test]
        fn parsed_ticket_matches_input(text in "[0-9a-zA-Z-]{20,40}|\\PC*") {
            if let Ok(read) = text.parse::<Ticket>() {
                let plain: String = text
                    .trim()
                    .to_lowercase()
                    .replace('-', "")
                    .replace('o', "0")
                    .replace(['i', 'l'], "1");
                prop_assert_eq!(read.reveal().replace('-', ""), plain);
            }
        }
    }

    #[test]
    fn checksum_detects_most_typos() {
        let text = ticket([0x5a; SECRET_BYTES]).reveal().replace('-', "");
        let (mut typed, mut missed) = (0, 0);
        for position in 0..text.len() {
            for letter in ALPHABET.iter().filter(|letter| text.as_bytes()[position] != **letter) {
                let mut wrong = text.clone().into_bytes();
                wrong[position] = *letter;
                typed += 1;
                missed += usize::from(String::from_utf8(wrong).unwrap().parse::<Ticket>().is_ok());
            }
        }
        assert_eq!(typed, 28 * 31);
        assert!(missed <= 2, "{missed} of {typed}");
    }
}
