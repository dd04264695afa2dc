//! The system state, which Holm replicates beside the application's state machine: one-time
//! tickets, the keys that seal session tokens, session revocations, claims (leases on keys), and
//! revoked access tokens. System commands use the same log and the same snapshots as the
//! application's commands.
//!
//! Each submodule holds one bounded part of the state. A part expires its items by log time, when
//! one of its commands or a [`Command::AdvanceClock`] is applied. Items therefore expire at the
//! same entry on every member.

pub(crate) mod claims;
pub(crate) mod epochs;
pub(crate) mod expired_tokens;
pub(crate) mod keys;
pub(crate) mod local_time;
pub(crate) mod previous_run;
pub(crate) mod records;
pub(crate) mod revoked_tokens;
mod shared;
pub(crate) mod tickets;
pub(crate) mod wrapping;

pub(crate) use shared::{IsolationRecord, LogPosition, SharedState};

use crate::config::token::TokenHash;
use bytes::{BufMut, Bytes, BytesMut};
use claims::ClaimTable;
use epochs::{EpochTable, Subject};
use holm_raft_core::{Index, LogTime, bug};
use holm_state::context::ApplyContext;
use keys::KeyTable;
use revoked_tokens::RevokedTokens;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tickets::TicketTable;

/// The first byte of an encoded command; the rest is postcard. Append new commands and replies at
/// the end and never remove any, because old logs and snapshots must stay readable.
const VERSION: u8 = 1;

/// A command that changes the system state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// A clock entry: only advances log time, which removes all items that have expired.
    AdvanceClock,
    Ticket(tickets::Command),
    Key(keys::Command),
    /// Revokes this subject's sessions.
    Revoke(Subject),
    Claim(claims::Command),
    /// Raises the version of the application's state, unless it is already as high.
    RaiseVersion(u32),
    /// Frees space in the retry cache.
    EvictLargeReplies,
    /// Like `RaiseVersion`, but `on_upgrade` precedes `advance`, which may need its tables.
    SetInitialVersion(u32),
    /// Revokes these access tokens of the HTTP API.
    RevokeTokens(BTreeSet<TokenHash>),
    /// Makes the cluster require protocol level 5, under which a delivery loses no event.
    RaiseProtocol,
    /// Ends a restore or recovery: outboxes and tables continue above this entry's index.
    RaiseEpochFloor,
}

/// The reply to a system command. Replies are cached for retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    ClockAdvanced,
    Ticket(tickets::Reply),
    Key(keys::Reply),
    Revoke(epochs::Reply),
    Claim(claims::Reply),
    VersionRaised,
    RepliesEvicted,
    RevokeTokens(revoked_tokens::Reply),
    Raised,
}

impl Reply {
    /// Returns whether the reply proves that the command was rejected.
    pub(crate) const fn is_rejection(&self) -> bool {
        use tickets::Reply::{Full, Refused, Void};
        match self {
            Self::Ticket(reply) => matches!(reply, Full | Void { .. } | Refused(_)),
            Self::Key(reply) => matches!(reply, keys::Reply::Unknown),
            Self::Revoke(reply) => matches!(reply, epochs::Reply::Full),
            Self::RevokeTokens(reply) => matches!(reply, revoked_tokens::Reply::Full),
            // A release gets `NotHeld` even if it succeeds.
            Self::Claim(claims::Reply::Granted { .. } | claims::Reply::NotHeld) => false,
            Self::Claim(_) => true,
            Self::ClockAdvanced | Self::VersionRaised | Self::RepliesEvicted | Self::Raised => {
                false
            }
        }
    }
}

impl Command {
    /// Encodes the command for the log: a version byte, then postcard.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u8(VERSION);
        bytes.put_slice(&postcard::to_stdvec(self).expect("system commands are serializable"));
        bytes.freeze()
    }

    /// Decodes a system command. Rejects unknown versions and trailing bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => {
                let (command, rest) =
                    postcard::take_from_bytes(rest).map_err(|error| error.to_string())?;
                if rest.is_empty() { Ok(command) } else { Err("bytes are left over".to_owned()) }
            }
            Some((other, _)) => Err(format!("version {other}, this build reads {VERSION}")),
            None => Err("the command is empty".to_owned()),
        }
    }

    /// Returns whether the encoded command only keeps the time or a claim going. Such commands fill
    /// the log of an idle cluster, so they get no note.
    pub(crate) fn is_periodic(encoded: &[u8]) -> bool {
        matches!(
            Self::decode(encoded),
            Ok(Self::AdvanceClock | Self::Claim(claims::Command::Renew { .. }))
        )
    }

    /// Returns whether a retry changes nothing and gets the same reply. Other commands must be
    /// proposed with an idempotency key. A claim (a lease on a key) counts as idempotent although a
    /// retry may extend the lease, because that is harmless.
    pub(crate) const fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Revoke(_))
    }
}

