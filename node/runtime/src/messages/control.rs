//! Control messages: the messages between members that are not part of the Raft protocol. The first
//! byte of an encoded message is its kind. Integers are little-endian, and are u64 unless stated
//! otherwise.
//!
//! ```text
//!  1  ready                │ nothing, or a byte if the member keeps its log in memory
//!  2  formed               │ configuration
//!  3  formed without you   │
//!  4  overview             │ see the module `overview`
//!  5  repair request       │ first │ last
//!  6  repair offer         │ committed u8 │ before: term │ index │ entries
//!  7  members              │ index │ configuration
//!  8  call to the leader   │ boot │ number │ LeaderRequest (postcard)
//!  9  leader's response    │ boot │ number │ LeaderResponse (postcard)
//! 16  call                 │ boot │ number │ request
//! 17  response             │ boot │ number │ 0 u8 │ response, or 1: not served, 2: busy
//! 17  announcement         │ 0 │ u64::MAX │ 0 u8 │ base timeout │ effective timeout │ heartbeat
//!                          │ (all in milliseconds) │ chosen leader, or 0 │ priority u8
//!                          │ health u8 (1: can lead, 2: can only follow)
//!                          │ optional: sync time │ a quorum's sync time
//!                          │ optional: callers u8 (1: none)
//!                          │ optional: idle heartbeat │ ignored bytes
//! 17  report               │ 0 │ u64::MAX │ 1 u8 │ epoch │ Report (`holm_raft_core`)
//! 18  call for the status  │ boot │ number
//! 18  maintenance call     │ boot │ number │ request (postcard)
//! 18  capabilities call    │ boot │ number │ 2 u8; the response is in `maintenance.rs`
//! 19  call ended           │ boot │ number
//! 32  chain request        │ the recipients' ids (postcard)
//! 33  chain                │ Chain (postcard)
//! 34  version              │ the version of the application's state u32
//! 35  batch                │ forwarded proposals or their responses (`message_batch.rs`)
//! 36  last entry call      │ boot │ number; the response is the entry's term │ index
//! 37  fetch call           │ boot │ number │ FetchRequest (postcard); the response is the
//!                          │ snapshot's term │ index │ length │ checksum (postcard) │ data
//! 38  forwarded request    │ boot │ number │ a non-member's Party and JoinRequest; the response
//!                          │ is a JoinResponse (`join_protocol.rs`)
//! 39  introduction         │ Introduction (postcard)
//! 40  stamp                │ Stamp (postcard) │ ignored bytes
//! 48  staged               │ the fingerprint of the sender's backup, 16 bytes
//! 49  restored             │ Origin (`origin.rs`)
//!     an entry             │ term │ index │ time │ kind u8 │ length u32 │ data
//! ```

mod overview;

pub(crate) use overview::Overview;

use crate::cluster::members::{LeaderRequest, LeaderResponse, StorageKind};
use crate::messages::endorsement::{Chain, Introduction};
use crate::messages::maintenance::QUERY;
use crate::messages::message_batch::MessageBatch;
use crate::messages::origin::{Fingerprint, Origin};
use crate::messages::stamp::Stamp;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{
    Announcement, Boot, Configuration, Entry, EntryId, EntryKind, Index, LogTime, NodeId, Report,
    Term, bug,
};
use holm_transport::Epoch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The first byte of an encoded message.
mod kind {
    pub(super) const READY: u8 = 1;
    pub(super) const FORMED: u8 = 2;
    pub(super) const FORMED_WITHOUT_YOU: u8 = 3;
    pub(super) const OVERVIEW: u8 = 4;
    pub(super) const REPAIR_REQUEST: u8 = 5;
    pub(super) const REPAIR_OFFER: u8 = 6;
    pub(super) const MEMBERS: u8 = 7;
    pub(super) const LEADER_CALL: u8 = 8;
    pub(super) const LEADER_RESPONSE: u8 = 9;
    pub(super) const SERVICE_CALL: u8 = 16;
    /// Also the kind of announcements and reports.
    pub(super) const RESPONSE: u8 = 17;
    /// Also the kind of maintenance calls and calls for the capabilities.
    pub(super) const STATUS_CALL: u8 = 18;
    pub(super) const CALL_CANCELLED: u8 = 19;
    pub(super) const CHAIN_REQUEST: u8 = 32;
    pub(super) const CHAIN: u8 = 33;
    pub(super) const VERSION: u8 = 34;
    pub(super) const BATCH: u8 = 35;
    pub(super) const LAST_ENTRY_CALL: u8 = 36;
    pub(super) const FETCH_CALL: u8 = 37;
    pub(super) const NON_MEMBER_CALL: u8 = 38;
    pub(super) const INTRODUCTION: u8 = 39;
    pub(super) const STAMP: u8 = 40;
    pub(super) const STAGED: u8 = 48;
    pub(super) const RESTORED: u8 = 49;
}