/// The system state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Parts", into = "Parts")]
pub struct State {
    pub(crate) tickets: TicketTable,
    pub(crate) keys: KeyTable,
    pub(crate) epochs: EpochTable,
    pub(crate) claims: ClaimTable,
    revoked_tokens: RevokedTokens,
    /// The version of the application's state.
    pub(crate) version: u32,
    /// Whether the log has had a batch of commands.
    pub(crate) has_batches: bool,
    /// The same for an eviction of replies.
    pub(crate) has_evictions: bool,
    /// The same for the command that sets a new cluster's version.
    pub(crate) has_initial_version: bool,
    /// The same for a [note](super::note). Members then write notes, whichever of them are absent.
    pub(crate) has_notes: bool,
    /// Whether the log has had a command of protocol level 5, other than a revocation.
    has_level_5: bool,
    /// The index of the latest `RaiseEpochFloor`, or 0.
    epoch_floor: u64,
}

/// The snapshot format of the system state: the number and the encoded bytes of each non-empty
/// part. A new part can therefore be added without a new format version.
type Parts = Vec<(u8, Vec<u8>)>;

const TICKETS: u8 = 1;
const KEYS: u8 = 2;
const EPOCHS: u8 = 3;
const CLAIMS: u8 = 4;
const STATE_VERSION: u8 = 5;
/// Parts without bytes, whose presence is the information.
const HAS_BATCHES: u8 = 6;
const HAS_EVICTIONS: u8 = 7;
const HAS_INITIAL_VERSION: u8 = 8;
/// Absent until the first revocation, because 0.1.6 rejects it.
const REVOKED_TOKENS: u8 = 9;
/// Likewise absent until their first command.
const HAS_LEVEL_5: u8 = 10;
const EPOCH_FLOOR: u8 = 11;
const HAS_NOTES: u8 = 12;

impl State {
    /// Applies the system command of the log entry at `index`, whose timestamp is `now`. Each
    /// command goes to one table: one-time tickets, session keys, session revocations (`epochs`),
    /// claims (leases on keys), or revoked access tokens.
    pub(crate) fn apply(&mut self, command: Command, index: Index, now: LogTime) -> Reply {
        match command {
            // Items must expire even if their table gets no command.
            Command::AdvanceClock => {
                self.tickets.expire(now);
                self.keys.expire(now);
                self.epochs.expire(now);
                self.claims.expire(now);
                Reply::ClockAdvanced
            }

            Command::Ticket(command) => {
                self.has_level_5 |= matches!(command, tickets::Command::Redeem { .. });
                Reply::Ticket(self.tickets.apply(command, now))
            }
            Command::Key(command) => Reply::Key(self.keys.apply(command, index, now)),
            Command::Claim(command) => Reply::Claim(self.claims.apply(command, index, now)),
            Command::RevokeTokens(tokens) => {
                Reply::RevokeTokens(self.revoked_tokens.revoke(tokens))
            }

            // A revocation of a user's sessions is kept until all tokens issued before it have
            // expired.
            Command::Revoke(subject) => {
                let retention_ms = self.keys.token_lifetime_ms_max();
                Reply::Revoke(self.epochs.revoke(subject, index, now, retention_ms))
            }

            // The version never falls, so a repeated or late command is harmless.
            Command::SetInitialVersion(version) => {
                self.has_initial_version = true;
                self.apply(Command::RaiseVersion(version), index, now)
            }
            Command::RaiseVersion(version) => {
                self.version = self.version.max(version);
                Reply::VersionRaised
            }

            // The replies are outside this state, which only records that the log had the command.
            Command::EvictLargeReplies => {
                self.has_evictions = true;
                Reply::RepliesEvicted
            }

            Command::RaiseProtocol => {
                self.has_level_5 = true;
                Reply::Raised
            }
            Command::RaiseEpochFloor => {
                self.epoch_floor = index.0;
                self.apply(Command::RaiseProtocol, index, now)
            }
        }
    }

    /// Returns the rules for the application's next command.
    pub(crate) const fn apply_context(&self) -> ApplyContext {
        ApplyContext { epoch_floor: self.epoch_floor, keeps_pending_events: self.has_level_5 }
    }

    /// Returns the log time at which the next item of any part expires.
    pub(crate) fn due(&self) -> Option<LogTime> {
        let due = [
            self.tickets.next_expiry(),
            self.keys.next_expiry(),
            self.epochs.next_expiry(),
            self.claims.next_expiry(),
        ];
        due.into_iter().flatten().min()
    }