/// The status byte of a response.
mod status {
    pub(super) const SUCCESS: u8 = 0;
    pub(super) const UNSERVED: u8 = 1;
    pub(super) const BUSY: u8 = 2;
    pub(super) const BROKEN: u8 = u8::MAX;
}

/// The health byte of an announcement.
mod health {
    pub(super) const CANNOT_FOLLOW: u8 = 0;
    pub(super) const CAN_LEAD: u8 = 1;
    pub(super) const CAN_ONLY_FOLLOW: u8 = 2;
}

/// The byte for the callers in an announcement with [`Callers::Absent`].
const NO_CALLERS: u8 = 1;

/// Whether proposals, reads or watches on a member may be waiting for commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    Possible,
    Absent,
}

/// The boot id, the call number and the status byte that mark a response as an announcement.
const ANNOUNCEMENT_PREFIX: [u8; 17] =
    [0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 255, 0];
/// The same for a report.
const REPORT_PREFIX: [u8; 17] = [0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 255, 1];

/// A message between members that is not part of the Raft protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlMessage {
    /// The sender has empty storage, and is ready to form the cluster.
    Ready(StorageKind),
    /// The cluster is formed with this configuration, which includes the recipient.
    Formed(Configuration),
    /// The cluster is formed, and the recipient is not one of its voters.
    FormedWithoutYou,
    /// The sender is ready to form the cluster from the backup with this fingerprint.
    Staged(Fingerprint),
    /// The cluster is formed from a backup, and the recipient is one of its founders.
    Restored(Box<Origin>),
    /// The leader reports each member's progress.
    Overview(Overview),
    /// The sender's timeouts and priority. It is encoded as the response to a call that no member
    /// makes.
    Announcement(Announcement, Callers),
    /// The sender's epoch, and its Raft core's report. It is encoded likewise.
    Report(Epoch, Bytes),
    /// The sender's log is corrupt, and the sender requests the entries in this range.
    RepairRequest(RangeInclusive<Index>),
    RepairOffer(RepairOffer),
    /// The sender vouches that this configuration is committed at this index, so that a recipient
    /// with an older log accepts connections from the configuration's members.
    Members(Index, Configuration),
    /// The sender requests endorsement chains, with which it can prove its membership to the
    /// members with these ids. Without ids, it requests the committed configuration.
    ChainRequest(BTreeSet<u64>),
    /// An endorsement chain for one of the requested recipients.
    Chain(Chain),
    /// A member's credential, on its way to or from the witness.
    Introduction(Box<Introduction>),
    /// The version of the application's state that the sender has applied.
    Version(u32),
    /// The hash of the sender's state at one entry.
    Stamp(Stamp),
    /// Forwarded proposals, or the responses to them.
    Batch(MessageBatch),
    /// A remote procedure call.
    Call(CallNumber, Call),
    Response(CallNumber, RpcResponse),
    /// The caller no longer waits for the response to this call.
    CallCancelled(CallNumber),
}

/// The leader's view of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WitnessFlags {
    pub(crate) is_active: bool,
    pub(crate) is_redundant: bool,
}

impl WitnessFlags {
    const ACTIVE: u8 = 1;
    const REDUNDANT: u8 = 2;

    const fn encode(self) -> u8 {
        let active = if self.is_active { Self::ACTIVE } else { 0 };
        let redundant = if self.is_redundant { Self::REDUNDANT } else { 0 };
        active | redundant
    }

    const fn decode(byte: u8) -> Self {
        Self { is_active: byte & Self::ACTIVE != 0, is_redundant: byte & Self::REDUNDANT != 0 }
    }
}

/// The entries that a member offers for the repair of a peer's log: as many as fit in one message,
/// starting at the first missing entry. The offer is empty if the sender lacks that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairOffer {
    /// Whether the sender is the leader and all offered entries are committed.
    pub(crate) committed: bool,
    /// The entry that precedes the offered ones in the sender's log. In an empty offer, this is the
    /// last entry of the sender's log.
    pub(crate) before: EntryId,
    pub(crate) entries: Vec<Entry>,
}

/// Identifies one of a member's outgoing calls. The boot id lets a restarted member ignore
/// responses to calls from before the restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallNumber {
    pub(crate) boot: Boot,
    pub(crate) number: u64,
}

/// An RPC request to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// A membership change or a leadership transfer, sent to the leader.
    Leader(LeaderRequest),
    /// A request for the application that embeds the called member (`Node::serve_calls`).
    Service(Bytes),
    /// A request for the called member's postcard-encoded `Status`.
    Status,
    /// A request for the called member's capabilities.
    Capabilities,
    /// A non-empty request for the called member's maintenance task.
    Maintenance(Bytes),
    /// A request for the id of the last entry in the called member's log.
    LastEntry,
    Fetch(FetchRequest),
    /// A non-member's request, which the witness forwards to a data member.
    NonMember(Bytes),
}

/// A request for a chunk of a full snapshot, from a member that has lost its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchRequest {
    /// The index that the snapshot must reach, so that the caller's log continues it.
    pub(crate) index_min: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// The response to a remote procedure call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RpcResponse {
    Leader(LeaderResponse),
    /// The response to any other call.
    Service(Result<Bytes, CallError>),
}

impl RpcResponse {
    /// Returns the response to `Call::LastEntry`.
    pub(crate) fn last_entry(last: EntryId) -> Self {
        let mut buffer = BytesMut::new();
        encode_entry_id(last, &mut buffer);
        Self::Service(Ok(buffer.freeze()))
    }

    /// Decodes the response to `Call::LastEntry`.
    pub(crate) fn into_last_entry(self) -> Option<EntryId> {
        let Self::Service(Ok(mut buffer)) = self else { return None };
        decode_entry_id(&mut buffer)
    }

    /// Encodes the response to the call `number` as a control message.
    fn encode(&self, number: CallNumber) -> Bytes {
        let result = match self {
            Self::Leader(response) => return encode_call(kind::LEADER_RESPONSE, number, response),
            Self::Service(result) => result,
        };

        let mut buffer = BytesMut::new();
        number.encode_into(kind::RESPONSE, &mut buffer);
        match result {
            Ok(response) => {
                buffer.put_u8(status::SUCCESS);
                buffer.put_slice(response);
            }
            Err(CallError::Unserved) => buffer.put_u8(status::UNSERVED),
            Err(CallError::Busy) => buffer.put_u8(status::BUSY),
            // The other errors occur only on the caller's side, and are never sent.
            Err(_) => buffer.put_u8(status::BROKEN),
        }
        buffer.freeze()
    }
}

/// The reason why a remote procedure call has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The call was not sent, because the peer is not connected or its send queue is full.
    #[error("the member is not connected")]
    Unreachable,
    /// The call was sent and may have taken effect, but no response arrived.
    #[error("the member did not respond")]
    Broken,
    /// The call arrived, but the peer has no service that handles calls.
    #[error("the member serves no calls")]
    Unserved,
    /// The caller or the peer has too many calls in flight.
    #[error("too many calls are in flight")]
    Busy,
    /// The call exceeds the size limit of control messages.
    #[error("the call is too large")]
    TooLong,
}

/// The error of decoding a control message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ControlMessageError {
    #[error("an unknown control message")]
    Unknown,
    #[error("a malformed control message")]
    Malformed,
}

impl ControlMessage {
    /// Whether a witness may send this message. None of these reads or changes replicated data,
    /// or decides who is a member, except for forwarded ones that are authenticated end to end.
    pub(crate) fn is_allowed_from_witness(&self) -> bool {
        bug!(WitnessOffersRepairs => if let Self::RepairOffer(_) = self { return true });
        matches!(
            self,
            Self::Ready(_)
                | Self::Announcement(..)
                | Self::Report(..)
                | Self::Introduction(_)
                | Self::Call(_, Call::Status | Call::NonMember(_))
                | Self::Response(_, RpcResponse::Service(_))
                | Self::CallCancelled(_)
        )
    }