    /// Returns whether there may be a session or a ticket. A record counts as a ticket.
    pub(crate) fn has_credentials(&self) -> bool {
        self.keys.policy().is_some() || self.tickets.next_expiry().is_some()
    }

    /// Returns whether the state needs log time (the clock in log entries) to advance: an item will
    /// expire, or session keys are rotated on a schedule.
    pub(crate) fn needs_time(&self) -> bool {
        self.due().is_some() || self.keys.policy().is_some()
    }
}

impl From<State> for Parts {
    /// Encodes each non-empty part of the system state, tagged with its part number.
    fn from(state: State) -> Self {
        let State {
            tickets,
            keys,
            mut epochs,
            claims,
            revoked_tokens,
            version,
            has_batches,
            has_evictions,
            has_initial_version,
            has_notes,
            has_level_5,
            epoch_floor,
        } = state;
        bug!(SnapshotWithoutRevocations => epochs = EpochTable::default());

        let mut parts = Self::new();
        let mut add = |number, bytes: Result<Vec<u8>, postcard::Error>| {
            parts.push((number, bytes.expect("the system state is serializable")));
        };

        if tickets != TicketTable::default() {
            add(TICKETS, postcard::to_stdvec(&tickets));
        }
        if keys != KeyTable::default() {
            add(KEYS, postcard::to_stdvec(&keys));
        }
        if epochs != EpochTable::default() {
            add(EPOCHS, postcard::to_stdvec(&epochs));
        }
        if claims != ClaimTable::default() {
            add(CLAIMS, postcard::to_stdvec(&claims));
        }
        if revoked_tokens != RevokedTokens::default() {
            add(REVOKED_TOKENS, postcard::to_stdvec(&revoked_tokens));
        }
        if epoch_floor > 0 {
            add(EPOCH_FLOOR, postcard::to_stdvec(&epoch_floor));
        }

        // A flag is a part without bytes.
        for (number, is_set) in [
            (HAS_BATCHES, has_batches),
            (HAS_EVICTIONS, has_evictions),
            (HAS_INITIAL_VERSION, has_initial_version),
            (HAS_LEVEL_5, has_level_5),
            (HAS_NOTES, has_notes),
        ] {
            if is_set {
                add(number, Ok(Vec::new()));
            }
        }

        bug!(SnapshotWithoutVersion => return parts);
        if version > 0 {
            add(STATE_VERSION, postcard::to_stdvec(&version));
        }
        parts
    }
}

impl TryFrom<Parts> for State {
    type Error = String;

    /// Decodes the parts of a snapshot into the system state. Rejects unknown part numbers.
    fn try_from(parts: Parts) -> Result<Self, String> {
        let mut state = Self::default();
        for (number, bytes) in parts {
            match number {
                TICKETS => state.tickets = decode_part(number, &bytes)?,
                KEYS => state.keys = decode_part(number, &bytes)?,
                EPOCHS => state.epochs = decode_part(number, &bytes)?,
                CLAIMS => state.claims = decode_part(number, &bytes)?,
                REVOKED_TOKENS => state.revoked_tokens = decode_part(number, &bytes)?,
                EPOCH_FLOOR => state.epoch_floor = decode_part(number, &bytes)?,
                STATE_VERSION => state.version = decode_part(number, &bytes)?,

                // A flag is a part without bytes.
                HAS_BATCHES => state.has_batches = true,
                HAS_EVICTIONS => state.has_evictions = true,
                HAS_INITIAL_VERSION => state.has_initial_version = true,
                HAS_LEVEL_5 => state.has_level_5 = true,
                HAS_NOTES => state.has_notes = true,

                // Skipping a later version's part would make this member diverge.
                other => return Err(format!("unknown part {other} of the system state")),
            }
        }
        Ok(state)
    }
}