    /// Encodes the message as a kind byte followed by its fields.
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        match self {
            Self::Ready(StorageKind::Disk) => buffer.put_u8(kind::READY),
            // A second byte marks a member that keeps its log in memory.
            Self::Ready(StorageKind::Memory) => buffer.put_slice(&[kind::READY, 1]),
            Self::Formed(configuration) => {
                buffer.put_u8(kind::FORMED);
                buffer.put_slice(&configuration.encode());
            }
            Self::FormedWithoutYou => buffer.put_u8(kind::FORMED_WITHOUT_YOU),
            Self::Staged(fingerprint) => {
                buffer.put_u8(kind::STAGED);
                buffer.put_u128_le(fingerprint.0);
            }
            Self::Restored(origin) => {
                buffer.put_u8(kind::RESTORED);
                buffer.put_slice(&origin.encode());
            }

            Self::Overview(overview) => {
                buffer.put_u8(kind::OVERVIEW);
                overview.encode_into(&mut buffer);
            }
            Self::Announcement(announcement, callers) => {
                encode_announcement(announcement, *callers, &mut buffer)
            }
            Self::Report(epoch, report) => return encode_report(*epoch, report),
            Self::Version(version) => {
                buffer.put_u8(kind::VERSION);
                buffer.put_u32_le(*version);
            }
            Self::Stamp(stamp) => return encode_with_kind(kind::STAMP, stamp),

            Self::RepairRequest(missing) => {
                buffer.put_u8(kind::REPAIR_REQUEST);
                buffer.put_u64_le(missing.start().0);
                buffer.put_u64_le(missing.end().0);
            }
            Self::RepairOffer(offer) => {
                buffer.put_u8(kind::REPAIR_OFFER);
                offer.encode_into(&mut buffer);
            }

            Self::Members(index, configuration) => {
                buffer.put_u8(kind::MEMBERS);
                buffer.put_u64_le(index.0);
                buffer.put_slice(&configuration.encode());
            }
            Self::ChainRequest(recipients) => {
                return encode_with_kind(kind::CHAIN_REQUEST, recipients);
            }
            Self::Chain(chain) => return encode_with_kind(kind::CHAIN, chain),
            Self::Introduction(introduction) => {
                return encode_with_kind(kind::INTRODUCTION, introduction);
            }

            Self::Batch(batch) => {
                buffer.put_u8(kind::BATCH);
                batch.encode_into(&mut buffer);
            }

            Self::Call(number, call) => return call.encode(*number),
            Self::Response(number, response) => return response.encode(*number),
            Self::CallCancelled(number) => number.encode_into(kind::CALL_CANCELLED, &mut buffer),
        }
        buffer.freeze()
    }

    /// Decodes a control message, whose first byte is its kind.
    pub(crate) fn decode(mut buffer: Bytes) -> Result<Self, ControlMessageError> {
        let kind = buffer.try_get_u8().map_err(|_| ControlMessageError::Unknown)?;
        let decoded = match kind {
            // A second byte marks a member that keeps its log in memory.
            kind::READY if buffer.is_empty() => Some(Self::Ready(StorageKind::Disk)),
            kind::READY => Some(Self::Ready(StorageKind::Memory)),
            kind::FORMED => Configuration::decode(buffer).ok().map(Self::Formed),
            kind::FORMED_WITHOUT_YOU => Some(Self::FormedWithoutYou),
            kind::STAGED => buffer.try_get_u128_le().ok().map(Fingerprint).map(Self::Staged),
            kind::RESTORED => Origin::decode(buffer).map(Box::new).map(Self::Restored),

            kind::OVERVIEW => Overview::decode(buffer).map(Self::Overview),
            kind::VERSION => buffer.try_get_u32_le().ok().map(Self::Version),
            kind::STAMP => postcard::from_bytes(&buffer).ok().map(Self::Stamp),

            kind::REPAIR_REQUEST => decode_repair_range(buffer).map(Self::RepairRequest),
            kind::REPAIR_OFFER => RepairOffer::decode(buffer).map(Self::RepairOffer),

            kind::MEMBERS => {
                decode_members(buffer).map(|(index, members)| Self::Members(index, members))
            }
            kind::CHAIN_REQUEST => postcard::from_bytes(&buffer).ok().map(Self::ChainRequest),
            kind::CHAIN => postcard::from_bytes(&buffer).ok().map(Self::Chain),
            kind::INTRODUCTION => postcard::from_bytes(&buffer).ok().map(Self::Introduction),

            kind::BATCH => MessageBatch::decode(buffer).map(Self::Batch),

            kind::LEADER_CALL => {
                decode_call(&buffer).map(|(id, request)| Self::Call(id, Call::Leader(request)))
            }
            kind::SERVICE_CALL => {
                CallNumber::decode(&mut buffer).map(|id| Self::Call(id, Call::Service(buffer)))
            }
            // Three calls share this kind, and differ in the bytes after the call number.
            kind::STATUS_CALL => CallNumber::decode(&mut buffer).map(|id| match &buffer[..] {
                [] => Self::Call(id, Call::Status),
                QUERY => Self::Call(id, Call::Capabilities),
                _ => Self::Call(id, Call::Maintenance(buffer)),
            }),
            kind::LAST_ENTRY_CALL => {
                CallNumber::decode(&mut buffer).map(|id| Self::Call(id, Call::LastEntry))
            }
            kind::FETCH_CALL => {
                decode_call(&buffer).map(|(id, request)| Self::Call(id, Call::Fetch(request)))
            }
            kind::NON_MEMBER_CALL => {
                CallNumber::decode(&mut buffer).map(|id| Self::Call(id, Call::NonMember(buffer)))
            }
            kind::CALL_CANCELLED => CallNumber::decode(&mut buffer).map(Self::CallCancelled),

            kind::LEADER_RESPONSE => decode_call(&buffer)
                .map(|(id, response)| Self::Response(id, RpcResponse::Leader(response))),
            kind::RESPONSE => Self::decode_response(buffer),

            _ => return Err(ControlMessageError::Unknown),
        };
        decoded.ok_or(ControlMessageError::Malformed)
    }

    /// Decodes a message of the kind `RESPONSE`. `buffer` starts after the kind byte.
    fn decode_response(mut buffer: Bytes) -> Option<Self> {
        // These two are encoded as responses to a call that no member makes.
        if buffer.starts_with(&ANNOUNCEMENT_PREFIX) {
            let fields = buffer.slice(ANNOUNCEMENT_PREFIX.len()..);
            return decode_announcement(fields);
        }
        if buffer.starts_with(&REPORT_PREFIX) {
            return decode_report(&buffer[REPORT_PREFIX.len()..]);
        }

        let number = CallNumber::decode(&mut buffer)?;
        let response = match buffer.try_get_u8().ok()? {
            status::SUCCESS => Ok(buffer),
            status::UNSERVED => Err(CallError::Unserved),
            status::BUSY => Err(CallError::Busy),
            _ => Err(CallError::Broken),
        };
        Some(Self::Response(number, RpcResponse::Service(response)))
    }
}

impl Call {
    /// Encodes the call as a control message: its kind, its number and its request.
    fn encode(&self, number: CallNumber) -> Bytes {
        let without_request = |kind| {
            let mut buffer = BytesMut::new();
            number.encode_into(kind, &mut buffer);
            buffer.freeze()
        };

        match self {
            Self::Leader(request) => encode_call(kind::LEADER_CALL, number, request),
            Self::Service(request) => number.encode_with(kind::SERVICE_CALL, request),
            Self::Status => without_request(kind::STATUS_CALL),
            // These two reuse the kind of a status call, to which every release responds.
            Self::Capabilities => number.encode_with(kind::STATUS_CALL, QUERY),
            Self::Maintenance(request) => number.encode_with(kind::STATUS_CALL, request),
            Self::LastEntry => without_request(kind::LAST_ENTRY_CALL),
            Self::Fetch(request) => encode_call(kind::FETCH_CALL, number, request),
            Self::NonMember(request) => number.encode_with(kind::NON_MEMBER_CALL, request),
        }
    }
}

impl RepairOffer {
    /// The length of an encoded offer without entries.
    pub(crate) const HEADER_BYTES: usize = 18;

    /// Appends the encoded offer to `buffer`.
    fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u8(u8::from(self.committed));
        encode_entry_id(self.before, buffer);

        for entry in &self.entries {
            encode_entry_id(entry.id, buffer);
            buffer.put_u64_le(entry.time.0);
            buffer.put_u8(entry.kind.code());
            let length = u32::try_from(entry.data.len()).expect("an entry fits a segment");
            buffer.put_u32_le(length);
            buffer.put_slice(&entry.data);
        }
    }

    /// Decodes a repair offer. Returns `None` if the data is malformed or truncated.
    fn decode(mut buffer: Bytes) -> Option<Self> {
        let committed = match buffer.try_get_u8().ok()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let before = decode_entry_id(&mut buffer)?;

        let mut entries = Vec::new();
        while buffer.has_remaining() {
            let id = decode_entry_id(&mut buffer)?;
            let time = LogTime(buffer.try_get_u64_le().ok()?);
            let kind = EntryKind::from_code(buffer.try_get_u8().ok()?)?;
            let length = usize::try_from(buffer.try_get_u32_le().ok()?).ok()?;
            if length > buffer.remaining() {
                return None;
            }
            entries.push(Entry { id, time, kind, data: buffer.split_to(length) });
        }
        Some(Self { committed, before, entries })
    }
}

impl CallNumber {
    /// Appends the message kind `kind` and this call number to `buffer`.
    fn encode_into(self, kind: u8, buffer: &mut BytesMut) {
        buffer.put_u8(kind);
        buffer.put_u64_le(self.boot.0);
        buffer.put_u64_le(self.number);
    }

    /// Encodes a whole message: `kind`, this call number and `request`.
    fn encode_with(self, kind: u8, request: &[u8]) -> Bytes {
        [&[kind][..], &self.boot.0.to_le_bytes(), &self.number.to_le_bytes(), request]
            .concat()
            .into()
    }

    fn decode(buffer: &mut Bytes) -> Option<Self> {
        let boot = Boot(buffer.try_get_u64_le().ok()?);
        Some(Self { boot, number: buffer.try_get_u64_le().ok()? })
    }
}