fn decode_part<'a, T: Deserialize<'a>>(number: u8, bytes: &'a [u8]) -> Result<T, String> {
    postcard::from_bytes(bytes)
        .map_err(|error| format!("part {number} of the system state: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tickets::TicketHash;

    fn issue() -> Command {
        Command::Ticket(tickets::Command::Issue {
            name: TicketHash([7; 32]),
            purpose: b"join".to_vec(),
            payload: vec![1, 2],
            ttl: 300,
            retention_ms: 5,
            void_after: 1_000,
        })
    }

    #[test]
    fn commands_match_golden_bytes() {
        assert_eq!(Command::AdvanceClock.encode(), [1, 0][..]);
        let golden =
            [&[1, 1, 0][..], &[7; 32], &[4], b"join", &[2, 1, 2], &[172, 2], &[5], &[232, 7]]
                .concat();
        assert_eq!(issue().encode(), golden);
        assert_eq!(Command::decode(&golden), Ok(issue()));
    }

    #[test]
    fn decode_rejects_malformed_command() {
        let bytes = issue().encode();
        for length in 0..bytes.len() {
            assert!(Command::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        for (offset, value) in [(0, 2), (1, 99), (2, 99)] {
            let mut changed = bytes.to_vec();
            changed[offset] = value;
            assert!(Command::decode(&changed).is_err(), "byte {offset} is {value}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(Command::decode(&longer), Err("bytes are left over".to_owned()));
    }

    #[test]
    fn snapshot_matches_golden_bytes() {
        let mut state = State::default();
        assert_eq!(postcard::to_stdvec(&state).unwrap(), [0]);
        state.apply(issue(), Index(1), LogTime(500));
        let times = [&[160, 6], &[232, 7]];
        let part =
            [&[1][..], &[7; 32], &[4], b"join", &[2, 1, 2], times[0], times[1], &[0, 0]].concat();
        let golden = [&[1, TICKETS, u8::try_from(part.len()).unwrap()][..], &part].concat();
        assert_eq!(postcard::to_stdvec(&state).unwrap(), golden);
        assert_eq!(postcard::from_bytes::<State>(&golden).unwrap(), state);
        let unknown = postcard::to_stdvec(&vec![(200_u8, vec![0_u8])]).unwrap();
        assert!(postcard::from_bytes::<State>(&unknown).is_err());
        let error = State::try_from(vec![(200, vec![0])]).unwrap_err();
        assert_eq!(error, "unknown part 200 of the system state");
    }

    #[test]
    fn initial_version_matches_golden_bytes() {
        let command = Command::SetInitialVersion(2);
        let mut state = State::default();
        state.apply(command, Index(3), LogTime(0));

        let golden = [2, HAS_INITIAL_VERSION, 0, STATE_VERSION, 1, 2];
        assert_eq!(postcard::to_stdvec(&state).unwrap(), golden);
        assert_eq!(postcard::from_bytes::<State>(&golden).unwrap(), state);
    }

    #[test]
    fn level_5_matches_golden_bytes() {
        assert_eq!(Command::RaiseProtocol.encode(), [1, 9][..]);
        assert_eq!(Command::RaiseEpochFloor.encode(), [1, 10][..]);

        let name = TicketHash([7; 32]);
        let redeem = tickets::Command::Redeem { name, purpose: vec![1], consumer: vec![2] };
        let golden = [&[1, 1, 4][..], &[7; 32], &[1, 1, 1, 2]].concat();
        assert_eq!(Command::Ticket(redeem).encode(), golden);

        let mut state = State::default();
        state.apply(Command::RaiseEpochFloor, Index(3), LogTime(0));
        let golden = [2, EPOCH_FLOOR, 1, 3, HAS_LEVEL_5, 0];
        assert_eq!(postcard::to_stdvec(&state).unwrap(), golden);
        assert_eq!(postcard::from_bytes::<State>(&golden).unwrap(), state);
    }

    #[test]
    fn revoked_tokens_match_golden_bytes() {
        let command = Command::RevokeTokens([TokenHash([7; 32])].into());
        let golden = [&[1, 8, 1][..], &[7; 32]].concat();
        assert_eq!(command.encode(), golden);
        assert_eq!(Command::decode(&golden), Ok(command.clone()));

        let mut state = State::default();
        state.apply(command, Index(3), LogTime(0));
        let golden = [&[1, REVOKED_TOKENS, 33, 1][..], &[7; 32]].concat();
        assert_eq!(postcard::to_stdvec(&state).unwrap(), golden);
        assert_eq!(postcard::from_bytes::<State>(&golden).unwrap(), state);
    }

    #[test]
    fn revocations_and_claims_match_golden() {
        let mut state = State::default();
        state.apply(Command::Revoke(Subject([3; 8])), Index(5), LogTime(1));
        let claim = claims::Command::Claim {
            key: b"host-1".to_vec(),
            member: 2,
            holder: 9,
            duration_ms: 50,
        };
        state.apply(Command::Claim(claim), Index(6), LogTime(2));
        let epochs = [&[1][..], &[3; 8], &[5], &[0xc1, 0xcf, 0x24]].concat();
        let claims = [&[1, 6][..], b"host-1", &[2, 9, 6, 52]].concat();
        let part =
            |number, bytes: &[u8]| [&[number, u8::try_from(bytes.len()).unwrap()], bytes].concat();
        let golden = [&[2][..], &part(EPOCHS, &epochs), &part(CLAIMS, &claims)].concat();
        assert_eq!(postcard::to_stdvec(&state).unwrap(), golden);
        assert_eq!(postcard::from_bytes::<State>(&golden).unwrap(), state);
    }
}