/// Encodes a member's timeouts, priority and health. The message poses as the response to a call
/// that no member makes.
fn encode_announcement(announcement: &Announcement, callers: Callers, buffer: &mut BytesMut) {
    buffer.put_u8(kind::RESPONSE);
    buffer.put_slice(&ANNOUNCEMENT_PREFIX);

    buffer.put_u64_le(announcement.base_timeout_millis);
    buffer.put_u64_le(announcement.effective_timeout_millis);
    buffer.put_u64_le(announcement.heartbeat_millis);
    buffer.put_u64_le(announcement.chosen_leader.map_or(0, |node| node.0));

    let health = if announcement.can_lead {
        health::CAN_LEAD
    } else if announcement.can_follow {
        health::CAN_ONLY_FOLLOW
    } else {
        health::CANNOT_FOLLOW
    };
    buffer.put_slice(&[announcement.priority, health]);

    if let Some(own) = announcement.sync_millis
        && let Some(quorum) = announcement.quorum_sync_millis
    {
        buffer.put_u64_le(own);
        buffer.put_u64_le(quorum);
        buffer.put_u8(if callers == Callers::Absent { NO_CALLERS } else { 0 });
        if let Some(millis) = announcement.idle_heartbeat_millis {
            buffer.put_u64_le(millis);
        }
    }
}

/// Decodes an announcement. Further bytes are ignored, so that a later version can add fields.
fn decode_announcement(mut buffer: Bytes) -> Option<ControlMessage> {
    let mut announcement = Announcement::default();
    announcement.base_timeout_millis = buffer.try_get_u64_le().ok()?;
    announcement.effective_timeout_millis = buffer.try_get_u64_le().ok()?;
    announcement.heartbeat_millis = buffer.try_get_u64_le().ok()?;

    // Member ids start at 1, so 0 stands for no member.
    let chosen = buffer.try_get_u64_le().ok()?;
    announcement.chosen_leader = (chosen != 0).then_some(NodeId(chosen));
    announcement.priority = buffer.try_get_u8().ok()?;

    let health = buffer.try_get_u8().ok()?;
    announcement.can_lead = health == health::CAN_LEAD;
    announcement.can_follow = health != health::CANNOT_FOLLOW;

    // The sync times, the callers and the idle interval are optional.
    let mut callers = Callers::Possible;
    if let Ok(own) = buffer.try_get_u64_le()
        && let Ok(quorum) = buffer.try_get_u64_le()
    {
        announcement.sync_millis = Some(own);
        announcement.quorum_sync_millis = Some(quorum);
        if buffer.try_get_u8() == Ok(NO_CALLERS) {
            callers = Callers::Absent;
        }
        announcement.idle_heartbeat_millis = buffer.try_get_u64_le().ok();
    }
    Some(ControlMessage::Announcement(announcement, callers))
}

/// Encodes the Raft core's report as the response to a call that no member makes.
fn encode_report(epoch: Epoch, report: &[u8]) -> Bytes {
    [&[kind::RESPONSE][..], &REPORT_PREFIX, &epoch.0.to_le_bytes(), report].concat().into()
}

fn decode_report(mut bytes: &[u8]) -> Option<ControlMessage> {
    let epoch = Epoch(bytes.try_get_u64_le().ok()?);

    // The driver warns of an undecodable message, whereas the core would only count it.
    Report::decode(bytes).map(|_| ControlMessage::Report(epoch, Bytes::copy_from_slice(bytes)))
}

fn encode_entry_id(id: EntryId, buffer: &mut BytesMut) {
    buffer.put_u64_le(id.term.0);
    buffer.put_u64_le(id.index.0);
}

fn decode_entry_id(buffer: &mut Bytes) -> Option<EntryId> {
    let term = Term(buffer.try_get_u64_le().ok()?);
    Some(EntryId::new(term, Index(buffer.try_get_u64_le().ok()?)))
}

/// Decodes the first and last index of a repair request. Returns `None` if the range is empty,
/// starts at index 0, or is followed by more bytes.
fn decode_repair_range(mut buffer: Bytes) -> Option<RangeInclusive<Index>> {
    let first = Index(buffer.try_get_u64_le().ok()?);
    let last = Index(buffer.try_get_u64_le().ok()?);
    (buffer.is_empty() && Index(0) < first && first <= last).then_some(first..=last)
}

/// Decodes the index and the non-empty configuration of a `ControlMessage::Members`.
fn decode_members(mut buffer: Bytes) -> Option<(Index, Configuration)> {
    let index = Index(buffer.try_get_u64_le().ok()?);
    let configuration = Configuration::decode(buffer).ok()?;
    (!configuration.is_empty()).then_some((index, configuration))
}

/// Encodes a call or a response: the kind byte, then the rest in postcard.
fn encode_call(kind: u8, CallNumber { boot, number }: CallNumber, value: &impl Serialize) -> Bytes {
    encode_with_kind(kind, &(boot.0, number, value))
}

fn encode_with_kind(kind: u8, value: &impl Serialize) -> Bytes {
    postcard::to_extend(value, vec![kind])
        .expect("integers and strings are always serializable")
        .into()
}

/// Decodes the call number and the payload of a call or a response. `buffer` starts
/// after the kind byte.
fn decode_call<T: DeserializeOwned>(buffer: &[u8]) -> Option<(CallNumber, T)> {
    let ((boot, number, value), rest) = postcard::take_from_bytes(buffer).ok()?;
    rest.is_empty().then_some((CallNumber { boot: Boot(boot), number }, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::{Attempt, Change, Risk};
    use holm_raft_core::{Incarnation, Member, MemberId};
    use holm_state::stamp::StateDigest;
    use std::collections::BTreeMap;

    fn configuration() -> Configuration {
        let id = MemberId::new(NodeId(3), Incarnation(7));
        Configuration::new([Member { id, info: Bytes::from_static(b"info") }])
    }

    /// Concatenates a kind byte, little-endian integers, and trailing bytes.
    fn bytes(first: u8, numbers: &[u64], rest: &[u8]) -> Vec<u8> {
        let numbers: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        [&[first][..], &numbers, rest].concat()
    }

    /// Messages with their encodings, which must never change.
    fn golden() -> Vec<(ControlMessage, Vec<u8>)> {
        let (disk, memory) = (StorageKind::Disk, StorageKind::Memory);
        let members = configuration().encode();
        let matched = BTreeMap::from([(NodeId(1), 7), (NodeId(2), 5)]);
        let id = |index| EntryId::new(Term(2), Index(index));
        let (time, kind, data) = (LogTime(7), EntryKind::Command, Bytes::from_static(b"three"));
        let entries = vec![Entry { id: id(3), time, kind, data }];
        let offer = RepairOffer { committed: true, before: id(2), entries };
        let offered = bytes(1, &[2, 2, 2, 3, 7], b"\x01\x05\0\0\0three");
        let number = CallNumber { boot: Boot(300), number: 1 };
        let call = |call| ControlMessage::Call(number, call);
        let response = |response| ControlMessage::Response(number, RpcResponse::Service(response));
        let (change, allow) = (Change::Promote { node: 4 }, vec![Risk::NoQuorum]);
        let change = LeaderRequest::Change { change, expect: 5, allow, attempt: Attempt::Retry };
        let transfer = LeaderRequest::Transfer { to: Some(2) };
        let changed = RpcResponse::Leader(LeaderResponse::Changed { index: 6 });
        // The epoch, and a leader's response with one bound and one leadership.
        let (header, position) = ([5, 1, 2, 66, 300, 1, 1], [3, 9, 3, 1, 3, 9]);
        let report = [&header[..], &position, &[3, 8, 1, 2, 77], &position, &[1, 3, 99, 2, 6]];
        let report = bytes(1, &report.concat(), b"");
        let decoded =
            ControlMessage::Report(Epoch(5), Report::decode(&report[9..]).unwrap().encode());
        let digest = StateDigest {
            exact: 1,
            unordered: 2,
            is_own_method: true,
            version: 3,
            reliability: None,
        };
        let stamp = Stamp { index: 9, digest, executable: 4, is_contradicted: true };
        vec![
            (ControlMessage::Stamp(stamp), vec![40, 9, 1, 2, 1, 3, 0, 4, 1]),
            (decoded, bytes(17, &[0, u64::MAX], &report)),
            (ControlMessage::Ready(disk), vec![1]),
            (ControlMessage::Ready(memory), vec![1, 1]),
            (ControlMessage::Formed(configuration()), bytes(2, &[], &members)),
            (ControlMessage::FormedWithoutYou, vec![3]),
            (
                ControlMessage::Overview(Overview {
                    term: 3,
                    last: 9,
                    matched,
                    ..Overview::default()
                }),
                bytes(4, &[3, 9, 1, 7, 2, 5], b""),
            ),
            (ControlMessage::RepairRequest(Index(3)..=Index(9)), bytes(5, &[3, 9], b"")),
            (ControlMessage::RepairOffer(offer), bytes(6, &[], &offered)),
            (ControlMessage::Members(Index(7), configuration()), bytes(7, &[7], &members)),
            // Postcard encodes 300 as 0xac 0x02.
            (call(Call::Leader(change)), vec![8, 0xac, 2, 1, 0, 1, 4, 5, 1, 0, 1]),
            (call(Call::Leader(transfer)), vec![8, 0xac, 2, 1, 1, 1, 2]),
            (ControlMessage::Response(number, changed), vec![9, 0xac, 2, 1, 0, 6]),
            (call(Call::Service(Bytes::from_static(b"?"))), bytes(16, &[300, 1], b"?")),
            (response(Ok(Bytes::from_static(b"!"))), bytes(17, &[300, 1], b"\0!")),
            (response(Err(CallError::Unserved)), bytes(17, &[300, 1], &[1])),
            (response(Err(CallError::Busy)), bytes(17, &[300, 1], &[2])),
            (call(Call::Capabilities), bytes(18, &[300, 1], &[2])),
            (call(Call::Status), bytes(18, &[300, 1], b"")),
            (call(Call::Maintenance(Bytes::from_static(b"?"))), bytes(18, &[300, 1], b"?")),
            (ControlMessage::CallCancelled(number), bytes(19, &[300, 1], b"")),
            (call(Call::NonMember(Bytes::from_static(b"?"))), bytes(38, &[300, 1], b"?")),
            (call(Call::LastEntry), bytes(36, &[300, 1], b"")),
            (
                ControlMessage::Response(number, RpcResponse::last_entry(id(3))),
                bytes(17, &[300, 1], &bytes(0, &[2, 3], b"")),
            ),
        ]
    }

    #[test]
    fn encoding_matches_released_bytes() {
        for (message, bytes) in golden() {
            assert_eq!(message.encode(), bytes, "{message:?}");
            assert_eq!(ControlMessage::decode(bytes.into()), Ok(message));
        }
    }

    #[test]
    fn announcement_ignores_later_fields() {
        let mut announcement = Announcement::default();
        (announcement.base_timeout_millis, announcement.effective_timeout_millis) = (150, 2_400);
        (announcement.heartbeat_millis, announcement.chosen_leader) = (480, Some(NodeId(3)));
        (announcement.priority, announcement.can_lead, announcement.can_follow) = (70, true, true);
        let message = ControlMessage::Announcement(announcement, Callers::Possible);
        let encoded =
            |rest| Bytes::from(bytes(17, &[0, u64::MAX], &bytes(0, &[150, 2_400, 480, 3], rest)));
        assert_eq!(message.encode(), encoded(&[70, 1]));
        assert_eq!(ControlMessage::decode(encoded(&[70, 1, 9])), Ok(message));
        assert_eq!(ControlMessage::decode(encoded(&[70])), Err(ControlMessageError::Malformed));

        announcement.sync_millis = Some(20);
        announcement.quorum_sync_millis = Some(800);
        let message = ControlMessage::Announcement(announcement, Callers::Possible);
        let with_sync_times = [&encoded(&[70])[..], &bytes(1, &[20, 800], b"")].concat();
        assert_eq!(message.encode(), [&with_sync_times[..], &[0]].concat());
        assert_eq!(ControlMessage::decode(with_sync_times.clone().into()), Ok(message));

        let message = ControlMessage::Announcement(announcement, Callers::Absent);
        let without_callers = [with_sync_times, vec![1]].concat();
        assert_eq!(message.encode(), without_callers);
        assert_eq!(ControlMessage::decode(without_callers.clone().into()), Ok(message));

        announcement.idle_heartbeat_millis = Some(1_000);
        let message = ControlMessage::Announcement(announcement, Callers::Absent);
        let with_idle_interval = [&without_callers[..], &1_000_u64.to_le_bytes()].concat();
        assert_eq!(message.encode(), with_idle_interval);
        assert_eq!(ControlMessage::decode(with_idle_interval.into()), Ok(message));
    }

    #[test]
    fn truncated_message_is_malformed_or_shorter() {
        for (message, bytes) in golden() {
            for length in 1..bytes.len() {
                let truncated = Bytes::copy_from_slice(&bytes[..length]);
                match ControlMessage::decode(truncated.clone()) {
                    Err(error) => assert_eq!(error, ControlMessageError::Malformed),
                    Ok(shorter) => {
                        assert_eq!(shorter.encode(), truncated, "{message:?}");
                        assert!(
                            [1, 4, 6, 16, 17, 18, 38].contains(&bytes[0]),
                            "{message:?} was truncated"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn invalid_messages_are_rejected() {
        for unknown in [vec![], vec![0], vec![10], vec![20]] {
            assert_eq!(ControlMessage::decode(unknown.into()), Err(ControlMessageError::Unknown));
        }
        for malformed in [
            ControlMessage::Members(Index(7), Configuration::default()).encode().to_vec(),
            bytes(5, &[9, 3], b""),
            bytes(5, &[0, 3], b""),
            bytes(5, &[3, 9], b"0"),
            vec![8, 0xac, 2, 1, 1, 1, 2, 0],
            bytes(6, &[], &bytes(2, &[2, 2], b"")),
        ] {
            assert_eq!(
                ControlMessage::decode(malformed.into()),
                Err(ControlMessageError::Malformed)
            );
        }
    }
}
